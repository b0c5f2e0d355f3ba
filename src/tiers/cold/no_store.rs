//! Stands for a store that is unavailable, so that only what a node has itself is read. Pure.
//!
//! Invariant: every request fails at once. No file is taken for missing.

use bytes::Bytes;

use super::file_store::{FileStore, ListedFile};
use super::parquet_objects::unavailable;
use crate::TierFuture;

pub struct NoStore;

fn refused<'a, T: Send + 'a>() -> TierFuture<'a, T> {
    Box::pin(std::future::ready(Err(unavailable("this node has no copy of it"))))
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
