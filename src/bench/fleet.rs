//! Real processes to measure slaves with: one has all other roles, the others are slaves.
//!
//! Invariant: the processes end when the value is dropped.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

use super::machine;
use super::process::ServerProcess;

/// No snapshots during a measurement: their number depends on the time, not on the rows.
const SETTINGS: &str = "snapshot_interval = \"1h\"\n";

/// A cluster on loopback.
pub struct Fleet {
    folder: PathBuf,
    join: String,
    pub base: ServerProcess,
    slaves: Vec<Child>,
}

/// CPU time in seconds.
#[derive(Debug, Clone, Copy)]
pub struct Cpu {
    pub base: f64,
    pub slaves: f64,
}

impl Cpu {
    pub fn all(self) -> f64 {
        self.base + self.slaves
    }

    pub fn since(self, before: Self) -> Self {
        Self { base: self.base - before.base, slaves: self.slaves - before.slaves }
    }
}

pub fn slave_name(number: usize) -> String {
    format!("slave-{number}")
}

impl Fleet {
    /// Starts the process with all other roles. Slaves get `threads` threads each; `settings` are added to `[slave]`.
    pub async fn start(folder: &Path, definition: &str, threads: usize, settings: &str) -> Result<Self> {
        std::fs::create_dir_all(folder)?;
        let join = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
        let command =
            ["node", "--name", "base", "--role", "master,gate,query,store", "--join", &join, "--listen", &join];
        let definition = format!("{definition}\n[slave]\nthreads = {threads}\n{SETTINGS}{settings}");
        let base = ServerProcess::start_as(folder, &definition, &command).await?;
        Ok(Self { folder: folder.to_owned(), join, base, slaves: Vec::new() })
    }

    /// Starts another slave, and returns its name.
    pub fn add_slave(&mut self) -> Result<String> {
        let name = slave_name(self.slaves.len() + 1);
        let log = File::create(self.folder.join(format!("{name}.log")))?;
        let child = Command::new(super::machine::server_program()?)
            .args(["node", "--name", &name, "--role", "slave", "--join", &self.join])
            .arg("--data")
            .arg(self.folder.join(&name))
            .arg("--config")
            .arg(self.folder.join("bench.toml"))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("starting a slave")?;
        self.slaves.push(child);
        Ok(name)
    }

    /// CPU time of all processes since their start.
    pub fn cpu(&self) -> Cpu {
        let slaves = self.slaves.iter().map(|slave| machine::usage_of(slave.id()).cpu_seconds).sum();
        Cpu { base: self.base.usage().cpu_seconds, slaves }
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for slave in &mut self.slaves {
            // An error means that it has ended already.
            let _ = slave.kill();
            let _ = slave.wait();
        }
    }
}
