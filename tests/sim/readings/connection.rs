//! The database in memory behind capture's interface, with delays and lost connections.
//!
//! Invariant: it keeps what the interface promises and no more, unless a bug is planted.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use holdfast::capture::binlog::column_mapping::ColumnMapping;
use holdfast::capture::blocking_error::{BlockingError, WorkError};
use holdfast::capture::cascade::rule::KeyActions;
use holdfast::capture::checkpoint::pending::ChangedPart;
use holdfast::capture::checkpoint::{DefinedTable, LogCheckpoint, Resume};
use holdfast::capture::chunks::key_bound::{DeclaredOrder, KeyBound, KeyCollation, KeyPart, chunk_order};
use holdfast::capture::chunks::seen_changes::SeenCommits;
use holdfast::capture::interface::*;
use holdfast::capture::join::key_match::KeyMatch;
use holdfast::capture::kept::layout::{KeptLayout, RowKey};
use holdfast::capture::kept::old_rows::{ChangedTable, KeyedChange};
use holdfast::capture::log_owner::LogOwner;
use holdfast::capture::position::LogPlace;
use holdfast::capture::rows::captured_table::CapturedTable;
use holdfast::capture::rows::cell::SourceCell;
use holdfast::capture::rows::column_conversion::DeclaredColumn;
use holdfast::capture::rows::rows_part::{PartTimes, RowsPart};
use holdfast::capture::rows::table_names::{NameCase, TableName};
use holdfast::model::position::Position;
use holdfast::runtime::clock::Clock;
use tokio::time::sleep;

use super::ReadingBug;
use super::database::{
    COLUMNS, Change, DERIVED_COLUMNS, Database, ORDERS, Row, Rows, TABLES, commits_before, label, place, sort_key,
    unix_seconds,
};

/// So a chunk has some dozen rows.
const ROW_TIME: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub struct Connection {
    pub database: Arc<Mutex<Database>>,
    pub clock: Clock,
    pub bug: Option<ReadingBug>,
    /// Of each request.
    pub failures_permille: Arc<Mutex<u64>>,
}

fn index_of(captured: &CapturedTable) -> usize {
    TABLES.iter().position(|name| *name == &*captured.table.name).unwrap()
}

fn name_of(captured: &CapturedTable) -> TableName {
    TableName::new("shop", TABLES[index_of(captured)])
}

fn mapping(captured: &CapturedTable) -> ColumnMapping {
    let column = |name: &&str| match *name {
        "label" => DeclaredColumn {
            name: "label".into(),
            sql_type: "text".into(),
            charset: Some("utf8mb4".into()),
            rules: None,
        },
        name => DeclaredColumn { name: name.into(), sql_type: "bigint".into(), ..DeclaredColumn::default() },
    };
    let columns = Vec::from_iter(COLUMNS.iter().chain(&DERIVED_COLUMNS).map(column));
    ColumnMapping::new(&captured.table, &name_of(captured), columns.into()).unwrap()
}

fn cells(mapping: &ColumnMapping, [id, shop, amount]: Row) -> Vec<SourceCell<'static>> {
    let [number, shop, value, at] = [id, shop, amount, unix_seconds(amount)].map(SourceCell::Int);
    let all = [number, shop, value, SourceCell::Text(label(id)), at];
    mapping.used.iter().map(|used| all[used.index]).collect()
}

/// In the order of the database's index.
fn index_key(key: &KeyBound) -> Vec<(i64, String)> {
    let part = |part: &KeyPart| match part {
        KeyPart::Int(number) => (*number, String::new()),
        KeyPart::Uuid(text) | KeyPart::Text(text) => (0, sort_key(text)),
    };
    key.values.iter().map(part).collect()
}

fn micros(amount: i64) -> i64 {
    unix_seconds(amount) * 1_000_000
}

fn dropped_in(database: &Database, commits: Range<usize>) -> impl Iterator<Item = &Range<i64>> {
    database.log.get(commits).into_iter().flatten().filter_map(|commit| commit.dropped.as_ref())
}

impl Connection {
    pub fn database(&self) -> MutexGuard<'_, Database> {
        self.database.lock().unwrap()
    }

    async fn request(&self) -> Result<(), WorkError> {
        let delay_ms = *self.database().random.pick(&[1, 1, 1, 5, 30]);
        sleep(Duration::from_millis(delay_ms)).await;
        let fails = self.database().random.permille(*self.failures_permille.lock().unwrap());
        if fails { Err(WorkError::silence()) } else { Ok(()) }
    }
}

impl ChangeSource for Connection {
    fn connect(&self) -> Work<'_, Box<dyn SourceSession>> {
        Box::pin(async { self.request().await.map(|()| Box::new(self.clone()) as _) })
    }

    fn check<'a>(&'a self, _: &'a [CapturedTable], _: bool) -> Work<'a, (String, Vec<String>)> {
        unreachable!("only doctor checks")
    }

    fn knows_parts(&self, _: &Resume, table: &str) -> bool {
        table == TABLES[ORDERS]
    }
}

impl SourceSession for Connection {
    fn server(&self) -> String {
        "memory".into()
    }

    fn name_case(&self) -> NameCase {
        NameCase::Matters
    }

    fn inspect<'a>(&'a mut self, _: &'a CapturedTable, _: FitFor) -> Work<'a, KeyActions> {
        Box::pin(async { self.request().await.map(|()| KeyActions::default()) })
    }

    fn key_match<'a>(&'a mut self, _: &'a CapturedTable) -> Work<'a, KeyMatch> {
        Box::pin(async { Ok(KeyMatch::Spelling) })
    }

    fn compare_texts<'a>(
        &'a mut self,
        _: &'a KeyCollation,
        bound: &'a str,
        texts: &'a [String],
    ) -> Work<'a, Vec<Ordering>> {
        Box::pin(async move {
            self.request().await?;
            self.database().compared_texts += texts.len() as u64;
            let key = if self.bug == Some(ReadingBug::ComparesBytes) { str::to_owned } else { sort_key };
            Ok(texts.iter().map(|text| key(bound).cmp(&key(text))).collect())
        })
    }

    fn changed_part<'a>(
        &'a mut self,
        _: &'a CapturedTable,
        _: PartCause<'a>,
        resume: &'a mut Resume,
    ) -> Work<'a, Option<ChangedPart>> {
        Box::pin(async move {
            self.request().await?;
            let database = self.database();
            let mut dropped = Vec::from_iter(dropped_in(&database, commits_before(resume.place)..database.log.len()));
            dropped.truncate(if self.bug == Some(ReadingBug::PartLacksADrop) { 1 } else { usize::MAX });
            let times = |it: &Range<i64>| PartTimes { from_us: micros(it.start), until_us: micros(it.end) };
            let rows = RowsPart { times: dropped.into_iter().map(times).collect(), ..RowsPart::default() };
            resume.skip_to = place(database.log.len()).position();
            Ok(Some(ChangedPart { rows, parked: BTreeSet::new(), log_from: resume.skip_to }))
        })
    }

    fn kept_key<'a>(&'a mut self, table: &'a CapturedTable, _: FitFor) -> Work<'a, Option<RowKey>> {
        let is_kept = index_of(table) == ORDERS && !self.database().logs_old_rows;
        Box::pin(async move { Ok(is_kept.then(|| table.table.key.clone())) })
    }

    fn check_log<'a>(&'a mut self, _: &'a Resume, _: Published<'a>) -> Work<'a, ()> {
        Box::pin(self.request())
    }

    fn log_end<'a>(&'a mut self, _: &'a [CapturedTable]) -> Work<'a, Resume> {
        unreachable!("the source reads its tables, and never loses its log")
    }

    fn snapshot(
        self: Box<Self>,
        tables: Vec<CapturedTable>,
        purpose: SnapshotPurpose,
    ) -> Work<'static, Box<dyn SourceSnapshot>> {
        Box::pin(async move {
            self.request().await?;
            self.database().snapshots += 1;
            let end = self.database().log.len();
            while purpose != SnapshotPurpose::Definitions && self.database().visible_end(self.clock.now_ms()) < end {
                sleep(ROW_TIME).await;
            }
            Ok(Box::new(Snapshot { connection: *self, place: place(end), tables }) as _)
        })
    }

    fn chunks(
        self: Box<Self>,
        captured: CapturedTable,
        part: Option<RowsPart>,
    ) -> Work<'static, Box<dyn SourceChunks>> {
        Box::pin(
            async move { Ok(Box::new(Chunks { connection: *self, captured, part, rows: Rows::new(), end: 0 }) as _) },
        )
    }

    fn log(&self, at: &LogCheckpoint, tables: Vec<FollowedTable>) -> Result<Box<dyn SourceLog>, BlockingError> {
        let (next, defined) = (commits_before(at.resume.place), at.resume.tables.clone());
        Ok(Box::new(Log {
            connection: self.clone(),
            tables,
            defined,
            next,
            skip_to: at.resume.skip_to,
            read_to: at.position,
            ids: Vec::new(),
            keyed: BTreeMap::new(),
        }))
    }
}

struct Snapshot {
    connection: Connection,
    place: LogPlace,
    tables: Vec<CapturedTable>,
}

impl SourceSnapshot for Snapshot {
    fn place(&self) -> LogPlace {
        self.place
    }

    fn resume(&mut self) -> Work<'_, Resume> {
        let since = self.place.position();
        let defined =
            |it: &CapturedTable| DefinedTable { name: name_of(it), definition: mapping(it).definition, since };
        let tables = Arc::new(self.tables.iter().map(defined).collect());
        Box::pin(async { Ok(Resume { place: self.place, tables, ..Resume::default() }) })
    }

    fn read<'a>(&'a mut self, table: usize, sink: &'a mut dyn SnapshotSink, _: bool) -> Work<'a, ()> {
        Box::pin(async move {
            let (captured, mapping) = (&self.tables[table], mapping(&self.tables[table]));
            let rows = self.connection.database().rows_before(index_of(captured), commits_before(self.place));
            for row in rows.into_values() {
                if sink.push(&name_of(captured), &mapping.used, &cells(&mapping, row)) {
                    self.connection.request().await.and(sink.flush().await)?;
                }
            }
            sink.flush().await
        })
    }

    fn end(self: Box<Self>) -> Work<'static, ()> {
        Box::pin(async { Ok(()) })
    }
}

struct Chunks {
    connection: Connection,
    captured: CapturedTable,
    part: Option<RowsPart>,
    rows: Rows,
    end: usize,
}

impl SourceChunks for Chunks {
    fn begin(&mut self) -> Work<'_, ChunkStart> {
        Box::pin(async {
            self.connection.request().await?;
            let mut database = self.connection.database();
            let (mut rows, mut seen) = database.snapshot(index_of(&self.captured), self.connection.clock.now_ms());
            if let Some(part) = &self.part {
                rows.retain(|_, row| part.times.iter().any(|it| (it.from_us..it.until_us).contains(&micros(row[2]))));
                database.chunks_of_parts += 1;
            }
            if self.connection.bug == Some(ReadingBug::SeesAll) {
                seen = SeenCommits::Before(place(database.log.len() + 1_000));
            }
            (self.rows, self.end) = (rows, database.log.len());
            let key = Vec::from_iter(database.key.iter().map(|name| name.to_string()));
            let collated = |_: &_| Some(DeclaredOrder::Collated(KeyCollation { name: "own".into(), charset: None }));
            let order = chunk_order(&self.captured.table, &mapping(&self.captured), &key, collated);
            Ok(ChunkStart { seen, order, estimated_rows: Some(self.rows.len() as u64) })
        })
    }

    fn read<'a>(&'a mut self, range: &'a ChunkRange, sink: &'a mut dyn SnapshotSink) -> Work<'a, LogPlace> {
        Box::pin(async move {
            let mapping = mapping(&self.captured);
            let key =
                |row: &Row| index_key(&KeyBound::of_row(&range.order, &mapping.used, &cells(&mapping, *row)).unwrap());
            let from = range.from.as_ref().map(index_key).unwrap_or_default();
            let mut rows = Vec::from_iter(self.rows.values().copied().filter(|row| key(row) >= from));
            rows.sort_by_cached_key(key);
            rows.truncate(range.limit.map_or(usize::MAX, |limit| limit as usize));
            for (row, sent) in rows.into_iter().zip(1..) {
                if index_of(&self.captured) == ORDERS {
                    sleep(ROW_TIME).await;
                    let mut database = self.connection.database();
                    (database.sent_rows, database.largest_chunk) =
                        (database.sent_rows + 1, database.largest_chunk.max(sent));
                }
                if sink.push(&name_of(&self.captured), &mapping.used, &cells(&mapping, row)) {
                    sink.flush().await?;
                }
            }
            self.connection.request().await.and(sink.flush().await)?;
            Ok(place(if self.connection.bug == Some(ReadingBug::EndsEarly) { 0 } else { self.end }))
        })
    }

    fn confirm<'a>(&'a mut self, _: &'a [DefinedTable]) -> Work<'a, Option<TableName>> {
        Box::pin(async { self.connection.request().await.map(|()| None) })
    }
}

struct Log {
    connection: Connection,
    tables: Vec<FollowedTable>,
    defined: Arc<Vec<DefinedTable>>,
    /// The number of the next commit.
    next: usize,
    /// The parts that were dropped before this are read again.
    skip_to: Position,
    read_to: Position,
    ids: Vec<(LogPlace, u32)>,
    keyed: BTreeMap<usize, Vec<KeyedChange>>,
}

/// A shop that stays the same is left out, as if it were large.
fn keyed(captured: &CapturedTable, key: &RowKey, change: &Change, position: Position) -> KeyedChange {
    let (mapping, layout) = (mapping(captured), KeptLayout::new(&captured.table, key.clone()));
    let shop = captured.table.partition_by;
    // With a new id, that ends the filling of an index. So it is rare.
    let is_left_out =
        |(before, after): (Row, Row)| before[1] == after[1] && (before[0] == after[0] || after[2] % 8 == 0);
    let is_unchanged = change.before.zip(change.after).is_some_and(is_left_out);
    let new = change.after.map(|[id, shop, amount]| [id, if is_unchanged { 0 } else { shop }, amount]);
    KeyedChange {
        position,
        logged_old: None,
        old: change.before.map(|row| layout.slot(&mapping.used, &cells(&mapping, row))),
        new: new.map(|row| layout.encode(&cells(&mapping, row))),
        unchanged: Vec::from_iter(is_unchanged.then_some(shop)),
        table: Arc::new(ChangedTable { name: name_of(captured), used: mapping.used, has_heirs: false }),
    }
}

impl Log {
    fn read_commit(&mut self, database: &mut Database) -> Result<(), BlockingError> {
        let (commit, at) = (&database.log[self.next], place(self.next));
        let is_read = |captured: &CapturedTable| {
            !self.defined.iter().any(|it| it.name == name_of(captured) && at.position() < it.since)
        };
        for FollowedTable { captured, reading, .. } in self.tables.iter().filter(|it| is_read(&it.captured)) {
            let needs_old_row = |change: &Change| change.table == ORDERS && change.before.is_some();
            let lacks_old_row =
                !commit.has_old_rows && reading.kept_key.is_none() && commit.changes.iter().any(needs_old_row);
            if commit.truncated == Some(index_of(captured)) || index_of(captured) == ORDERS && lacks_old_row {
                return Err(BlockingError::read_again(vec![captured.table.name.clone()], "the log lacks its rows"));
            }
        }
        let mut orders = self.tables.iter().map(|it| &it.captured).filter(|it| index_of(it) == ORDERS && is_read(it));
        if let Some(orders) = orders.next().filter(|_| commit.dropped.is_some() && at.position() >= self.skip_to) {
            return Err(BlockingError::read_parts_again(vec![orders.table.name.clone()], "a part is gone", Vec::new()));
        }
        // So a replay lacks changes that an earlier owner has published.
        let left_out =
            Vec::from_iter(dropped_in(database, self.next..commits_before(LogPlace::of(self.skip_to))).cloned());
        for (table, FollowedTable { captured, buffer, reading, .. }) in self.tables.iter_mut().enumerate() {
            let mapping = mapping(captured);
            let is_own = |(change, _): &(&Change, u32)| change.table == index_of(captured) && is_read(captured);
            for (change, number) in commit.changes.iter().zip(0..).filter(is_own) {
                if let Some(key) = &reading.kept_key {
                    let position = at.row_position(number * 2 + 2);
                    self.keyed.entry(table).or_default().push(keyed(captured, key, change, position));
                    database.keyed_changes += 1;
                    continue;
                }
                for (row, weight, half) in [(change.before, -1, 1), (change.after, 1, 2)] {
                    let is_logged =
                        |row: &Row| change.table != ORDERS || left_out.iter().all(|it| !it.contains(&row[2]));
                    row.filter(is_logged).inspect(|row| {
                        buffer
                            .push(&mapping.used, &cells(&mapping, *row), weight, at.row_position(number * 2 + half))
                            .unwrap()
                    });
                }
            }
        }
        self.ids.push((at, self.next as u32));
        self.next += 1;
        self.read_to = self.read_to.max(place(self.next).position());
        Ok(())
    }
}

impl SourceLog for Log {
    fn open<'a>(&'a mut self, _: LogOwner, _: Published<'a>) -> Work<'a, ()> {
        Box::pin(self.connection.request())
    }

    fn close(&mut self) {}

    fn read(&mut self) -> Work<'_, bool> {
        Box::pin(async {
            let connection = self.connection.clone();
            connection.request().await?;
            let mut database = connection.database();
            let passes_all = connection.bug == Some(ReadingBug::InvisibleCommitsPass);
            let end = if passes_all { database.log.len() } else { database.visible_end(connection.clock.now_ms()) };
            // So it falls behind, and needs a while to catch up.
            for _ in self.next..end.min(self.next + 2) {
                self.read_commit(&mut database)?;
            }
            Ok(false)
        })
    }

    fn end(&mut self) -> Result<(Option<LogEndMark>, Option<String>), WorkError> {
        Ok((Some((self.connection.clock.now_ms(), place(self.connection.database().log.len()))), None))
    }

    fn reach(&mut self, (at_ms, end): LogEndMark, is_heartbeat: bool) -> bool {
        let is_reached = end <= place(self.next);
        if is_reached && is_heartbeat {
            self.read_to = self.read_to.max(place(self.next).idle_position(at_ms));
        }
        is_reached
    }

    fn position(&self) -> Position {
        self.read_to
    }

    fn cut(&mut self, _: Option<LogPlace>) -> CutChanges {
        let rows = self.tables.iter_mut().map(|table| table.buffer.cut()).collect();
        CutChanges {
            to: self.read_to,
            is_commit: true,
            rows,
            keyed: std::mem::take(&mut self.keyed),
            ids: std::mem::take(&mut self.ids).into(),
            ..CutChanges::default()
        }
    }

    fn resume(&self) -> Resume {
        Resume { place: place(self.next), skip_to: self.skip_to, tables: self.defined.clone(), ..Resume::default() }
    }

    fn tables(&self) -> Vec<LoggedTables> {
        let of = |table: &FollowedTable| LoggedTables {
            defined: self.defined.iter().filter(|it| it.name == name_of(&table.captured)).cloned().collect(),
            undefined: BTreeSet::new(),
        };
        self.tables.iter().map(of).collect()
    }
}
