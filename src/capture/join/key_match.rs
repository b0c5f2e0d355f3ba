//! Which texts a join takes for the same key. Pure.
//!
//! Invariant: an index is read by the match that it was written with. Keys that may be equal are in one family.

use holdfast_model::collation::Collation;
use holdfast_model::schema::ColumnType;
use serde::{Deserialize, Serialize};

use crate::rows::captured_table::CapturedTable;

/// Checkpoints keep it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyMatch {
    /// Keys match if they are written the same. Another case or other trailing spaces leave a doubt. Releases up to 0.3.0 know no other.
    #[default]
    Spelling,
    /// As the database compares them.
    Collated(Collation),
    /// The columns' collations differ, or are not known here. As `Spelling`, but other accents leave a doubt, too.
    Undecided,
}

impl KeyMatch {
    /// By the name of one of MySQL's collations.
    pub fn of_collation(name: &str) -> Self {
        let minds_accents = name.split('_').any(|part| matches!(part, "bin" | "cs" | "as"));
        match name.parse() {
            Ok(collation) => Self::Collated(collation),
            Err(_) if minds_accents => Self::Spelling,
            Err(_) => Self::Undecided,
        }
    }

    /// For a join of columns with these.
    pub fn of_all(columns: impl IntoIterator<Item = Self>) -> Self {
        columns.into_iter().reduce(|one, other| if one == other { one } else { Self::Undecided }).unwrap_or_default()
    }

    pub fn is_spelling(&self) -> bool {
        *self == Self::Spelling
    }

    /// Does a family have only equal keys?
    pub fn is_decided(self) -> bool {
        matches!(self, Self::Collated(_))
    }

    /// Appends what the keys of a family have in common.
    pub fn write_family(self, text: &str, folded: &mut Vec<u8>) {
        match self {
            Self::Spelling => match text.trim_end_matches(' ') {
                text if text.is_ascii() => folded.extend(text.bytes().map(|byte| byte.to_ascii_lowercase())),
                text => folded.extend(text.to_lowercase().bytes()),
            },
            Self::Collated(collation) => collation.write_equality_key(text, folded),
            Self::Undecided => Collation::Unicode1400.write_equality_key(text, folded),
        }
    }

    /// Does an index with this match still give the database's join, whose match is `found`? `has_unmatched`: some child has no parent of
    /// its own spelling. Without one, a wider match finds the same parents, so an earlier release's index need not be read again.
    pub fn serves(self, found: Self, has_unmatched: bool) -> bool {
        let finds_more = !matches!(found, Self::Collated(collation) if !collation.ignores_case());
        self == found || self == Self::Spelling && !(has_unmatched && finds_more)
    }
}

/// A text column by which a table is joined with its parent.
pub struct TextKey<'a> {
    pub captured: &'a CapturedTable,
    pub column: usize,
}

/// Those of both sides.
pub fn text_keys(child: &CapturedTable) -> Vec<TextKey<'_>> {
    let Some((parent, inheritance)) = child.parent.as_deref().zip(child.inheritance()) else { return Vec::new() };
    let mut keys = Vec::new();
    for pair in inheritance.join.iter().filter(|pair| child.table.columns[pair.child].kind == ColumnType::Text) {
        keys.push(TextKey { captured: child, column: pair.child });
        keys.push(TextKey { captured: parent, column: pair.parent });
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    const GENERAL: KeyMatch = KeyMatch::Collated(Collation::General);

    #[test]
    fn only_one_known_collation_decides() {
        let of = |names: &[&str]| KeyMatch::of_all(names.iter().copied().map(KeyMatch::of_collation));
        assert_eq!(of(&["utf8mb4_general_ci", "ascii_general_ci"]), GENERAL);
        assert_eq!(of(&["utf8mb4_general_ci", "utf8mb4_unicode_ci"]), KeyMatch::Undecided);
        assert_eq!(of(&["utf8mb4_polish_ci"]), KeyMatch::Undecided);
        assert_eq!(of(&["utf8mb4_0900_as_cs"]), KeyMatch::Spelling);
    }

    #[test]
    fn an_earlier_releases_index_serves_until_the_collation_may_find_another_parent() {
        assert!(KeyMatch::Spelling.serves(GENERAL, false));
        assert!(!KeyMatch::Spelling.serves(GENERAL, true));
        assert!(!KeyMatch::Spelling.serves(KeyMatch::Undecided, true));
        assert!(KeyMatch::Spelling.serves(KeyMatch::Collated(Collation::Bytes), true));
        assert!(GENERAL.serves(GENERAL, true));
        assert!(!GENERAL.serves(KeyMatch::Spelling, false));
    }
}
