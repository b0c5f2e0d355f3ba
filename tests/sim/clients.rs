//! Clients that push rows, with and without an `Idempotency-Key`. A request is delivered one to three times, to the
//! gate that the entry node knows.
//!
//! Invariant: a key always stands for the same rows. A request without a key that is repeated after its answer was lost
//! counts as two.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use holdfast::gate::partition::events::{IngestAck, IngestError, IngestRequest};
use holdfast::model::arrival::with_arrival;
use holdfast::model::id::PartitionId;

use crate::assigner::{Kind, Task};
use crate::event::Event;
use crate::faults::Fault;
use crate::shop::{self, Change, Order, Orders};
use crate::world::{NodeId, World};

pub type DeliveryId = usize;

#[derive(Debug, Default)]
pub struct Clients {
    orders: Orders,
    requests: Vec<Request>,
    deliveries: Vec<Delivery>,
}

#[derive(Debug, Clone, Copy)]
struct Delivery {
    request: usize,
    part: usize,
    /// The node that the client is connected to.
    entry: NodeId,
}

#[derive(Debug)]
struct Request {
    tag: i64,
    key: Option<Arc<str>>,
    replaces: bool,
    parts: Vec<Part>,
}

/// The rows of a request for one partition.
#[derive(Debug)]
struct Part {
    partition: PartitionId,
    body: Bytes,
    rows: u32,
    hours: Option<(i32, i32)>,
    accepted: bool,
    tries: u32,
}

/// Clients give up after this many tries.
const MOST_TRIES: u32 = 12;

impl World {
    /// A client makes a new request.
    pub fn shop(&mut self) {
        if !self.trouble {
            return;
        }
        let next_ms = self.about(self.plan.push_every_ms);
        self.after(next_ms, Event::PushRows);
        let keyed = self.random.percent(self.plan.keyed_percent);
        self.request(keyed);
    }

    /// Makes a request with random changes, and sends it.
    fn request(&mut self, keyed: bool) {
        let tag = self.next_tag();
        let replaces = self.random.percent(self.plan.replaces_percent);
        let mut changes: Vec<Change> = Vec::new();
        for _ in 0..self.random.between(1, 3) {
            match replaces {
                true => {
                    let weight = if self.random.percent(80) { 1 } else { -1 };
                    changes.push(Change { order: Order::new(&mut self.random), tag, weight, arrival: None });
                }
                false => changes.extend(self.clients.orders.change(&mut self.random, tag)),
            }
        }
        self.send_rows(&changes, keyed, replaces);
    }

    /// The changes must have the next request's tag.
    pub fn send_request(&mut self, changes: &[Change], keyed: bool) {
        self.send_rows(changes, keyed, false);
    }

    pub fn next_tag(&self) -> i64 {
        self.clients.requests.len() as i64 + 1
    }

    /// As `send_request`. `replaces`: each row replaces the one with its key.
    pub fn send_rows(&mut self, changes: &[Change], keyed: bool, replaces: bool) {
        // Some senders say as of when their rows are.
        let as_of = self.random.percent(30).then(|| (self.now_ms - self.random.between(0, 5_000)) * 1_000_000);
        let tag = self.next_tag();
        let mut parts: BTreeMap<PartitionId, Vec<&Change>> = BTreeMap::new();
        for change in changes {
            parts.entry(change.order.partition()).or_default().push(change);
        }
        let part = |(partition, changes): (PartitionId, Vec<&Change>)| Part {
            partition,
            body: match replaces {
                true => with_arrival(shop::body(&changes, None).to_vec(), as_of),
                false => shop::body(&changes, None),
            },
            rows: changes.len() as u32,
            hours: shop::hours(&changes),
            accepted: false,
            tries: 0,
        };
        let parts: Vec<Part> = parts.into_iter().map(part).collect();
        let copies = if keyed { 1 + self.random.below(3) } else { 1 };
        let request = self.clients.requests.len();
        for part in 0..parts.len() {
            for copy in 0..copies {
                let delay_ms = if copy == 0 { 0 } else { self.random.between(0, 3_000) };
                self.after(delay_ms, Event::Deliver { request, part, is_retry: false });
            }
        }
        self.tally.copies += copies as u64 - 1;
        let key = keyed.then(|| format!("request {tag}").into());
        self.clients.requests.push(Request { tag, key, replaces, parts });
    }

    pub fn deliver(&mut self, request: usize, part: usize, is_retry: bool) {
        let Request { key, parts, replaces, .. } = &mut self.clients.requests[request];
        let this = &mut parts[part];
        if is_retry && (this.accepted || this.tries >= MOST_TRIES) {
            return;
        }
        this.tries += 1;
        let partition = this.partition;
        let offer = IngestRequest {
            table: shop::table(),
            key: key.clone(),
            body: this.body.clone(),
            rows: this.rows,
            weighted: true,
            replaces: *replaces,
            hours: this.hours,
        };
        let keyed = key.is_some();
        // Any node accepts requests and forwards them.
        let entry = if self.has_masters() { self.random.below(5) } else { 0 };
        let gate = self.believed_owner(entry, Task { kind: Kind::Gate, partition });
        let lost = self.trouble && self.random.permille(self.plan.unsteady_permille);
        if lost {
            self.tally.hit(Fault::OfferLost);
        }
        if keyed || gate.is_none() {
            // In case no answer ever comes.
            let again_ms = self.random.between(2_000, 4_000);
            self.after(again_ms, Event::Deliver { request, part, is_retry: true });
        }
        let Some(to) = gate.filter(|to| !lost && self.gets_to(entry, *to)) else { return };
        let delivery = self.clients.deliveries.len();
        self.clients.deliveries.push(Delivery { request, part, entry });
        let delay_ms = self.random.between(0, 3);
        self.after(delay_ms, Event::Ingest { to, delivery, offer: Box::new(offer) });
    }

    /// A gate sends an answer.
    pub fn answer(
        &mut self,
        delivery: DeliveryId,
        (node, partition): (NodeId, PartitionId),
        answer: Result<IngestAck, IngestError>,
    ) {
        let Delivery { request, entry, .. } = self.clients.deliveries[delivery];
        if let Ok(ack) = &answer {
            self.rows_acknowledged(partition, ack.last.clone());
            let tag = self.clients.requests[request].tag;
            self.check(self.checkers.promised(&self.truth, partition, tag));
        }
        match &answer {
            Ok(IngestAck { duplicate: true, .. }) => self.tally.duplicates += 1,
            Ok(_) => self.tally.accepted += 1,
            Err(IngestError::Shed { .. }) => self.tally.shed += 1,
            Err(_) => self.tally.refused += 1,
        }
        if self.trouble && self.random.permille(self.plan.unsteady_permille) {
            return self.tally.hit(Fault::OfferAnswerLost);
        }
        if !self.gets_through(node, entry) {
            return;
        }
        let delay_ms = self.random.between(0, 3);
        self.after(delay_ms, Event::Answer { delivery, answer });
    }

    pub fn answered(&mut self, delivery: DeliveryId, answer: Result<IngestAck, IngestError>) {
        let Delivery { request, part, .. } = self.clients.deliveries[delivery];
        let keyed = self.clients.requests[request].key.is_some();
        match answer {
            Ok(_) => self.clients.requests[request].parts[part].accepted = true,
            Err(error) => {
                // Without a key, a retry after an unknown outcome may count twice. Some clients retry anyway.
                let again = keyed || error.is_refusal() || self.random.percent(30);
                if again && error.is_retryable() {
                    let again_ms = self.random.between(200, 900);
                    self.after(again_ms, Event::Deliver { request, part, is_retry: true });
                }
            }
        }
    }
}
