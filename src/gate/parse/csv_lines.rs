//! Finds the fields of many CSV lines at once: of plain lines, without quotes and with the right number of fields. Nearly all are.
//!
//! The delimiters of such lines form a matrix, so that a column can be read from top to bottom. Invariant: any other line ends the
//! run of plain lines; `csv_rows` reads it by itself and decides whether it is valid.

/// The most lines found at once: their bytes and ends stay in the processor's nearest caches.
const MAX_LINES: usize = 1_024;

/// Bytes that are searched at once.
const BLOCK: usize = 64;
/// Multiplying by it gathers the lowest bits of eight bytes in the highest byte.
const GATHER: u64 = 0x0102_0408_1020_4080;

/// Plain lines, with their line ends.
#[derive(Debug, Clone, Copy)]
pub struct Lines<'a> {
    bytes: &'a [u8],
    /// Where each field of each line ends, line after line.
    ends: &'a [u32],
    fields: usize,
}

/// One field of all lines.
#[derive(Debug, Clone, Copy)]
pub struct FieldColumn<'a> {
    lines: Lines<'a>,
    index: usize,
}

/// Finds runs of plain lines. Keeps its buffer between them.
#[derive(Debug, Default)]
pub struct FieldFinder {
    ends: Vec<u32>,
}

/// The line feeds in less than 64 KiB. `None`: a line may be blank. Without branches, so that the compiler uses vector instructions.
pub fn count_filled_lines(text: &[u8]) -> Option<usize> {
    let is_break = |byte: u8| (byte == b'\n') | (byte == b'\r');
    let (first, rest) = text.split_first()?;
    let lines = text.iter().map(|byte| u16::from(*byte == b'\n')).sum::<u16>();
    let blank =
        text.iter().zip(rest).fold(0, |found, (byte, next)| found | u8::from((*byte == b'\n') & is_break(*next)));
    (blank == 0 && !is_break(*first)).then_some(lines.into())
}

/// A bit for each comma, line feed and quote. Without branches, so that the compiler uses vector instructions.
#[inline]
fn delimiters(block: &[u8; BLOCK]) -> u64 {
    let mut flags = [0; BLOCK];
    for (flag, byte) in flags.iter_mut().zip(block) {
        *flag = u8::from(*byte == b',') | u8::from(*byte == b'\n') | u8::from(*byte == b'"');
    }
    // Keeps the compiler from merging both loops into one that goes byte by byte.
    let (words, _) = std::hint::black_box(&flags).as_chunks::<8>();
    words.iter().rev().fold(0, |marks, word| (marks << 8) | (u64::from_le_bytes(*word).wrapping_mul(GATHER) >> 56))
}

impl FieldFinder {
    /// The run of plain lines at the start of `bytes`, none longer than `line_bytes`. It may be empty.
    pub fn find<'a>(&'a mut self, bytes: &'a [u8], fields: usize, line_bytes: usize) -> Lines<'a> {
        self.ends.clear();
        let bytes = &bytes[..bytes.len().min(u32::MAX as usize)];
        let mut search = Search { bytes, fields, line_bytes, ends: &mut self.ends, fields_left: fields, line_start: 0 };
        search.run();
        let (end, whole) = (search.line_start, self.ends.len() / fields * fields);
        Lines { bytes: &bytes[..end], ends: &self.ends[..whole], fields }
    }
}

struct Search<'a> {
    bytes: &'a [u8],
    fields: usize,
    line_bytes: usize,
    ends: &'a mut Vec<u32>,
    /// Fields still to come in the line.
    fields_left: usize,
    line_start: usize,
}

impl Search<'_> {
    fn run(&mut self) {
        let (blocks, rest) = self.bytes.as_chunks::<BLOCK>();
        let mut at = 0;
        for block in blocks {
            let mut marks = delimiters(block);
            while marks != 0 {
                if !self.delimiter(at + marks.trailing_zeros() as usize) {
                    return;
                }
                marks &= marks - 1;
            }
            at += BLOCK;
        }
        for (index, byte) in rest.iter().enumerate() {
            if matches!(byte, b',' | b'\n' | b'"') && !self.delimiter(at + index) {
                return;
            }
        }
    }

    /// Handles the comma, line feed or quote at `at`. `false`: the run of plain lines ends here.
    #[inline(always)]
    fn delimiter(&mut self, at: usize) -> bool {
        match (self.bytes[at], self.fields_left) {
            (b',', 2..) => {
                self.ends.push(at as u32);
                self.fields_left -= 1;
                true
            }
            (b'\n', 1) if at - self.line_start < self.line_bytes && !self.is_blank(at) => {
                self.ends.push(at as u32);
                self.fields_left = self.fields;
                self.line_start = at + 1;
                self.ends.len() < MAX_LINES * self.fields
            }
            _ => false,
        }
    }

    /// A blank line is not a row.
    fn is_blank(&self, end: usize) -> bool {
        matches!(&self.bytes[self.line_start..end], b"" | b"\r")
    }
}

impl<'a> Lines<'a> {
    pub fn len(&self) -> usize {
        self.ends.len() / self.fields
    }

    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    pub fn field(&self, index: usize) -> FieldColumn<'a> {
        FieldColumn { lines: *self, index }
    }
}

impl<'a> FieldColumn<'a> {
    pub fn lines(&self) -> usize {
        self.lines.len()
    }

    /// The field's text in each line.
    #[inline]
    pub fn cells(self) -> impl Iterator<Item = &'a [u8]> {
        let Lines { bytes, ends, fields } = self.lines;
        let is_last = self.index + 1 == fields;
        (self.index..ends.len()).step_by(fields).map(move |at| {
            let from = if at == 0 { 0 } else { ends[at - 1] as usize + 1 };
            let cell = &bytes[from..ends[at] as usize];
            match cell {
                [rest @ .., b'\r'] if is_last => rest,
                _ => cell,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn cells(text: &str, fields: usize) -> (Vec<Vec<String>>, usize) {
        let mut finder = FieldFinder::default();
        let lines = finder.find(text.as_bytes(), fields, 20);
        let texts =
            |field: FieldColumn<'_>| field.cells().map(|cell| String::from_utf8_lossy(cell).into_owned()).collect();
        ((0..fields).map(|index| texts(lines.field(index))).collect(), lines.bytes().len())
    }

    #[test]
    fn a_run_ends_before_the_first_line_that_is_not_plain() {
        let columns = |rows: [&str; 2]| rows.map(|row| row.split(' ').map(str::to_owned).collect::<Vec<_>>()).to_vec();
        assert_eq!(cells("1,a\n2,b\r\n", 2), (columns(["1 2", "a b"]), 9));
        for odd in ["3\n4,d\n", "3,c,x\n", "\n", "\r\n", "3,\"c\"\n", "3,c", "", "3,cccccccccccccccccccc\n"] {
            assert_eq!(cells(&format!("1,a\n2,b\n{odd}"), 2), (columns(["1 2", "a b"]), 8), "{odd:?}");
        }
        assert_eq!(cells("\n\n", 1), (vec![vec![]], 0));
        assert_eq!(cells(",\n,\n", 2), (vec![vec![String::new(); 2]; 2], 4));
    }

    proptest! {
        #[test]
        fn all_delimiters_are_marked_and_no_other_bytes(text in "[,\n\"aì]{64}") {
            let block = text.as_bytes().first_chunk().unwrap();
            let expected = (0..BLOCK).filter(|at| b",\n\"".contains(&block[*at])).map(|at| 1 << at);
            prop_assert_eq!(delimiters(block), expected.sum::<u64>());
        }

        #[test]
        fn plain_lines_are_read_as_they_stand(rows in prop::collection::vec(("[a-z]{1,9}", "[a-z]{0,9}", "[a-z]{0,9}"), 0..30)) {
            let text: String = rows.iter().map(|(a, b, c)| format!("{a},{b},{c}\n")).collect();
            let mut finder = FieldFinder::default();
            let lines = finder.find(text.as_bytes(), 3, 100);
            prop_assert_eq!((lines.len(), lines.bytes().len()), (rows.len(), text.len()));
            for (index, expected) in [rows.iter().map(|row| &row.0).collect::<Vec<_>>(), rows.iter().map(|row| &row.1).collect(), rows.iter().map(|row| &row.2).collect()].into_iter().enumerate() {
                let found: Vec<_> = lines.field(index).cells().collect();
                prop_assert_eq!(found, expected.iter().map(|text| text.as_bytes()).collect::<Vec<_>>());
            }
        }
    }
}
