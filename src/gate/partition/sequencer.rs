//! Gives pushed rows their positions: a dense sequence for each table, or a source of its own for each request with a key.
//!
//! Invariant: a position is given once in an incarnation, whatever becomes of it. If the publication of a span fails, an empty batch
//! fills the span, so that no gap stays for rows that were never acknowledged; if this gate dies before, the next one does it. Requests
//! with a key are never filled: their retry has the same span.
//!
//! In Kafka's words: an idempotent producer, whose epoch is the incarnation.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use holdfast_model::applied::Applied;
use holdfast_model::batch::BatchHeader;
use holdfast_model::id::{BatchKind, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_model::schema::Table;

use super::loss_marker;

/// Identifies a publication until its outcome is known. Ordered by when they began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicationId(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SequencerLimits {
    /// Failed spans that wait to be filled.
    pub failed_spans: usize,
    /// Requests with a key that are acknowledged and not in kv yet.
    pub acknowledged_keys: usize,
}

/// What to publish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Publication {
    pub id: PublicationId,
    pub source: SourceId,
    pub span: Span,
    pub table: Arc<str>,
    pub schema: u64,
}

/// What to do with the rows of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Sequenced {
    Publish(Publication),
    /// The request was acknowledged before.
    Duplicate,
    /// The same request is being published: wait for its outcome.
    Wait(PublicationId),
    /// The key was used for another request.
    KeyReused,
    /// Too many failed spans wait to be filled.
    TooManyFailedSpans,
}

/// The sequence of one table.
#[derive(Debug)]
struct Stream {
    source: SourceId,
    schema: u64,
    next: Position,
    /// Sorted, disjoint, not touching.
    failed_spans: Vec<Span>,
}

/// A request with a key.
#[derive(Debug)]
struct Request {
    id: PublicationId,
    rows: u32,
    acknowledged: bool,
}

/// The sequencer of one partition.
#[derive(Debug)]
pub struct Sequencer {
    incarnation: u64,
    limits: SequencerLimits,
    last_id: u64,
    streams: HashMap<Arc<str>, Stream>,
    in_flight: HashMap<PublicationId, Publication>,
    /// Requests with a key that are being published, or acknowledged and not in kv yet.
    requests: HashMap<SourceId, Request>,
    /// The acknowledged ones, oldest first. May name some that kv has by now.
    acknowledged: VecDeque<(PublicationId, SourceId)>,
    /// For each source of loss markers, up to where this gate has published it to mq.
    marked: HashMap<SourceId, Position>,
}

impl Sequencer {
    /// `incarnation` must be new: an earlier sequencer with the same number has given the same positions to other rows.
    pub fn new(incarnation: u64, limits: SequencerLimits) -> Self {
        Self {
            incarnation,
            limits,
            last_id: 0,
            streams: HashMap::new(),
            in_flight: HashMap::new(),
            requests: HashMap::new(),
            acknowledged: VecDeque::new(),
            marked: HashMap::new(),
        }
    }

    /// Is this a request that is being published, or that was accepted before?
    pub fn is_known(&self, table: &Table, key: Option<&str>, applied: &Applied) -> bool {
        let Some(key) = key else { return false };
        let source = SourceId::request(&table.name, key);
        self.requests.contains_key(&source) || applied.get(&source).is_some()
    }

    /// Gives the rows of a request their positions. `schema`: as in the batch's header. `applied` is what kv has, as far as this gate
    /// knows.
    pub fn sequence(
        &mut self,
        (table, schema): (&Table, u64),
        key: Option<&str>,
        rows: u32,
        applied: &Applied,
    ) -> Sequenced {
        assert!(rows > 0, "a request without rows has no place in a sequence");
        match key {
            Some(key) => self.sequence_request((table, schema), key, rows, applied),
            None => self.sequence_rows((table, schema), rows),
        }
    }

    fn sequence_rows(&mut self, (table, schema): (&Table, u64), rows: u32) -> Sequenced {
        if self.failed_spans() >= self.limits.failed_spans {
            return Sequenced::TooManyFailedSpans;
        }
        let incarnation = self.incarnation;
        let stream = self.streams.entry(table.name.clone()).or_insert_with(|| Stream {
            source: SourceId::push(&table.name, incarnation),
            schema,
            next: Position::ZERO,
            failed_spans: Vec::new(),
        });
        stream.schema = schema;
        let span = Span::new(stream.next, stream.next.plus(u64::from(rows)));
        stream.next = span.to;
        let source = stream.source.clone();
        Sequenced::Publish(self.begin(source, span, table.name.clone(), schema))
    }

    fn sequence_request(
        &mut self,
        (table, schema): (&Table, u64),
        key: &str,
        rows: u32,
        applied: &Applied,
    ) -> Sequenced {
        let source = SourceId::request(&table.name, key);
        let span = Span::new(Position::ZERO, Position::ZERO.plus(u64::from(rows)));
        // `requests` first: `applied` includes chunks that kv may not have yet.
        match (self.requests.get(&source), applied.get(&source)) {
            (Some(known), _) if known.rows != rows => Sequenced::KeyReused,
            (Some(known), _) if known.acknowledged => Sequenced::Duplicate,
            (Some(known), _) => Sequenced::Wait(known.id),
            (None, Some(progress)) if [span.to, Position::ANY_ROWS].contains(&progress.top()) => Sequenced::Duplicate,
            (None, Some(_)) => Sequenced::KeyReused,
            (None, None) => {
                let publication = self.begin(source.clone(), span, table.name.clone(), schema);
                self.requests.insert(source, Request { id: publication.id, rows, acknowledged: false });
                Sequenced::Publish(publication)
            }
        }
    }

    fn begin(&mut self, source: SourceId, span: Span, table: Arc<str>, schema: u64) -> Publication {
        self.last_id += 1;
        let publication = Publication { id: PublicationId(self.last_id), source, span, table, schema };
        self.in_flight.insert(publication.id, publication.clone());
        publication
    }

    /// The outcome of a publication. A failed one may still arrive in mq later. Its span is then there twice, with rows and empty, and
    /// whichever comes first counts.
    pub fn complete(&mut self, id: PublicationId, published: bool) {
        let publication = self.in_flight.remove(&id).expect("each publication is completed once");
        match publication.source.kind() {
            BatchKind::Request if published => self.acknowledge(id, publication.source),
            // What failed may be a copy for mq, of rows that still wait for kv.
            BatchKind::Request => {
                if self.requests.get(&publication.source).is_some_and(|request| request.id == id) {
                    self.requests.remove(&publication.source);
                }
            }
            BatchKind::LossMarker { .. } if published => {
                let marked = self.marked.entry(publication.source).or_default();
                *marked = publication.span.to.max(*marked);
            }
            BatchKind::Pushed { .. } if !published => {
                // The gap of an earlier gate needs no note: it still shows in kv's head.
                let stream = self.streams.get_mut(&publication.table);
                let own = stream.filter(|stream| stream.source == publication.source);
                own.into_iter().for_each(|stream| add_span(&mut stream.failed_spans, publication.span));
            }
            BatchKind::Pushed { .. } | BatchKind::LossMarker { .. } | BatchKind::MqOffsets => {}
            // Gates publish none of these.
            BatchKind::Captured { .. } | BatchKind::Retraction { .. } | BatchKind::GapNote { .. } | BatchKind::View => {
            }
        }
    }

    fn acknowledge(&mut self, id: PublicationId, source: SourceId) {
        if let Some(request) = self.requests.get_mut(&source) {
            request.acknowledged = true;
            self.acknowledged.push_back((id, source));
        }
        while self.acknowledged.len() > self.limits.acknowledged_keys {
            let (id, source) = self.acknowledged.pop_front().expect("it is not empty");
            if self.requests.get(&source).is_some_and(|request| request.id == id) {
                self.requests.remove(&source);
            }
        }
    }

    /// kv has these sources, so its `Applied` recognises the requests among them from now on.
    pub fn committed<'a>(&mut self, sources: impl IntoIterator<Item = &'a SourceId>) {
        for source in sources {
            if self.requests.get(source).is_some_and(|request| request.acknowledged) {
                self.requests.remove(source);
            }
        }
    }

    /// Takes the failed spans, to be published as empty batches.
    pub fn fill_failed_spans(&mut self) -> Vec<Publication> {
        let mut failed = Vec::new();
        for (table, stream) in &mut self.streams {
            for span in stream.failed_spans.drain(..) {
                failed.push((stream.source.clone(), span, table.clone(), stream.schema));
            }
        }
        failed.into_iter().map(|(source, span, table, schema)| self.begin(source, span, table, schema)).collect()
    }

    /// The gaps that earlier gates left in `applied`, to be published as empty batches. Valid only if kv has everything that mq ever had.
    /// Batches are in mq in the order in which they were sent, so a batch that is missing before a later one never arrived, and was never
    /// acknowledged. The exception is a gate whose rows were appended directly and lost by kv: its gaps stay.
    pub fn fill_predecessors_gaps(&mut self, applied: &Applied) -> Vec<Publication> {
        let mut gaps = Vec::new();
        // Streams come before requests, which may be many and have no gaps.
        let streams = applied.iter().take_while(|(source, _)| matches!(source, SourceId::Stream { .. }));
        for (source, progress) in streams.filter(|(_, progress)| !progress.beyond().is_empty()) {
            let BatchKind::Pushed { table, incarnation } = source.kind() else { continue };
            let is_predecessors = incarnation < self.incarnation;
            if is_predecessors && !self.is_publishing(source) && !loss_marker::is_missing(applied, incarnation) {
                gaps.extend(progress.gaps().map(|span| (source.clone(), span, Arc::from(table))));
            }
        }
        gaps.truncate(self.limits.failed_spans);
        gaps.into_iter().map(|(source, span, table)| self.begin(source, span, table, 0)).collect()
    }

    fn is_publishing(&self, source: &SourceId) -> bool {
        self.in_flight.values().any(|publication| publication.source == *source)
    }

    /// The mark behind a loss marker; `None`: mq got it from here, or is about to.
    pub fn mark(&mut self, source: SourceId, mark: Span) -> Option<Publication> {
        let is_there = self.marked.get(&source).is_some_and(|marked| *marked >= mark.to);
        (!is_there && !self.is_publishing(&source)).then(|| self.begin(source, mark, "".into(), 0))
    }

    /// A batch that kv has already. Its span is counted, so a failure leaves nothing to fill.
    pub fn backfill(&mut self, header: &BatchHeader) -> Publication {
        self.begin(header.source.clone(), header.span, "".into(), header.schema)
    }

    /// An empty batch without a span, to see whether mq accepts anything.
    pub fn probe(&mut self) -> Publication {
        self.begin(SourceId::mq(), Span::new(Position::ZERO, Position::ZERO), "".into(), 0)
    }

    /// How many failed spans wait to be filled.
    pub fn failed_spans(&self) -> usize {
        self.streams.values().map(|stream| stream.failed_spans.len()).sum()
    }

    /// How many publications have no outcome yet.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }
}

fn add_span(spans: &mut Vec<Span>, mut span: Span) {
    let first = spans.partition_point(|known| known.to < span.from);
    let last = spans.partition_point(|known| known.from <= span.to);
    if first < last {
        span = Span::new(span.from.min(spans[first].from), span.to.max(spans[last - 1].to));
    }
    spans.splice(first..last, [span]);
}

#[cfg(test)]
#[path = "sequencer_tests.rs"]
mod tests;
