//! Reads a binary log event by event: buffers the rows of captured tables, tracks transactions, and says which tables
//! are to be read again because the log does not show what happened to them. Pure.
//!
//! Invariant: positions never decrease. All captured rows up to `position` were buffered. An event that is refused is
//! not passed.

use holdfast_model::position::Position;

use super::event::{self, BinlogEvent, kind};
use super::gtid::{self, Gtid, GtidSet};
use super::identity::{FileHeader, LogIdentity};
use super::logged_statement::LoggedStatement;
use super::payload::Payload;
use super::prepared_transactions::{PreparedChanges, PreparedTransactions, RestartPoint};
use super::rotation::rotated;
use super::server_version::ServerVersion;
use super::source_tables::SourceTables;
use super::statement::{self, TransactionControl};
use super::table_mapping::{RowCounter, TableMapping, TargetTable, both, damaged};
use super::transaction_state::TransactionState;
use crate::blocking_error::{BlockingError, BlockingErrorKind};
use crate::position::{LogName, LogPlace, UNCOMMITTED, without_time};
use crate::rows::row_buffer::{BufferSize, PartitionBuffer};

/// The rows of an XA transaction stay in memory until its commit.
const MOST_PREPARED_BYTES: usize = 64 << 20;
/// Flag of events that the server made up for this connection; they are not in the log.
pub const ARTIFICIAL: u16 = 0x20;

/// Where reading begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogStart {
    pub log: LogName,
    /// The start of a transaction.
    pub place: LogPlace,
    /// Rows up to here were read before, and are skipped.
    pub floor: Position,
    /// Statements up to here are skipped, whatever they do: an operator ordered `pass`.
    pub skip_to: Position,
    /// The transactions before `place`, if all of them have GTIDs.
    pub gtids: Option<GtidSet>,
    /// May tables be read again? Not if their first rows never counted: then an operator decides.
    pub can_refresh: bool,
}

/// The reader of one source's log.
pub struct LogReader {
    start: LogStart,
    mapping: TableMapping,
    /// Of the file that is being read.
    server: ServerVersion,
    place: LogPlace,
    /// The start of the open transaction. Reading can resume here.
    transaction_start: LogPlace,
    /// Size of the buffered rows from before the open transaction.
    size_before: BufferSize,
    transaction: TransactionState,
    prepared: PreparedTransactions,
    payload: Option<Payload>,
    /// Of the open transaction.
    gtid: Option<Gtid>,
    read_to: Position,
    /// Rows up to here were cut.
    cut_to: Position,
    /// Where a new reader would have had to begin then.
    cut_restart: RestartPoint,
    /// The file whose header was read last, and when it was created.
    header: Option<(u32, u32)>,
    identity: Option<LogIdentity>,
    /// The server on which the last captured row originated.
    writer: Option<u32>,
}

impl LogReader {
    pub fn new(start: LogStart, mut mapping: TableMapping) -> Self {
        mapping.sources_mut().can_read_again = start.can_refresh;
        Self {
            server: ServerVersion::default(),
            place: start.place,
            transaction_start: start.place,
            size_before: BufferSize::default(),
            read_to: start.floor,
            cut_to: start.floor,
            cut_restart: RestartPoint { place: start.place, gtids: start.gtids.clone() },
            mapping,
            transaction: TransactionState::default(),
            prepared: PreparedTransactions::default(),
            payload: None,
            header: None,
            identity: None,
            writer: None,
            gtid: None,
            start,
        }
    }

    pub fn targets(&self) -> &[TargetTable] {
        self.mapping.targets()
    }

    /// The tables of the database as they are defined here.
    pub fn sources(&self) -> &SourceTables {
        self.mapping.sources()
    }

    /// Since the last call.
    pub fn have_definitions_changed(&mut self) -> bool {
        self.mapping.have_definitions_changed()
    }

    /// For what it has noted beside the rows.
    pub fn mapping(&mut self) -> &mut TableMapping {
        &mut self.mapping
    }

    pub fn log(&self) -> &LogName {
        &self.start.log
    }

    pub fn skip_to(&self) -> Position {
        self.start.skip_to
    }

    /// All rows up to here were buffered.
    pub fn position(&self) -> Position {
        self.read_to
    }

    /// All events up to here were read.
    pub fn place(&self) -> LogPlace {
        self.place
    }

    /// The start of the open transaction: everything before it was read.
    pub fn resume(&self) -> LogPlace {
        self.transaction_start
    }

    /// Where a new reader must begin: at the start of the open transaction, or of the oldest one that is prepared.
    pub fn restart(&self) -> RestartPoint {
        // What is read again says nothing of transactions whose commit is buffered and not cut yet.
        if self.transaction_start.position() < without_time(self.start.floor) {
            return self.cut_restart.clone();
        }
        let here = || RestartPoint { place: self.transaction_start, gtids: self.start.gtids.clone() };
        self.prepared.oldest(self.transaction_start).cloned().unwrap_or_else(here)
    }

    pub fn identity(&self) -> Option<LogIdentity> {
        self.identity
    }

    pub fn take_writer(&mut self) -> Option<u32> {
        self.writer.take()
    }

    /// The size of the rows that are not cut yet.
    pub fn size(&self) -> BufferSize {
        self.mapping.size()
    }

    /// The part of `size` that belongs to the open transaction.
    pub fn open_transaction_size(&self) -> BufferSize {
        let BufferSize { rows, bytes } = self.size();
        BufferSize { rows: rows - self.size_before.rows, bytes: bytes - self.size_before.bytes }
    }

    /// The changes read since the last call; an update is one change.
    pub fn take_changes(&mut self) -> u64 {
        self.mapping.take_changes()
    }

    /// May the open transaction be published in parts? Not if it may still be rolled back.
    pub fn can_split(&self) -> bool {
        !self.transaction.is_xa
    }

    /// The last position at which a cut splits no transaction. If a part of the open transaction was cut before: the
    /// position of that cut.
    pub fn complete_position(&self) -> Position {
        // A lost connection resets `in_transaction`, but the rows read before it stay buffered.
        let is_within = self.transaction.in_transaction
            || self.payload.is_some()
            || without_time(self.read_to) > self.transaction_start.position();
        if is_within { self.transaction_start.position().max(self.cut_to) } else { self.read_to }
    }

    /// Takes the rows up to a position, by table and partition.
    pub fn cut(&mut self, to: Position) -> Vec<Vec<PartitionBuffer>> {
        (self.cut_to, self.size_before, self.cut_restart) = (to, BufferSize::default(), self.restart());
        self.mapping.cut(to)
    }

    /// After a lost connection: the events arrive again from the start of the open transaction, or of the oldest one that
    /// is prepared.
    pub fn reread_transaction(&mut self) {
        let RestartPoint { place, gtids } = self.restart();
        // Rows of an open XA transaction come again.
        drop(self.mapping.take_beyond(UNCOMMITTED.position()));
        if place == self.transaction_start {
            // The next cut takes everything before it.
            self.cut_restart = RestartPoint { place, gtids: gtids.clone() };
        }
        self.start.floor = self.read_to;
        (self.place, self.transaction_start, self.start.gtids) = (place, place, gtids);
        self.prepared = PreparedTransactions::default();
        self.transaction.end();
        (self.payload, self.gtid) = (None, None);
        self.mapping.clear_table_maps();
    }

    /// The log ended at `place` at that time. If everything up to there was read, the position advances with the time,
    /// so that heartbeats can tell partitions.
    pub fn advance_idle(&mut self, place: LogPlace, at_ms: i64) {
        if self.place == place && !self.transaction.in_transaction && self.payload.is_none() {
            self.read_to = self.read_to.max(place.idle_position(at_ms));
        }
    }

    /// Reads the next event.
    pub fn read(&mut self, event: &BinlogEvent<'_>) -> Result<(), BlockingError> {
        if let Some(payload) = self.payload {
            return self.read_packed(event, payload).map_err(|error| self.decided(error).at(payload.start));
        }
        if event.kind == kind::FORMAT_DESCRIPTION {
            self.begin_file(event);
        }
        match event.kind {
            kind::HEARTBEAT | kind::HEARTBEAT_V2 => return Ok(()),
            kind::ROTATE => return self.rotate(event).map_err(|error| self.decided(error).at(self.place)),
            _ if event.flags & ARTIFICIAL != 0 || event.end == 0 && !self.transaction.may_lack_place(event.kind) => {
                return Ok(());
            }
            _ => {}
        }
        let end = match event.end {
            0 => LogPlace::new(self.place.file, self.place.offset + u64::from(event.size)),
            end => self.place.advanced_to(end),
        };
        self.transaction.lacks_places =
            event.end == 0 || self.transaction.lacks_places && self.transaction.in_transaction;
        let start = end.offset.checked_sub(event.size.into()).filter(|start| *start >= self.place.offset);
        let start = start.map(|offset| LogPlace::new(end.file, offset));
        let start = start.ok_or_else(|| {
            let reason = format!("an event that ends at {} overlaps what was read before", end.offset);
            BlockingError::lost_log(reason).at(self.place)
        })?;
        if start != self.place && !self.transaction.may_skip(event.kind) {
            let reason =
                format!("the log's events from offset {} to {} did not arrive", self.place.offset, start.offset);
            return Err(
                BlockingError::unreadable(reason, "the command `retry` asks the server for them again").at(self.place)
            );
        }
        if start != self.place {
            // Events that the server holds back have no rows. If this event blocks the source, everything before it
            // still counts as read.
            self.read_to = self.read_to.max(start.position());
        }
        if event.kind == kind::TRANSACTION_PAYLOAD {
            let left = event::payload_size(event.body).map_err(|short| damaged(event.kind, short).at(start))?;
            self.payload = Some(Payload { start, end, bytes_left: left, rows: 0 });
            return Ok(());
        }
        let mut rows = 0;
        self.apply(event, start, start, &mut rows).map_err(|error| self.decided(error).at(start))?;
        self.advance(end);
        Ok(())
    }

    fn begin_file(&mut self, event: &BinlogEvent<'_>) {
        self.server = ServerVersion::of(event.body);
        let Some(header) = FileHeader::of(event) else { return };
        self.header = Some((self.place.file, header.created_s));
        // Its log may have lost changes, and its files may have been restored.
        if header.is_after_start {
            let all = 0..self.mapping.targets().len();
            self.mapping.sources_mut().doubted.extend(all);
        }
    }

    fn advance(&mut self, end: LogPlace) {
        if let Some((_, created_s)) = self.header.filter(|(file, _)| *file == end.file) {
            self.identity = self.identity.max(Some(LogIdentity { end, created_s }));
        }
        self.place = end;
        self.read_to = self.read_to.max(end.position());
        if !self.transaction.in_transaction {
            self.start_transaction_at(end);
            self.record_gtid();
        }
    }

    fn start_transaction_at(&mut self, start: LogPlace) {
        // After a lost connection the same transaction starts again, and its first rows are buffered already.
        if start != self.transaction_start {
            (self.transaction_start, self.size_before) = (start, self.size());
        }
    }

    /// The open transaction is complete.
    fn record_gtid(&mut self) {
        if let (Some(gtids), Some(gtid)) = (&mut self.start.gtids, self.gtid.take()) {
            gtids.add(gtid);
        }
    }

    /// Reads an event of a compressed transaction.
    fn read_packed(&mut self, event: &BinlogEvent<'_>, payload: Payload) -> Result<(), BlockingError> {
        let mut payload = payload.after(event).ok_or_else(|| {
            let remedy = "set binlog_transaction_compression=OFF";
            BlockingError::unreadable("a compressed transaction could not be unpacked", remedy)
        })?;
        self.apply(event, payload.start, payload.start, &mut payload.rows)?;
        self.read_to = self.read_to.max(payload.start.row_position(payload.rows));
        self.payload = Some(payload).filter(|payload| payload.bytes_left > 0);
        if self.payload.is_none() {
            self.advance(payload.end);
        }
        Ok(())
    }

    fn rotate(&mut self, event: &BinlogEvent<'_>) -> Result<(), BlockingError> {
        let next = rotated(&self.start.log, self.place, event)?;
        // A server writes a rotate event at a file's end. If a file lacks one, the server crashed there, and makes the
        // event up when it sends the next file.
        if event.flags & ARTIFICIAL != 0 && next.file != self.place.file {
            return self.continue_after_crash(next);
        }
        self.jump_to(next);
        Ok(())
    }

    /// Continues in the next file after a crash of the server. The open transaction was never committed.
    pub fn continue_after_crash(&mut self, next: LogPlace) -> Result<(), BlockingError> {
        self.gtid = None;
        drop(self.mapping.take_beyond(self.transaction_start.position()));
        if without_time(self.cut_to) > self.transaction_start.position() {
            let reason = "the log has changes of a transaction that was never committed, because the server crashed, \
                and some of them were counted";
            self.check_loss(self.place, reason)?;
        }
        self.jump_to(next);
        Ok(())
    }

    fn jump_to(&mut self, next: LogPlace) {
        self.transaction.end();
        self.payload = None;
        self.mapping.clear_table_maps();
        self.advance(next);
    }

    /// `start` is where the event starts. `unit` is the place that its rows' positions refer to.
    fn apply(
        &mut self,
        event: &BinlogEvent<'_>,
        start: LogPlace,
        unit: LogPlace,
        rows: &mut u32,
    ) -> Result<(), BlockingError> {
        let short = |short| damaged(event.kind, short);
        self.transaction.is_after_standalone = false;
        match event.kind {
            kind::GTID => {
                self.begin_transaction(start, false);
                self.gtid = Some(gtid::mysql_gtid(event.body).map_err(short)?);
            }
            kind::ANONYMOUS_GTID | kind::GTID_TAGGED => {
                self.begin_transaction(start, false);
                // Without a readable GTID on every transaction, another server cannot tell what was read.
                self.start.gtids = None;
            }
            kind::MARIA_GTID => {
                self.begin_transaction(start, event::maria_gtid_is_prepared(event.body).map_err(short)?);
                self.gtid = Some(gtid::maria_gtid(event.body, event.server).map_err(short)?);
            }
            kind::XID => self.transaction.end(),
            kind::XA_PREPARE => self.prepare(event, start).map_err(short)?,
            kind::QUERY => self.query(event, start)?,
            kind::TABLE_MAP => {
                // The server may have held back the event that starts the transaction.
                if !self.transaction.in_transaction {
                    self.begin_transaction(start, self.transaction.is_xa);
                }
                self.transaction.in_statement = true;
                self.mapping.add_table_map(event.body, start.position(), self.transaction.is_xa)?;
            }
            kind::MARIA_ROWS_COMPRESSED_FIRST..=kind::MARIA_ROWS_COMPRESSED_LAST => {
                self.transaction.in_statement &= !event::ends_statement(event.body);
                let refused =
                    self.mapping.refuse_rows(event, "compressed rows; set log_bin_compress=OFF", start.position());
                let refused = both(refused, self.mapping.check_watched(event, None, start.position()));
                refused.or_else(|error| self.postpone(error, start))?;
            }
            kind::MARIA_QUERY_COMPRESSED => {
                return Err(BlockingError::unreadable(
                    "the log has a compressed statement",
                    "set log_bin_compress=OFF",
                ));
            }
            kind::BEGIN_LOAD_QUERY | kind::EXECUTE_LOAD_QUERY => {
                let reason = "a LOAD DATA is logged as a statement and not by rows; every session must use \
                    binlog_format=ROW";
                self.check_loss(start, reason)?;
            }
            kind::INCIDENT => {
                self.check_loss(start, "the server says that its log lacks changes (an incident event)")?;
            }
            _ => match event::action(event.kind) {
                Some(action) => {
                    self.transaction.in_statement &= !event::ends_statement(event.body);
                    let place = if self.transaction.is_xa { UNCOMMITTED } else { unit };
                    let unit = RowCounter { place, rows, floor: self.start.floor };
                    match self.mapping.add_rows(event, action, unit) {
                        Ok(true) => (self.transaction.has_rows, self.writer) = (true, Some(event.server)),
                        Ok(false) => {}
                        Err(error) => self.postpone(error, start)?,
                    }
                    if self.transaction.is_xa && self.open_transaction_size().bytes > MOST_PREPARED_BYTES {
                        return Err(self.mapping.all_changed("an XA transaction is too large to wait for its commit"));
                    }
                }
                None if event.is_ignorable() => {}
                None => {
                    let reason = format!("the log has an event of the unknown type {}", event.kind);
                    return Err(BlockingError::unreadable(reason, "this version of holdfast cannot read it"));
                }
            },
        }
        Ok(())
    }

    /// Early changes and those of an XA transaction are read even before their table's snapshot. To read the table again for an error
    /// there would lead to the same rows, for ever.
    fn postpone(&mut self, error: BlockingError, start: LogPlace) -> Result<(), BlockingError> {
        if !self.mapping.is_outdated(&error, start.position()) {
            return Err(error);
        }
        if self.transaction.is_xa {
            self.prepared.postpone(&error);
        }
        Ok(())
    }

    fn begin_transaction(&mut self, start: LogPlace, is_xa: bool) {
        self.prepared.begin();
        // Complete the previous transaction, however it ended: every GTID counts when servers are compared.
        self.record_gtid();
        self.mapping.limit_table_maps();
        self.start_transaction_at(start);
        self.transaction.begin(is_xa);
    }

    /// An XA transaction ends here: it is committed, or waits for its commit or rollback.
    fn prepare(&mut self, event: &BinlogEvent<'_>, place: LogPlace) -> Result<(), event::Truncated> {
        let prepared = event::xa_prepare(event.body)?;
        if self.transaction.is_xa {
            let rows = self.mapping.take_beyond(UNCOMMITTED.position());
            if prepared.is_committed {
                self.mapping.add_taken(rows, place, self.start.floor);
            } else {
                let start = RestartPoint { place: self.transaction_start, gtids: self.start.gtids.clone() };
                self.prepared.add(prepared.name, start, rows, self.must_know_all_prepared());
            }
        }
        self.transaction.end();
        Ok(())
    }

    /// May a transaction that was prepared before this reader began have changed captured rows? A snapshot waits for such
    /// transactions, but only the locks of later versions of MySQL prove that it has missed none. Without a snapshot, their
    /// rows are among those that never count.
    fn must_know_all_prepared(&self) -> bool {
        self.start.can_refresh && !self.server.locks_for_prepared()
    }

    /// Rows of any captured table may have changed, and the log does not show how.
    fn check_loss(&mut self, start: LogPlace, reason: &str) -> Result<(), BlockingError> {
        if start.position() <= self.start.skip_to { Ok(()) } else { self.mapping.check_loss(start.position(), reason) }
    }

    /// Without a snapshot, a table's first rows never counted, so it cannot be read again.
    fn decided(&self, error: BlockingError) -> BlockingError {
        if self.start.can_refresh || !matches!(error.kind, BlockingErrorKind::Refresh { .. }) {
            return error;
        }
        let remedy = "the command `pass` continues after it and leaves a permanent gap";
        BlockingError { kind: BlockingErrorKind::Loss, remedy: remedy.to_owned(), ..error }
    }

    fn query(&mut self, event: &BinlogEvent<'_>, start: LogPlace) -> Result<(), BlockingError> {
        let query = event::query(event.body).map_err(|short| damaged(event.kind, short))?;
        let logged = LoggedStatement::read(&query, self.server.is_maria);
        let control = statement::transaction_control(&logged.words);
        // Reading may have begun further back for a prepared transaction. The definitions have that part of the log already.
        let is_new = start.position() >= without_time(self.start.floor);
        match control {
            TransactionControl::Begin if self.transaction.in_transaction => {}
            TransactionControl::Begin => self.begin_transaction(start, false),
            TransactionControl::Commit => self.transaction.end(),
            TransactionControl::Rollback | TransactionControl::RollbackTo => {
                if self.transaction.has_rows {
                    let reason = "logged changes were rolled back; tables without transactions must not be changed \
                        together with captured ones";
                    self.check_loss(start, reason)?;
                }
                if control == TransactionControl::Rollback {
                    self.transaction.end();
                }
            }
            TransactionControl::BeginXa => self.transaction.is_xa = true,
            TransactionControl::EndXa { is_committed } => {
                let matters =
                    |error: &BlockingError| is_committed && !self.mapping.is_outdated(error, start.position());
                match self.prepared.take(&statement::xa_name(&logged.words), matters)? {
                    Some(PreparedChanges { rows, errors }) if is_committed => {
                        errors.iter().for_each(|error| self.mapping.note_outdated(error));
                        self.mapping.add_taken(rows, start, self.start.floor);
                    }
                    None if is_committed && is_new && self.must_know_all_prepared() => {
                        self.check_loss(start, "an XA transaction is committed whose changes were not read")?;
                    }
                    _ => {}
                }
                self.transaction.end();
            }
            TransactionControl::Within | TransactionControl::Standalone => {
                if is_new && start.position() > self.start.skip_to {
                    self.mapping.apply_statement(&logged, start.position())?;
                }
                if control == TransactionControl::Standalone {
                    self.transaction.end();
                    self.transaction.is_after_standalone = true;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
