//! What the cold tier needs of a store for its files.
//!
//! Invariant: a file is there whole or not at all, and `create` lets exactly one caller win. A file is absent only if the store answers
//! and its folder, bucket, index or table is in service.

use std::ops::Range;

use bytes::Bytes;
use futures::FutureExt;

use crate::TierFuture;

/// Files by their path, such as `partition=7/gmv_day/2026-11-22.4-3-0.parquet`.
pub trait FileStore: Send + Sync {
    /// `None`: there is no such file.
    fn get<'a>(&'a self, path: &'a str) -> TierFuture<'a, Option<Bytes>>;

    /// These bytes of a file, as far as it has them. Stores that give only whole files read all of it.
    fn get_part<'a>(&'a self, path: &'a str, part: Range<u64>) -> TierFuture<'a, Option<Bytes>> {
        async move { Ok(self.get(path).await?.map(|whole| part_of(&whole, part))) }.boxed()
    }

    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, ()>;

    /// `false`: there is one, which stays as it is.
    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, bool>;

    /// It may be gone already.
    fn remove<'a>(&'a self, path: &'a str) -> TierFuture<'a, ()>;

    /// All files of a folder and the folders in it, in any order.
    fn list<'a>(&'a self, folder: &'a str) -> TierFuture<'a, Vec<ListedFile>>;

    /// The path that sorts first of those.
    fn first<'a>(&'a self, folder: &'a str) -> TierFuture<'a, Option<String>> {
        async move { Ok(self.list(folder).await?.into_iter().map(|file| file.path).min()) }.boxed()
    }
}

/// As far as there are such bytes.
pub fn part_of(whole: &Bytes, part: Range<u64>) -> Bytes {
    let within = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(whole.len());
    whole.slice(within(part.start).min(within(part.end))..within(part.end))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedFile {
    pub path: String,
    /// By the store's clock, Unix milliseconds.
    pub written_ms: i64,
}
