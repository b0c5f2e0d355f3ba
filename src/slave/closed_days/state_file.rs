//! A file with the states of blocks of one metric table. Pure.
//!
//! Format: pages of some thousand rows, in the order of blocks. Where they begin only the owner knows: its snapshot has the first block of
//! each.
//!
//! Invariant: whoever needs a block reads one page of a file, or none.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashSet;
use holdfast_model::block::{Day, MetricTableId};
use holdfast_tiers::cold::BlockPlace;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::files::run::{Run, RunFile};
use crate::fold::states::{BlockStates, row_size};

const PAGE_ROWS: usize = if cfg!(test) { 8 } else { 2_048 };
const OUTLINE_BYTES: usize = 8 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateFile {
    /// Within the partition, such as `gmv_day/4-17-0.states`.
    pub name: Arc<str>,
    pub table: MetricTableId,
    rows: u32,
    /// The first block of each page, and where the page begins.
    pages: Vec<(BlockPlace, u32)>,
    last: BlockPlace,
    bytes: u32,
    /// Only the owner that wrote the file knows it.
    #[serde(skip)]
    outline: Option<Outline>,
}

/// The days and partition keys of a file, in order. In a load by merchant, each new block lies between those of all earlier files.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Outline {
    days: Box<[Day]>,
    key_hashes: Box<[u32]>,
}

fn key_hash((_, key): &BlockPlace) -> u32 {
    xxh3_64(key.as_bytes()) as u32
}

impl Outline {
    /// `None`: it would take too much memory.
    fn of(blocks: &[(BlockPlace, u32)]) -> Option<Self> {
        let days = blocks.chunk_by(|(one, _), (next, _)| one.0 == next.0).map(|same| same[0].0.0).collect();
        let mut hashes = HashSet::new();
        blocks.iter().for_each(|(place, _)| _ = hashes.insert(key_hash(place)));
        let mut outline = Self { days, key_hashes: hashes.into_iter().collect() };
        outline.key_hashes.sort_unstable();
        (outline.bytes() <= OUTLINE_BYTES).then_some(outline)
    }

    fn may_have(&self, place: &BlockPlace) -> bool {
        self.key_hashes.binary_search(&key_hash(place)).is_ok() && self.days.binary_search(&place.0).is_ok()
    }

    fn bytes(&self) -> usize {
        size_of_val(&*self.days) + size_of_val(&*self.key_hashes)
    }
}

/// A part of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatePage {
    pub file: Arc<str>,
    pub bytes: Range<u64>,
}

impl RunFile for StateFile {
    const SUFFIX: &str = ".states";

    fn name(&self) -> &Arc<str> {
        &self.name
    }

    fn rows(&self) -> u32 {
        self.rows
    }

    fn seals(&self) -> Vec<u32> {
        self.pages.iter().map(|(_, from)| *from).chain([self.bytes]).collect()
    }
}

impl Run<StateFile> {
    /// The page that has the block if the run has it.
    pub fn find(&self, place: &BlockPlace) -> Option<StatePage> {
        let file = self.files.partition_point(|file| file.last < *place);
        self.files.get(file)?.find(place)
    }
}

impl StateFile {
    /// `None`: there are no blocks.
    pub fn encode(name: Arc<str>, states: &BlockStates) -> Option<(Self, Bytes)> {
        let last = states.blocks.last()?.0.clone();
        let (mut bytes, mut pages) = (Vec::new(), Vec::new());
        for page in states.cut(PAGE_ROWS.div_ceil(row_size(&states.states))) {
            pages.extend(page.blocks.first().map(|(first, _)| (first.clone(), bytes.len() as u32)));
            bytes.extend(page.encode());
        }
        let (rows, outline) = (states.rows.num_rows() as u32, Outline::of(&states.blocks));
        Some((Self { name, table: states.table, rows, pages, last, bytes: bytes.len() as u32, outline }, bytes.into()))
    }

    /// The page that has the block if the file has it.
    fn find(&self, place: &BlockPlace) -> Option<StatePage> {
        if *place > self.last || self.outline.as_ref().is_some_and(|outline| !outline.may_have(place)) {
            return None;
        }
        let after = self.pages.partition_point(|(first, _)| first <= place);
        Some(self.page(after.checked_sub(1)?))
    }

    fn page(&self, number: usize) -> StatePage {
        let to = self.pages.get(number + 1).map_or(self.bytes, |(_, from)| *from);
        StatePage { file: self.name.clone(), bytes: self.pages[number].1.into()..to.into() }
    }

    /// All pages, each with the days that it may have.
    pub fn pages(&self) -> impl Iterator<Item = (StatePage, RangeInclusive<Day>)> {
        let last = |number: usize| self.pages.get(number + 1).map_or(&self.last, |(next, _)| next).0;
        self.pages.iter().enumerate().map(move |(number, ((first, _), _))| (self.page(number), *first..=last(number)))
    }

    /// About: by the share of its pages that may have one of these days.
    pub fn rows_of(&self, days: &BTreeSet<Day>) -> u64 {
        let pages = self.pages().filter(|(_, own)| days.range(own.clone()).next().is_some()).count();
        u64::from(self.rows) * pages as u64 / self.pages.len().max(1) as u64
    }

    pub fn days(&self) -> Range<Day> {
        self.pages.first().map_or(0, |((day, _), _)| *day)..self.last.0.saturating_add(1)
    }

    /// Forgets the pages that have only earlier days. `false`: none is left.
    pub fn forget_before(&mut self, first: Day) -> bool {
        let is_old = |number: usize| self.pages.get(number + 1).map_or(&self.last, |(next, _)| next).0 < first;
        let old = (0..self.pages.len()).take_while(|number| is_old(*number)).count();
        self.pages.drain(..old);
        !self.pages.is_empty()
    }

    pub fn memory(&self) -> usize {
        self.pages.len() * (size_of::<(BlockPlace, u32)>() + 48) + self.outline.as_ref().map_or(0, Outline::bytes) + 128
    }
}
