//! What has been counted: for each source everything up to `high`, and the ranges beyond it. A version vector with gaps. Pure.
//!
//! Invariant: ranges are sorted, disjoint, not touching, and all beyond `high`; adding is idempotent and order-free,
//! so a span counts once however often and in whatever order it is delivered (design I3). Like TCP's selective
//! acknowledgements (RFC 2018).

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::id::SourceId;
use super::position::{Position, Span};

/// How much of one source has been counted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    high: Position,
    beyond: Vec<Span>,
    /// When a batch of this source was last seen. Old requests are forgotten by it.
    seen_ms: i64,
}

/// Which part of a batch is new.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewPart {
    /// Nothing: every change of the span was counted.
    None,
    /// The whole span.
    All,
    /// Only the rows whose positions lie in these spans.
    Some(Vec<Span>),
}

impl Progress {
    pub fn high(&self) -> Position {
        self.high
    }

    pub fn seen_ms(&self) -> i64 {
        self.seen_ms
    }

    /// The ranges counted beyond `high`, in order.
    pub fn beyond(&self) -> &[Span] {
        &self.beyond
    }

    /// Everything that was counted.
    pub fn spans(&self) -> impl Iterator<Item = Span> + '_ {
        let first = Span::new(Position::ZERO, self.high);
        std::iter::once(first).filter(|span| !span.is_empty()).chain(self.beyond.iter().copied())
    }

    /// The highest position counted.
    pub fn top(&self) -> Position {
        self.beyond.last().map_or(self.high, |range| range.to)
    }

    pub fn admit(&self, span: Span) -> NewPart {
        let mut new = Vec::new();
        let mut from = span.from.max(self.high);
        for range in &self.beyond {
            if range.from >= span.to || from >= span.to {
                break;
            }
            if from < range.from {
                new.push(Span::new(from, range.from));
            }
            from = from.max(range.to);
        }
        if from < span.to {
            new.push(Span::new(from, span.to));
        }
        match new.as_slice() {
            [] => NewPart::None,
            [one] if *one == span => NewPart::All,
            _ => NewPart::Some(new),
        }
    }

    pub fn add(&mut self, span: Span, now_ms: i64) {
        self.seen_ms = self.seen_ms.max(now_ms);
        if span.to <= self.high || span.is_empty() {
            return;
        }
        // Ranges that overlap or touch the span merge with it.
        let first = self.beyond.partition_point(|range| range.to < span.from);
        let last = self.beyond.partition_point(|range| range.from <= span.to);
        let mut merged = span;
        if first < last {
            merged.from = merged.from.min(self.beyond[first].from);
            merged.to = merged.to.max(self.beyond[last - 1].to);
        }
        if merged.from <= self.high {
            self.high = merged.to;
            self.beyond.drain(..last);
        } else {
            self.beyond.splice(first..last, [merged]);
        }
    }

    /// Is everything counted in `other` counted here?
    pub fn covers(&self, other: &Self) -> bool {
        let all = |span| self.admit(span) == NewPart::None;
        all(Span::new(Position::ZERO, other.high)) && other.beyond.iter().all(|range| all(*range))
    }

    pub fn merge(&mut self, other: &Self) {
        self.add(Span::new(Position::ZERO, other.high), other.seen_ms);
        for range in &other.beyond {
            self.add(*range, other.seen_ms);
        }
    }

    /// The ranges missing between `high` and what was counted beyond it.
    pub fn gaps(&self) -> impl Iterator<Item = Span> + '_ {
        let starts = std::iter::once(self.high).chain(self.beyond.iter().map(|range| range.to));
        starts.zip(&self.beyond).map(|(from, range)| Span::new(from, range.from))
    }
}

/// What has been counted of all sources of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Sources")]
pub struct Applied {
    sources: BTreeMap<SourceId, Progress>,
    /// The sources with gaps. They are few among thousands of requests without, and `gaps` is called often.
    #[serde(skip)]
    gapped: BTreeSet<SourceId>,
}

/// An `Applied` as it is stored.
#[derive(Deserialize)]
struct Sources {
    /// A map is stored as a list in order. Reading it as a list costs a fraction of thousands of insertions.
    sources: Vec<(SourceId, Progress)>,
}

impl From<Sources> for Applied {
    fn from(Sources { sources }: Sources) -> Self {
        let gapped = sources.iter().filter(|(_, progress)| !progress.beyond.is_empty());
        let gapped = gapped.map(|(source, _)| source.clone()).collect();
        Self { sources: sources.into_iter().collect(), gapped }
    }
}

/// `beside` looks each source of `other` up if `other` is this many times smaller; otherwise it walks both maps in order.
const FEW: usize = 16;

fn advance_to<'a>(
    walk: &mut Peekable<impl Iterator<Item = (&'a SourceId, &'a Progress)>>,
    source: &SourceId,
) -> Option<&'a Progress> {
    while walk.next_if(|(before, _)| *before < source).is_some() {}
    walk.next_if(|(found, _)| *found == source).map(|(_, progress)| progress)
}

/// The sources of an `Applied` that changed, with their whole progress: what an append or an emission writes.
pub type AppliedDelta = Vec<(SourceId, Progress)>;

impl Applied {
    pub fn admit(&self, source: &SourceId, span: Span) -> NewPart {
        match self.sources.get(source) {
            Some(progress) => progress.admit(span),
            None if span.is_empty() => NewPart::None,
            None => NewPart::All,
        }
    }

    pub fn add(&mut self, source: &SourceId, span: Span, now_ms: i64) {
        let has_gaps = match self.sources.get_mut(source) {
            Some(progress) => {
                progress.add(span, now_ms);
                !progress.beyond.is_empty()
            }
            None => {
                let mut progress = Progress::default();
                progress.add(span, now_ms);
                let has_gaps = !progress.beyond.is_empty();
                self.sources.insert(source.clone(), progress);
                has_gaps
            }
        };
        self.note_gaps(source, has_gaps);
    }

    fn note_gaps(&mut self, source: &SourceId, has_gaps: bool) {
        if !has_gaps {
            self.gapped.remove(source);
        } else if !self.gapped.contains(source) {
            self.gapped.insert(source.clone());
        }
    }

    pub fn get(&self, source: &SourceId) -> Option<&Progress> {
        self.sources.get(source)
    }

    /// The newest generation that is known of a captured stream.
    pub fn newest_generation(&self, stream: &str) -> Option<u32> {
        self.newest(stream)?.0.captured().map(|(_, generation)| generation)
    }

    /// The newest incarnation that is known of a stream.
    pub fn newest(&self, stream: &str) -> Option<(&SourceId, &Progress)> {
        let name: Arc<str> = stream.into();
        let of = |incarnation| SourceId::Stream { name: name.clone(), incarnation };
        self.sources.range(of(0)..=of(u64::MAX)).next_back()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&SourceId, &Progress)> {
        self.sources.iter()
    }

    pub fn len(&self) -> usize {
        self.sources.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    /// Each source of `other` with its progress there and its progress here.
    pub fn beside<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (&'a SourceId, &'a Progress, Option<&'a Progress>)> {
        // Both maps are in order, so walking them side by side costs a fraction of many lookups.
        let mut walk = (other.len() >= self.len() / FEW).then(|| self.sources.iter().peekable());
        other.sources.iter().map(move |(source, theirs)| {
            let ours = match &mut walk {
                Some(walk) => advance_to(walk, source),
                None => self.sources.get(source),
            };
            (source, theirs, ours)
        })
    }

    pub fn covers(&self, other: &Self) -> bool {
        self.beside(other).all(|(_, theirs, ours)| match ours {
            Some(ours) => ours.covers(theirs),
            None => theirs.top() == Position::ZERO,
        })
    }

    /// The current progress of `sources`, for `merge_delta` on another copy.
    pub fn delta<'a>(&self, sources: impl IntoIterator<Item = &'a SourceId>) -> AppliedDelta {
        sources.into_iter().filter_map(|source| Some((source.clone(), self.sources.get(source)?.clone()))).collect()
    }

    pub fn merge_delta(&mut self, delta: &[(SourceId, Progress)]) {
        for (source, progress) in delta {
            let merged = self.sources.entry(source.clone()).or_default();
            merged.merge(progress);
            let has_gaps = !merged.beyond.is_empty();
            self.note_gaps(source, has_gaps);
        }
    }

    pub fn gaps(&self) -> impl Iterator<Item = (&SourceId, Span)> {
        let gapped = self.gapped.iter().filter_map(|source| Some((source, self.sources.get(source)?)));
        gapped.flat_map(|(source, progress)| progress.gaps().map(move |span| (source, span)))
    }

    pub fn is_gapless(&self) -> bool {
        self.gapped.is_empty()
    }

    /// Removes sources with all their progress.
    pub fn forget(&mut self, sources: &[SourceId]) {
        for source in sources {
            self.sources.remove(source);
            self.gapped.remove(source);
        }
    }

    /// Forgets requests last seen before `before_ms`, and the oldest ones above `most`, except those that `is_kept` names. Streams are
    /// never forgotten: their replay would count again. Returns the forgotten requests.
    pub fn forget_requests(
        &mut self,
        before_ms: i64,
        most: usize,
        is_kept: impl Fn(&SourceId) -> bool,
    ) -> Vec<SourceId> {
        let mut requests: Vec<(i64, SourceId)> = (self.sources.iter())
            .filter(|(source, _)| matches!(source, SourceId::Request(_)) && !is_kept(source))
            .map(|(source, progress)| (progress.seen_ms, source.clone()))
            .collect();
        requests.sort_unstable();
        let surplus = requests.len().saturating_sub(most);
        let old = requests.partition_point(|(seen_ms, _)| *seen_ms < before_ms);
        requests.truncate(surplus.max(old));
        requests
            .into_iter()
            .map(|(_, source)| {
                self.gapped.remove(&source);
                self.sources.remove_entry(&source).expect("it was just listed").0
            })
            .collect()
    }
}

#[cfg(test)]
#[path = "applied_tests.rs"]
mod tests;
