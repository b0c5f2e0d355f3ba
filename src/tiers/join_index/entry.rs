//! The entries of a join's index. Pure.
//!
//! Invariant: entries with the same slot and row add up, and one of weight 0 does not exist.

/// One side of a *family*: the parents or the children that have one key. Parents sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct FamilySlot(pub u128);

impl FamilySlot {
    /// Of rows whose key is null. It never has a parent.
    pub const NO_KEY: Self = Self(u128::MAX);

    pub fn parents(self) -> Self {
        Self(self.0 & !1)
    }

    pub fn children(self) -> Self {
        Self(self.0 | 1)
    }

    pub fn has_children(self) -> bool {
        self == self.children()
    }
}

/// A joined row has the greater state of its two sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum JoinedState {
    Readable,
    Unreadable,
    /// Its owner is a deleted key.
    Erased,
}

/// What the join needs to know of a row, whose values it never decodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowTag {
    pub state: JoinedState,
    /// A hash of the key as it is written. The slot ignores what its `KeyMatch` does.
    pub spelling: u32,
    /// A hash; 0 without an owner.
    pub owner: u64,
}

pub const TAG_BYTES: usize = 13;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct JoinEntry<'a> {
    pub slot: FamilySlot,
    /// Its tag, then its values.
    pub row: &'a [u8],
    pub weight: i32,
}

impl<'a> JoinEntry<'a> {
    /// All that stays of an erased parent.
    pub fn tombstone(slot: FamilySlot) -> Self {
        const ROW: [u8; TAG_BYTES] = [JoinedState::Erased as u8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        Self { slot: slot.parents(), row: &ROW, weight: 1 }
    }

    pub fn tag(self) -> RowTag {
        let [state, a, b, c, d, owner @ ..] = *self.row.first_chunk::<TAG_BYTES>().expect("a row begins with its tag");
        let state = [JoinedState::Readable, JoinedState::Unreadable, JoinedState::Erased][usize::from(state)];
        RowTag { state, spelling: u32::from_le_bytes([a, b, c, d]), owner: u64::from_le_bytes(owner) }
    }

    pub fn values(self) -> &'a [u8] {
        &self.row[TAG_BYTES..]
    }

    pub fn negated(self) -> Self {
        Self { weight: -self.weight, ..self }
    }
}

#[derive(Debug, Clone, Copy)]
struct EntryHead {
    slot: FamilySlot,
    start: usize,
    length: u32,
    weight: i32,
}

impl EntryHead {
    fn row(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.start..self.start + self.length as usize]
    }
}

/// Entries in two allocations.
#[derive(Debug, Clone, Default)]
pub struct EntryList {
    heads: Vec<EntryHead>,
    bytes: Vec<u8>,
}

impl EntryList {
    pub fn push(&mut self, JoinEntry { slot, row, weight }: JoinEntry<'_>) {
        self.heads.push(EntryHead { slot, start: self.bytes.len(), length: row.len() as u32, weight });
        self.bytes.extend_from_slice(row);
    }

    pub fn push_row(&mut self, slot: FamilySlot, tag: RowTag, values: &[u8], weight: i32) {
        self.heads.push(EntryHead { slot, start: self.bytes.len(), length: (TAG_BYTES + values.len()) as u32, weight });
        self.bytes.push(tag.state as u8);
        self.bytes.extend_from_slice(&tag.spelling.to_le_bytes());
        self.bytes.extend_from_slice(&tag.owner.to_le_bytes());
        self.bytes.extend_from_slice(values);
    }

    pub fn get(&self, at: usize) -> JoinEntry<'_> {
        let head = self.heads[at];
        JoinEntry { slot: head.slot, row: head.row(&self.bytes), weight: head.weight }
    }

    pub fn iter(&self) -> impl Iterator<Item = JoinEntry<'_>> + Clone {
        (0..self.len()).map(|at| self.get(at))
    }

    pub fn len(&self) -> usize {
        self.heads.len()
    }

    pub fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&self.heads[..]) + self.bytes.len()
    }

    pub fn clear(&mut self) {
        self.heads.clear();
        self.bytes.clear();
    }

    pub fn retain(&mut self, keeps: impl Fn(JoinEntry<'_>) -> bool) {
        let Self { heads, bytes } = self;
        heads.retain(|head| keeps(JoinEntry { slot: head.slot, row: head.row(bytes), weight: head.weight }));
    }

    /// Sorts the entries, and adds up equal ones.
    pub fn consolidate(&mut self) {
        let Self { heads, bytes } = self;
        // Two steps, since slots mostly come in order, and the rows within them do not.
        heads.sort_unstable_by_key(|head| head.slot);
        for of_slot in heads.chunk_by_mut(|a, b| a.slot == b.slot) {
            of_slot.sort_unstable_by_key(|head| head.row(bytes));
        }
        heads.dedup_by(|next, kept| {
            let is_same = next.slot == kept.slot && next.row(bytes) == kept.row(bytes);
            kept.weight += if is_same { next.weight } else { 0 };
            is_same
        });
        heads.retain(|head| head.weight != 0);
    }
}

/// Where a join keeps its entries.
pub trait JoinEntries {
    fn add(&mut self, entry: JoinEntry<'_>);

    /// Appends all that was added to the slot, not consolidated.
    fn find(&mut self, slot: FamilySlot, found: &mut EntryList) -> anyhow::Result<()>;
}
