//! How much memory this process may use, from Linux's /proc and control groups.
//!
//! Invariant: a value that cannot be read is absent, never guessed.

use std::fs;

/// The machine's memory, or a lower limit of this process's control group or of one above it.
pub fn usable_bytes() -> Option<u64> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let kib = |line: &str| line.strip_prefix("MemTotal:")?.trim().strip_suffix("kB")?.trim().parse::<u64>().ok();
    let machine = read("/proc/meminfo").lines().find_map(kib).map(|kib| kib * 1024);
    let groups = read("/proc/self/cgroup");
    let group = groups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or("/");
    let limits = std::path::Path::new(group).ancestors().map(|it| format!("/sys/fs/cgroup{}/memory.max", it.display()));
    let limits = limits.chain(["/sys/fs/cgroup/memory/memory.limit_in_bytes".to_owned()]);
    limits.filter_map(|path| read(&path).trim().parse().ok()).chain(machine).min()
}
