//! What the CSV of a workbook or a Parquet file does not show: what was left out, rows without values, and where its lines are from.
//!
//! Invariant: a row that was held back ends the load before it begins, or is in the file of `--skip-bad`.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use holdfast_gate::parse::row_error::RowError;

use crate::failure::CommandFailure;
use crate::ingest_rejects::Rejects;
use crate::output::{grouped, visible};

/// Beyond so many, it is the file that needs mending.
const MOST_HELD_BACK: usize = 10_000;
/// Only rows with line breaks, gaps and new sheets need one.
const MOST_ANCHORS: usize = 1 << 20;

pub struct SourceNotes {
    file: String,
    pub remarks: Vec<String>,
    pub(super) places: RowPlaces,
    /// Of the rows that are held back.
    pub(super) header: Vec<u8>,
    held_back: Vec<(Vec<u8>, RowError)>,
}

/// Where the lines of the text are in the file. The thread that writes the text shares it.
#[derive(Clone, Default)]
pub struct RowPlaces(Arc<Mutex<VecDeque<Anchor>>>);

/// A row of the file. Each line behind it is the next row.
struct Anchor {
    lines: Range<u64>,
    sheet: Option<Arc<str>>,
    row: u64,
}

impl SourceNotes {
    pub(super) fn new(file: &str) -> Self {
        let (header, held_back) = Default::default();
        Self { file: file.to_owned(), remarks: Vec::new(), places: RowPlaces::default(), header, held_back }
    }

    pub(super) fn hold_back(&mut self, row: Vec<u8>, error: RowError) -> Result<(), String> {
        self.held_back.push((row, error));
        match self.held_back.len() > MOST_HELD_BACK {
            true => Err(self.faults(&format!("more than {}", grouped(MOST_HELD_BACK as u64)))),
            false => Ok(()),
        }
    }

    fn faults(&self, count: &str) -> String {
        format!("{}\nrows with such cells: {count}", self.held_back[0].1.message)
    }

    /// Tells what was left out. Fails if rows were held back, unless the user has a place for them.
    pub fn tell(&self, skips_bad: bool) -> Result<(), CommandFailure> {
        self.remarks.iter().for_each(|remark| eprintln!("{}", visible(remark)));
        if self.held_back.is_empty() || skips_bad {
            return Ok(());
        }
        let faults = self.faults(&grouped(self.held_back.len() as u64));
        let remedy = "nothing was sent; to load the others, use --skip-bad FILE";
        Err(CommandFailure::failed(format!("{}: {faults}; {remedy}", self.file)))
    }

    pub fn reject_into(&self, mut rejects: Rejects) -> Result<Rejects, CommandFailure> {
        self.held_back.iter().try_for_each(|(row, error)| rejects.write(&self.header, row, error))?;
        Ok(rejects)
    }

    /// The file and the place in it, for a line of the text.
    pub fn place(&self, line: u64) -> String {
        let anchors = self.places.0.lock().expect("no holder panics");
        let before = anchors.partition_point(|anchor| anchor.lines.start <= line);
        let Some(anchor) = before.checked_sub(1).map(|at| &anchors[at]) else { return format!("{}:{line}", self.file) };
        let sheet = anchor.sheet.as_ref().map(|sheet| format!(", sheet '{sheet}'")).unwrap_or_default();
        format!("{}{sheet}, row {}", self.file, anchor.row_of(line))
    }
}

impl Anchor {
    fn row_of(&self, line: u64) -> u64 {
        self.row + (line + 1).saturating_sub(self.lines.end)
    }
}

impl RowPlaces {
    /// A row of the file has these lines.
    pub(super) fn add(&self, lines: Range<u64>, sheet: Option<&Arc<str>>, row: u64) {
        let mut anchors = self.0.lock().expect("no holder panics");
        let follows = |last: &Anchor| last.sheet.as_ref() == sheet && last.row_of(lines.start) == row;
        if lines.end == lines.start + 1 && anchors.back().is_some_and(follows) {
            return;
        }
        if anchors.len() == MOST_ANCHORS {
            anchors.pop_front();
        }
        anchors.push_back(Anchor { lines, sheet: sheet.cloned(), row });
    }
}
