//! Real services for tests. Each has its own process on a free loopback port and its own folder, and ends with the
//! test. `scripts/services install` installs the programs.
//!
//! Invariant: signals go only to processes started here. A test whose service is missing names it.

#![allow(dead_code, reason = "every test program uses some of it")]
#![allow(clippy::disallowed_methods, reason = "it waits for real processes")]

pub mod address;
pub mod database;
pub mod kafka;
pub mod mariadb;
mod ports;
pub mod python;
pub mod receivers;
pub mod redis;
pub mod scripted;
pub mod webhook;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

pub use ports::free_port;

/// If set, a missing service is a failure, as in continuous integration.
const REQUIRED: &str = "HOLDFAST_SERVICES_REQUIRED";

/// Whether the service is installed. If not, the test is skipped with a message, or fails if services are required.
pub fn is_there(service: &str, found: Result<(), String>) -> bool {
    let Err(reason) = found else { return true };
    let test = std::thread::current().name().unwrap_or("a test").to_owned();
    // Written directly to stderr, which the test harness does not capture, so that skipped tests are always visible.
    let line = format!("not run: {service} ({reason}): {test}\n");
    let _ = std::io::stderr().write_all(line.as_bytes());
    assert!(std::env::var_os(REQUIRED).is_none(), "{REQUIRED} is set, and {service} is missing: {reason}");
    false
}

/// Finds a program on the path, or in Debian's folder for servers.
pub fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin", "/usr/local/sbin"].map(Into::into));
    folders.map(|folder| folder.join(name)).find(|file| file.is_file())
}

/// Where `scripts/services` keeps what it installs beside the system's packages.
pub fn cache() -> PathBuf {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache");
    cache.unwrap_or_else(home).join("holdfast")
}

/// `kill -NAME`. After `STOP`, waits until all threads have stopped.
pub fn signal(process: u32, name: &str) {
    let sent = Command::new("kill").args([format!("-{name}"), process.to_string()]).status().expect("kill runs");
    assert!(sent.success(), "kill -{name} {process}");
    if name == "STOP" {
        // Threads on other cores stop a moment later, and may still answer.
        eventually("it stands still", Duration::from_secs(10), || threads(process).all(|state| "TZX".contains(state)));
    }
}

/// The states of a process's threads, as letters (proc(5)).
fn threads(process: u32) -> impl Iterator<Item = char> {
    let tasks = fs::read_dir(format!("/proc/{process}/task")).expect("the process is there");
    // A thread may end meanwhile. The state comes after the name in parentheses.
    let stats = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("stat")).ok());
    stats.filter_map(|stat| stat.rsplit(')').next()?.trim_start().chars().next())
}

/// Limits the size of the process's files, to act as a full disk; `None` removes the limit.
pub fn limit_files(process: u32, bytes: Option<u64>) {
    let most = bytes.map_or("unlimited".to_owned(), |bytes| bytes.to_string());
    // Only the soft limit, which can be raised again.
    let limits = [format!("--pid={process}"), format!("--fsize={most}:")];
    let limited = Command::new("prlimit").args(limits).status().expect("prlimit runs");
    assert!(limited.success(), "prlimit");
}

/// `kill -9`, and waits for the process, which may have ended already.
pub fn end(child: &mut Child) {
    let _ = child.kill();
    let _ = child.wait();
}

pub fn eventually(what: &str, within: Duration, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < within, "not within {within:?}: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

pub fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder can be made");
    for entry in fs::read_dir(from).expect("a folder") {
        let entry = entry.expect("readable");
        let target = to.join(entry.file_name());
        match entry.file_type().expect("known").is_dir() {
            true => copy_folder(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).expect("it can be copied")),
        }
    }
}

/// The last lines of a log, for the message of a failing test.
pub fn tail(log: &Path) -> String {
    let text = String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(30)..].join("\n")
}
