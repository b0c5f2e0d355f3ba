//! One process of the built binary, which ends with the test.
//!
//! Invariant: signals go only to processes started here. If the test fails, the log is printed.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

pub struct Process {
    pub name: String,
    /// Port.
    pub http: u16,
    /// The binary of the next start; `None`: the one that was built.
    pub release: Option<PathBuf>,
    /// More environment variables for the next start.
    pub environment: Vec<(&'static str, String)>,
    arguments: Vec<String>,
    folder: PathBuf,
    child: Option<Child>,
}

impl Process {
    /// A process that is not started yet. The HTTP port is added to `arguments`, and is the same after every start.
    pub fn new(name: &str, arguments: &[&str], http: u16, folder: &Path) -> Self {
        let mut arguments: Vec<String> = arguments.iter().map(|it| (*it).to_owned()).collect();
        arguments.extend(["--http".to_owned(), format!("127.0.0.1:{http}")]);
        Self {
            name: name.to_owned(),
            http,
            release: None,
            environment: Vec::new(),
            arguments,
            folder: folder.to_owned(),
            child: None,
        }
    }

    pub fn start(&mut self) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        let log = File::options().create(true).append(true).open(self.log_path()).expect("the log opens");
        let child = Command::new(self.release.as_deref().unwrap_or(Path::new(env!("CARGO_BIN_EXE_holdfast"))))
            .args(&self.arguments)
            .envs(self.environment.clone())
            .current_dir(&self.folder)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .spawn();
        self.child = Some(child.expect("holdfast starts"));
    }

    fn child(&mut self) -> &mut Child {
        self.child.as_mut().unwrap_or_else(|| panic!("{} does not run", self.name))
    }

    /// `kill -9`, and waits until the process has ended.
    pub fn kill(&mut self) {
        self.child().kill().expect("the process is ours");
        self.child().wait().expect("the process is ours");
        self.child = None;
    }

    /// `kill -NAME`.
    pub fn signal(&mut self, name: &str) {
        let pid = self.child().id().to_string();
        let sent = Command::new("kill").args([format!("-{name}"), pid]).status().expect("kill runs");
        assert!(sent.success(), "kill -{name} {}", self.name);
    }

    /// The exit status, if the process has ended.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child().try_wait().expect("the process is ours");
        if status.is_some() {
            self.child = None;
        }
        status
    }

    /// Waits until the process ends by itself.
    pub fn wait(&mut self, within: Duration) -> ExitStatus {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.ended() {
                return status;
            }
            assert!(begun.elapsed() < within, "{} is still there after {within:?}", self.name);
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn log_path(&self) -> PathBuf {
        self.folder.join(format!("{}.log", self.name))
    }

    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log_path()).unwrap_or_default()).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // An error means that it has ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- {}:\n{}", self.name, lines[lines.len().saturating_sub(40)..].join("\n"));
        }
    }
}
