//! The weights of a collation's characters, read from a table of runs.
//!
//! A table lists all code points in order, in hexadecimal. `e33.e8b` is one character with two weights. `5=e33` is five that have the
//! same, and `5=` five that have none. In `5+e33` the last weight rises by one from each to the next.
//!
//! Invariant: a character's weights do not depend on its neighbours.

use std::collections::BTreeMap;
use std::ops::Range;

/// The alphabets up to Arabic are found without a search.
const INDEXED: u32 = 0x800;

pub(super) struct WeightTable {
    runs: Vec<Run>,
    weights: Vec<u32>,
    /// The run of each of the first code points.
    index: Vec<usize>,
    /// By weight: the printable ASCII characters, in lower case.
    ascii: BTreeMap<u32, u8>,
}

struct Run {
    first: u32,
    weights: Range<usize>,
    rises: bool,
}

/// Those of one character.
#[derive(PartialEq, Eq)]
pub(super) struct CharacterWeights<'a> {
    last: Option<u32>,
    earlier: &'a [u32],
}

impl Iterator for CharacterWeights<'_> {
    type Item = u32;

    #[inline]
    fn next(&mut self) -> Option<u32> {
        self.earlier.split_off_first().copied().or_else(|| self.last.take())
    }
}

impl WeightTable {
    pub(super) fn parse(text: &str) -> Self {
        let number = |digits| u32::from_str_radix(digits, 16).expect("the table is generated");
        let mut table = Self { runs: Vec::new(), weights: Vec::new(), index: Vec::new(), ascii: BTreeMap::new() };
        let mut first = 0;
        for run in text.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace) {
            let ((length, weights), start) = (run.split_once(['=', '+']).unwrap_or(("1", run)), table.weights.len());
            table.weights.extend(weights.split_terminator('.').map(number));
            table.runs.push(Run { first, weights: start..table.weights.len(), rises: run.contains('+') });
            first += number(length);
        }
        assert_eq!(first, u32::from(char::MAX) + 1, "a table has all code points");
        table.index = (0..INDEXED).map(|code| table.search(code)).collect();
        let weighted = |byte: u8| Some((table.of(byte.into()).next()?, byte.to_ascii_lowercase()));
        table.ascii = (b' '..=b'~').filter_map(weighted).collect();
        table
    }

    pub(super) fn ascii_of(&self, weight: u32) -> Option<u8> {
        self.ascii.get(&weight).copied()
    }

    fn search(&self, code: u32) -> usize {
        self.runs.partition_point(|run| run.first <= code) - 1
    }

    #[inline]
    pub(super) fn of(&self, character: char) -> CharacterWeights<'_> {
        let code = u32::from(character);
        let run = &self.runs[self.index.get(code as usize).copied().unwrap_or_else(|| self.search(code))];
        let (mut earlier, rise) = (&self.weights[run.weights.clone()], if run.rises { code - run.first } else { 0 });
        CharacterWeights { last: earlier.split_off_last().map(|last| last + rise), earlier }
    }
}
