//! How much memory this process may use, from Linux's /proc and control groups.
//!
//! Invariant: a value that cannot be read is absent, never guessed.

use std::fs;
use std::path::{Path, PathBuf};

/// The machine's memory, or a lower limit of this process's control group or of one above it.
pub fn usable_bytes() -> Option<u64> {
    usable_by(|path| fs::read_to_string(path).unwrap_or_default())
}

fn usable_by(read: impl Fn(&Path) -> String) -> Option<u64> {
    let kib = |line: &str| line.strip_prefix("MemTotal:")?.trim().strip_suffix("kB")?.trim().parse::<u64>().ok();
    let machine = read(Path::new("/proc/meminfo")).lines().find_map(kib).map(|kib| kib * 1024);
    let groups = read(Path::new("/proc/self/cgroup"));
    groups.lines().flat_map(limit_files).filter_map(|file| read(&file).trim().parse().ok()).chain(machine).min()
}

/// For a line of /proc/self/cgroup, of version 1 or 2. Up to the root, where a container sees its own group.
fn limit_files(line: &str) -> Vec<PathBuf> {
    let (root, group, names): (_, _, &[_]) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
        [_, "", group] => ("/sys/fs/cgroup", group, &["memory.max", "memory.high"]),
        [_, controllers, group] if controllers.split(',').any(|it| it == "memory") => {
            ("/sys/fs/cgroup/memory", group, &["memory.limit_in_bytes"])
        }
        _ => return Vec::new(),
    };
    let folders = Path::new(group.trim_start_matches('/')).ancestors();
    folders.flat_map(|folder| names.iter().map(move |name| Path::new(root).join(folder).join(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_machine_and_all_enclosing_groups_counts() {
        for (groups, file, limit, usable) in [
            ("0::/a/b", "a/b/memory.max", "max\n", 8_192),
            ("0::/a/b", "a/memory.max", "100\n", 100),
            ("0::/", "memory.high", "100\n", 100),
            ("4:memory:/a/b\n0::/", "memory/a/b/memory.limit_in_bytes", "100\n", 100),
            ("4:cpu,memory:/docker/1f", "memory/memory.limit_in_bytes", "100\n", 100),
            ("4:memory:/a", "memory/a/memory.limit_in_bytes", "9223372036854771712\n", 8_192),
        ] {
            let file = format!("/sys/fs/cgroup/{file}");
            let files = [("/proc/meminfo", "MemTotal:  8 kB"), ("/proc/self/cgroup", groups), (&file, limit)];
            let read = |path: &Path| files.iter().find(|it| Path::new(it.0) == path).map_or("", |it| it.1).to_owned();
            assert_eq!(usable_by(read), Some(usable), "{file}");
        }
        assert_eq!(usable_by(|_| String::new()), None);
    }
}
