//! A doubt: why some numbers may be wrong, which ones, and by how many changes. Pure.
//!
//! Invariant: logic looks at its code and at what it affects, never at its sentence.

mod code;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub use self::code::DoubtCode;
use crate::id::{Key, SourceId};
use crate::position::Span;

/// A doubt about more partition keys counts as one about all: the record is written with each emission.
const MOST_KEYS: usize = 2_048;

/// Stored in records as it is. A further fact about doubts needs a section of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Doubt {
    pub code: DoubtCode,
    /// For the places in its code's sentence: names, numbers and errors.
    pub details: Vec<String>,
    /// A table or a metric table. Empty: any.
    pub table: String,
    /// From the start of the first hour to the end of the last, Unix milliseconds. Zero is the beginning of time. `None`: any.
    pub hours_ms: Option<(i64, i64)>,
    /// Of partition keys. `None`: any.
    pub key_hashes: Option<Vec<u32>>,
    /// Only values in this column of `table` are missing. `None`: whole rows may be.
    pub column: Option<u16>,
    /// How many changes are missing, if that is known.
    pub changes: Option<u64>,
    /// Where they are in their source, if that is known.
    pub positions: Option<SourceSpan>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceSpan {
    pub source: SourceId,
    pub span: Span,
}

fn key_hash(key: &Key) -> u32 {
    (xxh3_64(key.as_bytes()) >> 32) as u32
}

/// Puts the details into the places `{}`, in order.
pub(crate) fn filled(sentence: &str, details: &[String]) -> String {
    let mut parts = sentence.split("{}");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for (index, part) in parts.enumerate() {
        text.extend([details.get(index).map_or("…", String::as_str), part]);
    }
    text
}

impl Doubt {
    /// About all of a table or a metric table.
    pub fn new(code: DoubtCode, table: &str) -> Self {
        let table = table.to_owned();
        Self {
            code,
            details: Vec::new(),
            table,
            hours_ms: None,
            key_hashes: None,
            column: None,
            changes: None,
            positions: None,
        }
    }

    /// A metric table has lost windows before this time, as its `keep_days` demands. That is no gap for queries that keep as few days. But
    /// a record outlives its owner's definitions.
    pub fn expired(metric_table: &str, before_ms: i64) -> Self {
        Self::new(DoubtCode::Expired, metric_table).during((0, before_ms))
    }

    pub fn during(self, hours_ms: impl Into<Option<(i64, i64)>>) -> Self {
        Self { hours_ms: hours_ms.into(), ..self }
    }

    pub fn lacking(self, changes: impl Into<Option<u64>>) -> Self {
        Self { changes: changes.into(), ..self }
    }

    pub fn with_detail(mut self, detail: impl ToString) -> Self {
        self.details.push(detail.to_string());
        self
    }

    /// The same, if it affects only these partition keys.
    pub fn only_of<'a>(self, keys: impl IntoIterator<Item = &'a Key, IntoIter: ExactSizeIterator>) -> Self {
        let keys = keys.into_iter();
        Self { key_hashes: (keys.len() <= MOST_KEYS).then(|| keys.map(key_hash).collect()), ..self }
    }

    /// The same, if it affects no partition key by itself, but only what is read of all.
    pub fn only_of_totals(self) -> Self {
        Self { key_hashes: Some(Vec::new()), ..self }
    }

    pub fn is_only_of_totals(&self) -> bool {
        self.key_hashes.as_ref().is_some_and(Vec::is_empty)
    }

    /// May it affect these partition keys? `None`: any.
    pub fn concerns(&self, keys: Option<&[Key]>) -> bool {
        let (Some(hashes), Some(keys)) = (&self.key_hashes, keys) else { return true };
        keys.iter().any(|key| hashes.contains(&key_hash(key)))
    }

    pub fn is_expired(&self) -> bool {
        self.code == DoubtCode::Expired
    }

    /// For people.
    pub fn reason(&self) -> String {
        match self.code {
            DoubtCode::Other if !self.details.is_empty() => self.details.join("; "),
            code => filled(code.sentence(), &self.details),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_every_code_with_its_cause_and_its_way_out() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/doubts.md");
        let page = std::fs::read_to_string(path).expect("the page");
        let (written, _) = page.split_once("-->\n").expect("a comment begins the generated part");
        let row = |code: &DoubtCode| format!("| `{code}` | {} | {} |\n", code.cause(), code.way_out());
        let rows: String = DoubtCode::ALL.iter().map(row).collect();
        let expected = format!("{written}-->\n\n| code | cause | way out |\n|---|---|---|\n{rows}");
        match std::env::var_os("HOLDFAST_SLT_FILL") {
            Some(_) => std::fs::write(path, expected).expect("the page can be written"),
            None => assert!(page == expected, "docs/doubts.md is out of date: run this with HOLDFAST_SLT_FILL=1"),
        }
    }
}
