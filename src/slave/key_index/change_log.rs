//! Which row of a key counts if its changes carry their old rows. Pure.
//!
//! An old row cancels the equal row, also one that comes later. Of the rows that are left, the latest counts.
//!
//! Invariant: the verdict follows from the set of entries, so neither the order of counting nor repetition matters. While no row comes after
//! it was cancelled, the verdict is the latest entry, as for keys without a log.

use holdfast_model::arrival::Moment;

use super::latest_rows::ChangeKind;

/// A longer log is cut, to half of this at least. An update is two entries.
const MOST_ENTRIES: usize = 128;

/// A row as it came. Fields are in the order by which entries are sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoggedChange<V> {
    pub arrival: Moment,
    /// An update's old row has the arrival of its new one, and stands before it.
    pub is_new: bool,
    pub values: V,
    pub kind: ChangeKind,
    /// It is an old row or a removal, and has more than its key.
    pub cancels: bool,
}

/// The latest changes of a key, by arrival.
#[derive(Debug)]
pub struct ChangeLog<V> {
    entries: Vec<LoggedChange<V>>,
    cut: LogCut,
}

/// What is known of changes that were cut off. The first entry may be the row that they led to.
#[derive(Debug, Clone, Copy)]
pub struct LogCut {
    pub before: Moment,
    /// They came out of order, and some still awaited their old rows.
    pub is_doubtful: bool,
}

impl LogCut {
    pub const NONE: Self = Self { before: Moment::MIN, is_doubtful: false };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogVerdict<V> {
    /// `None`: the key has no row.
    pub row: Option<V>,
    /// Other rows are as plausible.
    pub is_doubtful: bool,
}

/// What is left of some entries, as their indexes.
#[derive(Default)]
struct Balance {
    /// Rows and removals that are not cancelled.
    left: Vec<usize>,
    /// Old rows that have not come.
    awaited: Vec<usize>,
    /// Since nothing was awaited, a row has come after it was cancelled.
    is_disordered: bool,
    /// Once all of such changes had come, several rows were left, and the latest was taken.
    had_rivals: bool,
}

impl<V: Copy + Ord> LoggedChange<V> {
    pub fn new(arrival: Moment, kind: ChangeKind, values: V, has_more_than_key: bool) -> Self {
        let (is_new, cancels) = (kind != ChangeKind::OldRow, kind != ChangeKind::Row && has_more_than_key);
        Self { arrival, is_new, values, kind, cancels }
    }

    fn row(&self) -> Option<V> {
        (self.kind == ChangeKind::Row).then_some(self.values)
    }
}

impl<V: Copy + Ord> ChangeLog<V> {
    /// `entries`: in order.
    pub fn restore(entries: Vec<LoggedChange<V>>, cut: LogCut) -> Self {
        Self { entries, cut }
    }

    pub fn entries(&self) -> &[LoggedChange<V>] {
        &self.entries
    }

    pub fn cut(&self) -> LogCut {
        self.cut
    }

    pub fn add(&mut self, entry: LoggedChange<V>) {
        if entry.arrival < self.cut.before || !(entry.is_new || entry.cancels) {
            return;
        }
        if let Err(at) = self.entries.binary_search(&entry) {
            self.entries.insert(at, entry);
        }
        if self.entries.len() > MOST_ENTRIES {
            self.shorten();
        }
    }

    /// Before the first old row, only the latest entry matters. So a key without old rows keeps one.
    pub fn drop_replaced(&mut self) {
        let first = self.entries.iter().position(|entry| entry.cancels).unwrap_or(self.entries.len());
        self.entries.drain(..first.saturating_sub(1));
    }

    /// Puts the row that they lead to in the place of the oldest entries. If it can, it cuts where no row is awaited.
    fn shorten(&mut self) {
        let (most, mut balance) = (self.entries.len() - MOST_ENTRIES / 2, Balance::default());
        let mut best = (false, false, most);
        for at in 0..self.entries.len() {
            self.count(&mut balance, at);
            if (1..most).contains(&at) && !self.is_replaced(at) {
                best = best.max((true, balance.awaited.is_empty(), at + 1));
            }
        }
        let (_, is_settled, at) = best;
        let later = self.entries.split_off(at);
        let row = self.verdict().row;
        let kept = self.entries.iter().rfind(|entry| row.is_some() && entry.row() == row).copied();
        let is_doubtful = !balance.awaited.is_empty() && (self.cut.is_doubtful || !is_settled && balance.is_disordered);
        self.cut = LogCut { before: later[0].arrival, is_doubtful };
        self.entries = kept.into_iter().chain(later).collect();
    }

    /// Is this entry the first half of an update? CSV writes one as a removal and, in the next line, a row.
    pub fn is_replaced(&self, at: usize) -> bool {
        let entry = &self.entries[at];
        let follows = |next: &LoggedChange<V>| next.row().is_some() && next.arrival == entry.arrival.plus(1);
        !entry.is_new || entry.cancels && self.entries.get(at + 1).is_some_and(follows)
    }

    /// The old and the new row, if this entry ends an update.
    pub fn update(&self, at: usize) -> Option<(V, V)> {
        let old = at.checked_sub(1).filter(|old| self.is_replaced(*old))?;
        Some((self.entries[old].values, self.entries[at].row()?))
    }

    fn count(&self, Balance { left, awaited, is_disordered, had_rivals }: &mut Balance, at: usize) {
        if awaited.is_empty() {
            *had_rivals |= *is_disordered && left.len() > 1;
            left.drain(..left.len().saturating_sub(1));
            *is_disordered = false;
        }
        let entry = &self.entries[at];
        if entry.cancels {
            match left.iter().rposition(|row| self.entries[*row].row() == Some(entry.values)) {
                Some(place) => drop(left.remove(place)),
                None => awaited.push(at),
            }
        }
        match awaited.iter().position(|old| Some(self.entries[*old].values) == entry.row()) {
            Some(place) => {
                awaited.remove(place);
                *is_disordered = true;
            }
            None if self.is_replaced(at) => {}
            None => left.push(at),
        }
    }

    pub fn verdict(&self) -> LogVerdict<V> {
        let Some(last) = self.entries.len().checked_sub(1) else { return LogVerdict { row: None, is_doubtful: false } };
        let verdict = self.verdict_of_entries(last);
        let is_plain =
            !self.entries[last].cancels && self.update(last).is_none() && self.entries[last].row() == verdict.row;
        LogVerdict { is_doubtful: verdict.is_doubtful || self.cut.is_doubtful && !is_plain, ..verdict }
    }

    /// Do all entries make one history? It may begin with a row that was never sent.
    pub fn is_complete(&self) -> bool {
        let mut balance = Balance::default();
        (0..self.entries.len()).for_each(|at| self.count(&mut balance, at));
        matches!(balance.awaited[..], [] | [0]) && balance.left.len() == 1 && !balance.had_rivals
    }

    fn verdict_of_entries(&self, last: usize) -> LogVerdict<V> {
        let mut balance = Balance::default();
        (0..=last).for_each(|at| self.count(&mut balance, at));
        let shown = balance.left.last().map(|at| self.entries[*at]);
        let row = shown.and_then(|entry| entry.row());
        let has_rivals = balance.left.iter().any(|at| self.entries[*at].row() != row);
        if balance.left.last() == Some(&last) {
            return LogVerdict { row, is_doubtful: (has_rivals || balance.had_rivals) && self.goes_back(last) };
        }
        // The latest row was cancelled before it came.
        let chain = self.linked_rows(self.entries[last].values);
        let is_linked = shown.is_some_and(|entry| chain.contains(&entry.values));
        let is_update = |at: usize| !self.entries[at].is_new || at > 0 && !self.entries[at - 1].is_new;
        if !is_linked && (0..=last).all(|at| is_update(at) || !chain.contains(&self.entries[at].values)) {
            // Updates have led back to a row that was never sent.
            return LogVerdict { row: self.entries[last].row(), is_doubtful: false };
        }
        let is_back = balance.had_rivals && balance.left.last().is_some_and(|at| self.was_cancelled(*at, *at));
        LogVerdict { row, is_doubtful: has_rivals || is_back || !is_linked || self.has_repeats() }
    }

    /// Does this end a run of updates that does not follow from the change before it, with a row that was cancelled before the run?
    fn goes_back(&self, last: usize) -> bool {
        let mut at = last;
        while let Some((old, new)) = self.update(at) {
            let earlier = &self.entries[..at - 1];
            if !earlier.last().and_then(LoggedChange::row).is_some_and(|row| row == old || row == new) {
                return self.was_cancelled(last, at - 1);
            }
            at -= 2;
        }
        false
    }

    /// Does one of the first entries cancel a row like this one?
    fn was_cancelled(&self, at: usize, first: usize) -> bool {
        self.entries[..first].iter().any(|entry| entry.cancels && entry.values == self.entries[at].values)
    }

    /// The rows that updates connect with this one.
    fn linked_rows(&self, row: V) -> Vec<V> {
        let updates: Vec<(V, V)> = (0..self.entries.len()).filter_map(|at| self.update(at)).collect();
        let (mut rows, mut next) = (vec![row], 0);
        while let Some(&row) = rows.get(next) {
            for (one, other) in updates.iter().flat_map(|&(old, new)| [(old, new), (new, old)]) {
                if one == row && !rows.contains(&other) {
                    rows.push(other);
                }
            }
            next += 1;
        }
        rows
    }

    /// A change that came twice may have happened twice, or may be a retry.
    fn has_repeats(&self) -> bool {
        let change = |at: usize| {
            let (old, new) = (self.entries[at].values, self.entries.get(at + 1).and_then(LoggedChange::row));
            (old, new.filter(|_| self.is_replaced(at)))
        };
        let changes = (0..self.entries.len()).filter(|at| self.entries[*at].cancels).map(change);
        let mut changes: Vec<(V, Option<V>)> = changes.filter(|(old, new)| Some(*old) != *new).collect();
        changes.sort_unstable();
        changes.windows(2).any(|two| two[0] == two[1])
    }
}

#[cfg(test)]
#[path = "change_log_tests.rs"]
mod tests;
