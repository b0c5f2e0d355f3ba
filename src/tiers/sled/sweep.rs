//! Finds the files of the value log that no key points into any more, oldest first.
//!
//! Invariant: damage to a file neither keeps it for ever nor takes a sound value with it. A file that is missing, and was not removed
//! here, is never taken for lost.

use std::collections::BTreeSet;

use holdfast_model::codec;
use sled::IVec;

use super::disk::damage;
use super::layers::StoreLayers;
use super::tree::{ALL_KEYS, ValuePlace};
use super::values::{NextRecord, Pointer};
use crate::TierError;

/// Its value is the number of the last file that was found unused.
pub const SWEPT_KEY: &[u8] = b"!swept";
/// Records that one step examines.
const STEP: usize = 256;
pub const FILE_MISSING: &str =
    "it is missing. If it is lost permanently, make an empty file of that name: answers then say what they lack";

/// How far the oldest file has been examined.
#[derive(Debug, Default)]
pub struct SweepCursor {
    file: u64,
    /// Everything before is unused.
    offset: u64,
    /// A key that points into the file, if its records cannot be followed any further.
    kept_by: Option<IVec>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Swept {
    /// Nothing can be freed for now.
    Nothing,
    /// There are more records to examine.
    More,
    /// This file is unused. There may be more such files.
    Unused(u64),
}

impl SweepCursor {
    /// Examines the next records of the oldest complete file, up to the first live one.
    pub fn step(&mut self, layers: &StoreLayers) -> Result<Swept, TierError> {
        let failed = |error| layers.disk.error(&error);
        let Some(number) = layers.values.oldest_complete() else { return Ok(Swept::Nothing) };
        if self.file != number {
            *self = Self { file: number, ..Self::default() };
        }
        if let Some(key) = &self.kept_by
            && layers.place(key)?.and_then(|place| place.pointer()).is_some_and(|pointer| pointer.file == number)
        {
            return Ok(Swept::Nothing);
        }
        let file = layers.values.file(number).map_err(failed)?;
        for _ in 0..STEP {
            let next = file.as_ref().map_or(Ok(NextRecord::Broken), |file| file.record_at(self.offset));
            match next.map_err(failed)? {
                NextRecord::End => return Ok(Swept::Unused(number)),
                NextRecord::Named { name, next } => {
                    if layers.is_live(&name, Pointer { file: number, offset: self.offset })? {
                        return Ok(Swept::Nothing);
                    }
                    self.offset = next;
                }
                NextRecord::Broken => {
                    // The last one is likely to stay longest.
                    let last = keys_in(layers, number)?.into_iter().max_by_key(|(_, place)| place.pointer());
                    self.kept_by = last.map(|(key, _)| key);
                    return Ok(if self.kept_by.is_some() { Swept::Nothing } else { Swept::Unused(number) });
                }
            }
        }
        Ok(Swept::More)
    }
}

/// The keys that point into a file. This looks at all keys of the store.
pub fn keys_in(layers: &StoreLayers, file: u64) -> Result<Vec<(IVec, ValuePlace)>, TierError> {
    let is_elsewhere = |(_, place): &(IVec, ValuePlace)| place.pointer().is_none_or(|pointer| pointer.file != file);
    layers.places(ALL_KEYS).filter(|found| !found.as_ref().is_ok_and(is_elsewhere)).collect()
}

/// Was this file removed on purpose? A key may still point into it, if the name in its record was damaged.
pub fn is_swept(layers: &StoreLayers, file: u64) -> Result<bool, TierError> {
    let swept = match layers.place(SWEPT_KEY)? {
        Some(ValuePlace::Here(value)) => codec::decode("swept", &value).map_err(|it| layers.tree().damaged(it))?,
        _ => Pointer::NOWHERE.file,
    };
    Ok(file <= swept)
}

/// Are all files there that keys point into? `named`: these, and maybe more.
pub fn check_files(layers: &StoreLayers, named: BTreeSet<u64>) -> Result<(), TierError> {
    let mut missing = BTreeSet::new();
    for file in named {
        if !layers.values.has(file) && !is_swept(layers, file)? {
            missing.insert(file);
        }
    }
    for found in layers.places(ALL_KEYS).take_while(|_| !missing.is_empty()) {
        if let Some(pointer) = found?.1.pointer().filter(|pointer| missing.contains(&pointer.file)) {
            return Err(layers.disk.error(&damage(&layers.values.path(pointer.file), FILE_MISSING)));
        }
    }
    Ok(())
}
