//! A real holdfast process on a free port, with its own data folder.
//!
//! Invariant: a process is ended by its id, at the latest on drop. Every wait has a time limit and reports the last
//! state.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::client::Client;

pub const BINARY: &str = env!("CARGO_BIN_EXE_holdfast");
/// Only ends a test that hangs. An unoptimised start with 64 partitions can take half a minute on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(120);

/// Configuration and data, which outlive the processes that use them.
pub struct Sandbox {
    folder: TempDir,
    port: u16,
}

/// A running process.
pub struct Running {
    child: Child,
    log: PathBuf,
    pub client: Client,
}

impl Sandbox {
    pub fn new(config: &str) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let sandbox = Self { folder, port: crate::services::free_port() };
        sandbox.configure(config);
        sandbox
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// For the next start.
    pub fn configure(&self, config: &str) {
        std::fs::write(self.path("holdfast.toml"), config).expect("writing the config");
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Starts the process, without waiting until it is ready.
    pub fn spawn(&self) -> Running {
        self.spawn_with(&[])
    }

    pub fn spawn_with(&self, variables: &[(&str, &Path)]) -> Running {
        let log = self.path("holdfast.log");
        let output = File::options().create(true).append(true).open(&log).expect("the log opens");
        let child = Command::new(BINARY)
            .arg("up")
            .args(["--http", &format!("127.0.0.1:{}", self.port)])
            .arg("--data")
            .arg(self.path("data"))
            .arg("--config")
            .arg(self.path("holdfast.toml"))
            .current_dir(self.folder.path())
            // The allocator must return memory at once, since tests measure what holdfast uses.
            .env("_RJEM_MALLOC_CONF", "dirty_decay_ms:0")
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(output.try_clone().expect("a second handle"))
            .stderr(output)
            .spawn()
            .expect("holdfast starts");
        Running { child, log, client: Client::new(self.url()) }
    }

    pub fn start(&self) -> Running {
        let mut running = self.spawn();
        running.wait_ready();
        running
    }

    /// Runs a client command against this sandbox's server.
    pub fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(BINARY);
        command.args(arguments).env("HOLDFAST_SERVER", self.url()).current_dir(self.folder.path());
        command.env("XDG_STATE_HOME", self.path("state"));
        run_bounded(command, Duration::from_secs(120)).output
    }
}

impl Running {
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn wait_ready(&mut self) {
        let started = Instant::now();
        while !self.client.is_ready() {
            if let Some(status) = self.child.try_wait().expect("the process can be asked") {
                panic!("holdfast ended with {status} before it was ready:\n{}", self.log_tail());
            }
            let waited = started.elapsed();
            assert!(waited < READY_WITHIN, "not ready after {waited:?}:\n{}", self.log_tail());
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// `kill -9`, and waits until the process has ended.
    pub fn kill(mut self) {
        self.child.kill().expect("the process is ours");
        self.child.wait().expect("the process is ours");
    }

    pub fn is_alive(&mut self) -> bool {
        self.child.try_wait().expect("the process can be asked").is_none()
    }

    /// Sends SIGTERM, and waits until the process ends.
    pub fn terminate(self, within: Duration) -> ExitStatus {
        signal(self.pid(), "TERM");
        self.wait(within)
    }

    /// Waits until the process ends by itself.
    pub fn wait(mut self, within: Duration) -> ExitStatus {
        let started = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("the process can be asked") {
                return status;
            }
            assert!(started.elapsed() < within, "still there after {within:?}:\n{}", self.log_tail());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// The largest resident size so far.
    pub fn peak_bytes(&self) -> u64 {
        peak_bytes(self.pid()).expect("the process runs")
    }

    pub fn resident_bytes(&self) -> u64 {
        memory_bytes(self.pid(), "VmRSS:").expect("the process runs")
    }

    /// Hundredths of a second that it has computed.
    pub fn cpu_ticks(&self) -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid())).expect("it runs");
        stat.split(' ').nth(13).and_then(|ticks| ticks.parse().ok()).expect("utime")
    }

    pub fn log_tail(&self) -> String {
        let text = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- the end of holdfast's log:\n{}\n---", self.log_tail());
        }
    }
}

/// Sends a signal to a process that the test started.
pub fn signal(pid: u32, name: &str) {
    let sent = Command::new("kill").args([format!("-{name}"), pid.to_string()]).status().expect("kill runs");
    assert!(sent.success(), "kill -{name} {pid}");
}

/// `VmHWM` of a process; `None` once it has ended.
pub fn peak_bytes(pid: u32) -> Option<u64> {
    memory_bytes(pid, "VmHWM:")
}

fn memory_bytes(pid: u32, name: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with(name))?;
    let kib: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib << 10)
}

/// A finished command.
pub struct Finished {
    pub output: Output,
    pub peak_bytes: u64,
}

impl Finished {
    pub fn stderr(&self) -> String {
        String::from_utf8_lossy(&self.output.stderr).into_owned()
    }

    pub fn code(&self) -> i32 {
        self.output.status.code().unwrap_or(-1)
    }
}

pub fn holdfast(arguments: &[&str], folder: &Path) -> Finished {
    let mut command = Command::new(BINARY);
    command.args(arguments).current_dir(folder).env_remove("HOLDFAST_SERVER");
    run_bounded(command, Duration::from_secs(60))
}

/// Runs a command, and records its peak memory. Kills it if it takes too long.
pub fn run_bounded(mut command: Command, limit: Duration) -> Finished {
    let mut stdout = tempfile::tempfile().expect("a temporary file");
    let mut stderr = tempfile::tempfile().expect("a temporary file");
    command.stdin(Stdio::null());
    command.stdout(stdout.try_clone().expect("a second handle")).stderr(stderr.try_clone().expect("a second handle"));
    let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    let started = Instant::now();
    let mut peak = 0;
    let status = loop {
        // The last reading, not the largest: `spawn` may return while the child still shares this process's memory.
        peak = peak_bytes(child.id()).unwrap_or(peak);
        if let Some(status) = child.try_wait().expect("the process can be asked") {
            break status;
        }
        if started.elapsed() > limit {
            let _ = child.kill();
            let _ = child.wait();
            panic!("{command:?} did not end within {limit:?}; stderr:\n{}", read_back(&mut stderr));
        }
        std::thread::sleep(Duration::from_millis(3));
    };
    let output =
        Output { status, stdout: read_back(&mut stdout).into_bytes(), stderr: read_back(&mut stderr).into_bytes() };
    Finished { output, peak_bytes: peak }
}

fn read_back(file: &mut File) -> String {
    use std::io::{Read, Seek};
    let mut bytes = Vec::new();
    file.rewind().and_then(|()| file.read_to_end(&mut bytes)).expect("the output can be read");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// All files in this folder and below it.
pub fn files(folder: &Path) -> BTreeSet<PathBuf> {
    let paths = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { [path].into() }).collect()
}
