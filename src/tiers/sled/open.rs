//! Opens a sled database despite the leftovers of a previous process.
//!
//! Invariant: removes only files that sled had not finished writing, and never reports an unfinished file as damage.
//!
//! - The file lock may outlive the last handle by a moment, so opening is retried.
//! - At each start sled writes a snapshot of its log to a file, which it renames when it is complete. If the process is killed
//!   before that, sled 0.34 takes the unfinished file for the newest snapshot (`Config::get_snapshot_files`), and does not
//!   truncate it before writing it again. So such files are removed first; the log that they summarise is still there.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;
use std::{fs, io, thread};

use sled::Db;

use super::store::StoreOptions;
use crate::model::codec::CodecError;
use crate::tiers::TierError;

const MAX_ATTEMPTS: u32 = 100;
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The segment size of sled's log, fixed when a store is created.
const SEGMENT_BYTES: usize = 2 << 20;
/// Stores whose content comes back from the files of the cold tier.
const REMADE: [&str; 3] = ["mq", "kv", "hot"];
/// For people whose store cannot be opened.
const WAY_OUT: &str = "it is damaged. Move its folder away and start again: the content comes back from the tier 'cold', if this release \
    has run for some minutes. Then send the last rows again. Else restore the data folder from a copy";
const WITHOUT_COPY: &str = "it is damaged. Restore the data folder from a copy. Without one, move the whole data folder away, start anew, \
    and load the rows again";
/// Prefix and suffix of unfinished snapshots.
const UNFINISHED: (&str, &str) = ("snap.", ".generating");

/// The folder must not be in use by another process.
#[expect(clippy::disallowed_methods, reason = "a store is opened before any arbiter runs")]
pub fn open_with_retries(options: StoreOptions<'_>) -> Result<Db, TierError> {
    let tier = options.tier;
    let unusable =
        |error: String| TierError::Unavailable { tier, reason: format!("{}: {error}", options.dir.display()) };
    remove_unfinished(options.dir).map_err(|error| unusable(error.to_string()))?;
    let config = sled::Config::new()
        .path(options.dir)
        .segment_size(SEGMENT_BYTES)
        .cache_capacity(options.cache_bytes.max(1 << 20) as u64)
        // Each spill does that.
        .flush_every_ms(None);
    let mut attempts = 1;
    loop {
        // sled panics over some kinds of damage, such as a page of zeros.
        let opened = catch_unwind(AssertUnwindSafe(|| config.open()));
        match opened.unwrap_or_else(|_| Err(sled::Error::Corruption { at: None, bt: () })) {
            Ok(db) => return Ok(db),
            Err(sled::Error::Io(error)) if attempts < MAX_ATTEMPTS && error.to_string().contains("lock") => {
                attempts += 1;
                thread::sleep(RETRY_PAUSE);
            }
            Err(sled::Error::Corruption { .. }) => return Err(damaged(options)),
            Err(error) => return Err(unusable(error.to_string())),
        }
    }
}

/// The store's files have lost what cannot be found again.
pub fn damaged(options: StoreOptions<'_>) -> TierError {
    let place = options.dir.display().to_string();
    let way_out = if REMADE.contains(&options.tier) { WAY_OUT } else { WITHOUT_COPY };
    TierError::Damaged { tier: options.tier, place, source: CodecError::malformed("store", way_out) }
}

fn remove_unfinished(dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with(UNFINISHED.0) && name.ends_with(UNFINISHED.1) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_that_a_killed_process_left_unfinished_damages_nothing() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = folder.path().join("kv");
        let options = StoreOptions { tier: "kv", dir: &dir, partitions: 1, cache_bytes: 1 << 20, flush_every_ms: 10 };
        let db = open_with_retries(options).expect("a new one");
        db.insert(b"a", b"1").expect("room");
        db.flush().expect("room");
        drop(db);
        fs::write(dir.join("snap.00000000FFFFFFFF.generating"), [7; 100]).expect("room");
        let db = open_with_retries(options).expect("what was finished is whole");
        assert_eq!(db.get(b"a").expect("it is read").as_deref(), Some(&b"1"[..]));
    }
}
