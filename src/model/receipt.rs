//! What a partition's owner can say of the rows of one request: which they were, and what became of them. Pure.
//!
//! Invariant: what is not known is absent, never zero.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// Of the rows that were counted under the request's idempotency key.
    pub digest: Option<RowsDigest>,
    pub outcomes: Option<RowOutcomes>,
}

/// A hash of encoded rows, behind 24 bits that say how they were encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowsDigest(pub u64);

/// Grows whenever a body that was read before gives other bytes. A test of the row reader shows when.
const ENCODING: u64 = 1;
const HASH_BITS: u32 = 40;

impl RowsDigest {
    /// `schema`: as in the batch's header.
    pub fn of(schema: u64, rows: &[u8]) -> Self {
        Self(schema.wrapping_add(ENCODING) << HASH_BITS | xxh3_64(rows) >> (u64::BITS - HASH_BITS))
    }

    /// Once a table has another column, the same rows give other bytes.
    pub fn is_comparable(self, other: Self) -> bool {
        self.0 >> HASH_BITS == other.0 >> HASH_BITS
    }

    /// Is it certain that the rows differ?
    pub fn contradicts(self, other: Self) -> bool {
        self.is_comparable(other) && self != other
    }
}

/// A hash of a whole request as it was sent. It stays the same if its table gets another column, or its partitions are split.
/// The same rows in other words have another one, so it decides only where rows cannot be compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BodyDigest(pub u32);

/// The outcome of rows. Each row is in one of the first six numbers; a row whose key changed counts as both removed and new.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RowOutcomes {
    /// Rows with a new key.
    pub new: u64,
    /// Upserts that changed an existing row.
    pub replaced: u64,
    /// Deletes that removed a row.
    pub removed: u64,
    /// Rows that changed nothing.
    pub unchanged: u64,
    /// Rows that were ignored, because a newer row or delete exists.
    pub outdated: u64,
    /// Rows that were ignored, because their partition key is permanently deleted.
    pub erased: u64,
    /// Rows that have the same key and version as another row of the request or load, but different values.
    pub repeated: u64,
    /// The key of one of those.
    pub repeated_key: Option<String>,
}

impl RowOutcomes {
    pub fn add(&mut self, other: Self) {
        let Self { new, replaced, removed, unchanged, outdated, erased, repeated, repeated_key } = other;
        self.new += new;
        self.replaced += replaced;
        self.removed += removed;
        self.unchanged += unchanged;
        self.outdated += outdated;
        self.erased += erased;
        self.repeated += repeated;
        self.repeated_key = self.repeated_key.take().or(repeated_key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rows_of_one_form_are_compared() {
        let first = RowsDigest::of(7, b"paid");
        let others = [RowsDigest::of(7, b"paid"), RowsDigest::of(7, b"refunded"), RowsDigest::of(8, b"paid, no tip")];
        assert_eq!(others.map(|other| first.contradicts(other)), [false, true, false]);
    }
}
