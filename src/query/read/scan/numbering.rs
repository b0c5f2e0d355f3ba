//! Gives a large merchant's texts and ints, such as the ids of its orders and buyers, dense numbers once. Distinct counts then need no
//! hash, and those of two files can be merged. Pure.
//!
//! Invariant: within one numbering, texts are equal exactly if their numbers are. Numbers are used only with the numbering that gave them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::{DataType, Int64Type};
use holdfast_model::id::Key;
use holdfast_runtime::locks::lock;
use xxhash_rust::xxh3::xxh3_64;

use super::cache::{EntryKey, RowsCacheLease, SegmentPart};
use super::segment::{ArchiveSegment, SegmentError};
use crate::engine::long_texts::LongTexts;

pub fn can_be_numbered(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Utf8 | DataType::Int64)
}

/// Of one column and merchant. The cache has it while there is room.
pub(super) struct TextNumbering {
    key: Key,
    /// Tells it from all others, also from one that the cache had before.
    id: u64,
    texts: Mutex<LongTexts>,
}

/// One scan's use of it.
pub(super) struct NumberedColumn {
    pub column: usize,
    numbering: Arc<TextNumbering>,
    entry: EntryKey,
    cache: RowsCacheLease,
    /// Of the texts that this scan has added.
    pub added_bytes: usize,
}

impl NumberedColumn {
    /// `any`: a segment of the archive.
    pub fn new(any: &ArchiveSegment, key: &Key, column: usize) -> Self {
        static LAST_ID: AtomicU64 = AtomicU64::new(0);
        let entry = any.of_archive(SegmentPart::Numbering { column, key: xxh3_64(key.to_string().as_bytes()) });
        let cache = any.cache().clone();
        let numbering = cache.get::<TextNumbering>(entry).filter(|known| known.key == *key).unwrap_or_else(|| {
            let id = LAST_ID.fetch_add(1, Ordering::Relaxed);
            Arc::new(TextNumbering { key: key.clone(), id, texts: Mutex::default() })
        });
        Self { column, numbering, entry, cache, added_bytes: 0 }
    }

    pub fn numbering_id(&self) -> u64 {
        self.numbering.id
    }

    /// For the merchant's rows in this segment, which are `all`.
    pub fn numbers(
        &mut self,
        segment: &mut ArchiveSegment,
        all: &UInt32Array,
    ) -> Result<Arc<UInt32Array>, SegmentError> {
        let entry = segment.entry(SegmentPart::Numbers { numbering: self.numbering.id });
        if let Some(known) = self.cache.get(entry) {
            return Ok(known);
        }
        let values = segment.column(self.column, true)?.take(Some(all))?;
        let mut texts = lock(&self.numbering.texts);
        let before = texts.characters();
        let numbers: Arc<UInt32Array> = Arc::new(match values.as_primitive_opt::<Int64Type>() {
            Some(ints) => ints.iter().map(|int| Some(texts.number_of(&int?.to_le_bytes()))).collect(),
            None => values.as_string::<i32>().iter().map(|text| Some(texts.number_of(text?.as_bytes()))).collect(),
        });
        self.added_bytes += texts.characters() - before;
        let bytes = texts.held_bytes();
        drop(texts);
        self.cache.insert(entry, numbers.clone(), numbers.get_array_memory_size());
        self.cache.insert(self.entry, self.numbering.clone(), bytes);
        Ok(numbers)
    }
}

/// The `numbers` of some of the rows. Both are ascending, and a row may be there several times in `some`.
pub(super) fn of_rows(numbers: &UInt32Array, all: &UInt32Array, some: &UInt32Array) -> Result<ArrayRef, SegmentError> {
    if some == all {
        return Ok(Arc::new(numbers.clone()));
    }
    let mut place = 0;
    let places = some.values().iter().map(|row| {
        while all.value(place) < *row {
            place += 1;
        }
        place as u32
    });
    Ok(take(numbers, &UInt32Array::from_iter_values(places), None)?)
}
