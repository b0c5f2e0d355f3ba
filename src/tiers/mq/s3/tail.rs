//! Copies of the log's newest objects on the store's disk, and where each partition's batches are in them.
//!
//! Invariant: no object is missing between the first copy and the newest. Nothing is synced, since no later store uses the copies.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::RwLock;

use holdfast_model::id::PartitionId;
use holdfast_runtime::locks::{read, write};

use super::object::{LogHeader, decode_batches};
use super::{TIER, unavailable};
use crate::TierError;
use crate::mq::{MqRead, Offset};

/// One read opens so many files at most.
const FILES_PER_READ: usize = 512;

pub struct LogTail {
    folder: PathBuf,
    index: RwLock<TailIndex>,
}

struct TailIndex {
    first: u64,
    newest: LogHeader,
    /// By partition, in the order of offsets.
    extents: Vec<VecDeque<Extent>>,
}

/// One partition's batches in one object.
struct Extent {
    number: u64,
    start: Offset,
    bytes: Range<u64>,
}

impl LogTail {
    pub fn new(folder: PathBuf, fence: LogHeader) -> Result<Self, TierError> {
        let extents = fence.partitions.iter().map(|_| VecDeque::new()).collect();
        let tail = Self { folder, index: RwLock::new(TailIndex { first: fence.number, newest: fence, extents }) };
        fs::create_dir_all(&tail.folder).map_err(|error| tail.failed(&error))?;
        Ok(tail)
    }

    pub fn newest(&self) -> LogHeader {
        read(&self.index).newest.clone()
    }

    /// The objects that only the bucket has.
    pub fn earlier(&self) -> Range<u64> {
        let index = read(&self.index);
        index.newest.oldest..index.first
    }

    /// The object behind the newest, or the one before the first.
    pub fn add(&self, header: &LogHeader, object: &[u8]) -> Result<(), TierError> {
        let number = header.number;
        fs::write(self.file(number), object).map_err(|error| self.failed(&error))?;
        let mut index = write(&self.index);
        let is_newest = number == index.newest.number + 1;
        assert!(is_newest || number + 1 == index.first, "object {number} does not adjoin the tail");
        let mut end = object.len() as u64;
        for (section, extents) in header.partitions.iter().zip(&mut index.extents).rev().filter(|(it, _)| it.bytes > 0)
        {
            let extent = Extent { number, start: section.start, bytes: end - section.bytes..end };
            end = extent.bytes.start;
            if is_newest { extents.push_back(extent) } else { extents.push_front(extent) }
        }
        if is_newest {
            index.newest = header.clone()
        } else {
            index.first = number
        }
        Ok(())
    }

    pub fn drop_before(&self, number: u64) -> Result<(), TierError> {
        let first = {
            let mut index = write(&self.index);
            for extents in &mut index.extents {
                extents.drain(..extents.partition_point(|extent| extent.number < number));
            }
            let first = index.first;
            index.first = first.max(number);
            first
        };
        // The fence has no file.
        let mut errors = (first..number).filter_map(|number| fs::remove_file(self.file(number)).err());
        errors.find(|error| error.kind() != io::ErrorKind::NotFound).map_or(Ok(()), |error| Err(self.failed(&error)))
    }

    /// `None`: it needs earlier objects.
    pub fn read(&self, partition: PartitionId, from: Offset, max_bytes: usize) -> Result<Option<MqRead>, TierError> {
        let (index, at) = (read(&self.index), usize::from(partition.0));
        let (section, extents) = (index.newest.partitions[at], &index.extents[at]);
        let mut found = MqRead { batches: Vec::new(), low: section.low, end: section.end };
        let (from, mut bytes) = (from.max(section.low), 0);
        if from >= section.end {
            return Ok(Some(found));
        }
        let Some(first) = extents.partition_point(|extent| extent.start <= from).checked_sub(1) else {
            return Ok(None);
        };
        for extent in extents.range(first..).take(FILES_PER_READ) {
            let (file, mut frames) =
                (self.file(extent.number), vec![0; (extent.bytes.end - extent.bytes.start) as usize]);
            File::open(&file)
                .and_then(|it| it.read_exact_at(&mut frames, extent.bytes.start))
                .map_err(|it| self.failed(&it))?;
            let damaged = |source| TierError::Damaged { tier: TIER, place: file.display().to_string(), source };
            for (offset, batch) in
                (extent.start..).zip(decode_batches(frames.into()).map_err(damaged)?).filter(|it| it.0 >= from)
            {
                bytes += batch.size();
                found.batches.push((offset, batch));
                if bytes >= max_bytes {
                    return Ok(Some(found));
                }
            }
        }
        Ok(Some(found))
    }

    fn file(&self, number: u64) -> PathBuf {
        self.folder.join(number.to_string())
    }

    fn failed(&self, error: &io::Error) -> TierError {
        unavailable(format!("{}: {error}", self.folder.display()))
    }
}
