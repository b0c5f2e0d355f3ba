//! The disk below a store: its errors in words for people, and notice of those after which the store must be opened anew.
//!
//! Invariant: an error names the file or the folder, and never a stored key. The first failure is remembered: sled refuses every write
//! after it.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_model::codec::CodecError;
use thiserror::Error;
use tokio::sync::watch;

use crate::TierError;

pub const MISSING: &str = "it is missing";
/// Stores whose content comes back from the files of the cold tier.
const REMADE: [&str; 3] = ["mq", "kv", "hot"];

#[derive(Debug, Error)]
#[error("{file}: {how}")]
struct Damage {
    file: PathBuf,
    how: String,
}

/// This file has lost what was durable.
pub fn damage(file: &Path, how: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, Damage { file: file.into(), how: how.to_string() })
}

/// What a store knows of its disk. Clones share it.
#[derive(Debug, Clone)]
pub struct Disk {
    tier: &'static str,
    dir: Arc<Path>,
    failure: watch::Sender<Option<Arc<str>>>,
}

impl Disk {
    pub fn new(tier: &'static str, dir: &Path) -> Self {
        Self { tier, dir: dir.into(), failure: watch::Sender::default() }
    }

    /// The store's folder.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The same folder, for files whose failure does not concern the store.
    pub fn apart(&self) -> Self {
        Self::new(self.tier, &self.dir)
    }

    /// An error after which the store still works, once its cause is gone.
    pub fn error(&self, error: &io::Error) -> TierError {
        if let Some(Damage { file, how }) = error.get_ref().and_then(|error| error.downcast_ref()) {
            let source = CodecError::malformed("damaged", format!("{how}. {}", self.way_out()));
            return TierError::Damaged { tier: self.tier, place: file.display().to_string(), source };
        }
        let dir = self.dir.display();
        let reason = match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => format!("the disk is full: no room is left in {dir}"),
            _ => format!("{dir}: {error}"),
        };
        TierError::Unavailable { tier: self.tier, reason }
    }

    /// An error after which the store has to be opened anew.
    pub fn failed(&self, error: &io::Error) -> TierError {
        let described = self.error(error);
        if let TierError::Unavailable { reason, .. } = &described {
            self.failure.send_if_modified(|failure| {
                let is_first = failure.is_none();
                failure.get_or_insert_with(|| reason.as_str().into());
                is_first
            });
        }
        described
    }

    /// Fails if the store has to be opened anew.
    pub fn check(&self) -> Result<(), TierError> {
        let failure = self.failure.borrow().clone();
        failure.map_or(Ok(()), |reason| Err(TierError::Unavailable { tier: self.tier, reason: reason.to_string() }))
    }

    fn way_out(&self) -> String {
        let dir = self.dir.display();
        match REMADE.contains(&self.tier) {
            true => format!(
                "Put the file back, or move the folder {dir} away and start again: the content comes back from the tier 'cold', if this \
                 release has run for some minutes. Then send the last rows again. Else restore the data folder from a backup"
            ),
            false => "Put the file back. Else move the folder 'master' of the only master away, and start again: its content comes back \
                      from the tier 'cold' (docs/backup.md). Replace one of several masters (docs/operating.md)"
                .into(),
        }
    }

    /// Resolves with the reason once the store has to be opened anew; `None`: it was closed before.
    pub fn wait_for_failure(&self) -> impl Future<Output = Option<Arc<str>>> + Send + use<> {
        let mut failure = self.failure.subscribe();
        async move { failure.wait_for(Option::is_some).await.ok()?.clone() }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_full_disk_is_named_as_such_and_the_first_failure_is_remembered() {
        let disk = Disk::new("kv", Path::new("/data/kv"));
        let full = || io::Error::from(ErrorKind::StorageFull);
        assert_eq!(disk.error(&full()).to_string(), "kv: unavailable: the disk is full: no room is left in /data/kv");
        assert_eq!(disk.wait_for_failure().now_or_never(), None, "the store goes on once there is room");
        disk.failed(&full());
        disk.failed(&io::Error::other("broken"));
        let reason = disk.wait_for_failure().now_or_never().flatten().expect("it is known");
        assert!(reason.starts_with("the disk is full"), "{reason}");
    }
}
