//! Multiplexes calls, messages and streams over one connection: turns requests into frames, and frames into events.
//! Pure.
//!
//! Invariant: every call gets exactly one answer or fails with the connection; all state is bounded by the limits of
//! both nodes.

use std::collections::{HashMap, VecDeque};

use bytes::{Buf, Bytes, BytesMut};
use holdfast_model::codec;

use super::flow_class::{self, FlowClass, cost};
use super::frame::{self, Frame, FrameKind};
use super::hello::PeerLimits;
use super::incoming::{Reassembly, ReceivedBody, Violation};
use super::outgoing::{Outbound, SendQueue, Withdrawn, Written};
use super::stream_state::{self, Half};
use super::streams::{MAX_IDLE_CONTROL_FRAMES, Queues, StreamRead, StreamWrite, Streams};
use crate::error::{CallRefusal, CallRefusalKind};

/// What a received frame means for the users of the connection.
#[derive(Debug, PartialEq, Eq)]
pub enum MuxEvent {
    /// A request of the peer. Reply with `answer`.
    Call {
        id: u64,
        service: u16,
        body: Bytes,
    },
    Answered {
        id: u64,
        outcome: Result<Bytes, CallRefusal>,
    },
    /// The peer no longer waits for the answer; `answer` must be called all the same.
    Cancelled {
        id: u64,
    },
    /// A message of the peer. Call `received` once it is processed.
    Message {
        service: u16,
        body: Bytes,
    },
    Opened {
        stream: u64,
        service: u16,
    },
    Goodbye {
        reason: String,
    },
}

/// Why a request was not accepted. Nothing was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendDenied {
    Full(&'static str),
    TooLarge { length: usize, limit: usize },
}

#[derive(Debug)]
struct PendingCall {
    class: FlowClass,
    /// The caller has gone; its answer will be dropped.
    is_cancelled: bool,
}

/// One side of a connection.
#[derive(Debug)]
pub struct Mux {
    own: PeerLimits,
    peer: PeerLimits,
    send_queue: u64,
    queues: Queues,
    /// Calls to the peer that have no answer yet.
    calls: HashMap<u64, PendingCall>,
    next_call: u64,
    /// Calls of the peer that have no answer yet, with the length of their bodies.
    serving: HashMap<u64, (FlowClass, usize)>,
    streams: Streams,
}

const CODE_OK: u16 = 0;
const CODE_REFUSED: u16 = 1;

impl Mux {
    /// `send_queue`: limit in bytes for the queued messages to one service.
    pub fn new(is_dialer: bool, own: PeerLimits, peer: PeerLimits, send_queue: u64) -> Self {
        let mut outgoing = SendQueue::new(own.piece.min(peer.piece) as usize);
        for class in [FlowClass::Calls, FlowClass::BulkCalls, FlowClass::Answers, FlowClass::BulkAnswers] {
            outgoing.open(class, peer.call_window);
        }
        Self {
            own,
            peer,
            send_queue,
            queues: Queues { outgoing, incoming: Reassembly::new(own), control: VecDeque::new() },
            calls: HashMap::new(),
            next_call: 1,
            serving: HashMap::new(),
            streams: Streams::new(is_dialer, &own, &peer),
        }
    }

    /// The longest body that fits a window and both nodes' limits.
    fn limit(&self, window: u64) -> usize {
        let limit = self.own.body.min(self.peer.body).min(window.saturating_sub(flow_class::OVERHEAD_COST));
        usize::try_from(limit).unwrap_or(usize::MAX).min(u32::MAX as usize)
    }

    fn check_length(&self, body: &Bytes, window: u64) -> Result<(), SendDenied> {
        let limit = self.limit(window);
        if body.len() > limit { Err(SendDenied::TooLarge { length: body.len(), limit }) } else { Ok(()) }
    }

    pub fn call(&mut self, service: u16, body: Bytes) -> Result<u64, SendDenied> {
        self.check_length(&body, self.peer.call_window)?;
        if self.calls.len() >= self.own.calls.min(self.peer.calls) as usize {
            return Err(SendDenied::Full("calls under way"));
        }
        let id = self.next_call;
        self.next_call += 1;
        let class = if self.queues.outgoing.is_small(body.len()) { FlowClass::Calls } else { FlowClass::BulkCalls };
        self.calls.insert(id, PendingCall { class, is_cancelled: false });
        self.queues.outgoing.push(class, Outbound { id, code: service, body, is_stream_end: false });
        Ok(id)
    }

    /// The caller no longer waits. The call counts towards the limit until the peer has answered it.
    pub fn cancel(&mut self, id: u64) {
        let Some(call) = self.calls.get_mut(&id).filter(|call| !call.is_cancelled) else { return };
        call.is_cancelled = true;
        match self.queues.outgoing.withdraw(call.class, id) {
            Withdrawn::NotSent => drop(self.calls.remove(&id)),
            Withdrawn::Sent => {
                self.queues.control.push_back((FrameKind::Cancel, Bytes::copy_from_slice(&id.to_le_bytes())))
            }
        }
    }

    /// Answers a call of the peer.
    pub fn answer(&mut self, id: u64, outcome: Result<Bytes, CallRefusal>) {
        let Some((class, length)) = self.serving.remove(&id) else { return };
        self.queues.incoming.release(class, length);
        self.push_answer(id, outcome);
    }

    fn push_answer(&mut self, id: u64, outcome: Result<Bytes, CallRefusal>) {
        let limit = self.limit(self.peer.call_window);
        let outcome = outcome.and_then(|body| match body.len() <= limit {
            true => Ok(body),
            false => {
                Err(CallRefusal::new(CallRefusalKind::Failed, format!("an answer of {} bytes is too long", body.len())))
            }
        });
        let (code, body) = match outcome {
            Ok(body) => (CODE_OK, body),
            Err(mut refusal) => {
                refusal.reason.truncate(stream_state::truncate_reason(&refusal.reason).len());
                (CODE_REFUSED, codec::to_bytes(&refusal).into())
            }
        };
        let class = if self.queues.outgoing.is_small(body.len()) { FlowClass::Answers } else { FlowClass::BulkAnswers };
        self.queues.outgoing.push(class, Outbound { id, code, body, is_stream_end: false });
    }

    /// The cost of the answers that are not completely sent.
    pub fn unsent_answers_cost(&self) -> u64 {
        self.queues.outgoing.unsent_cost(FlowClass::Answers) + self.queues.outgoing.unsent_cost(FlowClass::BulkAnswers)
    }

    pub fn send(&mut self, service: u16, body: Bytes) -> Result<(), SendDenied> {
        self.check_length(&body, self.peer.send_window)?;
        let class = FlowClass::Messages(service);
        if self.queues.outgoing.window(class) == 0 {
            let services =
                self.queues.outgoing.classes().filter(|class| matches!(class, FlowClass::Messages(_))).count();
            if services >= self.peer.services as usize {
                return Err(SendDenied::Full("services with messages"));
            }
            self.queues.outgoing.open(class, self.peer.send_window);
        }
        let unsent = self.queues.outgoing.unsent_cost(class);
        // A message longer than the limit is accepted if the queue is empty.
        if unsent > 0 && unsent + cost(body.len()) > self.send_queue {
            return Err(SendDenied::Full("messages that wait"));
        }
        self.queues.outgoing.push(class, Outbound { id: 0, code: service, body, is_stream_end: false });
        Ok(())
    }

    /// A message of the peer has been processed.
    pub fn received(&mut self, service: u16, length: usize) {
        self.queues.incoming.release(FlowClass::Messages(service), length);
    }

    pub fn open(&mut self, service: u16) -> Result<u64, SendDenied> {
        self.streams.open(&mut self.queues, service).ok_or(SendDenied::Full("streams"))
    }

    pub fn write(&mut self, stream: u64, item: &Bytes) -> StreamWrite {
        let limit = self.limit(self.peer.stream_window);
        if item.len() > limit {
            StreamWrite::TooLarge { limit }
        } else {
            self.streams.write(&mut self.queues, stream, item)
        }
    }

    /// Ends the stream after the items written so far.
    pub fn finish(&mut self, stream: u64) {
        self.streams.finish(&mut self.queues, stream);
    }

    pub fn read(&mut self, stream: u64) -> StreamRead {
        self.streams.read(&mut self.queues, stream)
    }

    /// This side has dropped a half before its end.
    pub fn drop_half(&mut self, stream: u64, half: Half) {
        self.streams.drop_half(&mut self.queues, stream, half);
    }

    /// Streams whose reader or writer must be woken.
    pub fn take_changed(&mut self) -> Vec<u64> {
        self.streams.take_changed()
    }

    /// Announces that the connection is about to close.
    pub fn goodbye(&mut self, reason: &str) {
        let reason = Bytes::copy_from_slice(stream_state::truncate_reason(reason).as_bytes());
        self.queues.control.push_back((FrameKind::Goodbye, reason));
    }

    /// Writes frames until `out` has about `most` bytes or nothing is left to send.
    pub fn write_frames(&mut self, out: &mut BytesMut, most: usize) {
        while out.len() < most {
            if let Some((kind, body)) = self.queues.control.pop_front() {
                frame::encode(kind, &[&body], out);
            } else if let Some((class, bytes)) = self.queues.incoming.next_credit() {
                frame::encode(FrameKind::Credit, &[&flow_class::encode_credit(class, bytes)], out);
            } else {
                match self.queues.outgoing.write_piece(out) {
                    None => return,
                    Some(Written::End { class: FlowClass::Stream(id), is_stream_end: of_stream }) => {
                        self.streams.on_sent(&mut self.queues, id, of_stream);
                    }
                    Some(_) => {}
                }
            }
        }
    }

    /// Processes a frame of the peer.
    pub fn accept(&mut self, frame: Frame) -> Result<Option<MuxEvent>, Violation> {
        // A peer could make this side queue aborts without end, by opening streams above the limit.
        if self.queues.control.len()
            > 4 * (self.own.calls as usize + self.own.streams as usize + MAX_IDLE_CONTROL_FRAMES)
        {
            return Err(Violation("too many streams opened above the limit"));
        }
        // Calls that are cancelled halfway are answered, too. A peer that cancels many and reads no answers would fill
        // the queue.
        if self.queues.outgoing.waiting(FlowClass::Answers) > 2 * self.own.calls as usize {
            return Err(Violation("too many cancelled calls whose answers are not read"));
        }
        match frame.kind {
            FrameKind::Piece => match self.queues.incoming.accept(frame.body)? {
                Some(received) => self.on_body(received),
                None => Ok(None),
            },
            FrameKind::Credit => {
                let (class, bytes) = flow_class::decode_credit(frame.body).ok_or(Violation("a malformed credit"))?;
                if !self.queues.outgoing.grant(class, bytes) {
                    return Err(Violation("more credit than the window has"));
                }
                self.streams.on_credit(class);
                Ok(None)
            }
            FrameKind::Cancel => {
                let mut body = frame.body;
                let id = body.try_get_u64_le().map_err(|_| Violation("a malformed cancel"))?;
                Ok(self.on_cancel(id))
            }
            FrameKind::Open => {
                let opened = self.streams.on_open(&mut self.queues, frame.body)?;
                Ok(opened.map(|(stream, service)| MuxEvent::Opened { stream, service }))
            }
            FrameKind::Abort => {
                self.streams.on_abort(&mut self.queues, frame.body)?;
                Ok(None)
            }
            FrameKind::Alive => Ok(None),
            FrameKind::Goodbye => Ok(Some(MuxEvent::Goodbye { reason: stream_state::printable_reason(&frame.body) })),
            FrameKind::Handshake | FrameKind::Hello | FrameKind::Refuse => Err(Violation("a second handshake")),
        }
    }

    fn on_body(&mut self, received: ReceivedBody) -> Result<Option<MuxEvent>, Violation> {
        let ReceivedBody { class, id, code, body, is_stream_end } = received;
        match class {
            FlowClass::Calls | FlowClass::BulkCalls => {
                if self.serving.len() >= self.own.calls as usize {
                    return Err(Violation("more calls than the limit"));
                }
                if self.serving.insert(id, (class, body.len())).is_some() {
                    return Err(Violation("two calls with one id"));
                }
                Ok(Some(MuxEvent::Call { id, service: code, body }))
            }
            FlowClass::Answers | FlowClass::BulkAnswers => self.on_answer(class, id, code, body),
            FlowClass::Messages(service) => Ok(Some(MuxEvent::Message { service, body })),
            FlowClass::Stream(id) => self.streams.on_item(id, (!is_stream_end).then_some(body)).map(|()| None),
        }
    }

    fn on_answer(&mut self, class: FlowClass, id: u64, code: u16, body: Bytes) -> Result<Option<MuxEvent>, Violation> {
        self.queues.incoming.release(class, body.len());
        let call = self.calls.remove(&id).ok_or(Violation("an answer to no call"))?;
        let outcome = match code {
            CODE_OK => Ok(body),
            CODE_REFUSED => match codec::from_bytes::<CallRefusal>("refusal", &body) {
                Ok(refusal) => Err(refusal),
                Err(_) => return Err(Violation("a malformed refusal")),
            },
            _ => return Err(Violation("an unknown outcome")),
        };
        Ok((!call.is_cancelled).then_some(MuxEvent::Answered { id, outcome }))
    }

    fn on_cancel(&mut self, id: u64) -> Option<MuxEvent> {
        let partial = self.queues.incoming.discard(FlowClass::Calls, id)
            || self.queues.incoming.discard(FlowClass::BulkCalls, id);
        if partial {
            self.push_answer(id, Err(CallRefusal::new(CallRefusalKind::Failed, "cancelled")));
        }
        self.serving.contains_key(&id).then_some(MuxEvent::Cancelled { id })
    }

    /// Memory used by received bodies that are incomplete or unprocessed.
    #[cfg(test)]
    pub fn incoming_bytes(&self) -> u64 {
        self.queues.incoming.used_bytes()
    }
}

#[cfg(test)]
#[path = "mux_tests.rs"]
mod tests;
