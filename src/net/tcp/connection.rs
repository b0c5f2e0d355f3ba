//! Runs one connection: a reader that never waits for a user, a writer, and the pending calls.
//!
//! Invariant: when the connection ends, for whatever reason, everything that waits on it fails at once.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use holdfast_runtime::byte_budget::{ByteBudget, ByteReservation};
use holdfast_runtime::locks::lock;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::connection_setup::{Established, FrameReader, FrameWriter, Halves, SetupError};
use super::handlers::Handlers;
use super::stream::{StreamReader, StreamWakers, StreamWriter, ends};
use crate::error::{CallRefusal, NetError};
use crate::link::{Handler, Link, LinkState, Peer};
use crate::wire::frame::{self, FrameKind};
use crate::wire::hello::PeerLimits;
use crate::wire::incoming::Violation;
use crate::wire::mux::{Mux, MuxEvent, SendDenied};
use crate::wire::stream_state::Half;
use crate::wire::streams::StreamRead;

/// The most bytes passed to the socket in one write.
const WRITE_BYTES: usize = 128 << 10;
/// Limit for sending the goodbye and closing.
const GOODBYE_TIMEOUT: Duration = Duration::from_millis(500);
/// If this process was paused, the peer's bytes may already be waiting: read once more before calling the peer silent.
const SILENCE_GRACE: Duration = Duration::from_millis(50);

pub struct PeerConnection {
    peer: Arc<Peer>,
    number: u64,
    limits: PeerLimits,
    peer_limits: PeerLimits,
    state: Mutex<ConnectionState>,
    link_state: watch::Sender<LinkState>,
    is_overdue: watch::Sender<bool>,
    /// Wakes the writer.
    wake: Notify,
    /// Signals that queued answers have been sent.
    answers_sent: Notify,
    /// For long bodies of calls, and for the calls that wait for it.
    bulk: ByteBudget,
    bulk_places: Semaphore,
    is_closing: Notify,
}

struct ConnectionState {
    mux: Mux,
    pending_calls: HashMap<u64, oneshot::Sender<Result<Bytes, CallRefusal>>>,
    streams: HashMap<u64, OpenStream>,
    /// Handlers of the peer's calls.
    serving: HashMap<u64, Option<AbortHandle>>,
    closing: Option<String>,
    ended: Option<String>,
}

/// A stream whose reader or writer still exists.
struct OpenStream {
    wakers: Arc<StreamWakers>,
    users: u8,
}

impl PeerConnection {
    /// `number` is unique among the process's connections.
    pub fn new(
        established: &Established,
        send_queue: u64,
        number: u64,
        link_state: watch::Sender<LinkState>,
    ) -> Arc<Self> {
        let Established { peer, limits, peer_limits, is_dialer, .. } = established;
        let state = ConnectionState {
            mux: Mux::new(*is_dialer, *limits, *peer_limits, send_queue),
            pending_calls: HashMap::new(),
            streams: HashMap::new(),
            serving: HashMap::new(),
            closing: None,
            ended: None,
        };
        Arc::new(Self {
            peer: peer.clone(),
            number,
            limits: *limits,
            peer_limits: *peer_limits,
            state: Mutex::new(state),
            link_state,
            is_overdue: watch::Sender::new(false),
            wake: Notify::new(),
            answers_sent: Notify::new(),
            bulk: ByteBudget::new(limits.call_window as usize),
            bulk_places: Semaphore::new(limits.calls as usize),
            is_closing: Notify::new(),
        })
    }

    /// Reports the link as up. Call it only when watchers can already find the connection.
    pub fn announce(&self) {
        self.link_state.send_replace(LinkState::Up { peer: self.peer.clone(), connection: self.number });
    }

    pub fn peer(&self) -> &Arc<Peer> {
        &self.peer
    }

    pub fn peer_name(&self) -> String {
        self.peer.name.clone()
    }

    fn lost(&self, reason: &str) -> NetError {
        NetError::Lost { peer: self.peer_name(), reason: reason.to_owned() }
    }

    fn denied(&self, denied: SendDenied) -> NetError {
        let peer = self.peer_name();
        match denied {
            SendDenied::Full(what) => NetError::Full { peer, what },
            SendDenied::TooLarge { length, limit } => NetError::TooLarge { peer, length, limit },
        }
    }

    /// Runs `act` if the connection is alive, then wakes the writer.
    pub fn with_mux<T>(&self, act: impl FnOnce(&mut Mux) -> T) -> Result<T, NetError> {
        self.with_state(|state| act(&mut state.mux))
    }

    fn with_state<T>(&self, act: impl FnOnce(&mut ConnectionState) -> T) -> Result<T, NetError> {
        let mut state = lock(&self.state);
        if let Some(reason) = state.ended.as_ref().or(state.closing.as_ref()) {
            return Err(self.lost(reason));
        }
        let done = act(&mut state);
        drop(state);
        self.wake.notify_one();
        Ok(done)
    }

    /// Items that arrived before the connection ended can still be read.
    pub fn read_stream(&self, stream: u64) -> Result<StreamRead, NetError> {
        let mut state = lock(&self.state);
        let read = state.mux.read(stream);
        if let (StreamRead::Wait, Some(reason)) = (&read, &state.ended) {
            return Err(self.lost(reason));
        }
        drop(state);
        self.wake.notify_one();
        Ok(read)
    }

    /// The reader or the writer of a stream has been dropped.
    pub fn drop_half(&self, stream: u64, half: Half) {
        let mut state = lock(&self.state);
        state.mux.drop_half(stream, half);
        if let Some(open_stream) = state.streams.get_mut(&stream) {
            open_stream.users -= 1;
            if open_stream.users == 0 {
                state.streams.remove(&stream);
            }
        }
        drop(state);
        self.wake.notify_one();
    }

    /// Creates the reader and the writer of a stream that either side has just opened.
    fn stream_ends(self: &Arc<Self>, state: &mut ConnectionState, id: u64) -> (StreamWriter, StreamReader) {
        let wakers = Arc::new(StreamWakers::default());
        state.streams.insert(id, OpenStream { wakers: wakers.clone(), users: 2 });
        ends(self, id, &wakers)
    }

    async fn call_peer(&self, service: u16, body: Bytes, deadline: Duration) -> Result<Bytes, NetError> {
        let after_ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
        let asked = async {
            // Held until the answer arrives, so that the bodies of long calls take bounded memory. Others wait here, in
            // their caller's memory.
            let _room = self.bulk_room(body.len()).await?;
            let (sender, receiver) = oneshot::channel();
            let called = self.with_state(|state| -> Result<u64, SendDenied> {
                let id = state.mux.call(service, body)?;
                state.pending_calls.insert(id, sender);
                Ok(id)
            })?;
            let id = called.map_err(|denied| self.denied(denied))?;
            let _call = CancelOnDrop { connection: self, id };
            match receiver.await {
                Ok(outcome) => outcome.map_err(|refusal| NetError::Refused { peer: self.peer_name(), refusal }),
                Err(_) => Err(self.lost(lock(&self.state).ended.as_deref().unwrap_or("it ended"))),
            }
        };
        match timeout(deadline, asked).await {
            Ok(outcome) => outcome,
            Err(_) => Err(NetError::Timeout { peer: self.peer_name(), after_ms }),
        }
    }

    async fn bulk_room(&self, length: usize) -> Result<Option<ByteReservation>, NetError> {
        if length <= self.limits.piece.min(self.peer_limits.piece) as usize || length as u64 > self.limits.body {
            return Ok(None);
        }
        let Ok(_place) = self.bulk_places.try_acquire() else {
            return Err(self.denied(SendDenied::Full("long calls that wait")));
        };
        match self.bulk.reserve(length).await {
            Some(reservation) => Ok(Some(reservation)),
            None => Err(self.lost(lock(&self.state).ended.as_deref().unwrap_or("it ended"))),
        }
    }

    /// Runs until the connection ends, and returns the reason. All waiting users have been given it by then.
    pub async fn run(self: &Arc<Self>, halves: Halves, handler: Arc<dyn Handler>, alive: Duration) -> String {
        // Ends the connection even if this future is dropped.
        let mut end = EndOfConnection { connection: self, reason: "this side ended it".into() };
        let Halves { reader, writer } = halves;
        let silence = Duration::from_millis(self.limits.silence_ms);
        let overdue = (alive * 3 / 2).clamp(silence / 4, silence);
        let alive = alive.min(Duration::from_millis(self.peer_limits.silence_ms) / 3);
        end.reason = tokio::select! {
            reason = self.read(reader, handler, overdue) => reason,
            reason = self.write(writer, alive) => reason,
            reason = self.goodbye_timeout() => reason,
        };
        end.reason.clone()
    }

    async fn goodbye_timeout(&self) -> String {
        self.is_closing.notified().await;
        sleep(GOODBYE_TIMEOUT).await;
        lock(&self.state).closing.clone().unwrap_or_default()
    }

    /// `overdue`: the part of the silence after which the peer's sign of life is late.
    async fn read(self: &Arc<Self>, mut reader: FrameReader, handler: Arc<dyn Handler>, overdue: Duration) -> String {
        let silence = Duration::from_millis(self.limits.silence_ms);
        let mut handlers = Handlers::new(self.clone(), handler);
        loop {
            let mut received = next_frame(&mut reader, overdue).await;
            if matches!(received, Ok(None)) {
                self.is_overdue.send_replace(true);
                received = next_frame(&mut reader, silence.saturating_sub(overdue + SILENCE_GRACE)).await;
                self.is_overdue.send_replace(matches!(received, Ok(None)));
            }
            let frame = match received {
                Ok(Some(frame)) => frame,
                Ok(None) => return format!("it sent nothing for {} ms", silence.as_millis()),
                Err(error) => return error.to_string(),
            };
            match self.accept(frame, &mut handlers) {
                Ok(None) => {}
                Ok(Some(goodbye)) => return format!("closed by the peer: {goodbye}"),
                Err(violation) => return violation.to_string(),
            }
        }
    }

    fn accept(self: &Arc<Self>, frame: frame::Frame, handlers: &mut Handlers) -> Result<Option<String>, Violation> {
        let event = {
            let mut state = lock(&self.state);
            let event = state.mux.accept(frame)?;
            wake_streams(&mut state);
            event
        };
        self.wake.notify_one();
        match event {
            None => {}
            Some(MuxEvent::Call { id, service, body }) => {
                // Insert the entry first: the handler may end before `start_call` returns.
                lock(&self.state).serving.insert(id, None);
                let abort = handlers.start_call(id, service, body);
                if let Some(handle) = lock(&self.state).serving.get_mut(&id) {
                    *handle = Some(abort);
                }
            }
            Some(MuxEvent::Answered { id, outcome }) => {
                if let Some(caller) = lock(&self.state).pending_calls.remove(&id) {
                    // An error means that the caller has stopped waiting.
                    let _ = caller.send(outcome);
                }
            }
            Some(MuxEvent::Cancelled { id }) => {
                let abort = lock(&self.state).serving.get_mut(&id).and_then(Option::take);
                abort.iter().for_each(AbortHandle::abort);
            }
            Some(MuxEvent::Message { service, body }) => handlers.receive(service, body),
            Some(MuxEvent::Opened { stream, service }) => {
                let (writer, reader) = self.stream_ends(&mut lock(&self.state), stream);
                handlers.start_stream(service, writer, reader);
            }
            Some(MuxEvent::Goodbye { reason }) => return Ok(Some(reason)),
        }
        Ok(None)
    }

    /// A handler has ended: sends its answer.
    pub(super) fn answer(&self, id: u64, outcome: Result<Bytes, CallRefusal>) {
        let mut state = lock(&self.state);
        state.serving.remove(&id);
        state.mux.answer(id, outcome);
        drop(state);
        self.wake.notify_one();
    }

    /// Waits until the peer has read enough answers: no handler starts while too many are queued.
    pub(super) async fn wait_for_answer_room(&self) {
        loop {
            let sent = self.answers_sent.notified();
            if lock(&self.state).mux.unsent_answers_cost() <= self.limits.call_window {
                return;
            }
            sent.await;
        }
    }

    async fn write(&self, mut io: FrameWriter, alive: Duration) -> String {
        let mut out = BytesMut::with_capacity(WRITE_BYTES);
        // Measured from the last write, not from the last wake-up: incoming frames wake this task, too.
        let mut quiet = pin!(sleep(alive));
        loop {
            let closing = {
                let mut state = lock(&self.state);
                state.mux.write_frames(&mut out, WRITE_BYTES);
                wake_streams(&mut state);
                state.closing.clone()
            };
            if out.is_empty() && closing.is_none() {
                tokio::select! {
                    biased;
                    () = &mut quiet => {}
                    () = self.wake.notified() => continue,
                }
                frame::encode(FrameKind::Alive, &[], &mut out);
            }
            let written = async {
                io.write_all(&out).await?;
                io.flush().await
            };
            if let Err(error) = written.await {
                return error.to_string();
            }
            out.clear();
            quiet.set(sleep(alive));
            self.answers_sent.notify_waiters();
            if let Some(reason) = closing {
                // The peer may have closed already.
                let _ = io.shutdown().await;
                return reason;
            }
        }
    }

    fn end(&self, reason: &str) {
        let mut state = lock(&self.state);
        state.ended.get_or_insert_with(|| reason.to_owned());
        // Dropping the senders makes all callers fail.
        state.pending_calls.clear();
        state.streams.drain().for_each(|(_, open_stream)| open_stream.wakers.wake());
        state.serving.clear();
        drop(state);
        self.bulk.close();
        self.link_state.send_replace(LinkState::down(reason));
    }
}

/// `None`: nothing has arrived within that time.
async fn next_frame(reader: &mut FrameReader, within: Duration) -> Result<Option<frame::Frame>, SetupError> {
    match reader.next(within).await? {
        None => reader.next(SILENCE_GRACE).await,
        frame => Ok(frame),
    }
}

fn wake_streams(state: &mut ConnectionState) {
    for id in state.mux.take_changed() {
        if let Some(open_stream) = state.streams.get(&id) {
            open_stream.wakers.wake();
        }
    }
}

/// A pending call, cancelled when its caller stops waiting.
struct CancelOnDrop<'a> {
    connection: &'a PeerConnection,
    id: u64,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.connection.state);
        // The entry is gone if the call has been answered.
        if state.pending_calls.remove(&self.id).is_some() {
            state.mux.cancel(self.id);
            drop(state);
            self.connection.wake.notify_one();
        }
    }
}

struct EndOfConnection<'a> {
    connection: &'a PeerConnection,
    reason: String,
}

impl Drop for EndOfConnection<'_> {
    fn drop(&mut self) {
        self.connection.end(&self.reason);
    }
}

/// The link to a peer that connected to this node.
pub struct AcceptedLink(pub Arc<PeerConnection>);

impl Link for AcceptedLink {
    fn call(&self, service: u16, body: Bytes, deadline: Duration) -> BoxFuture<'_, Result<Bytes, NetError>> {
        Box::pin(self.0.call_peer(service, body, deadline))
    }

    fn send(&self, service: u16, body: Bytes) -> Result<(), NetError> {
        self.0.with_mux(|mux| mux.send(service, body))?.map_err(|denied| self.0.denied(denied))
    }

    fn open(&self, service: u16) -> Result<(StreamWriter, StreamReader), NetError> {
        let opened = self.0.with_state(|state| -> Result<_, SendDenied> {
            let id = state.mux.open(service)?;
            Ok(self.0.stream_ends(state, id))
        })?;
        opened.map_err(|denied| self.0.denied(denied))
    }

    fn state(&self) -> watch::Receiver<LinkState> {
        self.0.link_state.subscribe()
    }

    fn overdue(&self) -> BoxFuture<'static, ()> {
        let mut is_overdue = self.0.is_overdue.subscribe();
        // An error means that the connection has ended.
        Box::pin(async move { drop(is_overdue.wait_for(|is_overdue| *is_overdue).await) })
    }

    fn close(&self, reason: &str) {
        let mut state = lock(&self.0.state);
        if state.closing.is_none() && state.ended.is_none() {
            state.mux.goodbye(reason);
            state.closing = Some(reason.to_owned());
            drop(state);
            self.0.wake.notify_one();
            self.0.is_closing.notify_one();
        }
    }
}
