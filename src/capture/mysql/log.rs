//! Follows a server's binary log.
//!
//! Invariant: each connection first shows that it leads to the log that was read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_model::position::Position;
use holdfast_model::suspicion::SuspicionCause;

use super::files;
use super::log_check::check_same_log;
use super::log_end_poller::{LogEndPoller, PolledEnd};
use super::log_stream::LogStream;
use super::replication::Replication;
use super::session::ServerSession;
use super::source::MysqlSource;
use crate::binlog::column_mapping::ColumnMapping;
use crate::binlog::identity::LogIdentity;
use crate::binlog::log::{LogReader, LogStart};
use crate::binlog::prepared_transactions::RestartPoint;
use crate::binlog::source_tables::{DefinedTable, SourceTable, TableRole};
use crate::binlog::table_mapping::{TableMapping, TargetTable};
use crate::blocking_error::{BlockingError, WorkError};
use crate::cascade::parent_deletes::{ParentDeletes, cascade_links};
use crate::checkpoint::LogCheckpoint;
use crate::checkpoint::resume::Resume;
use crate::interface::{CutChanges, FollowedTable, LogEndMark, LoggedTables, Published, SourceLog, Work};
use crate::log_owner::LogOwner;
use crate::position::{LogPlace, without_time};
use crate::rows::table_names::NameCase;

/// The most events read in a row before publishing and saving get a turn.
const MAX_EVENTS_PER_TURN: usize = 512;

pub struct MysqlLog {
    source: MysqlSource,
    /// Its identity, and the id in its own events.
    server: (String, u32),
    reader: LogReader,
    /// At the last cut.
    definitions: Arc<Vec<DefinedTable>>,
    /// As the checkpoint had it. A snapshot may be ahead of the reader.
    identity: Option<LogIdentity>,
    is_promoted: Arc<AtomicBool>,
    /// The last stream has ended in the middle of an event.
    truncated: Option<BlockingError>,
    open: Option<(LogStream, LogEndPoller)>,
}

impl MysqlLog {
    pub fn new(session: &ServerSession, at: &LogCheckpoint, tables: Vec<FollowedTable>) -> Result<Self, BlockingError> {
        let Resume { log, place, skip_to, gtids, identity, is_promoted, tables: definitions, .. } = at.resume.clone();
        let start = LogStart { log, place, floor: at.position, skip_to, gtids, can_refresh: session.source.can_read };
        Ok(Self {
            source: session.source.clone(),
            server: (session.facts.identity(), session.facts.server_id()),
            reader: LogReader::new(start, mapping_of(tables, &definitions, session.facts.name_case())?),
            definitions,
            identity,
            is_promoted: Arc::new(is_promoted.into()),
            truncated: None,
            open: None,
        })
    }

    async fn session(&self) -> Result<ServerSession, WorkError> {
        let session = Some(self.source.session().await?).filter(|session| session.facts.identity() == self.server.0);
        session.ok_or_else(WorkError::other_server)
    }

    /// If the server was killed while it wrote the log, that continues in the next file.
    async fn pass_crash(&mut self, session: &mut ServerSession) -> Result<(), WorkError> {
        let (Some(error), place) = (self.truncated.take(), self.reader.place()) else { return Ok(()) };
        let ends = files(&self.source.client, &mut session.conn, self.reader.log()).await?;
        let next = ends.iter().find(|end| end.file > place.file).ok_or(error)?;
        Ok(self.reader.continue_after_crash(LogPlace::new(next.file, 4)).map_err(|error| error.at(place))?)
    }

    async fn read_available(&mut self) -> Result<bool, WorkError> {
        let (stream, _) = self.open.as_mut().ok_or_else(WorkError::silence)?;
        self.reader.read(&stream.next().await?.event())?;
        // Take no event from the stream that is not read: it would be lost.
        for _ in 1..MAX_EVENTS_PER_TURN {
            if self.source.settings.is_full(self.reader.size()) {
                break;
            }
            let Some(next) = stream.next_buffered() else { break };
            self.reader.read(&next?.event())?;
        }
        Ok(self.source.settings.is_full(self.reader.size()))
    }
}

fn mapping_of(
    tables: Vec<FollowedTable>,
    defined: &[DefinedTable],
    case: NameCase,
) -> Result<TableMapping, BlockingError> {
    let mut sources = Vec::new();
    for DefinedTable { name, definition, since } in defined.iter().cloned() {
        let role = match tables.iter().position(|it| it.captured.has(&name, case)) {
            Some(at) => {
                TableRole::Captured(at, Arc::new(ColumnMapping::new(&tables[at].captured.table, &name, definition)?))
            }
            None => TableRole::Copy(definition),
        };
        sources.push(SourceTable { name, since, role });
    }
    let parent_deletes = ParentDeletes::new(cascade_links(&tables));
    let with_skipped = (0..tables.len()).filter(|target| tables[*target].needs_skipped_writes()).collect();
    let split =
        |it: FollowedTable| (TargetTable { captured: it.captured, buffer: it.buffer }, (it.reading, it.is_parked));
    let (targets, readings): (_, Vec<_>) = tables.into_iter().map(split).unzip();
    let mut mapping = TableMapping::new(targets, sources);
    (mapping.sources_mut().case, mapping.parent_deletes) = (case, parent_deletes);
    mapping.skipped.targets = with_skipped;
    for (target, (reading, is_parked)) in readings.into_iter().enumerate() {
        mapping.sources_mut().with_early_changes.extend(reading.keeps_early_changes().then_some(target));
        mapping.sources_mut().undefined.extend(reading.undefined);
        match is_parked {
            true => mapping.parked.push(target),
            false => mapping.watched.extend(reading.watched.into_iter().map(|watched| (target, watched))),
        }
    }
    Ok(mapping)
}

impl SourceLog for MysqlLog {
    fn open<'a>(&'a mut self, _: LogOwner, published: Published<'a>) -> Work<'a, ()> {
        Box::pin(async move {
            // Both before the check, so that a restart after it ends them.
            let (mut checked, polled) = (self.session().await?, self.session().await?);
            check_same_log(&mut checked, &self.resume(), published).await?;
            self.pass_crash(&mut checked).await?;
            self.reader.reread_transaction();
            let stream = self.source.stream(checked.conn, self.reader.log(), self.reader.restart().place).await?;
            self.open = Some((stream, LogEndPoller::start(polled, self.reader.place(), self.is_promoted.clone())));
            Ok(())
        })
    }

    fn close(&mut self) {
        self.open = None;
    }

    fn read(&mut self) -> Work<'_, bool> {
        Box::pin(async move {
            let read = self.read_available().await;
            if self.reader.take_writer() == Some(self.server.1) {
                self.is_promoted.store(true, Ordering::Relaxed);
            }
            match read {
                Err(WorkError::TruncatedLog(error)) => Err(WorkError::Failed(format!(
                    "{}: the server may have crashed there",
                    self.truncated.insert(error).reason
                ))),
                read => read,
            }
        })
    }

    fn end(&mut self) -> Result<(Option<LogEndMark>, Option<String>), WorkError> {
        let PolledEnd { mark, replication } = self.open.as_ref().ok_or_else(WorkError::silence)?.1.latest()?;
        Ok((mark, replication.trouble(self.is_promoted.load(Ordering::Relaxed)).map(str::to_owned)))
    }

    fn is_lag_hidden(&self) -> Option<bool> {
        let PolledEnd { mark, replication } = self.open.as_ref()?.1.latest().ok()?;
        let is_hidden = replication == Replication::Running { lag_ms: None };
        // Until there is a newer time, answers keep the one that was taken so.
        (is_hidden || mark.is_some()).then_some(is_hidden)
    }

    fn reach(&mut self, (at_ms, place): LogEndMark, is_heartbeat: bool) -> bool {
        if is_heartbeat {
            self.reader.advance_idle(place, at_ms);
        }
        place <= self.reader.resume()
    }

    fn position(&self) -> Position {
        self.reader.position()
    }

    fn cut(&mut self, blocked_at: Option<LogPlace>) -> CutChanges {
        let reader = &mut self.reader;
        // Split a transaction by its size alone. If the server crashes in the middle of it, any owner that reads it,
        // even from an older checkpoint, splits it in the same way, and so knows whether a part was published as
        // committed.
        let is_large = self.source.settings.is_full(reader.open_transaction_size());
        let is_split = (is_large || blocked_at.is_some_and(|place| place > reader.resume())) && reader.can_split();
        let to = if is_split { reader.position() } else { reader.complete_position() };
        let have_tables_changed = reader.have_definitions_changed();
        if have_tables_changed {
            self.definitions = Arc::new(reader.sources().defined());
        }
        let swapped = std::mem::take(&mut reader.mapping().sources_mut().swapped);
        CutChanges {
            to,
            ids: Default::default(),
            keyed: Default::default(),
            lacking_partition: Default::default(),
            is_commit: without_time(to) == reader.resume().position(),
            delete_times: reader.mapping().take_delete_times(to),
            rows: reader.cut(to),
            deletes: reader.mapping().parent_deletes.cut(to),
            changes: reader.take_changes(),
            notable: std::mem::take(&mut reader.mapping().notable),
            doubted: std::mem::take(&mut reader.mapping().sources_mut().doubted),
            suspected: swapped.into_iter().map(|table| (table, SuspicionCause::Swap)).collect(),
            unsure_labels: std::mem::take(&mut reader.mapping().unsure_labels),
            skipped_writes: std::mem::take(&mut reader.mapping().skipped.writes),
            have_tables_changed,
        }
    }

    fn resume(&self) -> Resume {
        let RestartPoint { place, gtids } = self.reader.restart();
        Resume {
            log: self.reader.log().clone(),
            place,
            skip_to: self.reader.skip_to(),
            tables: self.definitions.clone(),
            gtids,
            identity: self.identity.max(self.reader.identity()),
            is_promoted: self.is_promoted.load(Ordering::Relaxed),
            wal: None,
        }
    }

    fn tables(&self) -> Vec<LoggedTables> {
        let (sources, defined) = (self.reader.sources(), self.reader.sources().defined());
        let of = |TargetTable { captured, .. }: &TargetTable| LoggedTables {
            defined: defined.iter().filter(|it| captured.has(&it.name, sources.case)).cloned().collect(),
            undefined: sources.undefined.iter().filter(|name| captured.has(name, sources.case)).cloned().collect(),
        };
        self.reader.targets().iter().map(of).collect()
    }
}
