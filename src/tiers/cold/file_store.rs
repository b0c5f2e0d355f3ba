//! What the cold tier needs of a store for its files.
//!
//! Invariant: a file is there whole or not at all, and `create` lets exactly one caller win.

use std::ops::Range;

use bytes::Bytes;
use futures::FutureExt;

use crate::tiers::TierFuture;

/// Files by their path, such as `partition=7/gmv_day/2026-11-22.4-3-0.parquet`.
pub trait FileStore: Send + Sync {
    /// `None`: there is no such file.
    fn get<'a>(&'a self, path: &'a str) -> TierFuture<'a, Option<Bytes>>;

    /// These bytes of a file, as far as it has them. Stores that give only whole files read all of it.
    fn get_part<'a>(&'a self, path: &'a str, part: Range<u64>) -> TierFuture<'a, Option<Bytes>> {
        async move {
            let whole = self.get(path).await?;
            let within = |whole: &Bytes, at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(whole.len());
            Ok(whole.map(|whole| {
                let to = within(&whole, part.end);
                whole.slice(within(&whole, part.start).min(to)..to)
            }))
        }
        .boxed()
    }

    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, ()>;

    /// `false`: there is one, which stays as it is.
    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, bool>;

    /// It may be gone already.
    fn remove<'a>(&'a self, path: &'a str) -> TierFuture<'a, ()>;

    /// All files of a folder and the folders in it, in any order.
    fn list<'a>(&'a self, folder: &'a str) -> TierFuture<'a, Vec<ListedFile>>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedFile {
    pub path: String,
    /// By the store's clock, Unix milliseconds.
    pub written_ms: i64,
}
