//! Assigns dense ids to codes: equal codes get the same id.
//!
//! Invariant: a code has one id, and different codes have different ids. Ids are in the order of first appearance.

use hashbrown::HashTable;

use super::codes::long_text_number;

/// Not an id: a query has fewer values.
pub const NO_ID: u32 = u32::MAX;

#[derive(Debug)]
pub struct DenseIds {
    table: HashTable<u32>,
    codes: Vec<i128>,
    /// For codes of texts: the ids of the long ones, by their numbers. So these are hashed only once.
    long_texts: Option<Vec<u32>>,
    /// The id of null, once there was one. Its entry in `codes` is meaningless.
    null: Option<u32>,
    /// A small cache of the last codes, indexed by their hash. Most rows need only this comparison.
    recent: Box<[Recent; 1 << RECENT_BITS]>,
}

#[derive(Debug, Clone, Copy)]
struct Recent {
    code: i128,
    id: u32,
}

const RECENT_BITS: u32 = 6;

impl Default for DenseIds {
    fn default() -> Self {
        // An empty entry must match no code: give it a code that belongs to another slot.
        let mut recent = Box::new([Recent { code: 0, id: 0 }; 1 << RECENT_BITS]);
        let (at, elsewhere) = (recent_slot(0), 1);
        assert!(recent_slot(elsewhere) != at, "two codes at two places");
        recent[at].code = elsewhere;
        Self { table: HashTable::new(), codes: Vec::new(), long_texts: None, null: None, recent }
    }
}

impl DenseIds {
    pub fn of_texts() -> Self {
        Self { long_texts: Some(Vec::new()), ..Self::default() }
    }

    #[inline(always)]
    pub fn id_of(&mut self, code: i128) -> u32 {
        let recent = &self.recent[recent_slot(code)];
        if recent.code == code { recent.id } else { self.look_up(code) }
    }

    #[inline(never)]
    fn look_up(&mut self, code: i128) -> u32 {
        if let (Some(ids), Some(number)) = (&mut self.long_texts, long_text_number(code)) {
            ids.resize(ids.len().max(number as usize + 1), NO_ID);
            let id = &mut ids[number as usize];
            if *id == NO_ID {
                *id = u32::try_from(self.codes.len()).expect("a query reads fewer than 2^32 rows");
                self.codes.push(code);
            }
            return *id;
        }
        let codes = &self.codes;
        let known = self.table.find(hash(code), |id| codes[*id as usize] == code).copied();
        let id = known.unwrap_or_else(|| self.add(code));
        self.recent[recent_slot(code)] = Recent { code, id };
        id
    }

    #[cold]
    fn add(&mut self, code: i128) -> u32 {
        let id = u32::try_from(self.codes.len()).expect("a query reads fewer than 2^32 rows");
        self.codes.push(code);
        let codes = &self.codes;
        self.table.insert_unique(hash(code), id, |id| hash(codes[*id as usize]));
        id
    }

    pub fn len(&self) -> usize {
        self.codes.len()
    }

    pub fn bytes(&self) -> usize {
        let long_texts = self.long_texts.as_deref().map_or(0, size_of_val);
        self.codes.capacity() * size_of::<i128>() + self.table.allocation_size() + long_texts
    }

    pub fn is_empty(&self) -> bool {
        self.codes.is_empty()
    }
}

/// The slot of a code in `recent` (Fibonacci hashing, Knuth).
#[inline]
fn recent_slot(code: i128) -> usize {
    let folded = code as u64 ^ ((code >> 64) as u64).rotate_left(32);
    (folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - RECENT_BITS)) as usize
}

/// A folded multiplication, as in wyhash: every bit of the code affects every bit of the hash.
fn hash(code: i128) -> u64 {
    let (low, high) = (code as u64 ^ 0x2d35_8dcc_aa6c_78a5, (code >> 64) as u64 ^ 0x8bb8_4b93_962e_acc9);
    let product = u128::from(low) * u128::from(high);
    product as u64 ^ (product >> 64) as u64
}

impl DenseIds {
    /// The id that stands for null.
    pub fn null_id(&mut self) -> u32 {
        *self.null.get_or_insert_with(|| {
            self.codes.push(0);
            u32::try_from(self.codes.len() - 1).expect("a query reads fewer than 2^32 rows")
        })
    }

    /// The code with this id; `None`: null.
    #[inline]
    pub fn code(&self, id: u32) -> Option<i128> {
        (Some(id) != self.null).then(|| self.codes[id as usize])
    }
}
