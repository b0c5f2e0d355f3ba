//! Which rows the recent requests with a key have brought to a partition. Pure.
//!
//! Invariant: a request is called another one only if this gate has seen other rows under its key. The newest keys are remembered, up
//! to a number. For all others the partition's owner is asked.

use std::collections::{HashMap, VecDeque};

use holdfast_model::arrival;
use holdfast_model::footer::Footer;
use holdfast_model::id::SourceId;
use holdfast_model::receipt::RowsDigest;
use holdfast_model::request_rows::{RequestRows, footer_in};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::events::{IngestRequest, key_without_load};

#[derive(Debug)]
pub struct RequestDigests {
    most: usize,
    rows_by_key: HashMap<u64, u64>,
    /// The oldest first.
    keys: VecDeque<u64>,
}

/// The hashes of a request's key and of its rows.
#[derive(Debug, Clone, Copy)]
pub struct RequestDigest {
    key: u64,
    rows: u64,
}

impl RequestDigest {
    /// `None`: it has no key.
    pub fn of(request: &IngestRequest) -> Option<Self> {
        // Once a table has another column, the same body gives other bytes. Then the key is not known here.
        let table = xxh3_64_with_seed(request.table.name.as_bytes(), request.schema());
        let key = xxh3_64_with_seed(request.key.as_ref()?.as_bytes(), table);
        // A retry may be as of another time.
        let rows = arrival::split(&request.body).filter(|_| request.replaces).map(|(rows, _)| rows);
        let (rows, footer) = Footer::split(rows.as_ref().unwrap_or(&request.body));
        Some(Self { key, rows: footer.digest.unwrap_or_else(|| RowsDigest::of(request.schema(), &rows)).0 })
    }
}

impl RequestDigests {
    pub fn new(most: usize) -> Self {
        Self { most, rows_by_key: HashMap::new(), keys: VecDeque::new() }
    }

    pub fn has_other_rows(&self, digest: RequestDigest) -> bool {
        self.rows_by_key.get(&digest.key).is_some_and(|rows| *rows != digest.rows)
    }

    /// What the owner must have counted if the request is a retry. `None`: this gate can tell by itself, or nobody can.
    pub fn to_ask_owner(&self, now_ms: i64, request: &IngestRequest) -> Option<RequestRows> {
        // The keys of a load are made of their rows.
        let key = request.key.as_deref().filter(|key| key_without_load(key).is_none())?;
        let footer = footer_in(&request.body, request.schema())?;
        if self.rows_by_key.contains_key(&RequestDigest::of(request)?.key) {
            return None;
        }
        Some(RequestRows {
            source: SourceId::request(&request.table.name, key),
            table: request.table.name.clone(),
            hours: request.hours,
            rows: request.rows,
            digest: footer.digest?,
            body_digest: footer.body_digest,
            created_ms: now_ms,
        })
    }

    /// The request is published now.
    pub fn remember(&mut self, digest: RequestDigest) {
        if self.rows_by_key.insert(digest.key, digest.rows).is_none() {
            self.keys.push_back(digest.key);
        }
        if self.keys.len() > self.most
            && let Some(oldest) = self.keys.pop_front()
        {
            self.rows_by_key.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn i6_only_the_newest_keys_are_remembered() {
        let mut digests = RequestDigests::new(2);
        [1, 2, 2, 3].into_iter().for_each(|key| digests.remember(RequestDigest { key, rows: 0 }));
        assert_eq!([1, 2, 3].map(|key| digests.has_other_rows(RequestDigest { key, rows: 1 })), [false, true, true]);
        assert!(!digests.has_other_rows(RequestDigest { key: 3, rows: 0 }));
    }
}
