//! Memory, CPU time and host name from Linux's /proc. On other systems all of them are absent.
//!
//! Invariant: a value that cannot be read is absent, never guessed.

use std::fs;

/// Resident memory in bytes.
pub fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// CPU time used by this process, in seconds.
pub fn cpu_seconds() -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The second field is the process name in parentheses, which may contain spaces. utime and stime are fields 14 and
    // 15.
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    // In hundredths of a second on every platform that we support (proc(5), USER_HZ).
    Some((ticks()? + ticks()?) as f64 / 100.0)
}

/// Who runs this process. The name is only the environment's word; the id is the system's.
pub fn user() -> String {
    let name = ["SUDO_USER", "USER"].into_iter().find_map(|variable| std::env::var(variable).ok());
    let id = rustix::process::getuid().as_raw();
    name.map_or_else(|| format!("uid {id}"), |name| format!("{name} (uid {id})"))
}

/// This machine's name.
pub fn host_name() -> Option<String> {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}
