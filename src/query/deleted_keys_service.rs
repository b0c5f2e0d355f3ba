//! Takes deleted partition keys out of what a query node remembers: precomputed answers and examples of queries.
//!
//! Invariant: no answer that was computed before stays, since a sum over all keys has the deleted ones in it, too.

use super::query_service::QueryService;
use crate::model::id::Key;
use crate::rpc::caller::Caller;

impl QueryService {
    pub fn forget_keys(&self, keys: &[Key]) {
        let written: Vec<String> = keys.iter().map(|key| key.to_string().replace('\'', "''")).collect();
        let is_about = |caller: &Caller, sql: &str| {
            (caller.only.is_some() && keys.iter().any(|key| caller.may_see(key)))
                || written.iter().any(|key| names(sql, key))
        };
        self.log().forget_examples(is_about);
        self.ahead().with(|ahead| ahead.forget_answers(|question| is_about(&question.caller, &question.example())));
    }
}

/// Does the text have this value, other than as a part of a longer word or number?
fn names(sql: &str, value: &str) -> bool {
    sql.match_indices(value).any(|(at, _)| {
        !sql[..at].ends_with(char::is_alphanumeric) && !sql[at + value.len()..].starts_with(char::is_alphanumeric)
    })
}
