//! The known gaps of a partition, with notes about them. Pure.
//!
//! Invariant: every gap in `Applied` is missing, with or without a note, unless a reading's gap stands for it. A note adds the reason and the number of changes, and shows gaps
//! behind the last change that was counted. The number covers only uncounted changes of the note's span, and is absent if unknown. Rows that
//! an earlier release has rejected are missing permanently.

use std::sync::Arc;

use holdfast_model::applied::{Applied, NewPart};
use holdfast_model::catalog::Catalog;
use holdfast_model::first_rows::FirstRows;
use holdfast_model::gap_note::{GapNote, GapReason};
use holdfast_model::id::{BatchKind, SourceId};
use holdfast_model::position::{Position, Span};
use holdfast_model::unreadable::{UnreadableCounts, UnreadablePart};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<GapNote>", into = "Vec<GapNote>")]
pub struct GapLedger {
    /// Changes that are not counted yet, ordered by source and position.
    notes: Vec<GapNote>,
    /// Rejected and unreadable rows: `Applied` covers them, but no metric has them. A note has the source and span of its
    /// first rows.
    rejected: Vec<GapNote>,
    /// Only its rows end this gap, not an empty batch in their place.
    emptied: Option<GapNote>,
}

/// A table that is read beside its log lacks the positions between the two. The gap at its first position says why.
fn is_within_reading(applied: &Applied, gap: &Gap) -> bool {
    let first = applied.get(&gap.source).and_then(|progress| progress.gaps().next());
    let is_being_read = first == Some(Span::new(Position::ZERO, Position(1)));
    matches!(gap.source.kind(), BatchKind::Captured { .. }) && is_being_read && first != Some(gap.span)
}

impl From<Vec<GapNote>> for GapLedger {
    fn from(mut all: Vec<GapNote>) -> Self {
        let emptied = all.pop_if(|note| note.reason == GapReason::Emptied);
        let (rejected, notes) = all.into_iter().partition(is_rejected);
        Self { notes, rejected, emptied }
    }
}

fn is_rejected(note: &GapNote) -> bool {
    matches!(note.reason, GapReason::Rejected | GapReason::Unreadable(_))
}

impl From<GapLedger> for Vec<GapNote> {
    fn from(GapLedger { mut notes, rejected, emptied }: GapLedger) -> Self {
        notes.extend(rejected.into_iter().chain(emptied));
        notes
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    pub source: SourceId,
    pub span: Span,
    pub note: Option<GapNote>,
}

impl GapLedger {
    /// Adds a note. Above `most` notes, neighbours of one source are merged.
    pub fn note(&mut self, mut new: GapNote, most: usize, applied: &Applied) {
        match applied.admit(&new.source, new.span) {
            NewPart::None => return,
            NewPart::All if new.reason == GapReason::LostByKv => {}
            NewPart::All => self.remove_within(&new),
            // The note's number includes changes that are counted by now.
            NewPart::Some(_) => new.changes = None,
        }
        let key = |note: &GapNote| (note.source.clone(), note.span.from);
        let at = self.notes.partition_point(|note| key(note) <= key(&new));
        if let Some(before) = at.checked_sub(1).map(|before| &mut self.notes[before])
            && before.source == new.source
        {
            // A replayed chunk brings the same note again.
            if before.span.to >= new.span.to {
                if new.reason == GapReason::LostByKv {
                    before.reason = GapReason::LostByKv;
                }
                return;
            }
            if before.join(&new) {
                return;
            }
            if self.notes.len() >= most {
                let before = &mut self.notes[at - 1];
                let between = before.span.to..new.span.from;
                if !between.is_empty()
                    && applied.admit(&new.source, Span::new(between.start, between.end)) == NewPart::None
                {
                    // Nothing is missing between the two notes, so they are neighbours.
                    new.span.from = between.start;
                }
                return before.merge(&new);
            }
        }
        self.notes.insert(at, new);
    }

    /// Any rows of any table may be missing until these are found.
    pub fn await_first_rows(&mut self, FirstRows { source, span }: FirstRows, applied: &Applied) {
        if applied.admit(&source, span) == NewPart::All {
            let (table, reason) = (Arc::default(), GapReason::Emptied);
            self.emptied = Some(GapNote { source, span, table, hours: None, changes: None, reason });
        }
    }

    pub fn lacks_first_rows(&self) -> bool {
        self.emptied.is_some()
    }

    pub fn rows_found(&mut self, rows: &FirstRows) {
        self.emptied.take_if(|note| note.source == rows.source && note.span.overlaps(rows.span));
    }

    pub fn give_up_first_rows(&mut self) {
        self.emptied = None;
    }

    /// Removes notes within this one: a capture that reads its source again cuts the spans differently.
    fn remove_within(&mut self, new: &GapNote) {
        let is_within = |note: &GapNote| {
            note.source == new.source && new.span.from <= note.span.from && note.span.to <= new.span.to
        };
        self.notes.retain(|note| note.reason == GapReason::LostByKv || !is_within(note));
    }

    /// For notes of an earlier release, which did not keep the numbers of partly counted spans up to date: removes those numbers.
    pub fn taken_over(mut self, applied: &Applied) -> Self {
        let counted = |note: &&mut GapNote| applied.admit(&note.source, note.span) != NewPart::All;
        self.notes.iter_mut().filter(counted).for_each(|note| note.changes = None);
        self
    }

    /// These changes are counted now. `changes` gives how many of them lie in a span; it is called only for notes that stay and have a
    /// number.
    pub fn counted(&mut self, source: &SourceId, span: Span, changes: impl Fn(Span) -> Option<u64>) {
        self.notes.retain_mut(|note| {
            if note.source != *source || !note.span.overlaps(span) {
                return true;
            }
            let is_left = note.span.from < span.from || note.span.to > span.to;
            if is_left {
                note.changes = note.changes.zip(changes(note.span)).map(|(all, counted)| all.saturating_sub(counted));
            }
            is_left
        });
    }

    /// Adds unreadable rows or values to those of their table. `weight` is the sum of their weights: of rows that were repaired or
    /// taken away it is negative, and without any left the note is gone.
    /// Each of a table's sources has its own sum.
    pub fn note_unreadable(
        &mut self,
        catalog: &Catalog,
        (source, span): (&SourceId, Span),
        table: &Arc<str>,
        part: UnreadablePart,
        weight: i64,
    ) {
        let reason = GapReason::Unreadable(part);
        let is_it = |note: &mut GapNote| {
            note.table == *table
                && note.reason == reason
                && catalog.source_of(table, &note.source) == catalog.source_of(table, source)
        };
        let known: Vec<GapNote> = self.rejected.extract_if(.., is_it).collect();
        let before = known.iter().filter_map(|note| note.changes).fold(0, u64::wrapping_add);
        let (source, table) = (source.clone(), table.clone());
        // Removals may come first, so the sum is kept as a signed number.
        let changes = Some(before.wrapping_add_signed(weight)).filter(|left| *left != 0);
        let note = known.into_iter().next().unwrap_or(GapNote { source, span, table, hours: None, changes, reason });
        self.rejected.extend(changes.map(|left| GapNote { changes: Some(left), ..note }));
    }

    /// The table's rows were read again, so none of the earlier ones is missing any more.
    pub fn begin_anew(&mut self, table: &str) {
        self.rejected.retain(|note| *note.table != *table);
    }

    /// Of the table's sources that are meant.
    pub fn unreadable(&self, table: &str, is_meant: impl Fn(&SourceId) -> bool) -> UnreadableCounts {
        let notes = self.rejected.iter().filter(|note| *note.table == *table && is_meant(&note.source));
        notes.filter_map(|note| note.reason.unreadable_part().zip(note.changes.map(u64::cast_signed))).collect()
    }

    /// Has an earlier release left out rows of the table?
    pub fn has_rejected(&self, table: &str) -> bool {
        self.rejected.iter().any(|note| *note.table == *table && note.reason == GapReason::Rejected)
    }

    pub fn len(&self) -> usize {
        self.notes.len()
    }

    /// Was this span declared missing?
    pub fn is_gone(&self, source: &SourceId, span: Span) -> bool {
        let covers = |note: &GapNote| note.span.from <= span.from && note.span.to >= span.to;
        self.notes.iter().any(|note| note.reason == GapReason::LostByKv && note.source == *source && covers(note))
    }

    /// Removes notes about changes that are counted by now.
    pub fn settle(&mut self, applied: &Applied) {
        self.notes.retain(|note| applied.admit(&note.source, note.span) != NewPart::None);
    }

    pub fn gaps(&self, applied: &Applied) -> Vec<Gap> {
        let is_noted = |source: &SourceId| self.notes.iter().any(|note| note.source == *source);
        let gaps = applied.gaps().filter(|(source, _)| self.notes.is_empty() || !is_noted(source));
        let mut all: Vec<Gap> = gaps.map(|(source, span)| Gap { source: source.clone(), span, note: None }).collect();
        for notes in self.notes.chunk_by(|one, next| one.source == next.source) {
            let source = &notes[0].source;
            let mut progress = applied.get(source).cloned().unwrap_or_default();
            let mut noted = Position::ZERO;
            for note in notes {
                if progress.admit(note.span) != NewPart::None {
                    // Changes in two notes would be in both numbers.
                    let changes = note.changes.filter(|_| note.span.from >= noted);
                    let note_left = Some(GapNote { changes, ..note.clone() });
                    all.push(Gap { source: source.clone(), span: note.span, note: note_left });
                    noted = noted.max(note.span.to);
                }
                progress.add(note.span, 0);
            }
            all.extend(progress.gaps().map(|span| Gap { source: source.clone(), span, note: None }));
        }
        all.retain(|gap| gap.note.is_some() || !is_within_reading(applied, gap));
        for note in self.rejected.iter().chain(&self.emptied) {
            let is_signed = note.reason.unreadable_part().is_some();
            let changes = note.changes.map(|left| if is_signed { left.cast_signed().unsigned_abs() } else { left });
            let note = GapNote { changes, ..note.clone() };
            all.push(Gap { source: note.source.clone(), span: note.span, note: Some(note) });
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::batch::BatchTime;
    use holdfast_model::position::Position;

    fn source(name: &str) -> SourceId {
        SourceId::Stream { name: name.into(), incarnation: 1 }
    }

    fn span(from: u128, to: u128) -> Span {
        Span::new(Position(from), Position(to))
    }

    fn shed(name: &str, from: u128, to: u128, hour: i32) -> GapNote {
        let changes = Some((to - from) as u64);
        GapNote {
            source: source(name),
            span: span(from, to),
            table: "t".into(),
            hours: Some((hour, hour)),
            changes,
            reason: GapReason::Shed(BatchTime::Unknown),
        }
    }

    fn noted(ledger: &GapLedger, applied: &Applied) -> Vec<(u128, u128, Option<u64>)> {
        let one = |gap: Gap| (gap.span.from.0, gap.span.to.0, gap.note.and_then(|note| note.changes));
        ledger.gaps(applied).into_iter().map(one).collect()
    }

    #[test]
    fn i2_what_was_shed_is_missing_with_its_number_until_it_is_counted() {
        let (mut ledger, mut applied) = (GapLedger::default(), Applied::default());
        applied.add(&source("a"), span(0, 10), 0);
        ledger.note(shed("a", 20, 30, 7), 9, &applied);
        assert_eq!(noted(&ledger, &applied), [(20, 30, Some(10)), (10, 20, None)], "something before it did not come");
        ledger.note(shed("a", 10, 20, 7), 9, &applied);
        ledger.note(shed("a", 10, 20, 7), 9, &applied);
        assert_eq!(noted(&ledger, &applied), [(10, 20, Some(10)), (20, 30, Some(10))]);
        // Seven of the ten changes there.
        ledger.counted(&source("a"), span(10, 15), |_| Some(7));
        applied.add(&source("a"), span(10, 15), 0);
        assert_eq!(noted(&ledger, &applied), [(10, 20, Some(3)), (20, 30, Some(10))]);
        assert_eq!(noted(&ledger.clone().taken_over(&applied), &applied), [(10, 20, None), (20, 30, Some(10))]);
        applied.add(&source("a"), span(15, 20), 0);
        applied.add(&source("b"), span(4, 5), 0);
        ledger.settle(&applied);
        assert_eq!(noted(&ledger, &applied), [(0, 4, None), (20, 30, Some(10))]);
        applied.add(&source("a"), span(20, 30), 0);
        ledger.settle(&applied);
        assert_eq!((ledger, noted(&GapLedger::default(), &applied).len()), (GapLedger::default(), 1));
    }

    #[test]
    fn i6_notes_of_one_hour_that_follow_each_other_are_one_and_too_many_are_merged() {
        let (mut ledger, mut applied) = (GapLedger::default(), Applied::default());
        (0..50).for_each(|at| ledger.note(shed("a", at * 10, at * 10 + 10, 7), 4, &applied));
        assert_eq!(noted(&ledger, &Applied::default()), [(0, 500, Some(500))]);
        (60..90).step_by(2).for_each(|at| ledger.note(shed("a", at * 10, at * 10 + 10, at as i32), 4, &applied));
        ledger.note(shed("b", 0, 5, 1), 4, &applied);
        assert_eq!(ledger.notes.len(), 5, "one of each source at least");
        let gaps = noted(&ledger, &Applied::default());
        assert_eq!(gaps[3], (640, 890, None), "{gaps:?}");
        assert_eq!(ledger.notes[3].hours, None, "what is between them may be missing, too");
        applied.add(&source("a"), span(890, 900), 0);
        ledger = GapLedger::default();
        ledger.note(shed("a", 880, 890, 7), 1, &applied);
        ledger.note(shed("a", 900, 910, 9), 1, &applied);
        assert_eq!((ledger.notes.len(), ledger.notes[0].hours), (1, Some((7, 9))), "it was counted");
        ledger.counted(&source("a"), span(880, 910), |_| None);
        applied.add(&source("a"), span(880, 910), 0);
        ledger.note(shed("a", 910, 920, 9), 1, &applied);
        assert_eq!(noted(&ledger, &applied)[0], (910, 920, Some(10)), "no number of what was counted is added");
    }

    #[test]
    fn i2_a_source_that_is_read_again_and_cut_differently_is_not_missing_twice() {
        let (mut ledger, mut applied) = (GapLedger::default(), Applied::default());
        let mut note = |from, to, hour| {
            ledger.note(shed("a", from, to, hour), 9, &applied);
            noted(&ledger, &applied)
        };
        assert_eq!([note(0, 10, 1).len(), note(10, 20, 2).len()], [1, 2]);
        assert_eq!(note(0, 20, 3), [(0, 20, Some(20))]);
        assert_eq!(note(10, 15, 2), [(0, 20, Some(20))]);
        assert_eq!(note(15, 30, 4), [(0, 20, Some(20)), (15, 30, None)], "nobody knows how many are in both");
        ledger.counted(&source("a"), span(0, 20), |_| Some(5));
        applied.add(&source("a"), span(0, 20), 0);
        assert_eq!(noted(&ledger, &applied), [(15, 30, Some(10))]);
        ledger.note(shed("a", 18, 40, 4), 9, &applied);
        assert_eq!(noted(&ledger, &applied)[1], (18, 40, None), "some of it is counted");
    }

    #[test]
    fn i4_a_lost_span_stays_lost_among_notes_of_shed_ones() {
        let (mut ledger, applied) = (GapLedger::default(), Applied::default());
        let gone = |from, to| GapNote { reason: GapReason::LostByKv, ..shed("a", from, to, 7) };
        ledger.note(shed("a", 0, 40, 7), 2, &applied);
        ledger.note(gone(10, 20), 2, &applied);
        assert!(ledger.is_gone(&source("a"), span(10, 20)), "it was noted before");
        ledger.note(gone(60, 70), 2, &applied);
        ledger.note(shed("a", 80, 90, 7), 2, &applied);
        assert!(ledger.is_gone(&source("a"), span(60, 70)), "there are too many, and both are one");
        assert!(!ledger.is_gone(&source("a"), span(60, 100)));
    }
}
