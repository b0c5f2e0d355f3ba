//! Encodes many blocks that cold lacks for a query, and keeps them for the next. The tiles of a dashboard ask for the same. Pure.
//!
//! Invariant: its partition clears it whenever a block changes.

use bytes::Bytes;
use holdfast_model::block::BlockKey;

use crate::fold::Fold;

/// The size of an answer is checked after so many blocks.
const JOINED_AT_ONCE: usize = 256;
const KEPT_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct JoinedChanges {
    names: Vec<BlockKey>,
    joined: Vec<(BlockKey, Bytes)>,
}

impl JoinedChanges {
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// `names` are in order. `None`: they take more than `most_bytes`.
    pub fn encode(&mut self, names: &[BlockKey], fold: &mut Fold, most_bytes: usize) -> Option<Vec<(BlockKey, Bytes)>> {
        if self.names == names {
            return Some(self.joined.clone());
        }
        // The reply lists the names, too.
        let mut bytes: usize = names.iter().map(|name| size_of::<BlockKey>() + name.key.as_bytes().len()).sum();
        let mut joined = Vec::new();
        for (name, rows) in names.chunks(JOINED_AT_ONCE).flat_map(|names| fold.encode_joined(names)) {
            bytes += rows.as_ref().map_or(0, Bytes::len);
            if bytes > most_bytes {
                return None;
            }
            joined.extend(rows.map(|rows| (name, rows)));
        }
        if bytes <= KEPT_BYTES {
            *self = Self { names: names.to_vec(), joined: joined.clone() };
        }
        Some(joined)
    }
}
