//! A query that comes as a syntax tree, which the planners take as it is. Pure.
//!
//! Invariant: its text is only for people. Different trees may be printed alike, so plans are cached by a digest of the tree.

use std::fmt::Write as _;
use std::hash::{Hash, Hasher};

use sha2::{Digest, Sha256};
use sqlparser::ast;

use super::builder::SqlSelect;

#[derive(Debug)]
pub struct BuiltQuery {
    pub tree: ast::Query,
    /// For the query log.
    pub text: String,
    pub digest: String,
}

impl BuiltQuery {
    pub fn new(select: SqlSelect) -> Self {
        let tree = select.into_query();
        Self { text: tree.to_string(), digest: digest_of(&tree), tree }
    }
}

/// Callers share plans and choose values, so none of them must be able to find two trees with one digest.
pub fn digest_of(tree: &impl Hash) -> String {
    let mut hasher = TreeHasher(Sha256::new());
    tree.hash(&mut hasher);
    hasher.0.finalize().iter().fold(String::new(), |mut digits, byte| {
        write!(digits, "{byte:02x}").expect("writing to a string does not fail");
        digits
    })
}

struct TreeHasher(Sha256);

impl Hasher for TreeHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn finish(&self) -> u64 {
        self.0.clone().finalize().iter().take(8).fold(0, |all, byte| all << 8 | u64::from(*byte))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::builder::{SqlFrom, column, text};

    #[test]
    fn values_that_are_printed_alike_give_different_digests() {
        let digest = |value| {
            let select = SqlSelect::all_and([], SqlFrom::named("t")).filter([column("a").equals(text(value))]);
            BuiltQuery::new(select).digest
        };
        assert_ne!(digest("a'b"), digest("a''b"));
        assert_eq!(digest("a'b"), digest("a'b"));
    }
}
