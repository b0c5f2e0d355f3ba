//! Files in a bucket or in memory, by the crate `object_store`.
//!
//! Invariant: see `FileStore`.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error as StoreError, ObjectStore, ObjectStoreExt, PutMode};
use tokio::time::timeout;

use super::file_store::{FileStore, ListedFile};
use super::parquet_objects::unavailable;
use crate::{TierError, TierFuture};

/// Most stores list in order. So many names show whether this one does, and fit into one page.
const SORTED_SAMPLE: usize = 900;

pub struct ObjectFolder<S> {
    store: S,
    /// For one request; `None`: as long as it takes.
    deadline: Option<Duration>,
    /// What "not found" says if it is about a file, and not about a bucket or an address.
    absence: &'static str,
    /// Longer files are sent in parts.
    part_bytes: usize,
}

impl<S: ObjectStore> ObjectFolder<S> {
    pub fn new(store: S, deadline: Option<Duration>) -> Self {
        Self { store, deadline, absence: "", part_bytes: usize::MAX }
    }

    /// A file is absent only if the store's answer has this code.
    pub fn absent_by(self, absence: &'static str) -> Self {
        Self { absence, ..self }
    }

    pub fn in_parts_of(self, part_bytes: usize) -> Self {
        Self { part_bytes, ..self }
    }

    async fn put_whole(&self, path: &Path, mut bytes: Bytes) -> Result<(), StoreError> {
        if bytes.len() <= self.part_bytes {
            return self.store.put(path, bytes.into()).await.map(drop);
        }
        let mut upload = self.store.put_multipart(path).await?;
        while !bytes.is_empty() {
            if let Err(error) = upload.put_part(bytes.split_to(self.part_bytes.min(bytes.len())).into()).await {
                // The parts so far would be billed.
                let _ = upload.abort().await;
                return Err(error);
            }
        }
        upload.complete().await.map(drop)
    }

    fn is_absence(&self, error: &StoreError) -> bool {
        matches!(error, StoreError::NotFound { source, .. } if source.to_string().contains(self.absence))
    }

    async fn request<T>(
        &self,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<Result<T, StoreError>, TierError> {
        match self.deadline {
            None => Ok(request.await),
            Some(limit) => timeout(limit, request)
                .await
                .map_err(|_| unavailable(format!("no answer within {} ms", limit.as_millis()))),
        }
    }
}

impl<S: ObjectStore> FileStore for ObjectFolder<S> {
    fn get<'a>(&'a self, path: &'a str) -> TierFuture<'a, Option<Bytes>> {
        async move {
            let path = Path::from(path);
            match self.request(self.store.get(&path).and_then(|found| found.bytes())).await? {
                Ok(bytes) => Ok(Some(bytes)),
                Err(error) if self.is_absence(&error) => Ok(None),
                Err(error) => Err(unavailable(error)),
            }
        }
        .boxed()
    }

    fn get_part<'a>(&'a self, path: &'a str, part: Range<u64>) -> TierFuture<'a, Option<Bytes>> {
        async move {
            let path = Path::from(path);
            // Stores refuse an empty range.
            let asked = part.start..part.end.max(part.start.saturating_add(1));
            let error = match self.request(self.store.get_range(&path, asked)).await? {
                Ok(bytes) => return Ok(Some(if part.is_empty() { Bytes::new() } else { bytes })),
                Err(error) if self.is_absence(&error) => return Ok(None),
                Err(error) => error,
            };
            // They also refuse one beyond the end, each in its own words.
            match self.request(self.store.head(&path)).await? {
                Ok(found) if found.size <= part.start => Ok(Some(Bytes::new())),
                _ => Err(unavailable(error)),
            }
        }
        .boxed()
    }

    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, ()> {
        async move { self.request(self.put_whole(&Path::from(path), bytes)).await?.map_err(unavailable) }.boxed()
    }

    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, bool> {
        async move {
            let path = Path::from(path);
            match self.request(self.store.put_opts(&path, bytes.into(), PutMode::Create.into())).await? {
                Ok(_) => Ok(true),
                Err(StoreError::AlreadyExists { .. } | StoreError::Precondition { .. }) => Ok(false),
                Err(error) => Err(unavailable(error)),
            }
        }
        .boxed()
    }

    fn remove<'a>(&'a self, path: &'a str) -> TierFuture<'a, ()> {
        async move {
            match self.request(self.store.delete(&Path::from(path))).await? {
                Err(error) if !self.is_absence(&error) => Err(unavailable(error)),
                _ => Ok(()),
            }
        }
        .boxed()
    }

    fn first<'a>(&'a self, folder: &'a str) -> TierFuture<'a, Option<String>> {
        async move {
            let folder = Path::from(folder);
            // Consoles make an empty object that stands for the folder.
            let files = self.store.list(Some(&folder)).try_filter(|file| std::future::ready(file.location != folder));
            let mut paths = files.map_ok(|file| file.location.to_string()).fuse();
            let mut seen: Vec<_> =
                self.request(paths.by_ref().take(SORTED_SAMPLE).try_collect()).await?.map_err(unavailable)?;
            if !seen.is_sorted() {
                seen.extend(self.request(paths.try_collect::<Vec<_>>()).await?.map_err(unavailable)?);
            }
            Ok(seen.into_iter().min())
        }
        .boxed()
    }

    fn list<'a>(&'a self, folder: &'a str) -> TierFuture<'a, Vec<ListedFile>> {
        async move {
            let folder = Path::from(folder);
            let (mut pages, mut listed) = (self.store.list(Some(&folder)), Vec::new());
            // Each page has the deadline.
            while let Some(file) = self.request(pages.try_next()).await?.map_err(unavailable)? {
                listed.push(file);
            }
            let file = |meta: object_store::ObjectMeta| ListedFile {
                path: meta.location.to_string(),
                written_ms: meta.last_modified.timestamp_millis(),
            };
            Ok(listed.into_iter().map(file).collect())
        }
        .boxed()
    }
}
