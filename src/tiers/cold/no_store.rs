//! Stands for a store that is unavailable, so that only what a node has itself is read. Pure.
//!
//! Invariant: every request fails at once. No file is taken for missing.

use bytes::Bytes;

use super::TIER;
use super::file_store::{FileStore, ListedFile};
use crate::{TierError, TierFuture};

pub struct NoStore;

fn refused<'a, T: Send + 'a>() -> TierFuture<'a, T> {
    Box::pin(std::future::ready(Err(TierError::Unavailable {
        tier: TIER,
        reason: "this node has no copy of it".into(),
    })))
}

impl FileStore for NoStore {
    fn get<'a>(&'a self, _: &'a str) -> TierFuture<'a, Option<Bytes>> {
        refused()
    }

    fn put<'a>(&'a self, _: &'a str, _: Bytes) -> TierFuture<'a, ()> {
        refused()
    }

    fn create<'a>(&'a self, _: &'a str, _: Bytes) -> TierFuture<'a, bool> {
        refused()
    }

    fn remove<'a>(&'a self, _: &'a str) -> TierFuture<'a, ()> {
        refused()
    }

    fn list<'a>(&'a self, _: &'a str) -> TierFuture<'a, Vec<ListedFile>> {
        refused()
    }
}
