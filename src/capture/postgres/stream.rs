//! Receives a slot's messages, and polls the server beside them: for the catalog, and for where its log ends.
//!
//! It runs by itself, so it answers the server while publishing stands still. A shutdown ends the polling connection first, and
//! with it the stream, which the server would wait for.
//!
//! Invariant: messages are passed on only with a catalog that has seen their transactions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_runtime::clock::instant;
use postgres_protocol::message::frontend::CopyData;
use serde::Deserialize;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::catalog_watch::CatalogWatch;
use super::chunks::StreamLook;
use super::client::APPLICATION;
use super::connection::{PostgresConnection, PostgresRefusal};
use super::server::check_synchronous_standbys;
use super::source::PostgresSource;
use crate::blocking_error::{BlockingError, WorkError};
use crate::interface::LogEndMark;
use crate::pgoutput::lsn::Lsn;
use crate::pgoutput::message::{SentRelation, WalMessage, WireBytes, status_update};
use crate::pgoutput::reader::CheckedCatalog;
use crate::pgoutput::resume::ServerRun;
use crate::pgoutput::visibility::SeenTransactions;

/// After so much, the catalog is looked at without a pause.
const MOST_HELD_BYTES: usize = 4 << 20;
/// The server sends each message alone. While they only trickle, a pause saves both sides most of their wakeups.
const TRICKLE_BYTES: usize = 8 << 10;
const TRICKLE_PAUSE: Duration = Duration::from_millis(4);
/// Between two looks at the catalog, the server rests so many times as long as one takes; a second at most.
const REST_FACTOR: u32 = 10;
const LONGEST_REST: Duration = Duration::from_secs(1);
/// The server sends only what is on its disk, and writes there only for commits. After so long we commit something.
const FLUSH_WAIT_MS: i64 = 250;

const PREPARE_STATUS: &str = "\
    prepare status (int) as select json_build_array( \
        json_build_array(pg_snapshot_xmax(now)::text::int8, array(select pg_snapshot_xip(now)::text::int8)), \
        pg_current_wal_insert_lsn() - '0/0', pg_current_wal_flush_lsn() - '0/0', current_setting('synchronous_standby_names'), \
        exists (select from pg_get_replication_slots() where active_pid = $1)) \
      from pg_current_snapshot() now";

#[derive(Deserialize)]
struct Status {
    visible: SeenTransactions,
    /// Above all visible commits, asynchronous ones included.
    end: Lsn,
    flushed: Lsn,
    synchronous_standbys: String,
    is_streaming: bool,
}

pub struct CheckedMessages {
    /// Each has whole frames.
    pub frames: VecDeque<Bytes>,
    pub catalog: Arc<CheckedCatalog>,
    pub end: LogEndMark,
    /// The tables that may have had a partition that the catalog lacks.
    pub former_parents: BTreeSet<usize>,
}

pub struct SlotStream {
    pub source: PostgresSource,
    /// It streams, and has this process.
    pub replication: (PostgresConnection, u32),
    pub run: ServerRun,
    pub polling: PostgresConnection,
    pub catalog: CatalogWatch,
    /// The place of the last checkpoint.
    pub saved: watch::Receiver<Lsn>,
}

/// Messages that wait for the catalog.
#[derive(Default)]
pub struct HeldMessages {
    frames: VecDeque<Bytes>,
    /// Their transactions that no query has seen yet.
    unseen: Vec<u32>,
    /// The relations that they describe. The server does that again after each change of one.
    relations: BTreeMap<u32, SentRelation>,
    received: Lsn,
}

/// An error of the data or the catalog would come again at each attempt, so the log cannot be followed past it.
pub fn stream_error(refusal: PostgresRefusal) -> WorkError {
    match ["22", "0A", "42704", "54", "55000", "58P01", "XX"].iter().any(|class| refusal.code.starts_with(class)) {
        true => BlockingError::unreadable(refusal.reason(), "it cannot decode this part of its log").into(),
        false => refusal.into(),
    }
}

impl HeldMessages {
    pub fn add(&mut self, frames: Bytes) -> Result<(), WorkError> {
        let mut rest = WireBytes(&frames);
        while let Some((tag, body)) = rest.frame() {
            match (tag, WalMessage::parse(body)) {
                (b'd', Some(WalMessage::Begin(commit))) => self.unseen.push(commit.xid),
                (b'd', Some(WalMessage::Keepalive(end) | WalMessage::Commit { end })) => self.received = end,
                (b'd', Some(WalMessage::Relation { oid, body })) => {
                    self.relations.extend(SentRelation::parse(body).map(|sent| (oid, sent)));
                }
                (b'd' | b'N' | b'S', _) => {}
                (b'E', _) => return Err(stream_error(PostgresRefusal::parse(body))),
                _ => return Err(WorkError::silence()),
            }
        }
        self.frames.push_back(frames);
        Ok(())
    }

    /// Cancel-safe.
    async fn fill(&mut self, replication: &mut PostgresConnection) -> Result<(), WorkError> {
        let mut bytes = 0;
        while bytes < MOST_HELD_BYTES {
            let frames = replication.frames().await?;
            let length = frames.len();
            self.add(frames)?;
            bytes += length;
            if length < TRICKLE_BYTES {
                sleep(TRICKLE_PAUSE).await;
            }
        }
        Ok(())
    }
}

impl SlotStream {
    pub async fn run(mut self, output: mpsc::Sender<CheckedMessages>) -> Result<Infallible, WorkError> {
        self.polling.query(PREPARE_STATUS).await?;
        let (mut held, mut pause) = (HeldMessages::default(), Duration::ZERO);
        let (mut looked, mut unflushed): (Option<Status>, _) = (None, None);
        let flush = self.source.settings.flush.duration().min(LONGEST_REST);
        loop {
            if held.frames.is_empty() {
                timeout(pause, held.fill(&mut self.replication.0)).await.unwrap_or(Ok(()))?;
            } else if !held.unseen.is_empty() {
                // As for a synchronous standby, which may take any time.
                sleep(flush / 4).await;
            }
            let room = timeout(flush, output.reserve()).await;
            let (now_ms, status) = (self.source.clock.now_ms(), self.status(held.received).await?);
            held.unseen.retain(|xid| !status.visible.sees(*xid));
            let (Ok(Ok(room)), []) = (room, &held.unseen[..]) else { continue };
            let (flushed, begun) = (status.flushed, instant());
            let end = match &looked {
                // No transaction has ended, so the catalog is the same, and no commit lies beyond the last end.
                Some(last) if last.visible == status.visible => last.end,
                _ => self.look(&status).await.map(|()| looked.insert(status).end)?,
            };
            let relations = std::mem::take(&mut held.relations);
            let former_parents = self.catalog.former_parents(&mut self.polling, &relations).await?;
            pause = (begun.elapsed() * REST_FACTOR).clamp(flush, LONGEST_REST);
            let frames = std::mem::take(&mut held.frames);
            room.send(CheckedMessages {
                frames,
                catalog: self.catalog.checked(),
                end: (now_ms, end.place()),
                former_parents,
            });
            unflushed = [unflushed, Some((now_ms, end))].into_iter().flatten().find(|(_, end)| *end > flushed);
            if unflushed.take_if(|(since_ms, _)| (now_ms - *since_ms).abs() >= FLUSH_WAIT_MS).is_some() {
                // Without the right to it, answers only get older until the next commit.
                let _ = self
                    .polling
                    .try_query(&format!("select pg_logical_emit_message(true, '{APPLICATION}', '')"))
                    .await?;
            }
        }
    }

    async fn look(&mut self, status: &Status) -> Result<(), WorkError> {
        self.catalog.look(&mut self.polling).await?;
        let fingerprints = self.catalog.checked().fingerprints.clone();
        let look = StreamLook { run: self.run.clone(), visible: status.visible.clone(), end: status.end, fingerprints };
        self.source.looks.send_replace(Some(look));
        Ok(())
    }

    /// Gives the server ours, and asks for its own.
    async fn status(&mut self, received: Lsn) -> Result<Status, WorkError> {
        let (replication, pid) = &mut self.replication;
        let status: Status = self.polling.json(&format!("execute status ({pid})")).await?;
        check_synchronous_standbys(&status.synchronous_standbys)?;
        if !status.is_streaming {
            // The reason may be on its way, behind other messages.
            let drain = async {
                loop {
                    HeldMessages::default().fill(replication).await?;
                }
            };
            return timeout(LONGEST_REST, drain).await.unwrap_or_else(|_| Err(WorkError::silence()));
        }
        let saved = self.saved.has_changed().is_ok_and(|it| it).then(|| *self.saved.borrow_and_update());
        let update = status_update(received, saved, self.source.clock.now_ms());
        replication.send(|frame| CopyData::new(&update[..]).map(|data| data.write(frame))).await.map(|()| status)
    }
}
