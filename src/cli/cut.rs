//! Cuts a stream of CSV or NDJSON into request bodies of whole rows, without parsing the rows. Pure.
//!
//! Invariant: the same input gives the same bodies, whatever the size of its reads. A body never ends within a row, not
//! even at a line break in quotes. Every CSV body begins with the header row.

use bytes::{Bytes, BytesMut};
use holdfast_gate::parse::csv_lines::count_filled_lines;
use holdfast_gate::parse::row_reader::BodyFormat;
use memchr::{memchr, memchr2, memchr3, memrchr};
use thiserror::Error;

/// Plain rows are counted in steps of this size.
const STEP_BYTES: usize = if cfg!(test) { 32 } else { 4 << 10 };

/// The format of the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum RowFormat {
    Csv,
    Ndjson,
}

impl From<RowFormat> for BodyFormat {
    fn from(format: RowFormat) -> Self {
        match format {
            RowFormat::Csv => Self::Csv,
            RowFormat::Ndjson => Self::Ndjson,
        }
    }
}

/// The first row that reaches `rows` or `bytes` ends a body.
#[derive(Debug, Clone, Copy)]
pub struct CutLimits {
    pub rows: usize,
    pub bytes: usize,
    /// Longest row.
    pub row_bytes: usize,
}

/// The body of one request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    pub index: u64,
    pub body: Bytes,
    pub rows: usize,
    /// Bytes of the input in it.
    pub input_bytes: usize,
    /// Lines of the input before its first row.
    lines_before: u64,
    /// Lines of the header in the body.
    header_lines: u64,
}

impl Cut {
    /// The input's line for a line of the body. Both count from one.
    pub fn input_line(&self, body_line: u64) -> u64 {
        if body_line <= self.header_lines { body_line } else { self.lines_before + body_line - self.header_lines }
    }

    /// The line of the input where the body's rows begin.
    pub fn first_line(&self) -> u64 {
        self.lines_before + 1
    }
}

#[derive(Debug, Error, PartialEq, Eq)]
pub enum CutError {
    #[error("the row that begins in line {line} is longer than {limit} bytes; is a closing quote missing?")]
    LongRow { line: u64, limit: usize },
    #[error("there is no header row: a CSV file begins with the names of its columns")]
    NoHeader,
}

/// The scanner's state within a CSV row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScanState {
    FieldStart,
    Plain,
    Quoted,
    /// After a quote in a quoted field: either the field's end, or the first of two that stand for one.
    Quote,
}

/// Scans the input and cuts it.
#[derive(Debug)]
pub struct Cutter {
    format: RowFormat,
    limits: CutLimits,
    /// `None` until the header row is complete; empty for NDJSON.
    header: Option<Bytes>,
    header_lines: u64,
    buffer: BytesMut,
    /// Bytes of `buffer` already scanned.
    scanned: usize,
    /// The end of the last complete row in `buffer`.
    whole: usize,
    rows: usize,
    state: ScanState,
    /// Cached position of the next quote at or after `scanned`; `usize::MAX` if there is none.
    next_quote: Option<usize>,
    index: u64,
    /// Lines in `buffer[..scanned]`, in `buffer[..whole]`, and in all bodies before.
    lines: u64,
    whole_lines: u64,
    lines_before: u64,
}

impl Cutter {
    pub fn new(format: RowFormat, limits: CutLimits) -> Self {
        Self {
            format,
            limits,
            header: (format == RowFormat::Ndjson).then(Bytes::new),
            header_lines: 0,
            buffer: BytesMut::new(),
            scanned: 0,
            whole: 0,
            rows: 0,
            state: ScanState::FieldStart,
            next_quote: None,
            index: 0,
            lines: 0,
            whole_lines: 0,
            lines_before: 0,
        }
    }

    /// Takes the next bytes of the input, and returns the bodies that they complete.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<Cut>, CutError> {
        self.buffer.extend_from_slice(bytes);
        self.next_quote = None;
        let mut cuts = Vec::new();
        let mut may_skip = true;
        while self.scan_row() {
            self.check_row(self.scanned)?;
            let is_blank = self.buffer[self.whole..self.scanned].iter().all(|byte| matches!(byte, b'\n' | b'\r'));
            if self.header.is_none() {
                // Empty lines above the header are part of it.
                if !is_blank {
                    self.take_header();
                }
                continue;
            }
            self.rows += usize::from(!is_blank);
            self.whole = self.scanned;
            self.whole_lines = self.lines;
            if self.rows >= self.limits.rows || self.whole >= self.limits.bytes {
                cuts.push(self.cut());
                may_skip = true;
            }
            while may_skip {
                may_skip = self.skip_plain_rows();
            }
        }
        self.check_row(self.buffer.len())?;
        Ok(cuts)
    }

    /// From the start of a row, passes many at once. False if one of them may have a quote, be blank, or reach a limit.
    fn skip_plain_rows(&mut self) -> bool {
        let rest = &self.buffer[self.whole..];
        let Some(last) = memrchr(b'\n', &rest[..rest.len().min(STEP_BYTES).min(self.limits.row_bytes)]) else {
            return false;
        };
        let step = &rest[..=last];
        let Some(rows) = count_filled_lines(step) else { return false };
        let has_quote = self.format == RowFormat::Csv && memchr(b'"', step).is_some();
        let fits = self.rows + rows < self.limits.rows && self.whole + step.len() < self.limits.bytes;
        if has_quote || !fits {
            return false;
        }
        self.rows += rows;
        self.lines += rows as u64;
        self.scanned += step.len();
        (self.whole, self.whole_lines) = (self.scanned, self.lines);
        true
    }

    /// An error if the row that ends at `end` is too long.
    fn check_row(&self, end: usize) -> Result<(), CutError> {
        if end - self.whole <= self.limits.row_bytes {
            return Ok(());
        }
        let line = self.lines_before + self.whole_lines + 1;
        Err(CutError::LongRow { line, limit: self.limits.row_bytes })
    }

    /// Ends the input, and returns the remaining rows. The last one may lack its line break.
    pub fn finish(mut self) -> Result<Option<Cut>, CutError> {
        let unfinished = self.buffer.len() > self.whole;
        if self.header.is_none() {
            if self.buffer.iter().all(|byte| matches!(byte, b'\n' | b'\r')) {
                return Err(CutError::NoHeader);
            }
            self.scanned = self.buffer.len();
            self.take_header();
        } else if unfinished {
            self.rows += 1;
            self.whole = self.buffer.len();
        }
        Ok((self.rows > 0).then(|| self.cut()))
    }

    fn take_header(&mut self) {
        let mut header = self.buffer.split_to(self.scanned);
        if !header.ends_with(b"\n") {
            header.extend_from_slice(b"\n");
            self.lines += 1;
        }
        self.header_lines = self.lines;
        self.lines_before = self.lines;
        self.lines = 0;
        self.header = Some(header.freeze());
        self.next_quote = None;
        self.scanned = 0;
    }

    fn cut(&mut self) -> Cut {
        let header = self.header.as_ref().expect("rows come after the header");
        let rows = self.buffer.split_to(self.whole);
        let body = if header.is_empty() { rows.clone().freeze() } else { [header, &rows[..]].concat().into() };
        let cut = Cut {
            index: self.index,
            body,
            rows: self.rows,
            input_bytes: self.whole,
            lines_before: self.lines_before,
            header_lines: self.header_lines,
        };
        self.index += 1;
        self.lines_before += self.whole_lines;
        self.lines -= self.whole_lines;
        self.next_quote = self.next_quote.map(|at| at.saturating_sub(self.whole));
        self.scanned = self.scanned.saturating_sub(self.whole);
        (self.whole, self.whole_lines, self.rows) = (0, 0, 0);
        cut
    }

    /// Scans to the end of the row; false if `buffer` ends before.
    fn scan_row(&mut self) -> bool {
        match self.format {
            RowFormat::Ndjson => self.skip_line(),
            RowFormat::Csv => self.scan_csv_row(),
        }
    }

    fn skip_line(&mut self) -> bool {
        let newline = memchr(b'\n', &self.buffer[self.scanned..]);
        self.scanned = newline.map_or(self.buffer.len(), |at| self.scanned + at + 1);
        self.lines += u64::from(newline.is_some());
        newline.is_some()
    }

    fn scan_csv_row(&mut self) -> bool {
        loop {
            if matches!(self.state, ScanState::FieldStart | ScanState::Plain) && !self.has_quote_before_line_end() {
                let ended = self.skip_line();
                let last = self.scanned.checked_sub(1).map(|at| self.buffer[at]);
                if let Some(last) = last {
                    self.state = after(last);
                }
                return ended;
            }
            let rest = &self.buffer[self.scanned..];
            let Some(first) = rest.first() else { return false };
            let (next, len) = match self.state {
                ScanState::FieldStart if *first == b'"' => (ScanState::Quoted, 1),
                ScanState::FieldStart | ScanState::Plain => match memchr3(b',', b'\n', b'\r', rest) {
                    Some(at) => (ScanState::FieldStart, at + 1),
                    None => (ScanState::Plain, rest.len()),
                },
                ScanState::Quoted => match memchr2(b'"', b'\n', rest) {
                    Some(at) if rest[at] == b'"' => (ScanState::Quote, at + 1),
                    Some(at) => (ScanState::Quoted, at + 1),
                    None => (ScanState::Quoted, rest.len()),
                },
                ScanState::Quote if *first == b'"' => (ScanState::Quoted, 1),
                ScanState::Quote => (after(*first), 1),
            };
            let passed_line_break = rest[len - 1] == b'\n';
            self.state = next;
            self.scanned += len;
            self.lines += u64::from(passed_line_break);
            if passed_line_break && next != ScanState::Quoted {
                return true;
            }
        }
    }

    /// Whether the rest of this line has a quote. Searches once for many lines.
    fn has_quote_before_line_end(&mut self) -> bool {
        let quote = match self.next_quote {
            Some(at) if at >= self.scanned => at,
            _ => memchr(b'"', &self.buffer[self.scanned..]).map_or(usize::MAX, |at| self.scanned + at),
        };
        self.next_quote = Some(quote);
        quote != usize::MAX
            && memchr(b'\n', &self.buffer[self.scanned..]).is_none_or(|newline| quote < self.scanned + newline)
    }
}

/// The state after an unquoted `byte`.
fn after(byte: u8) -> ScanState {
    if matches!(byte, b',' | b'\n' | b'\r') { ScanState::FieldStart } else { ScanState::Plain }
}

#[cfg(test)]
#[path = "cut_tests.rs"]
mod tests;
