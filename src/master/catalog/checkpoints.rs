//! The checkpoint of each source: the position in its log up to which mq has all changes. The next owner of the capture
//! starts there. In Kafka's words: committed offsets.
//!
//! Invariant: only the owner under the latest assignment moves a checkpoint. The masters do not read its content.
//! Bounded.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_model::codec;
use holdfast_model::id::Epoch;
use serde::{Deserialize, Serialize};

/// Not configurable: limits of the replicated state must be the same on all masters.
const SOURCES_MAX: usize = 256;
/// Enough for a position or a list of GTIDs, the progress of the first copy, and the columns of all captured tables.
pub const BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCheckpoint {
    /// Of the assignment that saved it.
    pub epoch: Epoch,
    /// Unix milliseconds.
    pub at_ms: i64,
    /// Encoded by the capture.
    #[serde(with = "codec::byte_string")]
    pub state: Bytes,
}

/// By the names of the sources.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCheckpoints(BTreeMap<Arc<str>, StoredCheckpoint>);

impl StoredCheckpoints {
    pub fn get(&self, source: &str) -> Option<&StoredCheckpoint> {
        self.0.get(source)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &StoredCheckpoint)> {
        self.0.iter()
    }

    /// Replaces the source's checkpoint. An error is the reason why not.
    pub fn save(&mut self, source: Arc<str>, checkpoint: StoredCheckpoint) -> Result<(), &'static str> {
        if checkpoint.state.len() > BYTES_MAX {
            return Err("the checkpoint is too large");
        }
        match self.0.get(&source) {
            Some(before) if before.epoch > checkpoint.epoch => return Err("a later owner has saved a checkpoint"),
            None if self.0.len() >= SOURCES_MAX => return Err("the limit on sources is reached"),
            _ => {}
        }
        self.0.insert(source, checkpoint);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checkpoint(epoch: Epoch, state: &'static [u8]) -> StoredCheckpoint {
        StoredCheckpoint { epoch, at_ms: 1, state: Bytes::from_static(state) }
    }

    #[test]
    fn an_owner_that_was_replaced_moves_nothing() {
        let mut checkpoints = StoredCheckpoints::default();
        assert_eq!(checkpoints.save("shop".into(), checkpoint(2, b"a")), Ok(()));
        assert!(checkpoints.save("shop".into(), checkpoint(1, b"b")).is_err());
        assert_eq!(checkpoints.get("shop"), Some(&checkpoint(2, b"a")));
        assert_eq!(checkpoints.save("shop".into(), checkpoint(2, b"c")), Ok(()));
        assert_eq!(checkpoints.get("other"), None);
    }

    #[test]
    fn it_has_limits() {
        let mut checkpoints = StoredCheckpoints::default();
        let long = StoredCheckpoint { state: vec![0; BYTES_MAX + 1].into(), ..checkpoint(1, b"") };
        assert!(checkpoints.save("shop".into(), long).is_err());
        for number in 0..SOURCES_MAX {
            assert_eq!(checkpoints.save(number.to_string().into(), checkpoint(1, b"")), Ok(()));
        }
        assert!(checkpoints.save("one more".into(), checkpoint(1, b"")).is_err());
        assert_eq!(checkpoints.save("0".into(), checkpoint(1, b"x")), Ok(()));
    }
}
