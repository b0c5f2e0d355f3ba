//! MySQL's collations: which texts are equal, and how they sort.
//!
//! Invariant: two texts compare as the bytes of their sort keys do. The indexes of joins store hashes of equality keys, so
//! those never change. Nothing else that is stored depends on a collation.

mod weights;

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;
use std::sync::OnceLock;

use arrow::datatypes::Field;
use serde::{Deserialize, Serialize};

use weights::WeightTable;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "&'static str")]
pub enum Collation {
    #[default]
    Bytes,
    /// As bytes, but spaces at the end do not count.
    PaddedBytes,
    General,
    Unicode400,
    Unicode520,
    Unicode900,
    Unicode1400,
    Swedish,
}

const FIELD_KEY: &str = "collation";

impl Collation {
    pub const ALL: [Self; 8] = [
        Self::Bytes,
        Self::PaddedBytes,
        Self::General,
        Self::Unicode400,
        Self::Unicode520,
        Self::Unicode900,
        Self::Unicode1400,
        Self::Swedish,
    ];

    /// Its name, its number in MySQL or MariaDB, and its weights.
    fn definition(self) -> (&'static str, u16, &'static str) {
        const CODE_POINTS: &str = "110000+0";
        match self {
            Self::Bytes => ("utf8mb4_0900_bin", 309, CODE_POINTS),
            Self::PaddedBytes => ("utf8mb4_bin", 46, CODE_POINTS),
            Self::General => ("utf8mb4_general_ci", 45, include_str!("utf8mb4_general_ci.txt")),
            Self::Unicode400 => ("utf8mb4_unicode_ci", 224, include_str!("utf8mb4_unicode_ci.txt")),
            Self::Unicode520 => ("utf8mb4_unicode_520_ci", 246, include_str!("utf8mb4_unicode_520_ci.txt")),
            Self::Unicode900 => ("utf8mb4_0900_ai_ci", 255, include_str!("utf8mb4_0900_ai_ci.txt")),
            Self::Unicode1400 => ("utf8mb4_uca1400_ai_ci", 2304, include_str!("utf8mb4_uca1400_ai_ci.txt")),
            Self::Swedish => ("latin1_swedish_ci", 8, include_str!("latin1_swedish_ci.txt")),
        }
    }

    pub fn name(self) -> &'static str {
        self.definition().0
    }

    pub fn id(self) -> u16 {
        self.definition().1
    }

    #[inline]
    fn table(self) -> &'static WeightTable {
        static TABLES: [OnceLock<WeightTable>; Collation::ALL.len()] = [const { OnceLock::new() }; _];
        TABLES[self as usize].get_or_init(|| WeightTable::parse(self.definition().2))
    }

    #[inline]
    pub fn is_bytes(self) -> bool {
        self == Self::Bytes
    }

    pub fn ignores_case(self) -> bool {
        !matches!(self, Self::Bytes | Self::PaddedBytes)
    }

    /// Is the shorter of two texts filled up with spaces?
    pub fn pads(self) -> bool {
        !matches!(self, Self::Bytes | Self::Unicode900)
    }

    fn padding(self) -> Option<u32> {
        self.table().of(' ').next().filter(|_| self.pads())
    }

    fn weights(self, text: &str) -> impl Iterator<Item = u32> {
        let table = self.table();
        text.chars().flat_map(|character| table.of(character))
    }

    #[inline]
    pub fn compare(self, one: &str, other: &str) -> Ordering {
        if self.is_bytes() { one.cmp(other) } else { self.compare_weights(one, other) }
    }

    fn compare_weights(self, one: &str, other: &str) -> Ordering {
        let mut same = one.bytes().zip(other.bytes()).take_while(|(one, other)| one == other).count();
        while !one.is_char_boundary(same) {
            same -= 1;
        }
        let (mut one, mut other) = (self.weights(&one[same..]), self.weights(&other[same..]));
        loop {
            let order = match (one.next(), other.next()) {
                (None, None) => return Ordering::Equal,
                (one, other) => one.or_else(|| self.padding()).cmp(&other.or_else(|| self.padding())),
            };
            if order.is_ne() {
                return order;
            }
        }
    }

    /// As `like` compares: `ß` is never `ss`.
    #[inline]
    pub fn same_character(self, one: char, other: char) -> bool {
        // There `=` takes all emoji for the same, but `like` does not.
        let has_weights = self != Self::Unicode400 || one.max(other) <= '\u{ffff}';
        one == other || self.ignores_case() && has_weights && self.table().of(one) == self.table().of(other)
    }

    /// Appends a text whose bytes compare as `text` does by this collation.
    pub fn write_sort_key(self, text: &str, key: &mut String) {
        let Some(space) = self.padding() else { return self.weights(text).for_each(|it| write_weight(it, key)) };
        // The end stands for endless spaces. So it sorts between spaces before something lighter, and spaces before something heavier.
        let mut spaces = 0;
        for weight in self.weights(text) {
            if weight == space {
                spaces += 1;
                continue;
            }
            let shift = if weight < space { 0 } else { 2 };
            (0..std::mem::take(&mut spaces)).for_each(|_| write_weight(space + shift, key));
            write_weight(weight + shift, key);
        }
        write_weight(space + 1, key);
    }

    /// Appends bytes that are the same for equal texts, and for no others. Unlike a sort key, it needs no weights for plain ASCII.
    pub fn write_equality_key(self, text: &str, key: &mut Vec<u8>) {
        let start = key.len();
        if !self.ignores_case() {
            key.extend_from_slice(text.as_bytes());
        } else if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
            key.extend(text.bytes().map(|byte| byte.to_ascii_lowercase()));
        } else {
            for weight in self.weights(text) {
                match self.table().ascii_of(weight) {
                    Some(byte) => key.push(byte),
                    None => key.extend([18, 12, 6, 0].map(|shift| 0x80 | ((weight >> shift) as u8 & 0x3f))),
                }
            }
        }
        while self.pads() && key[start..].ends_with(b" ") {
            key.pop();
        }
    }

    /// For a column that a query has computed. If that was with `collate`, expressions over it use the same collation.
    pub fn mark(field: Field, named: Option<Self>) -> Field {
        named.into_iter().fold(field, |field, it| field.with_metadata([(FIELD_KEY, it.name())]))
    }

    pub fn of_field(field: &Field) -> Option<Self> {
        field.metadata().get(FIELD_KEY)?.parse().ok()
    }
}

/// In ASCII, so that a key is a text. The first byte tells how many follow.
fn write_weight(weight: u32, key: &mut String) {
    let (first, more) = match weight {
        ..0x7a => (weight, 0),
        0x7a..0x1_4000 => (0x7a + (weight >> 14), 2),
        _ => (0x7f, 3),
    };
    key.push(char::from(first as u8));
    key.extend((0..more).rev().map(|place| char::from((weight >> (7 * place)) as u8 & 0x7f)));
}

impl FromStr for Collation {
    type Err = String;

    fn from_str(written: &str) -> Result<Self, String> {
        let name = written.to_ascii_lowercase();
        let rules = ["utf8mb4_", "utf8mb3_", "utf8_"].iter().find_map(|charset| name.strip_prefix(charset));
        let found = match (name.as_str(), rules) {
            ("binary" | "c" | "posix", _) | (_, Some("nopad_bin")) => Some(Self::Bytes),
            ("ascii_bin" | "latin1_bin", _) => Some(Self::PaddedBytes),
            ("ascii_general_ci", _) => Some(Self::General),
            ("uca1400_ai_ci", _) => Some(Self::Unicode1400),
            (_, Some(_)) => Self::ALL.into_iter().find(|it| it.name().strip_prefix("utf8mb4_") == rules),
            (_, None) => Self::ALL.into_iter().find(|it| it.name() == name),
        };
        found.ok_or_else(|| {
            format!("the collation '{written}' is not supported; known: {}", Self::ALL.map(Self::name).join(", "))
        })
    }
}

impl TryFrom<String> for Collation {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        name.parse()
    }
}

impl From<Collation> for &'static str {
    fn from(collation: Collation) -> Self {
        collation.name()
    }
}

impl fmt::Display for Collation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_keys_compare_as_their_texts_do() {
        let pieces = ["", " ", " \t", "\0", "\u{a0}", "s", "S ", "ß", "z", "é", "è", "中", "😀"];
        let texts: Vec<_> = pieces.iter().flat_map(|one| pieces.map(|other| [one, other].concat())).collect();
        for collation in Collation::ALL {
            let mut keys = vec![String::new(); texts.len()];
            texts.iter().zip(&mut keys).for_each(|(text, key)| collation.write_sort_key(text, key));
            for (one, key) in texts.iter().zip(&keys) {
                for (other, other_key) in texts.iter().zip(&keys) {
                    assert_eq!(key.cmp(other_key), collation.compare(one, other), "{collation}: {one:?}, {other:?}");
                }
            }
        }
    }

    #[test]
    fn equality_keys_are_the_same_exactly_for_equal_texts() {
        let others = ["", "\0", "\t", "\u{a0}", "a ", "á ", "a\u{301}", "ß", "ss", "Å", "Ü", "é", "中", "😀", "😁"];
        let texts: Vec<String> = (' '..='~').map(String::from).chain(others.map(String::from)).collect();
        for collation in Collation::ALL {
            let mut keys = vec![Vec::new(); texts.len()];
            texts.iter().zip(&mut keys).for_each(|(text, key)| collation.write_equality_key(text, key));
            for (one, key) in texts.iter().zip(&keys) {
                for (other, other_key) in texts.iter().zip(&keys) {
                    let are_equal = collation.compare(one, other).is_eq();
                    assert_eq!(key == other_key, are_equal, "{collation}: {one:?}, {other:?}");
                }
            }
        }
    }
}
