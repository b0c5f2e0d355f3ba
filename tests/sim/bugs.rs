//! Bugs planted on purpose between the state machines and the tiers. Each breaks one rule of docs/architecture.md.
//!
//! Invariant: production code does not know of them.

use std::collections::HashSet;
use std::sync::Arc;

use holdfast::gate::partition;
use holdfast::master::catalog::command::{CatalogChange, Command};
use holdfast::model::applied::NewPart;
use holdfast::model::batch::{Batch, Chunk};
use holdfast::model::days::Days;
use holdfast::model::doubt::DoubtCode;
use holdfast::model::gap_note::GapNote;
use holdfast::model::id::{Key, PartitionId, SourceId, Tip};
use holdfast::model::position::{Position, Span};
use holdfast::model::quality::Record;
use holdfast::model::task::NodeStanding;
use holdfast::net::control::{Directory, FromMaster};
use holdfast::query::quality::ServedBy;
use holdfast::query::read::reading::PartitionRead;
use holdfast::slave::files::unreadable::FileHealth;
use holdfast::slave::partition::events::Input;
use holdfast::slave::partition::file_tasks::FileResult;
use holdfast::slave::partition::snapshot;
use holdfast::tiers::SinkName;
use holdfast::tiers::SinkWrite;
use holdfast::tiers::archive::FileError;
use holdfast::tiers::kv::ChunkRead;

use crate::calls::{ActorId, Call, Operation, Reply, Tier};
use crate::shop::{self, DAY_MS};
use crate::world::{Role, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    // The data path.
    /// Capture's checkpoint is what it has read, not what mq has acknowledged.
    CheckpointByCursor,
    /// Sinks accept writes of owners that were replaced.
    NoFence,
    /// A slave counts chunks again that it has counted.
    Recount,
    /// The quality record is written before all blocks.
    RecordFirst,
    /// An answer includes blocks newer than its record.
    NoVersions,
    /// A new owner writes results before it has counted everything that its predecessor published.
    EarlyEmission,
    /// A gate removes rows from a batch that overlaps an earlier one.
    GateFilters,
    /// A slave does not notice that kv's chain of chunks has a gap.
    NoChain,
    /// The quality record states no gaps.
    ForgottenGap,
    /// A block in local memory is paired with a newer record.
    OldBlockNewRecord,
    /// A new slave does not notice that kv has trimmed the oldest chunks.
    UnknownWindow,
    /// A block that the cache has dropped counts as empty.
    AbsentIsEmpty,
    /// The same, only while hot is away.
    AbsentWithoutHot,
    /// Results are written without announcing their changes first.
    NoAnnouncement,
    /// A gate acknowledges rows that mq has refused.
    AcknowledgedUnstored,
    /// A quality record is always as of now.
    RecordAsOfNow,
    /// The same for answers from a slave's memory.
    StateAsOfNow,
    /// Blocks of an earlier owner are read that no longer exist.
    NoBase,
    /// What a slave has counted since one record of cold is joined with the rows of another.
    ColdOfAnotherTime,
    /// A file of the archive lacks some of the rows that it was made for.
    ArchiveLosesRows,
    /// The files of a merge are removed before a snapshot names what replaces them.
    InputsRemovedEarly,
    /// A row counts as new though an earlier one with its key is in a file.
    LatestRowsOverlooked,
    /// A change to a day that is not in memory counts as if it were the first.
    ClosedDaysOverlooked,
    /// A sink that has lost everything gets only the days in memory.
    ClosedDaysLeftOut,
    /// A snapshot does not list the blocks that sinks do not have yet.
    NothingUnsent,
    /// Capture's checkpoint passes changes that kv has and mq lacks.
    CheckpointWithoutMq,
    /// A gate records shed rows as if there were none.
    ShedWithoutGap,
    /// A gate states one shed row too many.
    ShedMiscounted,
    // While the cold tier's store is away, or its answers are lost.
    /// Rows leave memory though it is not known that their file is in the store.
    FailedPutIsDone,
    /// A key that cannot be looked up counts as new.
    UnreadKeysAreNew,
    /// A closed day that cannot be read counts as empty.
    UnreadStatesAreEmpty,
    /// The quality record does not name the days whose changes wait.
    LateDaysUnstated,
    /// Counting waits until rows are in the archive. Only a story notices it, since no answer is wrong.
    CountingWaitsForStore,
    /// A new owner does not begin with kv's snapshot alone. Only a story notices it, too.
    OwnerWaitsForStore,
    /// The quality record does not name the partition keys whose updates are deferred.
    DeferredRowsUnstated,
    /// A whole chunk waits for the lookup of one key. Only stories notice this and the next two.
    ChunkWaitsForStore,
    /// Files that waited on a slave's disk do not reach the store.
    SpooledFilesDropped,
    /// A file that is missing for a while is given up.
    UnreachableIsLost,
    /// The quality record names other days than those whose changes wait. Only stories notice this and the next three.
    GapOfOtherDays,
    /// The same with partition keys.
    GapOfOtherKeys,
    /// A page whose checksum does not match is passed over.
    DamageIsPassedOver,
    /// The quality record does not say that a metric is stopped for its memory.
    StoppedMetricUnstated,
    /// mq is trimmed although the copy in cold storage lacks its batches. Only a story notices it.
    TrimmedBeyondCopy,
    /// An owner takes kv's seed for final, though mq has what it lacks. Only a story notices it.
    SeedIsFinal,
    /// The masters do not know which partitions have had rows. Only a story notices it.
    EmptyIsNew,

    // Whole transactions. Only the runs of `transactions` notice these.
    /// Capture marks a commit wherever it cuts the log.
    MarkerWithinTransaction,
    /// A record does not say that rows after its commit are counted.
    OpenTransactionUnstated,
    /// An answer that lacks changes is called consistent.
    ConsistentWithGap,
    /// The first partition's commit is taken for that of all.
    CommitsNotCompared,
    /// An owner claims a commit from before its undo log, which is trimmed, or begun after a restart.
    UndoBeyondLog,
    /// An owner claims a commit that it has not reached.
    UnreachedCommitShown,
    /// Blocks that cold has in their present form are not rolled back.
    ColdNotRolledBack,
    /// A read of rows keeps those after its commit.
    RowsNotRolledBack,

    // While kv is bypassed.
    /// A stand-in store that has dropped its oldest chunks looks complete.
    GapInStandIn,
    /// A slave that stands in for kv claims more than it has counted.
    StandsInAhead,
    // The control plane.
    /// Two tasks get the same epoch.
    EpochTwice,
    /// A node is declared lost as soon as it is suspect.
    LostOnSuspicion,
    /// A node follows an older directory.
    OlderDirectory,
    /// A master announces moves before a majority has them.
    DirectoryAhead,
    /// A slave releases its task before everything is published and saved.
    ReleasedUnsaved,
    /// Masters take every node's clock for right. Only stories notice this and the next two.
    ClockTrusted,
    /// A node does not report the tiers that it cannot reach.
    CutOffUnreported,
    /// A master that gets no messages counts as a standby.
    DeafMasterIsStandby,
    // The circuit breakers.
    /// A tier that failed once is never probed again.
    NeverProbedAgain,
}

/// Those that random runs notice.
pub const BUGS: [Bug; 40] = [
    Bug::CheckpointByCursor,
    Bug::NoFence,
    Bug::Recount,
    Bug::RecordFirst,
    Bug::NoVersions,
    Bug::EarlyEmission,
    Bug::GateFilters,
    Bug::NoChain,
    Bug::ForgottenGap,
    Bug::OldBlockNewRecord,
    Bug::UnknownWindow,
    Bug::AbsentIsEmpty,
    Bug::AbsentWithoutHot,
    Bug::NoAnnouncement,
    Bug::AcknowledgedUnstored,
    Bug::RecordAsOfNow,
    Bug::StateAsOfNow,
    Bug::NoBase,
    Bug::ColdOfAnotherTime,
    Bug::ArchiveLosesRows,
    Bug::InputsRemovedEarly,
    Bug::LatestRowsOverlooked,
    Bug::ClosedDaysOverlooked,
    Bug::ClosedDaysLeftOut,
    Bug::NothingUnsent,
    Bug::CheckpointWithoutMq,
    Bug::ShedWithoutGap,
    Bug::ShedMiscounted,
    Bug::FailedPutIsDone,
    Bug::UnreadKeysAreNew,
    Bug::UnreadStatesAreEmpty,
    Bug::LateDaysUnstated,
    Bug::GapInStandIn,
    Bug::StandsInAhead,
    Bug::EpochTwice,
    Bug::LostOnSuspicion,
    Bug::OlderDirectory,
    Bug::DirectoryAhead,
    Bug::ReleasedUnsaved,
    Bug::NeverProbedAgain,
];

impl World {
    /// Changes a call, as a faulty sender or tier would.
    pub fn before_execution(&mut self, call: &mut Call) {
        let Some(bug) = self.bug else { return };
        let partition = call.partition;
        match (bug, &mut call.operation) {
            (Bug::NoFence, Operation::Write(name, write)) => self.force(partition, *name, write),
            (Bug::SeedIsFinal, Operation::Rewind { missing, .. }) => missing.clear(),
            (Bug::NoAnnouncement, Operation::Write(_, write)) => write.announce.clear(),
            (Bug::RecordFirst, Operation::Write(name, write)) => self.put_record_first(partition, *name, write),
            (Bug::GateFilters, Operation::Append(append)) => {
                let applied = self.tiers.head(partition).applied;
                for batch in &mut append.chunk.batches {
                    if let NewPart::Some(spans) = applied.admit(&batch.header.source, batch.header.span) {
                        filter(batch, &spans);
                    }
                }
            }
            (Bug::ShedWithoutGap, Operation::Append(append)) => {
                for batch in &mut append.chunk.batches {
                    if let Some(GapNote { source, span, .. }) = GapNote::from_batch(batch) {
                        *batch = shop::positioned_batch(source, span, &[], batch.header.time);
                    }
                }
            }
            (Bug::ShedMiscounted, Operation::Append(append)) => {
                for batch in &mut append.chunk.batches {
                    if let Some(shed) = GapNote::from_batch(batch) {
                        *batch = GapNote { changes: shed.changes.map(|changes| changes + 1), ..shed }.to_batch();
                    }
                }
            }
            (Bug::NothingUnsent, Operation::PutSnapshot(saved)) => {
                let state = snapshot::decode(&shop::catalog(), &saved.state);
                if let Ok((position, Ok(mut checkpoints), watermarks, aggregates)) = state {
                    let number = snapshot::number(&saved.state);
                    checkpoints.iter_mut().flatten().for_each(|checkpoint| checkpoint.dirty.clear());
                    saved.state = snapshot::encode(
                        &shop::catalog(),
                        (number, position),
                        Ok(checkpoints),
                        &watermarks,
                        &aggregates,
                    );
                }
            }
            (Bug::ForgottenGap, Operation::Write(_, SinkWrite { record: Some(record), .. })) => {
                record.missing.clear();
                record.missing_more = 0;
            }
            (Bug::LateDaysUnstated, Operation::Write(_, SinkWrite { record: Some(record), .. })) => {
                record.missing.retain(|missing| missing.code != DoubtCode::LateChangesWait);
            }
            (Bug::DeferredRowsUnstated, Operation::Write(_, SinkWrite { record: Some(record), .. })) => {
                record.missing.retain(|missing| missing.code != DoubtCode::UpdatesWait);
            }
            (Bug::GapOfOtherDays, Operation::Write(_, SinkWrite { record: Some(record), .. })) => {
                for (from_ms, to_ms) in record.missing.iter_mut().filter_map(|missing| missing.hours_ms.as_mut()) {
                    (*from_ms, *to_ms) = (*from_ms - 2 * DAY_MS, *to_ms - 2 * DAY_MS);
                }
            }
            (Bug::GapOfOtherKeys, Operation::Write(_, SinkWrite { record: Some(record), .. })) => {
                let other = Key::int(shop::merchants(partition)[1]);
                record.missing = record.missing.drain(..).map(|missing| missing.only_of([&other])).collect();
            }
            (Bug::StoppedMetricUnstated, Operation::Write(_, SinkWrite { record: Some(record), .. })) => {
                record.missing.retain(|missing| missing.code != DoubtCode::MetricStopped);
            }
            (Bug::OpenTransactionUnstated, Operation::Write(_, SinkWrite { record: Some(record), .. })) => {
                for commits in &mut record.commits {
                    commits.shown.whole_from.get_or_insert(commits.shown.reached.position);
                }
            }
            (Bug::RecordAsOfNow, Operation::Write(_, SinkWrite { record: Some(record), .. })) => {
                record.as_of_ms = self.now_ms;
            }
            _ => {}
        }
    }

    /// Makes the sink accept the write, whatever its tip is.
    fn force(&mut self, partition: PartitionId, name: SinkName, write: &mut SinkWrite) {
        let found = self.tiers.sink_head(name, partition).tip;
        if found != write.expect {
            write.expect = found;
            write.tip = write.tip.max(Tip::new(found.epoch, found.number + 1));
        }
    }

    /// Gives a write without a record the previous record, as if this emission were complete.
    fn put_record_first(&mut self, partition: PartitionId, name: SinkName, write: &mut SinkWrite) {
        let Some((_, block)) = write.blocks.first().filter(|_| write.record.is_none()) else { return };
        let asked = holdfast::tiers::SinkQuery {
            table: shop::metric_table(shop::WINDOWS[0]).id,
            keys: Some(Vec::new()),
            days: 0..=0,
        };
        if let Some(before) = self.tiers.read_sink(name, partition, asked).record {
            write.record = Some(Record { version: block.version, ..(*before).clone() });
        }
    }

    /// Changes a reply, as a faulty tier or receiver would.
    pub fn after_execution(&mut self, call: &Call, reply: &mut Reply) {
        let Some(bug) = self.bug else { return };
        let partition = call.partition;
        match (bug, &call.operation, reply) {
            (Bug::EarlyEmission, _, Reply::Slave(Input::SinkHead(_, Ok(sink_head)))) => {
                sink_head.announced = Default::default();
            }
            (Bug::EarlyEmission, _, Reply::Slave(Input::HeadRead(Ok(head)))) => head.tip = Tip::default(),
            (Bug::NoChain, Operation::ReadChunks { after }, Reply::Slave(Input::ChunksRead(Ok(read))))
                if *read == ChunkRead::Broken =>
            {
                *read = self.chunks_beyond(partition, *after);
            }
            (Bug::UnknownWindow, _, Reply::Slave(Input::HeadRead(Ok(head)))) => head.oldest_previous = Tip::default(),
            (
                Bug::UnknownWindow,
                Operation::ReadChunks { after },
                Reply::Slave(Input::ChunksRead(Ok(ChunkRead::Next(next)))),
            ) if *after == Tip::default() => {
                next.iter_mut().take(1).for_each(|first| first.previous = Tip::default());
                take_for_counted(next);
            }
            (
                Bug::GapInStandIn,
                Operation::ReadChunks { after },
                Reply::Slave(Input::ChunksRead(Ok(ChunkRead::Next(next)))),
            ) if *after == Tip::default() && self.is_bypassing(call) => {
                next.iter_mut().take(1).for_each(|first| first.previous = Tip::default());
                take_for_counted(next);
            }
            (Bug::Recount, _, Reply::Slave(Input::ChunksRead(Ok(ChunkRead::Next(chunks))))) => {
                chunks.iter_mut().for_each(|chunk| self.before_counting(call.from, chunk));
            }
            (bug, _, Reply::Slave(Input::File(result))) => match (bug, result) {
                (Bug::LatestRowsOverlooked, FileResult::RowsFound(_, found)) => found.rows.clear(),
                (Bug::ClosedDaysOverlooked, FileResult::StatesFound(_, Ok(states))) => *states = None,
                (Bug::DamageIsPassedOver, FileResult::StatesFound(_, states @ Err(FileError::Unreadable { .. }))) => {
                    *states = Ok(None);
                }
                (Bug::ClosedDaysLeftOut, FileResult::StatesRead(_, Ok(read))) => read.next = None,
                (Bug::UnreachableIsLost, FileResult::Checked(_, health @ FileHealth::Unreadable)) => {
                    *health = FileHealth::DeclaredLost;
                }
                _ => {}
            },
            (Bug::AbsentIsEmpty, _, Reply::Query(_, Ok(read))) => read.absent = Days::default(),
            (Bug::AbsentWithoutHot, _, Reply::Query(_, Ok(read))) if !self.tiers.is_up(Tier::Hot) => {
                read.absent = Days::default();
            }
            (Bug::NoVersions, _, Reply::Query(_, Ok(read))) => {
                let Some(version) = read.record.as_ref().map(|record| record.version) else { return };
                read.blocks.iter_mut().for_each(|(_, block)| block.version = block.version.min(version));
            }
            (Bug::NoBase, _, Reply::Query(_, Ok(read))) => {
                let Some(base) = read.record.as_ref().map(|record| record.base) else { return };
                read.blocks.iter_mut().for_each(|(_, block)| block.version = block.version.max(base));
            }
            (Bug::AcknowledgedUnstored, Operation::Publish(ticket, _), reply) => {
                if matches!(reply, Reply::Gate(partition::Input::Published(_, Err(_)))) {
                    let end = self.tiers.mq_end(partition).end;
                    *reply = Reply::Gate(partition::Input::Published(*ticket, Ok(end)));
                }
            }
            _ => {}
        }
    }

    /// Changes what an actor makes of a call that has failed.
    pub fn before_replying(&self, reply: &mut Reply) {
        let (Some(bug), Reply::Slave(input)) = (self.bug, &mut *reply) else { return };
        match (bug, input) {
            (Bug::FailedPutIsDone, Input::File(FileResult::FileMade(_, made))) if made.stored.is_err() => {
                (made.file, made.stored) = (None, Ok(()));
            }
            (Bug::UnreadKeysAreNew, Input::File(FileResult::RowsFound(_, found))) => found.unknown.clear(),
            (Bug::UnreadStatesAreEmpty, Input::File(FileResult::StatesFound(_, states @ Err(_)))) => *states = Ok(None),
            (Bug::CountingWaitsForStore, Input::File(FileResult::FileMade(..))) if !self.tiers.is_up(Tier::Cold) => {
                *reply = Reply::Nothing;
            }
            (Bug::ChunkWaitsForStore, Input::File(FileResult::RowsFound(_, found))) if !found.unknown.is_empty() => {
                *reply = Reply::Nothing;
            }
            (Bug::OwnerWaitsForStore, Input::SnapshotRead(read)) if !self.tiers.is_up(Tier::Cold) => {
                *read = Err(Tier::Cold.failure("it is down"));
            }
            _ => {}
        }
    }

    /// Reads on at the next number, whichever chain it belongs to.
    fn chunks_beyond(&self, partition: PartitionId, after: Tip) -> ChunkRead {
        let mut chunks = self.tiers.chunks(partition);
        chunks.retain(|chunk| chunk.id.number > after.number);
        chunks.iter_mut().take(1).for_each(|first| first.previous = after);
        ChunkRead::Next(chunks)
    }

    /// Makes counted batches look new.
    pub fn before_counting(&mut self, id: ActorId, chunk: &mut Chunk) {
        if self.bug != Some(Bug::Recount) {
            return;
        }
        let Some(Role::Slave { core, .. }) = self.actors.get(&id).map(|actor| &actor.role) else { return };
        for (index, batch) in chunk.batches.iter_mut().enumerate() {
            let counted = core.applied().admit(&batch.header.source, batch.header.span) == NewPart::None;
            if counted && batch.header.rows > 0 {
                batch.header.source = SourceId::Request(u128::from(chunk.id.number) << 8 | index as u128);
                batch.header.span = Span::new(Position::ZERO, Position(batch.header.rows.into()));
            }
        }
    }

    /// Changes a command, as a faulty controller would.
    pub fn before_proposing(&mut self, command: &mut Command) {
        let CatalogChange::NodeStates(states) = &command.change else { return };
        let suspect = states.iter().find(|(_, _, state)| *state == NodeStanding::Suspect);
        if let Some((node, boot, _)) = suspect.filter(|_| self.bug == Some(Bug::LostOnSuspicion)) {
            let (node, boot) = (node.clone(), *boot);
            command.change = CatalogChange::NodeLost { node, boot, reason: "it is suspect".into(), moves: Vec::new() };
        }
    }

    /// Changes a message to a node.
    pub fn before_following(&mut self, message: &mut FromMaster) {
        match (self.bug, message) {
            (Some(Bug::EpochTwice), FromMaster::Directory(directory)) => {
                let tasks = &mut Arc::make_mut(directory).tasks;
                tasks.iter_mut().for_each(|(_, assignment)| assignment.epoch &= !1);
            }
            (Some(Bug::OlderDirectory), FromMaster::Directory(directory)) => {
                let past = self.control().past.get_or_insert_with(|| directory.clone()).clone();
                if past.version < directory.version && past.tasks != directory.tasks && self.random.percent(10) {
                    *directory = Arc::new(Directory { version: directory.version, ..(*past).clone() });
                }
            }
            _ => {}
        }
    }

    pub fn before_judging(&mut self, reads: &mut dyn Iterator<Item = &mut PartitionRead>) {
        if self.bug != Some(Bug::OldBlockNewRecord) {
            return;
        }
        for read in reads.filter(|read| read.evidence.served_by == Some(ServedBy::Local)) {
            let asked = holdfast::tiers::SinkQuery { table: read.key.table, keys: Some(Vec::new()), days: 0..=0 };
            let newer: Option<Arc<Record>> = self.tiers.read_sink(SinkName::Cache, read.key.partition, asked).record;
            read.evidence.record = newer.or(read.evidence.record.take());
        }
    }
}

/// Makes everything before kv's oldest chunk look counted.
fn take_for_counted(chunks: &mut [Chunk]) {
    let mut seen = HashSet::new();
    for batch in chunks.iter_mut().flat_map(|chunk| &mut chunk.batches) {
        if seen.insert(batch.header.source.clone()) {
            batch.header.span.from = Position::ZERO;
        }
    }
}

/// Removes a batch's rows outside of `spans`.
fn filter(batch: &mut Batch, spans: &[Span]) {
    let changes = shop::changes_of(batch);
    let new = |position: &Position| spans.iter().any(|span| span.contains(*position));
    let kept: Vec<_> = changes.iter().filter(|(position, _)| new(position)).map(|(at, change)| (*at, change)).collect();
    let header = &batch.header;
    *batch = shop::positioned_batch(header.source.clone(), header.span, &kept, header.time);
}
