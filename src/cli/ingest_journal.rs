//! Notes on this machine that a load is under way, so that the same command can take it up again.
//!
//! Invariant: only a load that has not ended is taken up. Without its note a command is a new load: that sends all rows again, and is
//! right, too. So nothing here can fail a load.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_128;

/// Servers remember requests no longer.
const KEPT: Duration = Duration::from_secs(86_400);

pub struct LoadJournal {
    note: Option<PathBuf>,
    /// When the load's first attempt began, Unix milliseconds.
    pub began_ms: i64,
}

/// Where programs keep their state, by the XDG Base Directory Specification.
pub fn usual_folder() -> Option<PathBuf> {
    let named = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    Some(named("XDG_STATE_HOME").or_else(|| Some(named("HOME")?.join(".local/state")))?.join("holdfast/loads"))
}

impl LoadJournal {
    /// For a load that cannot be recognised.
    pub fn without_note(now_ms: i64) -> Self {
        Self { note: None, began_ms: now_ms }
    }

    /// `terms`: all that makes two loads of this file the same. A load with others ends the one before.
    pub fn begin(folder: &Path, (file, terms): (&Path, &str), now_ms: i64) -> Self {
        remove_old(folder);
        let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
        let note = folder.join(format!("{:032x}", xxh3_128(file.as_os_str().as_encoded_bytes())));
        let terms = format!("{:032x} ", xxh3_128(terms.as_bytes()));
        let noted =
            fs::read_to_string(&note).ok().and_then(|text| text.strip_prefix(&terms)?.strip_suffix('\n')?.parse().ok());
        if noted.is_none() {
            let _ = fs::create_dir_all(folder).and_then(|()| fs::write(&note, format!("{terms}{now_ms}\n")));
        }
        Self { note: Some(note), began_ms: noted.unwrap_or(now_ms) }
    }

    pub fn end(self) {
        let _ = self.note.map(fs::remove_file);
    }
}

fn remove_old(folder: &Path) {
    for note in fs::read_dir(folder).into_iter().flatten().flatten() {
        let age = note.metadata().and_then(|it| it.modified()).ok().and_then(|changed| changed.elapsed().ok());
        if age.is_some_and(|age| age > KEPT) {
            let _ = fs::remove_file(note.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_load_is_taken_up_and_only_until_it_has_ended() {
        let folder = tempfile::tempdir().expect("a folder");
        let begin = |file: &str, terms, now_ms| LoadJournal::begin(folder.path(), (Path::new(file), terms), now_ms);
        let attempts = [("a.csv", "mdy", 1), ("b.csv", "mdy", 2), ("a.csv", "mdy", 3), ("a.csv", "dmy", 4)];
        assert_eq!(attempts.map(|(file, terms, now_ms)| begin(file, terms, now_ms).began_ms), [1, 2, 1, 4]);
        assert_eq!(begin("a.csv", "mdy", 5).began_ms, 5, "another load has come between");
        begin("a.csv", "mdy", 6).end();
        assert_eq!(begin("a.csv", "mdy", 7).began_ms, 7);
    }
}
