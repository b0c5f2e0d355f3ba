//! A MySQL or MariaDB for one test, of any version that `scripts/services` installs: a source of changes, with a binary
//! log in row format, or a serving database.
//!
//! Invariant: it ignores the machine's own configuration, and listens on loopback only. root has no password.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::{cache, copy_folder, end, free_port, is_there, program, signal, tail};

/// Time limit for a server to answer on a busy machine.
const READY: Duration = Duration::from_secs(60);

/// After a kill, MariaDB 10.11 sometimes aborts while it recovers its binary log. Its systemd unit starts it again, and
/// so does this, up to this many times.
const ABORTS: u32 = 3;
const SIGABRT: i32 = 6;

/// The password of the user `holdfast`, who has exactly the privileges that docs/databases.md names.
pub const PASSWORD: &str = "holdfast";

/// Which server. All have the options that they have out of the box.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The system's.
    MariaDb,
    /// 11.4 or later.
    MariaDb11,
    /// The newest.
    Mysql,
    Mysql8,
    Mysql57,
}

impl Kind {
    pub const ALL: [Self; 5] = [Self::MariaDb, Self::MariaDb11, Self::Mysql, Self::Mysql8, Self::Mysql57];

    /// Its name in `scripts/services`.
    pub fn name(self) -> &'static str {
        match self {
            Self::MariaDb => "mariadb",
            Self::MariaDb11 => "mariadb11",
            Self::Mysql => "mysql",
            Self::Mysql8 => "mysql8",
            Self::Mysql57 => "mysql57",
        }
    }

    pub fn is_mariadb(self) -> bool {
        matches!(self, Self::MariaDb | Self::MariaDb11)
    }

    pub fn installed(self) -> Result<(), String> {
        for name in ["mariadbd", "mariadb-install-db", "mariadb"] {
            program(name).ok_or_else(|| format!("no program {name}: scripts/services install mariadb"))?;
        }
        // The installation writes this file last.
        let is_complete = self == Self::MariaDb || self.folder().join("complete").is_file();
        is_complete.then_some(()).ok_or_else(|| format!("scripts/services install {}", self.name()))
    }

    /// `None`, with a message, if it is not installed: `let Some(server) = kind.start_if_installed(&[]) else { continue
    /// };`
    pub fn start_if_installed(self, options: &[&str]) -> Option<Database> {
        is_there(self.name(), self.installed()).then(|| self.start(options))
    }

    /// With more or other server options, such as `--max-connections=5`.
    pub fn start(self, options: &[&str]) -> Database {
        let folder = TempDir::new().expect("a folder for the server");
        let data = folder.path().join("data");
        Database::start_in(self, folder, data, options)
    }

    /// Where `scripts/services` has installed it, unless it is the system's.
    fn folder(self) -> PathBuf {
        cache().join(self.name())
    }

    fn server(self) -> Command {
        if self != Self::MariaDb {
            return Command::new(self.folder().join("server"));
        }
        let mut server = Command::new(program("mariadbd").expect("mariadb is installed"));
        server.arg("--no-defaults");
        server
    }

    /// A data folder to copy.
    fn fresh_data(self) -> PathBuf {
        static FRESH: OnceLock<TempDir> = OnceLock::new();
        if self != Self::MariaDb {
            return self.folder().join("data");
        }
        let fresh = FRESH.get_or_init(|| {
            let folder = TempDir::new().expect("a folder for data");
            let made = Command::new(program("mariadb-install-db").expect("mariadb is installed"))
                .args(["--no-defaults", "--skip-test-db", "--auth-root-authentication-method=normal"])
                .args(["--innodb-log-file-size=16M", &format!("--user={}", user())])
                .arg(format!("--datadir={}", folder.path().join("data").display()))
                .arg(format!("--tmpdir={}", folder.path().display()))
                .output()
                .expect("mariadb-install-db runs");
            let said = String::from_utf8_lossy(&made.stderr).into_owned() + &String::from_utf8_lossy(&made.stdout);
            assert!(made.status.success(), "mariadb-install-db: {said}");
            folder
        });
        fresh.path().join("data")
    }
}

pub struct Database {
    pub kind: Kind,
    port: u16,
    arguments: Vec<String>,
    folder: TempDir,
    /// Outside of the folder if a test uses a file system of its own.
    pub(super) data: PathBuf,
    pub(super) child: Option<Child>,
}

impl Database {
    pub(super) fn start_in(kind: Kind, folder: TempDir, data: PathBuf, options: &[&str]) -> Self {
        let arguments = options.iter().map(|it| (*it).to_owned()).collect();
        let mut server = Self { kind, port: free_port(), arguments, folder, data, child: None };
        copy_folder(&kind.fresh_data(), &server.data);
        server.start_again();
        server.prepare();
        server
    }

    /// Databases for serving and as a source, and a user who may capture from that. A client may have made them already.
    fn prepare(&self) {
        let make = |name| format!("create database if not exists {name} character set utf8mb4;");
        let (monitor, lock) =
            if self.kind.is_mariadb() { ("binlog monitor", "") } else { ("replication client", ", lock tables") };
        self.sql(&format!(
            "{}{} create user if not exists holdfast@'127.0.0.1' identified by '{PASSWORD}'; \
             grant select{lock} on shop.* to holdfast@'127.0.0.1'; \
             grant replication slave, {monitor} on *.* to holdfast@'127.0.0.1'",
            make("holdfast"),
            make("shop"),
        ));
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// The url of the database `holdfast` for root, without a password.
    pub fn url(&self) -> String {
        self.url_of("root", "holdfast")
    }

    pub fn url_of(&self, user: &str, database: &str) -> String {
        format!("mysql://{user}@127.0.0.1:{}/{database}", self.port)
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

    /// Starts it on the same port with its data, and waits until it answers.
    pub fn start_again(&mut self) {
        self.start_again_with(&[]);
    }

    /// As `start_again`, with more options for this run.
    pub fn start_again_with(&mut self, options: &[&str]) {
        assert!(self.child.is_none(), "the server runs already");
        // Another process may have taken the port. It can be changed only before the first start, when no client knows
        // it.
        self.child = Some(self.spawn(options));
        let begun = Instant::now();
        let mut aborts = 0;
        while let Err(error) = self.try_sql("select 1") {
            let ended = self.child.as_mut().expect("just started").try_wait().expect("the process is ours");
            let log = || tail(&self.log());
            if ended.is_some_and(|status| status.signal() == Some(SIGABRT)) && aborts < ABORTS {
                aborts += 1;
                eprintln!("MariaDB broke off its recovery and is started again:\n{}", log());
                self.child = Some(self.spawn(options));
                continue;
            }
            assert!(ended.is_none(), "the server ended ({ended:?}):\n{}", log());
            assert!(begun.elapsed() < READY, "the server does not answer: {error}\n{}", log());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Kills it, deletes its data, and starts it again with empty databases.
    pub fn wipe(&mut self) {
        self.kill();
        fs::remove_dir_all(&self.data).expect("its data can be removed");
        copy_folder(&self.kind.fresh_data(), &self.data);
        self.start_again();
        self.prepare();
    }

    /// The size of the last file of its binary log.
    pub fn log_end(&self) -> usize {
        let newest = self.kind == Kind::Mysql;
        let end = self.sql(if newest { "show binary log status" } else { "show master status" });
        end.split('\t').nth(1).and_then(|offset| offset.parse().ok()).expect("where the log ends")
    }

    fn log(&self) -> PathBuf {
        self.folder.path().join("log")
    }

    fn spawn(&self, options: &[&str]) -> Child {
        let log = File::options().create(true).append(true).open(self.log()).expect("the log opens");
        let mut server = self.kind.server();
        server
            .args(["--bind-address=127.0.0.1", &format!("--user={}", user()), &format!("--port={}", self.port)])
            .arg(format!("--datadir={}", self.data.display()))
            // A starting server deletes all temporary tables that it finds, also those of other servers.
            .arg(format!("--tmpdir={}", self.folder.path().display()))
            // Relative to the data folder, because a full path may be too long for a socket.
            .args(["--socket=server.sock", "--pid-file=server.pid", "--innodb-buffer-pool-size=64M"])
            .args(["--server-id=1", "--log-bin=binlog", "--binlog-format=ROW"])
            .args(&self.arguments)
            .args(options)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .spawn()
            .expect("the server starts")
    }

    /// Runs statements as root, separated by semicolons. Returns their output with tabs between columns, without column
    /// names.
    pub fn sql(&self, statements: &str) -> String {
        self.try_sql(statements).unwrap_or_else(|error| panic!("{statements}: {error}"))
    }

    pub fn try_sql(&self, statements: &str) -> Result<String, String> {
        let mut client = Command::new(program("mariadb").expect("mariadb is installed"))
            .args(["--no-defaults", "--protocol=tcp", "--host=127.0.0.1", "--user=root", "--connect-timeout=10"])
            .args([
                "--default-character-set=utf8mb4",
                "--skip-column-names",
                "--batch",
                &format!("--port={}", self.port),
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the client starts");
        let mut input = client.stdin.take().expect("it is piped");
        // The client may have ended already if there is no server.
        let _ = input.write_all(statements.as_bytes());
        drop(input);
        let output = client.wait_with_output().expect("the client ends");
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- {}:\n{}", self.kind.name(), tail(&self.log()));
        }
    }
}

/// The current user. The server needs it as an option if that is root.
fn user() -> String {
    let said = Command::new("id").arg("-un").output().expect("id runs");
    String::from_utf8_lossy(&said.stdout).trim().to_owned()
}
