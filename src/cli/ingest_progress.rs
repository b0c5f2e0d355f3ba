//! Says how far a load is: by a bar on a terminal, elsewhere by a line now and then.
//!
//! Invariant: a load that takes long is never silent. Everything goes to stderr.

use std::cell::Cell;
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use holdfast_runtime::clock;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::output;

const BETWEEN_LINES: Duration = Duration::from_secs(5);

pub struct LoadProgress {
    bar: ProgressBar,
    has_bar: bool,
    bytes: Option<u64>,
    sent_bytes: Cell<u64>,
    sent_rows: Cell<u64>,
    last_line: Cell<Instant>,
}

impl LoadProgress {
    pub fn new(bytes: Option<u64>) -> Self {
        let shown = bytes.filter(|_| io::stderr().is_terminal());
        let bar = match shown {
            None => ProgressBar::hidden(),
            Some(bytes) => {
                let bar = ProgressBar::with_draw_target(Some(bytes), ProgressDrawTarget::stderr());
                let template = "{bar:30} {bytes}/{total_bytes} {bytes_per_sec} {eta} left {msg}";
                bar.set_style(ProgressStyle::with_template(template).expect("the template is well-formed"));
                bar
            }
        };
        let (sent_bytes, sent_rows, last_line) = (Cell::new(0), Cell::new(0), Cell::new(clock::instant()));
        Self { bar, has_bar: shown.is_some(), bytes, sent_bytes, sent_rows, last_line }
    }

    /// A request was acknowledged.
    pub fn sent(&self, rows: u64, bytes: u64) {
        self.bar.inc(bytes);
        self.sent_rows.set(self.sent_rows.get() + rows);
        self.sent_bytes.set(self.sent_bytes.get() + bytes);
        self.line("");
    }

    /// A request has to wait, for this reason.
    pub fn waiting(&self, reason: &str) {
        self.bar.set_message(format!("(waiting: {reason})"));
        self.line(&format!("; waiting: {reason}"));
    }

    pub fn going_on(&self) {
        self.bar.set_message("");
    }

    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }

    fn line(&self, more: &str) {
        if self.has_bar || self.last_line.get().elapsed() < BETWEEN_LINES {
            return;
        }
        self.last_line.set(clock::instant());
        let share = self.bytes.filter(|bytes| *bytes > 0).map(|bytes| self.sent_bytes.get() * 100 / bytes);
        let share = share.map(|percent| format!(" ({}%)", percent.min(100))).unwrap_or_default();
        eprintln!("{} rows sent{share}{more}", output::grouped(self.sent_rows.get()));
    }
}
