//! Reads pgoutput's messages, and buffers the rows of captured tables. Pure.
//!
//! A row's position is the LSN of its commit, and then its number among all rows of the transaction. Only committed transactions
//! arrive, in the order of their commits.
//!
//! Invariant: all captured rows up to `position` were buffered, each once, however often the server sends them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hashbrown::HashMap;
use holdfast_model::position::Position;
use holdfast_model::suspicion::SuspicionCause;

use super::catalog::ServerCatalog;
use super::layout::TableTree;
use super::lsn::Lsn;
use super::message::{CommitRecord, RowVerb, SentRelation, WalMessage, WireBytes};
use super::resume::{LastRead, TableFingerprints, other_log};
use super::route::{RelationRoute, RouteTarget};
use crate::blocking_error::BlockingError;
use crate::compare::skipped_writes::SkippedWrites;
use crate::interface::{CutChanges, FollowedTable};
use crate::join::purge::DeleteTimes;
use crate::kept::old_rows::KeyedChange;
use crate::position::{LogPlace, without_time};
use crate::rows::cell::SourceCell;
use crate::rows::change_writer::{ChangeWriter, RowImage};
use crate::rows::column_conversion::schema_value;
use crate::rows::notable::NotableRows;
use crate::rows::row_buffer::{Archiver, BufferSize, RowBuffer};
use crate::settings::Settings;

/// A connection that has named more relations is made again, since it never says which are gone.
const MOST_RELATIONS: usize = 100_000;

/// What a value counts for that the server has left out, so that a cut of kept rows stays small. It has at least 2 KiB.
const LARGE_VALUE_BYTES: usize = 8 << 10;

/// A catalog that is newer than the messages, and in which the fingerprints hold.
#[derive(Debug, Default)]
pub struct CheckedCatalog {
    pub catalog: ServerCatalog,
    /// Of those that are not parked.
    pub fingerprints: Arc<TableFingerprints>,
    /// By `[[table]]`.
    pub trees: Vec<Vec<TableTree>>,
    /// What has to be repaired, though no change was missed so far.
    pub trouble: Option<String>,
}

pub struct WalReader {
    tables: Vec<FollowedTable>,
    settings: Arc<Settings>,
    checked: Arc<CheckedCatalog>,
    relations: HashMap<u32, (SentRelation, Vec<RelationRoute>)>,
    /// All commits below this were read.
    place: Lsn,
    last: LastRead,
    /// This connection has to send it first.
    expected: Option<CommitRecord>,
    /// How far this connection has come.
    received: Lsn,
    /// How far former owners have come, where that matters.
    published: Lsn,
    /// With the number of its last row.
    open: Option<(CommitRecord, u32)>,
    /// Of the transactions whose rows are not all cut.
    ids: Vec<(LogPlace, u32)>,
    /// By `[[table]]` that archives: its last change in this transaction, if that was a delete. Relation and tuple.
    last_deletes: HashMap<usize, (u32, Vec<u8>)>,
    /// The `[[table]]`s with a change that was left out since the last cut, though it may be theirs.
    ambiguous: BTreeSet<usize>,
    /// By `[[table]]`, since the last cut.
    skipped_writes: BTreeMap<usize, SkippedWrites>,
    /// By `[[table]]` whose rows are kept: its changes that are not cut.
    keyed: BTreeMap<usize, Vec<KeyedChange>>,
    read_to: Position,
    cut_to: Position,
    /// Of the rows that are not cut: those of complete transactions, and the others.
    sizes: [BufferSize; 2],
    changes: u64,
    notable: NotableRows,
}

fn malformed() -> BlockingError {
    BlockingError::unreadable("the server has sent a message that cannot be read", "connect without a proxy")
}

/// A change that has its old row, if it needs one.
struct WholeChange<'a, 'r> {
    commit: CommitRecord,
    as_of: Lsn,
    images: &'r [RowImage],
    /// The number of the row before it.
    before: u32,
    tuples: WireBytes<'a>,
    /// The delete in another partition that it follows.
    moved: Option<(&'r RelationRoute, &'r [u8])>,
}

impl<'a> WholeChange<'a, '_> {
    /// An error says why the table has to be read again.
    #[inline]
    fn buffer(
        self,
        route: &RelationRoute,
        buffer: &mut RowBuffer,
        notable: &mut NotableRows,
        cells: &mut [SourceCell<'a>],
    ) -> Result<(), &'static str> {
        let Self { commit, as_of, images, before, mut tuples, moved } = self;
        let mut writer = ChangeWriter::new(&route.name, &route.used, route.has_heirs);
        for (image, number) in images.iter().zip(before + 1..=u32::MAX) {
            let position = commit.lsn.place().row_position(number);
            route.read_tuple(&mut tuples, (as_of, *image), cells)?;
            if let Some((from, tuple)) = moved
                && let Some(old) = from.moved_row(buffer.table(), (as_of, tuple), cells)
            {
                let at_s = commit.unix_seconds();
                if buffer.archiver() != Archiver::Join {
                    let mut writer = ChangeWriter::new(&from.name, &from.used, false);
                    writer.push((buffer, notable), RowImage::Moved { at_s }, &old, position);
                } else if buffer.may_be_archived(&from.used, &old, at_s) {
                    return Err("has got a row from another partition that may be old enough to count as archived");
                }
            }
            writer.push((buffer, notable), *image, cells, position);
        }
        Ok(())
    }
}

impl WalReader {
    /// Rows up to `floor` are left out.
    pub fn new(
        tables: Vec<FollowedTable>,
        settings: Arc<Settings>,
        (place, last): (Lsn, LastRead),
        floor: Position,
    ) -> Self {
        Self {
            tables,
            settings,
            checked: Arc::default(),
            relations: HashMap::new(),
            place,
            last,
            expected: None,
            received: Lsn(0),
            published: Lsn(0),
            open: None,
            ids: Vec::new(),
            last_deletes: HashMap::new(),
            ambiguous: BTreeSet::new(),
            skipped_writes: BTreeMap::new(),
            keyed: BTreeMap::new(),
            read_to: floor,
            cut_to: floor,
            sizes: Default::default(),
            changes: 0,
            notable: NotableRows::default(),
        }
    }

    pub fn tables(&self) -> &[FollowedTable] {
        &self.tables
    }

    pub fn position(&self) -> Position {
        self.read_to
    }

    pub fn resume(&self) -> (Lsn, LastRead) {
        (self.place, self.last)
    }

    /// A new connection sends all from the last transaction on, unless the slot was `confirmed` beyond it.
    pub fn reconnect(&mut self, confirmed: Lsn, published: Lsn) {
        self.expected = match self.last {
            LastRead::Transaction(last) if confirmed <= last.lsn => Some(last),
            _ => None,
        };
        (self.open, self.received, self.published) = (None, confirmed, published);
        self.relations.clear();
    }

    /// Has this connection shown that its log is the one that was read?
    pub fn is_same_log(&self) -> bool {
        self.expected.is_none() && self.received >= self.place
    }

    pub fn knows_too_many(&self) -> bool {
        self.relations.len() > MOST_RELATIONS
    }

    pub fn is_full(&self) -> bool {
        self.settings.is_full(self.sizes.into_iter().sum())
    }

    /// An idle log's position advances with the time, so that heartbeats can tell partitions.
    pub fn advance_idle(&mut self, at_ms: i64) {
        self.read_to = self.read_to.max(self.place.place().idle_position(at_ms));
    }

    pub fn use_catalog(&mut self, checked: &Arc<CheckedCatalog>) {
        if !Arc::ptr_eq(&self.checked, checked) {
            self.checked = checked.clone();
            std::mem::take(&mut self.relations).into_iter().for_each(|(oid, (sent, _))| self.add_relation(oid, sent));
        }
    }

    /// Takes whole frames, until a batch is full.
    pub fn read(&mut self, frames: &mut WireBytes<'_>) -> Result<(), BlockingError> {
        let mut cells = Vec::new();
        while !frames.0.is_empty() && !self.is_full() {
            let (b'd', body) = frames.frame().ok_or_else(malformed)? else { continue };
            match WalMessage::parse(body).ok_or_else(malformed)? {
                WalMessage::Row { oid, verb, tuples } => self.add_row(oid, verb, tuples, &mut cells)?,
                WalMessage::Begin(commit) => self.begin(commit)?,
                WalMessage::Commit { end } => {
                    self.open.take().filter(|(commit, _)| commit.lsn < end).ok_or_else(malformed)?;
                    self.sizes = [self.sizes.into_iter().sum(), BufferSize::default()];
                    self.advance(end)?;
                }
                WalMessage::Keepalive(end) if self.open.is_none() => self.advance(end)?,
                WalMessage::Relation { oid, body } => {
                    self.add_relation(oid, SentRelation::parse(body).ok_or_else(malformed)?)
                }
                WalMessage::Truncate { oids } => self.check_truncate(oids)?,
                WalMessage::Keepalive(_) | WalMessage::Other => {}
            }
        }
        Ok(())
    }

    fn advance(&mut self, to: Lsn) -> Result<(), BlockingError> {
        if let Some(missed) = self.expected.filter(|expected| expected.lsn < to) {
            return Err(other_log(&format!("it lacks the commit at {}", missed.lsn)));
        }
        (self.place, self.received) = (self.place.max(to), self.received.max(to));
        self.read_to = self.read_to.max(to.place().position());
        Ok(())
    }

    fn begin(&mut self, commit: CommitRecord) -> Result<(), BlockingError> {
        if self.open.is_some() {
            return Err(malformed());
        }
        if self.expected.map_or(commit.lsn < self.place, |expected| expected != commit) {
            return Err(other_log(&format!("it has another commit at {}", commit.lsn)));
        }
        (self.expected, self.last, self.open) = (None, LastRead::Transaction(commit), Some((commit, 0)));
        self.last_deletes.clear();
        if self.ids.last().is_none_or(|(last, _)| *last < commit.lsn.place()) {
            self.ids.push((commit.lsn.place(), commit.xid));
        }
        self.advance(commit.lsn)
    }

    fn add_relation(&mut self, oid: u32, mut sent: SentRelation) {
        let CheckedCatalog { catalog, fingerprints, trees, .. } = &*self.checked;
        let mut routes = Vec::new();
        for (index, (table @ FollowedTable { captured, reading, .. }, trees)) in
            self.tables.iter().zip(trees).enumerate()
        {
            let Some(fingerprint) = fingerprints.get(&*captured.table.name) else { continue };
            let has_heirs = self.tables.iter().any(|it| it.captured.inherits_from(captured));
            let keeps_early_changes = reading.keeps_early_changes();
            let target = RouteTarget {
                index,
                captured,
                has_heirs,
                keeps_early_changes,
                needs_skipped_writes: table.needs_skipped_writes(),
                kept_key: reading.kept_key.as_ref(),
                catalog,
                trees,
                fingerprint,
            };
            routes.extend(target.route(oid, &sent, self.published));
        }
        if routes.is_empty() {
            sent.columns = Vec::new();
        }
        self.relations.insert(oid, (sent, routes));
    }

    fn check_truncate(&self, mut oids: WireBytes<'_>) -> Result<(), BlockingError> {
        let (commit, _) = self.open.ok_or_else(malformed)?;
        let routes = std::iter::from_fn(|| oids.u32()).filter_map(|oid| self.relations.get(&oid)).flat_map(|it| &it.1);
        let truncated = Vec::from_iter(routes.filter(|route| route.commits.contains(&commit.lsn)));
        let Some(first) = truncated.first() else { return Ok(()) };
        let relations = truncated.iter().filter(|route| route.target == first.target).map(|route| route.oid).collect();
        Err(BlockingError { changed_relations: Some(relations), ..self.changed(first, "was truncated") })
    }

    fn changed(&self, route: &RelationRoute, how: &str) -> BlockingError {
        let table = self.tables[route.target].captured.table.name.clone();
        BlockingError::read_parts_again(vec![table], &format!("{} {how}", route.name), vec![route.oid])
    }

    #[inline]
    fn add_row<'a>(
        &mut self,
        oid: u32,
        verb: RowVerb,
        tuples: WireBytes<'a>,
        cells: &mut Vec<SourceCell<'a>>,
    ) -> Result<(), BlockingError> {
        let (commit, number) = self.open.as_mut().ok_or_else(malformed)?;
        let images: &[_] = match verb {
            RowVerb::Insert => &[RowImage::Inserted],
            RowVerb::Update => &[RowImage::Before, RowImage::After],
            RowVerb::Delete => &[RowImage::Deleted { at_s: commit.unix_seconds() }],
        };
        let too_many = || BlockingError::unreadable("a transaction has over 4 billion rows", "commit more often");
        let (commit @ CommitRecord { lsn, .. }, before) = (*commit, *number);
        *number = before.checked_add(images.len() as u32).ok_or_else(too_many)?;
        let end = lsn.place().row_position(*number);

        let (_, routes) = self.relations.get(&oid).ok_or_else(malformed)?;
        for route in routes {
            let Some(as_of) = route.read_as_of(lsn, images, tuples) else {
                if verb != RowVerb::Delete && route.is_skipped(lsn) {
                    let writes = self.skipped_writes.entry(route.target).or_default();
                    if route.date(verb, tuples, &self.tables[route.target].buffer, writes).is_none() {
                        writes.add_of_any_time();
                    }
                }
                continue;
            };
            if route.may_have_left {
                // Its rows are archived, or a reading compares them. So a delete changes nothing either way.
                self.ambiguous.extend((verb != RowVerb::Delete && end > self.read_to).then_some(route.target));
                continue;
            }
            let (buffer, mut deleted) = (&mut self.tables[route.target].buffer, None);
            // Also of rows that were read before: a checkpoint may lie between the two halves of a move.
            if buffer.table().history.archived_after_days().is_some() {
                deleted = self.last_deletes.remove(&route.target).filter(|it| verb == RowVerb::Insert && it.0 != oid);
                self.last_deletes.extend((verb == RowVerb::Delete).then(|| (route.target, (oid, tuples.0.to_vec()))));
            }
            if end <= self.read_to {
                continue;
            }
            cells.resize(route.used.len(), SourceCell::Null);
            // What is buffered of a change that fails lies beyond `read_to`, and is never cut.
            let read = match &route.kept {
                Some(kept) => route.read_keyed(kept, verb, tuples, end, cells).map(|change| {
                    self.sizes[1].bytes += change.unchanged.len() * LARGE_VALUE_BYTES;
                    self.keyed.entry(route.target).or_default().push(change);
                }),
                None => {
                    let moved = deleted.as_ref().and_then(|(from, tuple)| {
                        let from = self.relations[from].1.iter().find(|it| it.target == route.target)?;
                        (schema_value(&from.used) == schema_value(&route.used)).then_some((from, &tuple[..]))
                    });
                    let change = WholeChange { commit, as_of, images, before, tuples, moved };
                    change.buffer(route, buffer, &mut self.notable, cells)
                }
            };
            read.map_err(|how| self.changed(route, how))?;
            self.sizes[1].rows += images.len();
            self.sizes[1].bytes += tuples.0.len();
            self.changes += 1;
        }
        self.read_to = self.read_to.max(end);
        Ok(())
    }

    /// Takes the complete transactions, and what has come of one that is too large to wait for.
    pub fn cut(&mut self) -> CutChanges {
        let start = self.place.place().position();
        let waits = without_time(self.read_to) > start && !self.settings.is_full(self.sizes[1]);
        let to = if waits { start.max(self.cut_to) } else { self.read_to };
        (self.cut_to, self.sizes) =
            (to, [BufferSize::default(), if waits { self.sizes[1] } else { BufferSize::default() }]);
        let ids = self.ids[..].into();
        self.ids.retain(|(place, _)| *place >= self.place.place());
        let take = |(table, changes): (&usize, &mut Vec<KeyedChange>)| {
            let later = changes.split_off(changes.partition_point(|change| change.position <= to));
            Some((*table, std::mem::replace(changes, later))).filter(|(_, taken)| !taken.is_empty())
        };
        CutChanges {
            to,
            keyed: self.keyed.iter_mut().filter_map(take).collect(),
            ids,
            is_commit: without_time(to) == start,
            delete_times: DeleteTimes(self.tables.iter_mut().flat_map(|it| it.buffer.take_delete_times(to)).collect()),
            rows: self.tables.iter_mut().map(|table| table.buffer.cut_to(to, &mut self.notable)).collect(),
            changes: std::mem::take(&mut self.changes),
            notable: std::mem::take(&mut self.notable),
            suspected: std::mem::take(&mut self.ambiguous)
                .into_iter()
                .map(|it| (it, SuspicionCause::AmbiguousInsert))
                .collect(),
            skipped_writes: std::mem::take(&mut self.skipped_writes),
            ..CutChanges::default()
        }
    }
}
