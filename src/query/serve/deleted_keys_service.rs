//! Takes deleted partition keys out of a query node's examples of queries, and out of its cached rows.
//!
//! Invariant: no example stays that names such a key, or whose caller is bound to it.

use holdfast_model::id::Key;
use holdfast_rpc::caller::Caller;

use super::query_service::QueryService;
use crate::read::deletions::DeletedKeys;

impl QueryService {
    /// From now on, results that are older than a deletion are not exact.
    pub fn follow_deletions(&self, deleted: DeletedKeys) {
        self.reader.deletions.follow(deleted, self.partitions);
    }

    pub fn forget_keys(&self, keys: &[Key]) {
        let written: Vec<String> = keys.iter().map(|key| key.to_string().replace('\'', "''")).collect();
        let is_about = |caller: &Caller, sql: &str| {
            (caller.only.is_some() && keys.iter().any(|key| caller.may_see(key)))
                || written.iter().any(|key| names(sql, key))
        };
        self.log().forget_examples(is_about);
        self.reader.rows.purge();
        self.reader.blocks.clear();
    }
}

/// Does the text have this value, other than as a part of a longer word or number?
fn names(sql: &str, value: &str) -> bool {
    sql.match_indices(value).any(|(at, _)| {
        !sql[..at].ends_with(char::is_alphanumeric) && !sql[at + value.len()..].starts_with(char::is_alphanumeric)
    })
}
