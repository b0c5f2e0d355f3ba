//! As of when the rows of a load are. In a table whose rows replace one another, an old file does not undo newer changes.
//!
//! Invariant: a row further down in a file is the later one, however its requests overtake each other. Of two loads as of the same time,
//! the one that began later wins.

use std::cell::Cell;

use chrono::{DateTime, SecondsFormat};
use holdfast_gate::parse::timestamp::DayCache;
use holdfast_gate::serve::warnings::AS_OF_UNUSED;
use holdfast_model::arrival::Arrival;
use holdfast_model::schema::Table;
use holdfast_runtime::clock::Clock;

use super::cut::Cut;
use super::failure::CommandFailure;

const NS_OF_MS: i64 = 1_000_000;
/// The clock of a file server may be so far ahead.
const CLOCK_SLACK_NS: i64 = 2_000 * NS_OF_MS;

pub enum AsOf {
    /// The table adds all rows up.
    Unneeded,
    /// Of all rows of the file.
    File(Arrival),
    /// A stream's rows are as of when they are read. Of the next ones, at least.
    Live(Cell<Arrival>),
}

impl AsOf {
    /// `told`: what the user says; else it is `changed_ns`, when the file was last changed. `began_ms`: when the load began.
    pub fn find(
        told: Option<&str>,
        (changed_ns, began_ms): (Option<Arrival>, i64),
        table: &Table,
    ) -> Result<Self, CommandFailure> {
        if table.upsert_fingerprint.is_none() {
            told.into_iter().for_each(|_| eprintln!("{AS_OF_UNUSED}"));
            return Ok(Self::Unneeded);
        }
        // The end of that millisecond: what came within it is not later.
        let now = began_ms.saturating_mul(NS_OF_MS) + NS_OF_MS - 1;
        if let Some(told) = told {
            if told == "now" {
                return Ok(Self::File(now));
            }
            let micros = DayCache::new(table.zone).timestamp(told.as_bytes());
            let micros = micros.map_err(|error| CommandFailure::failed(format!("--as-of '{told}': {error}")))?;
            return Ok(Self::File(micros.saturating_mul(1_000)));
        }
        if changed_ns.is_some_and(|changed| changed > now + CLOCK_SLACK_NS) {
            eprintln!(
                "the file's modification time is in the future, so its rows count as of now; --as-of TIME says when they are from"
            );
        }
        Ok(changed_ns.map_or_else(|| Self::Live(Cell::new(0)), |changed| Self::File(changed.min(now))))
    }

    /// The end of a sentence about loading more rows of the same time.
    pub fn flag(&self) -> String {
        let as_of = match self {
            Self::Unneeded => return String::new(),
            Self::File(as_of) => *as_of,
            Self::Live(next) => next.get(),
        };
        let as_of = DateTime::from_timestamp_nanos(as_of).to_rfc3339_opts(SecondsFormat::Micros, true);
        format!(". Add --as-of {as_of} then, so that they undo no later change")
    }

    /// The parameters of the next request.
    pub fn parameters(&self, cut: &Cut, began_ms: i64) -> Option<String> {
        let (first, line) = match self {
            Self::Unneeded => return None,
            Self::File(as_of) => (*as_of, cut.first_line() as i64),
            Self::Live(next) => {
                let first = next.get().max(Clock::System.now_ms().saturating_mul(NS_OF_MS));
                next.set(first.saturating_add(cut.rows as i64));
                (first, 0)
            }
        };
        // Servers of earlier releases know no lines, and order the requests by this time alone.
        let as_of = DateTime::from_timestamp_nanos(first.max(1).saturating_add(line));
        Some(format!("as_of={}&load={began_ms}&line={line}", as_of.to_rfc3339_opts(SecondsFormat::Nanos, true)))
    }
}
