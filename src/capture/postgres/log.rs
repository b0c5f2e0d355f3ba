//! Follows a database's write-ahead log through its replication slot.
//!
//! Invariant: until a connection has shown that it leads to the log that was read, neither the watermark nor the slot advances.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Buf;
use futures::FutureExt;
use holdfast_model::position::Position;
use holdfast_model::suspicion::SuspicionCause;
use postgres_protocol::escape::escape_identifier;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Interval, interval};

use super::catalog_watch::CatalogWatch;
use super::server::PostgresFacts;
use super::session::PostgresSession;
use super::source::PostgresSource;
use super::stream::{CheckedMessages, SlotStream, stream_error};
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::checkpoint::{DefinedTable, LogCheckpoint, Resume};
use crate::interface::{
    CutChanges, FollowedTable, LogEndMark, LoggedTables, Published, SourceLog, SourceSession, Work,
};
use crate::log_owner::LogOwner;
use crate::pgoutput::lsn::Lsn;
use crate::pgoutput::message::WireBytes;
use crate::pgoutput::reader::WalReader;
use crate::pgoutput::resume::{ServerRun, TableFingerprints, WalResume};
use crate::position::LogPlace;
use crate::rows::table_names::NameCase;

pub struct PostgresLog {
    source: PostgresSource,
    server: String,
    /// Of the server whose log was read last.
    run: ServerRun,
    reader: WalReader,
    definitions: Arc<Vec<DefinedTable>>,
    fingerprints: Arc<TableFingerprints>,
    /// Where the slot is, if it was not touched by others and is beyond the last transaction.
    released: Vec<Lsn>,
    /// An end of the log was reached, so no former owner has published more than was read.
    has_caught_up: bool,
    /// The tables that lack a partition's rows, and until which place at most, once that is known.
    former_parents: BTreeMap<usize, Option<LogPlace>>,
    open: Option<OpenStream>,
}

struct OpenStream {
    run: ServerRun,
    may_be_restored: bool,
    task: JoinSet<Result<Infallible, WorkError>>,
    messages: mpsc::Receiver<CheckedMessages>,
    /// Without the frames that were read.
    last: Option<CheckedMessages>,
    saved: watch::Sender<Lsn>,
    /// The task has timeouts of its own, so while it runs, the server is not silent.
    alive: Interval,
}

/// The places to which this checkpoint and those before it have advanced the slot.
fn released_by(saved: &Resume) -> Vec<Lsn> {
    saved.wal.iter().flat_map(|wal| &wal.released).copied().chain([Lsn::of(saved.place)]).collect()
}

impl PostgresLog {
    pub fn new(
        session: &PostgresSession,
        at: &LogCheckpoint,
        tables: Vec<FollowedTable>,
    ) -> Result<Self, BlockingError> {
        let source = session.source.clone();
        let WalResume { run, last, tables: saved, .. } = at.resume.wal()?.clone();
        let followed = tables.iter().filter(|it| !it.is_parked).map(|it| it.captured.table.name.to_string());
        // To an empty one, every table is new.
        let fingerprints = followed.map(|name| (name.clone(), saved.get(&name).cloned().unwrap_or_default())).collect();
        Ok(Self {
            reader: WalReader::new(tables, source.settings.clone(), (Lsn::of(at.resume.place), last), at.position),
            server: session.server(),
            definitions: at.resume.tables.clone(),
            fingerprints: Arc::new(fingerprints),
            released: released_by(&at.resume),
            has_caught_up: false,
            former_parents: BTreeMap::new(),
            open: None,
            source,
            run,
        })
    }

    async fn start(&mut self, owner: LogOwner, published: Published<'_>) -> Result<OpenStream, WorkError> {
        let (source, (read, last)) = (self.source.clone(), self.reader.resume());
        let session = Some(source.session().await?).filter(|session| session.server() == self.server);
        let mut session = session.ok_or_else(WorkError::other_server)?;
        let (mut replication, facts) = source.replication(&session.facts).await?;
        source.slot.take_over(&mut replication, &facts, owner).await?;
        let published = published.shared();
        session.check_log(&self.resume(), published.clone().boxed()).await?;
        // Such rows hold positions that the server may have given to other rows. No verification frees those.
        let may_be_behind = session.facts.run != self.run && !self.has_caught_up && source.can_read;
        if may_be_behind && !published.clone().await.is_certain {
            let reason = "the server was restarted or replaced, and mq cannot say which of its changes were counted";
            return Err(BlockingError::lost_log(reason).into());
        }
        let has_partitions = self.fingerprints.values().any(|table| table.is_partitioned);
        let published = if has_partitions { Lsn::of(LogPlace::of(published.await.position)) } else { read };
        let (slot, publication) = (&source.slot.name, escape_identifier(&source.publication).replace('\'', "''"));
        let start = format!(
            "START_REPLICATION SLOT \"{slot}\" LOGICAL {} (proto_version '1', publication_names '{publication}')",
            last.lsn()
        );
        replication.try_query(&start).await?.map_err(stream_error)?;
        // Only now can nobody else move it.
        session.facts = PostgresFacts::ask(&mut session.connection, slot).await?;
        let confirmed = session.check_slot(read)?;
        let may_be_restored = self.wal().may_be_restored(&facts.run, confirmed);
        self.reader.reconnect(confirmed, published);

        let (mut polling, mut task) = (session.connection, JoinSet::new());
        let tables = self.reader.tables();
        let catalog = CatalogWatch::new(&mut polling, source.clone(), tables, self.fingerprints.clone()).await?;
        let ((output, messages), saved) = (mpsc::channel(1), watch::Sender::new(Lsn(0)));
        let alive = interval(source.settings.server_heartbeat.duration());
        let replication = (replication, facts.pid);
        let stream =
            SlotStream { source, replication, run: facts.run.clone(), polling, catalog, saved: saved.subscribe() };
        task.spawn(stream.run(output));
        Ok(OpenStream { run: facts.run, may_be_restored, task, messages, last: None, saved, alive })
    }

    fn wal(&self) -> WalResume {
        let (_, last) = self.reader.resume();
        WalResume { run: self.run.clone(), last, tables: self.fingerprints.clone(), released: self.released.clone() }
    }

    async fn read_available(&mut self) -> Result<(), WorkError> {
        let open = self.open.as_mut().ok_or_else(WorkError::silence)?;
        let messages = match &mut open.last {
            Some(last) if !last.frames.is_empty() => last,
            last => tokio::select! {
                biased;
                Some(next) = open.messages.recv() => {
                    // Only the end of the next messages is later than the look that has missed the partition.
                    self.former_parents.values_mut().for_each(|until| _ = until.get_or_insert(next.end.1));
                    self.former_parents.extend(next.former_parents.iter().map(|table| (*table, None)));
                    last.insert(next)
                }
                ended = open.task.join_next() => {
                    return Err(ended.and_then(|it| it.ok()?.err()).unwrap_or_else(WorkError::silence));
                }
                _ = open.alive.tick() => return Ok(()),
            },
        };
        self.fingerprints = messages.catalog.fingerprints.clone();
        self.reader.use_catalog(&messages.catalog);
        while let Some(frames) = messages.frames.front_mut().filter(|_| !self.reader.is_full()) {
            let mut rest = WireBytes(frames);
            self.reader.read(&mut rest)?;
            frames.advance(frames.len() - rest.0.len());
            if frames.is_empty() {
                messages.frames.pop_front();
            }
        }
        match self.reader.knows_too_many() {
            true => Err(WorkError::Failed("the stream begins again, to forget tables that are gone".into())),
            false => Ok(()),
        }
    }
}

impl SourceLog for PostgresLog {
    fn open<'a>(&'a mut self, owner: LogOwner, published: Published<'a>) -> Work<'a, ()> {
        Box::pin(async move {
            self.open = Some(self.start(owner, published).await?);
            Ok(())
        })
    }

    fn close(&mut self) {
        self.open = None;
    }

    fn read(&mut self) -> Work<'_, bool> {
        Box::pin(async move {
            match self.read_available().await {
                Err(WorkError::Blocked(BlockingError { kind: BlockingErrorKind::Refresh { .. }, reason, .. }))
                    if !self.source.can_read =>
                {
                    Err(BlockingError::unreadable(reason, "with snapshot = false it cannot be read again").into())
                }
                read => read.map(|()| self.reader.is_full()),
            }
        })
    }

    fn end(&mut self) -> Result<(Option<LogEndMark>, Option<String>), WorkError> {
        let last = self.open.as_ref().ok_or_else(WorkError::silence)?.last.as_ref();
        Ok((last.map(|it| it.end), last.and_then(|it| it.catalog.trouble.clone())))
    }

    fn reach(&mut self, (at_ms, place): LogEndMark, is_heartbeat: bool) -> bool {
        let is_reached = self.reader.is_same_log() && Lsn::of(place) <= self.reader.resume().0;
        self.has_caught_up |= is_reached;
        if is_reached && is_heartbeat {
            self.reader.advance_idle(at_ms);
        }
        is_reached
    }

    fn position(&self) -> Position {
        self.reader.position()
    }

    fn cut(&mut self, _: Option<LogPlace>) -> CutChanges {
        let mut cut = self.reader.cut();
        for (table, until) in std::mem::take(&mut self.former_parents) {
            if until.is_some_and(|until| until <= LogPlace::of(cut.to)) {
                cut.suspected.insert((table, SuspicionCause::PassingPartition));
            } else {
                cut.lacking_partition.insert(table);
                self.former_parents.insert(table, until);
            }
        }
        let Some(open) = self.open.as_ref().filter(|open| open.run != self.run) else { return cut };
        if open.may_be_restored {
            cut.suspected.extend((0..cut.rows.len()).map(|table| (table, SuspicionCause::Restore)));
        }
        // Its files may have been restored or damaged under an unchanged log.
        if self.reader.is_same_log() {
            self.run.clone_from(&open.run);
            cut.doubted.extend(0..cut.rows.len());
        }
        cut
    }

    fn resume(&self) -> Resume {
        let (read, _) = self.reader.resume();
        Resume { place: read.place(), tables: self.definitions.clone(), wal: Some(self.wal()), ..Resume::default() }
    }

    fn release(&mut self, saved: &Resume) {
        self.released = released_by(saved);
        // Until a checkpoint has the suspicion, only the slot's place shows it to the next owner.
        let may_move = |open: &&OpenStream| !open.may_be_restored || saved.wal().is_ok_and(|it| it.run == open.run);
        if let Some(open) = self.open.as_ref().filter(may_move).filter(|_| self.reader.is_same_log()) {
            let saved = Lsn::of(saved.place);
            open.saved.send_if_modified(|last| std::mem::replace(last, saved) != saved);
        }
    }

    fn tables(&self) -> Vec<LoggedTables> {
        let of = |FollowedTable { captured, .. }: &FollowedTable| LoggedTables {
            defined: self.definitions.iter().filter(|it| captured.has(&it.name, NameCase::Matters)).cloned().collect(),
            undefined: BTreeSet::new(),
        };
        self.reader.tables().iter().map(of).collect()
    }
}
