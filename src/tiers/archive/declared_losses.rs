//! The files of a partition that an operator has declared lost. The list is itself a file, which the partition's owner reads whenever it
//! finds another one missing or damaged. Pure.
//!
//! Invariant: a declaration expires. It must not turn a later outage into a loss.

use holdfast_model::codec;
use serde::{Deserialize, Serialize};

/// The list's name among the partition's files.
pub const DECLARED_LOSSES: &str = "declared-lost";
/// An owner looks every few seconds, and finds one file after the other.
pub const VALID_MINUTES: i64 = 10;

/// The name of a file or a folder within the partition, empty for all; and until when that holds, Unix milliseconds.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DeclaredLosses(Vec<(String, i64)>);

impl DeclaredLosses {
    /// A list that is damaged declares nothing.
    pub fn decode(bytes: &[u8]) -> Self {
        codec::decode("declared losses", bytes).unwrap_or_default()
    }

    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    pub fn add(&mut self, name: &str, now_ms: i64) {
        self.0.retain(|(known, until_ms)| known != name && *until_ms > now_ms);
        self.0.push((name.to_owned(), now_ms.saturating_add(VALID_MINUTES * 60_000)));
    }

    pub fn include(&self, file: &str, now_ms: i64) -> bool {
        let is_within = |name: &str| {
            name.is_empty() || file.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.0.iter().any(|(name, until_ms)| *until_ms > now_ms && is_within(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i10_a_declaration_is_of_one_file_or_folder_and_expires() {
        let mut declared = DeclaredLosses::default();
        declared.add("orders", 0);
        let declared = DeclaredLosses::decode(&declared.encode());
        assert!(declared.include("orders/1-1.parquet", 599_999) && !declared.include("orders/1-1.parquet", 600_000));
        assert!(!declared.include("orders_old/1-1.parquet", 0));
    }
}
