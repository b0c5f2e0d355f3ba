//! Keeps files of any size in a store that takes only small ones, and gives only whole ones.
//!
//! ```text
//!  orders/4-17.latest~        the header; put first and removed last, so that all pieces can be found
//!  orders/4-17.latest~0 …     the pieces
//!  orders/4-17.latest         the header; put last and removed first, so that the file is there whole or not at all
//! ```
//!
//! Small files are stored as they are, as earlier releases stored all.
//!
//! Invariant: a part of a large file is read from its pieces alone. A file that lacks a piece ends there. Checksums are the caller's: they
//! also show the mixture that a reader may see while a large file is replaced.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use futures::FutureExt;
use futures::stream::{self, StreamExt, TryStreamExt};
use holdfast_model::codec;
use serde::{Deserialize, Serialize};

use super::file_store::{FileStore, ListedFile, part_of};
use crate::{TierError, TierFuture};

/// Little more than a lookup of a key needs.
pub const PIECE_BYTES: usize = 256 << 10;
/// Requests for one file at a time.
const REQUESTS: usize = 8;
const MAGIC: &[u8] = b"holdfast pieces\n";

pub struct CutFiles<S> {
    store: S,
    /// Larger files are cut.
    most_bytes: usize,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Header {
    bytes: u64,
    piece_bytes: u64,
}

impl Header {
    fn encode(self) -> Bytes {
        [MAGIC, &codec::encode(&self)].concat().into()
    }

    /// `None`: these are the bytes of a small file.
    fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode::<Self>("header", bytes.strip_prefix(MAGIC)?).ok().filter(|header| header.piece_bytes > 0)
    }

    fn pieces(self) -> u64 {
        self.bytes.div_ceil(self.piece_bytes)
    }
}

fn piece_path(path: &str, number: u64) -> String {
    format!("{path}~{number}")
}

impl<S: FileStore> CutFiles<S> {
    pub fn new(store: S, most_bytes: usize) -> Self {
        Self { store, most_bytes }
    }

    /// How many pieces a file may have; `None`: it was never cut.
    async fn begun(&self, path: &str) -> Result<Option<Header>, TierError> {
        Ok(self.store.get(&format!("{path}~")).await?.and_then(|bytes| Header::decode(&bytes)))
    }

    async fn read(&self, path: &str, part: Range<u64>) -> Result<Option<Bytes>, TierError> {
        let Some(stored) = self.store.get(path).await? else { return Ok(None) };
        let Some(header) = Header::decode(&stored) else { return Ok(Some(part_of(&stored, part))) };
        let (first, end) = (part.start / header.piece_bytes, part.end.min(header.bytes));
        let pieces = stream::iter(first..end.div_ceil(header.piece_bytes));
        let pieces = pieces.map(|number| async move { self.store.get(&piece_path(path, number)).await });
        let (mut pieces, mut joined) = (pieces.buffered(REQUESTS), Vec::new());
        while let Some(piece) = pieces.try_next().await? {
            let Some(piece) = piece else {
                if self.store.get(path).await?.is_none() {
                    // It was removed meanwhile.
                    return Ok(None);
                }
                break;
            };
            joined.extend_from_slice(&piece);
            if piece.len() as u64 != header.piece_bytes {
                break;
            }
        }
        let skipped = first * header.piece_bytes;
        Ok(Some(part_of(&joined.into(), part.start - skipped..end.saturating_sub(skipped))))
    }

    async fn write_pieces(&self, path: &str, bytes: Bytes) -> Result<(), TierError> {
        let header = Header { bytes: bytes.len() as u64, piece_bytes: PIECE_BYTES as u64 };
        if self.begun(path).await?.is_none_or(|earlier| earlier.pieces() < header.pieces()) {
            self.store.put(&format!("{path}~"), header.encode()).await?;
        }
        let puts = stream::iter(0..header.pieces()).map(|number| {
            let piece = part_of(&bytes, number * header.piece_bytes..(number + 1) * header.piece_bytes);
            async move { self.store.put(&piece_path(path, number), piece).await }
        });
        puts.buffer_unordered(REQUESTS).try_collect::<()>().await?;
        self.store.put(path, header.encode()).await
    }
}

impl<S: FileStore> FileStore for CutFiles<S> {
    fn get<'a>(&'a self, path: &'a str) -> TierFuture<'a, Option<Bytes>> {
        self.read(path, 0..u64::MAX).boxed()
    }

    fn get_part<'a>(&'a self, path: &'a str, part: Range<u64>) -> TierFuture<'a, Option<Bytes>> {
        self.read(path, part).boxed()
    }

    fn put<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, ()> {
        match bytes.len() > self.most_bytes || bytes.starts_with(MAGIC) {
            true => self.write_pieces(path, bytes).boxed(),
            false => self.store.put(path, bytes),
        }
    }

    /// Only roots are created, which are small.
    fn create<'a>(&'a self, path: &'a str, bytes: Bytes) -> TierFuture<'a, bool> {
        self.store.create(path, bytes)
    }

    fn remove<'a>(&'a self, path: &'a str) -> TierFuture<'a, ()> {
        async move {
            self.store.remove(path).await?;
            let Some(header) = self.begun(path).await? else { return Ok(()) };
            let removals = stream::iter(0..header.pieces());
            let removals = removals.map(|number| async move { self.store.remove(&piece_path(path, number)).await });
            removals.buffer_unordered(REQUESTS).try_collect::<()>().await?;
            self.store.remove(&format!("{path}~")).await
        }
        .boxed()
    }

    /// A file of which only pieces are there is listed, too, so that it can be removed.
    fn list<'a>(&'a self, folder: &'a str) -> TierFuture<'a, Vec<ListedFile>> {
        async move {
            let mut files = BTreeMap::new();
            for ListedFile { mut path, written_ms } in self.store.list(folder).await? {
                path.truncate(path.find('~').unwrap_or(path.len()));
                files
                    .entry(path)
                    .and_modify(|newest: &mut i64| *newest = written_ms.max(*newest))
                    .or_insert(written_ms);
            }
            Ok(files.into_iter().map(|(path, written_ms)| ListedFile { path, written_ms }).collect())
        }
        .boxed()
    }
}
