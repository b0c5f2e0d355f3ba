//! A Redis for one test: one server, or a cluster of three primaries with a replica each.
//!
//! Invariant: it ignores the machine's own configuration, and listens on loopback only.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::{end, eventually, free_port, is_there, program, signal, tail};

/// Time limit for a server to answer on a busy machine.
const READY: Duration = Duration::from_secs(30);

/// A server, alone or in a cluster. It keeps acknowledged writes when it is killed.
pub struct Redis {
    port: u16,
    options: Vec<String>,
    folder: TempDir,
    child: Option<Child>,
}

impl Redis {
    pub fn installed() -> Result<(), String> {
        for name in ["redis-server", "redis-cli"] {
            program(name).ok_or_else(|| format!("no program {name}: scripts/services install redis"))?;
        }
        Ok(())
    }

    /// `None`, with a message, if it is not installed: `let Some(server) = Redis::start_if_installed() else { return
    /// };`
    pub fn start_if_installed() -> Option<Self> {
        is_there("redis", Self::installed()).then(Self::start)
    }

    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// With more or other server options, such as `--maxmemory 5mb`.
    pub fn start_with(options: &[&str]) -> Self {
        let folder = TempDir::new().expect("a folder for the server");
        Self::start_in(folder, options)
    }

    /// A sentinel that watches a primary as `main`, and decides alone.
    pub fn sentinel_of(primary: &Self) -> Self {
        let folder = TempDir::new().expect("a folder for the server");
        let watch = format!(
            "sentinel monitor main 127.0.0.1 {} 1\nsentinel down-after-milliseconds main 1000\nsentinel failover-timeout main 2000\n",
            primary.port
        );
        fs::write(folder.path().join("sentinel.conf"), watch).expect("a file can be made");
        Self::start_in(folder, &["--sentinel"])
    }

    /// In a folder with the test's files, such as certificates.
    pub fn start_in(folder: TempDir, options: &[&str]) -> Self {
        let options = options.iter().flat_map(|option| option.split(' ')).map(str::to_owned).collect();
        let mut server = Self { port: free_port(), options, folder, child: None };
        server.start_again();
        server
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            end(&mut child);
        }
    }

    /// SIGSTOP: it does not answer, but its connections stay open.
    pub fn stop(&self) {
        signal(self.child.as_ref().expect("the server runs").id(), "STOP");
    }

    pub fn cont(&self) {
        signal(self.child.as_ref().expect("the server runs").id(), "CONT");
    }

    /// Acts as a full disk: no file can grow beyond this size. `None` removes the limit.
    pub fn limit_files(&self, bytes: Option<u64>) {
        super::limit_files(self.child.as_ref().expect("the server runs").id(), bytes);
    }

    /// Starts it on the same port with its data, and waits until it answers.
    pub fn start_again(&mut self) {
        assert!(self.child.is_none(), "the server runs already");
        self.child = Some(self.spawn());
        let begun = Instant::now();
        while self.try_cli(&["ping"]) != Ok("PONG".to_owned()) {
            let ended = self.child.as_mut().expect("just started").try_wait().expect("the process is ours");
            let log = || tail(&self.log());
            assert!(ended.is_none(), "the server ended ({ended:?}):\n{}", log());
            assert!(begun.elapsed() < READY, "the server does not answer:\n{}", log());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Kills it, deletes its data, and starts it again.
    pub fn wipe(&mut self) {
        self.kill();
        fs::remove_dir_all(self.data()).expect("its data can be removed");
        self.start_again();
    }

    /// The output of `redis-cli`, or its error.
    pub fn try_cli(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new(program("redis-cli").expect("redis is installed"));
        command.args(["-e", "-h", "127.0.0.1", "-p", &self.port.to_string()]);
        if let Some(authority) = self.authority() {
            command.args(["--tls", "--cacert", &authority]);
        }
        let said = command.args(arguments).output().expect("redis-cli runs");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        match said.status.success() {
            true => Ok(text(&said.stdout)),
            false => Err(text(&said.stdout) + &text(&said.stderr)),
        }
    }

    pub fn cli(&self, arguments: &[&str]) -> String {
        self.try_cli(arguments).unwrap_or_else(|error| panic!("redis-cli {arguments:?}: {error}"))
    }

    /// A value of `INFO`.
    pub fn info(&self, name: &str) -> String {
        let info = self.cli(&["info"]);
        let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap_or_default().trim().to_owned()
    }

    /// What the server runs meanwhile, each as a line of its `MONITOR`.
    pub fn monitor(&self, run: impl FnOnce()) -> PathBuf {
        let seen = self.folder.path().join("monitor");
        let mut monitor = Command::new(program("redis-cli").expect("redis is installed"))
            .args(["-h", "127.0.0.1", "-p", &self.port.to_string(), "monitor"])
            .stdin(Stdio::null())
            .stdout(File::create(&seen).expect("a file can be made"))
            .spawn()
            .expect("redis-cli runs");
        let has = |text: &str| {
            fs::read(&seen)
                .is_ok_and(|all| String::from_utf8_lossy(&all[all.len().saturating_sub(200)..]).contains(text))
        };
        eventually("it looks", READY, || has("OK"));
        run();
        self.cli(&["echo", "that was all"]);
        eventually("it has seen all", READY, || has("that was all"));
        end(&mut monitor);
        seen
    }

    fn authority(&self) -> Option<String> {
        let at = self.options.iter().position(|option| option == "--tls-ca-cert-file")?;
        self.options.get(at + 1).cloned()
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    fn log(&self) -> PathBuf {
        self.folder.path().join("log")
    }

    fn spawn(&self) -> Child {
        fs::create_dir_all(self.data()).expect("a folder can be made");
        let log = File::options().create(true).append(true).open(self.log()).expect("the log opens");
        let ports: [String; 4] = match self.authority() {
            None => ["--port".into(), self.port.to_string(), "--tls-port".into(), "0".into()],
            Some(_) => ["--port".into(), "0".into(), "--tls-port".into(), self.port.to_string()],
        };
        // A write reaches the file before it is acknowledged, so it survives a killed process.
        Command::new("env")
            // Without this, a write above the file size limit would kill the process.
            .arg("--ignore-signal=XFSZ")
            .arg(program("redis-server").expect("redis is installed"))
            .args(Some(self.folder.path().join("sentinel.conf")).filter(|file| file.exists()))
            .args(if self.authority().is_some() { &ports[..] } else { &ports[..2] })
            .args(["--bind", "127.0.0.1", "--appendonly", "yes", "--save", "", "--daemonize", "no"])
            .args(["--maxmemory-policy", "noeviction", "--databases", "1"])
            .args(&self.options)
            .current_dir(self.data())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file has many handles"))
            .stderr(log)
            .spawn()
            .expect("redis-server starts")
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Three primaries with a replica each.
pub struct RedisCluster {
    pub nodes: Vec<Redis>,
}

impl RedisCluster {
    pub fn start_if_installed() -> Option<Self> {
        is_there("redis-cluster", Redis::installed()).then(Self::start)
    }

    pub fn start() -> Self {
        let options = [
            "--cluster-enabled yes --cluster-config-file nodes.conf --cluster-node-timeout 1000",
            // A replica may replace its primary however old its data is.
            "--cluster-replica-validity-factor 0 --repl-diskless-sync-delay 0 --repl-timeout 3",
        ];
        let nodes: Vec<Redis> = (0..6).map(|_| Redis::start_with(&options)).collect();
        let addresses: Vec<String> = nodes.iter().map(|node| format!("127.0.0.1:{}", node.port)).collect();
        let mut arguments = vec!["--cluster", "create"];
        arguments.extend(addresses.iter().map(String::as_str));
        arguments.extend(["--cluster-replicas", "1", "--cluster-yes"]);
        let made = Command::new(program("redis-cli").expect("redis is installed")).args(arguments).output();
        let made = made.expect("redis-cli runs");
        assert!(made.status.success(), "redis-cli --cluster create: {}", String::from_utf8_lossy(&made.stdout));
        let cluster = Self { nodes };
        eventually("all nodes agree, and the replicas follow", READY, || {
            cluster.nodes.iter().all(|node| {
                let agrees = node.cli(&["cluster", "info"]).contains("cluster_state:ok");
                let follows = match node.info("role").as_str() {
                    "master" => node.info("connected_slaves") == "1",
                    _ => node.info("master_link_status") == "up",
                };
                agrees && follows
            })
        });
        cluster
    }

    pub fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(Redis::url).collect()
    }

    /// The indexes in `nodes` of the primary that has `key`, and of its replica.
    pub fn holders(&self, key: &str) -> (usize, usize) {
        let running = self.nodes.iter().find(|node| node.child.is_some()).expect("a node runs");
        let slot: u32 = running.cli(&["cluster", "keyslot", key]).parse().expect("a slot");
        let owner = |node: &Redis| {
            let is_own = |line: &&str| line.contains("myself,master");
            let text = node.cli(&["cluster", "nodes"]);
            let Some(own) = text.lines().find(is_own) else { return false };
            own.split(' ').skip(8).any(|range| {
                let (from, to) = range.split_once('-').unwrap_or((range, range));
                (from.parse().unwrap_or(u32::MAX)..=to.parse().unwrap_or(0)).contains(&slot)
            })
        };
        let runs = |node: &&(usize, &Redis)| node.1.child.is_some();
        let primary = self.nodes.iter().enumerate().filter(|node| runs(&node)).find(|(_, node)| owner(node));
        let primary = primary.expect("a primary has the slot").0;
        let port = self.nodes[primary].port.to_string();
        let replica = self
            .nodes
            .iter()
            .enumerate()
            .filter(|node| runs(&node))
            .find(|(_, node)| node.info("role") == "slave" && node.info("master_port") == port);
        (primary, replica.expect("it has a replica").0)
    }

    /// The primary of a partition's keys.
    pub fn holder_of(&self, partition: u16) -> usize {
        self.holders(&format!("x{{{partition}}}")).0
    }

    /// Stops the replication to a replica, without its notice.
    pub fn cut_off(&self, replica: usize) {
        let replica = &self.nodes[replica];
        replica.cli(&["config", "set", "masteruser", "nobody"]);
        replica.cli(&["config", "set", "masterauth", "wrong"]);
        replica.cli(&["client", "kill", "type", "master"]);
        eventually("the replica is cut off", READY, || replica.info("master_link_status") == "down");
    }
}
