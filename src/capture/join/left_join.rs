//! The rules of the join: which rows a change gives, and what the index keeps of it. Pure.
//!
//! Invariant: the rows given so far add up to the join of the index. Erasure never changes which rows other owners get from
//! the log, since a replay may know of more deleted keys. A change that needs an erased row is an error instead.

use anyhow::{Result, ensure};
use holdfast_model::position::Position;
use holdfast_tiers::join_index::entry::{EntryList, FamilySlot, JoinEntries, JoinEntry, JoinedState};

use super::erased_owners::ErasedOwners;
use super::key_match::KeyMatch;
use super::output::{JoinCause, JoinOutput};

const NEEDS_ERASED: &str = "a row has left a deleted merchant, or refers to one of its rows";

/// At one position, they apply in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum JoinSide {
    /// The database has deleted the children of a key.
    Cascade,
    Parent,
    Child,
}

/// The input of one cut, in any order.
#[derive(Default)]
pub struct JoinChanges {
    pub entries: EntryList,
    /// One for each entry.
    pub causes: Vec<(Position, JoinSide)>,
}

/// Those of one key: usually one.
#[derive(Clone, Default)]
struct Parents {
    slot: Option<FamilySlot>,
    rows: EntryList,
    /// Another one was erased.
    has_tombstone: bool,
    /// Its values are still in the index.
    has_erased_row: bool,
    has_unreadable: bool,
}

impl Parents {
    /// False: they are of this family already.
    fn move_to(&mut self, slot: FamilySlot) -> bool {
        let is_other = self.slot.replace(slot.parents()) != Some(slot.parents());
        if is_other {
            self.rows.clear();
            (self.has_tombstone, self.has_erased_row, self.has_unreadable) = (false, false, false);
        }
        is_other
    }

    fn add(&mut self, parent: JoinEntry<'_>, erased: &ErasedOwners) {
        self.has_unreadable |= parent.tag().state == JoinedState::Unreadable;
        if erased.covers(parent) {
            self.has_tombstone = true;
            self.has_erased_row |= parent.tag().state != JoinedState::Erased;
        } else {
            self.rows.push(parent);
        }
    }
}

/// One cut's changes, or one pass over all entries in their order.
#[derive(Clone)]
pub struct LeftJoin {
    inherits_owner: bool,
    key_match: KeyMatch,
    erased: ErasedOwners,
    parents: Parents,
    found: EntryList,
}

impl LeftJoin {
    pub fn new(inherits_owner: bool, key_match: KeyMatch, erased: ErasedOwners) -> Self {
        Self { inherits_owner, key_match, erased, parents: Parents::default(), found: EntryList::default() }
    }

    pub fn apply(mut self, changes: &JoinChanges, index: &mut impl JoinEntries, out: &mut JoinOutput) -> Result<()> {
        let step = |at: &usize| (changes.causes[*at], changes.entries.get(*at).slot);
        let (mut order, mut rows): (Vec<usize>, _) = ((0..changes.causes.len()).collect(), EntryList::default());
        order.sort_by_key(step);
        // Both rows of a parent's update are one step, so nothing happens unless an inherited column has changed.
        for of_step in order.chunk_by(|a, b| step(a) == step(b)) {
            let ((position, side), _) = step(&of_step[0]);
            let (cause, mut entries) =
                (JoinCause { position, side }, of_step.iter().map(|at| changes.entries.get(*at)));
            match side {
                JoinSide::Cascade => entries.try_for_each(|key| self.cascade(key, cause, index, out))?,
                JoinSide::Child => entries.try_for_each(|child| self.change_child(child, cause, index, out))?,
                JoinSide::Parent => {
                    rows.clear();
                    entries.for_each(|parent| rows.push(self.as_stored(parent)));
                    rows.consolidate();
                    self.change_parents(&rows, cause, index, out)?;
                }
            }
            out.check_size()?;
        }
        Ok(())
    }

    /// What the index keeps of a parent.
    pub fn as_stored<'a>(&self, parent: JoinEntry<'a>) -> JoinEntry<'a> {
        if self.erased.covers(parent) { JoinEntry::tombstone(parent.slot) } else { parent }
    }

    fn find(&mut self, slot: FamilySlot, index: &mut impl JoinEntries) -> Result<()> {
        self.found.clear();
        index.find(slot, &mut self.found)?;
        self.found.consolidate();
        Ok(())
    }

    fn find_parents(&mut self, slot: FamilySlot, index: &mut impl JoinEntries) -> Result<()> {
        if self.parents.move_to(slot) {
            self.find(slot.parents(), index)?;
            self.found.iter().for_each(|parent| self.parents.add(parent, &self.erased));
        }
        ensure!(!self.parents.has_tombstone || self.parents.rows.is_empty(), NEEDS_ERASED);
        Ok(())
    }

    fn is_erased(&self, child: JoinEntry<'_>) -> bool {
        self.erased.covers(child) || self.inherits_owner && self.parents.has_tombstone && self.parents.rows.is_empty()
    }

    fn change_child(
        &mut self,
        child: JoinEntry<'_>,
        cause: JoinCause,
        index: &mut impl JoinEntries,
        out: &mut JoinOutput,
    ) -> Result<()> {
        self.find_parents(child.slot, index)?;
        self.store(child, index)?;
        self.join(child, cause, out);
        Ok(())
    }

    fn store(&self, child: JoinEntry<'_>, index: &mut impl JoinEntries) -> Result<()> {
        if !self.is_erased(child) {
            ensure!(!self.parents.has_tombstone, NEEDS_ERASED);
            index.add(child);
        }
        Ok(())
    }

    fn cascade(
        &mut self,
        key: JoinEntry<'_>,
        cause: JoinCause,
        index: &mut impl JoinEntries,
        out: &mut JoinOutput,
    ) -> Result<()> {
        self.find_parents(key.slot, index)?;
        self.find(key.slot.children(), index)?;
        for child in self.found.iter().filter(|child| !self.is_erased(*child)) {
            ensure!(child.tag().spelling == key.tag().spelling, "a deleted key is written in two ways");
            self.store(child.negated(), index)?;
            self.join(child.negated(), cause, out);
            out.check_size()?;
        }
        Ok(())
    }

    fn change_parents(
        &mut self,
        changes: &EntryList,
        cause: JoinCause,
        index: &mut impl JoinEntries,
        out: &mut JoinOutput,
    ) -> Result<()> {
        let Some(JoinEntry { slot, .. }) = changes.iter().next() else { return Ok(()) };
        self.find_parents(slot, index)?;
        if self.parents.has_tombstone {
            ensure!(changes.iter().all(|parent| self.erased.covers(parent)), NEEDS_ERASED);
            return Ok(());
        }
        self.find(slot.children(), index)?;
        let children = self.found.iter().filter(|child| !self.erased.covers(*child));
        for child in children.clone() {
            self.join(child.negated(), cause, out);
            out.check_size()?;
        }
        for parent in changes.iter() {
            index.add(parent);
            self.parents.add(parent, &self.erased);
        }
        self.parents.rows.consolidate();
        for child in children {
            if self.parents.has_tombstone {
                ensure!(self.is_erased(child), NEEDS_ERASED);
                index.add(child.negated());
            }
            self.join(child, cause, out);
            out.check_size()?;
        }
        Ok(())
    }

    /// The parents that are known to have the child's key.
    fn named(&self, child: JoinEntry<'_>) -> impl Iterator<Item = JoinEntry<'_>> {
        let spelling = child.tag().spelling;
        self.parents.rows.iter().filter(move |parent| self.key_match.is_decided() || parent.tag().spelling == spelling)
    }

    fn join(&self, child: JoinEntry<'_>, cause: JoinCause, out: &mut JoinOutput) {
        let (tag, Parents { rows, has_tombstone, .. }) = (child.tag(), &self.parents);
        if self.is_erased(child) {
            return out.push((child, None), JoinedState::Erased, cause);
        }
        let mut named = self.named(child);
        let first = named.next();
        if first.is_none() && child.slot != FamilySlot::NO_KEY {
            out.count_unmatched(child.weight);
        }
        let trouble = match (first, named.next()) {
            (Some(parent), None) if parent.weight == 1 => {
                return out.push((child, Some(parent)), tag.state.max(parent.tag().state), cause);
            }
            (Some(_), _) => "several parents have its key; if shards repeat keys, add the owner to the parent's `key`",
            (None, _) if !rows.is_empty() => {
                "its parent's key is written in another case, or with other accents or spaces"
            }
            (None, _) if *has_tombstone => "its parent belongs to a deleted merchant",
            (None, _) => return out.push((child, None), tag.state, cause),
        };
        // Each owner who may lack the row is told.
        for parent in rows.iter().map(Some).chain(rows.is_empty().then_some(None)) {
            out.push((child, parent), JoinedState::Unreadable, cause);
        }
        out.explain_last(trouble);
    }

    /// Notes the next entry of a pass. Is it a child?
    fn pass(&mut self, entry: JoinEntry<'_>) -> bool {
        self.parents.move_to(entry.slot);
        if !entry.slot.has_children() {
            self.parents.add(entry, &self.erased);
        }
        entry.slot.has_children()
    }

    /// A merge join, for snapshots. Rows get the positions after `last`. Does the index keep the entry?
    pub fn scan(&mut self, entry: JoinEntry<'_>, last: &mut Position, out: &mut JoinOutput) -> bool {
        if !self.pass(entry) {
            return true;
        }
        *last = last.plus(1);
        self.join(entry, JoinCause { position: *last, side: JoinSide::Child }, out);
        !self.is_erased(entry)
    }

    /// As `scan`, but it gives only the children that have no parent, or inherit no owner from it.
    pub fn scan_orphans(&mut self, entry: JoinEntry<'_>, out: &mut JoinOutput) {
        if self.pass(entry) && !self.named(entry).any(|parent| !self.inherits_owner || parent.tag().owner != 0) {
            self.join(entry, JoinCause { position: Position::ZERO, side: JoinSide::Child }, out);
        }
    }

    /// What stays of the next entry of a pass that removes the erased owners.
    pub fn purge<'a>(&mut self, entry: JoinEntry<'a>) -> Result<Option<JoinEntry<'a>>> {
        let had_tombstone = self.parents.has_tombstone && self.parents.slot == Some(entry.slot);
        if !self.pass(entry) {
            let is_mixed = self.parents.has_erased_row && !self.parents.rows.is_empty();
            ensure!(!is_mixed, NEEDS_ERASED);
            return Ok((!had_tombstone).then(|| self.as_stored(entry)));
        }
        // Such a child was published with its parent's values.
        ensure!(self.is_erased(entry) || !self.parents.has_erased_row, NEEDS_ERASED);
        // Partitions keep only the number of such rows, and no repair would take this one back.
        let is_missing = self.parents.has_unreadable || entry.tag().state == JoinedState::Unreadable;
        ensure!(!is_missing || !self.is_erased(entry), "a deleted merchant has unreadable rows");
        Ok((!self.is_erased(entry)).then_some(entry))
    }
}
