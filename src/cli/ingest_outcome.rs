//! Adds up what became of the rows of a load. Owners remember that only for a while, so it is asked for as the load goes on.
//!
//! Invariant: numbers are shown only if they are of all rows. Memory does not grow with the file.

use std::collections::VecDeque;

use holdfast_gate::serve::ingest_report::OutcomeReport;
use holdfast_gate::serve::warnings;
use holdfast_model::id::PartitionId;
use holdfast_model::receipt::RowOutcomes;
use holdfast_model::schema::Table;
use holdfast_model::token::{IngestToken, RowPlace};

use super::client::Client;
use super::ingest_wait::MOST_PLACES;
use super::output::grouped;

/// While owners do not answer, so many places are kept.
const MOST_WAITING: usize = 1 << 16;
/// A load waits while so many of its rows are not counted. Everyone's later rows would wait behind them.
const MOST_AHEAD_ROWS: u64 = 600_000;
/// After so many answers in a row that nothing more is counted, a slave seems to be away. The load goes on: mq keeps its rows.
const PATIENCE: u32 = 5;
/// Few enough that slaves still have work when these are counted.
const PLACES_AT_ONCE: usize = MOST_PLACES / 4;

#[derive(Debug, Default)]
pub struct LoadOutcome {
    /// The last rows of batches that were not asked about, the oldest first. Each with its share of its request's rows.
    waiting: VecDeque<(PartitionId, RowPlace, u64)>,
    ahead_rows: u64,
    /// Answers in a row that said that rows are not counted.
    stalls: u32,
    sum: RowOutcomes,
    has_gaps: bool,
}

/// The answer about so many of the oldest places; `None`: the server gave none.
pub struct OutcomeAnswer(usize, Option<OutcomeReport>);

impl LoadOutcome {
    pub fn add(&mut self, token: &str, rows: u64) {
        match IngestToken::from_text(token) {
            Ok(token) if self.waiting.len() < MOST_WAITING => {
                let share = rows / token.places().count().max(1) as u64;
                for (partition, place) in token.places() {
                    self.waiting.push_back((partition, place, share));
                    self.ahead_rows += share;
                }
            }
            _ => self.has_gaps = true,
        }
    }

    /// Is it worth a query before the load has ended?
    pub fn is_due(&self) -> bool {
        self.waiting.len() >= PLACES_AT_ONCE || self.ahead_rows >= MOST_AHEAD_ROWS / 4
    }

    /// Should the next request wait for an answer? Then a query is due.
    pub fn is_far_ahead(&self) -> bool {
        self.ahead_rows >= MOST_AHEAD_ROWS && self.stalls < PATIENCE
    }

    /// Asks about the oldest places. One query at a time.
    pub fn ask<'a>(&self, client: &'a Client, table: &str) -> impl Future<Output = OutcomeAnswer> + use<'a> {
        let places = (self.waiting.len() / 4).clamp(PLACES_AT_ONCE, MOST_PLACES).min(self.waiting.len());
        let mut token = IngestToken::default();
        self.waiting.iter().take(places).for_each(|(partition, place, _)| token.add(*partition, place.clone()));
        let path = format!("/api/v1/ingest/{table}/outcome?after={}&wait=2s", token.to_text());
        async move {
            let report = async { client.send(client.get(&path)).await.ok()?.json().await.ok() };
            OutcomeAnswer(places, report.await)
        }
    }

    /// False: the rows are not counted yet.
    pub fn take(&mut self, OutcomeAnswer(places, report): OutcomeAnswer) -> bool {
        if report.as_ref().is_some_and(|report| !report.counted) {
            self.stalls += 1;
            return false;
        }
        self.stalls = 0;
        self.ahead_rows -= self.waiting.drain(..places).map(|(_, _, rows)| rows).sum::<u64>();
        match report.and_then(|report| report.rows) {
            Some(rows) => self.sum.add(rows),
            None => self.has_gaps = true,
        }
        true
    }

    /// Asks about the rest. Answers have all rows by now.
    pub async fn finish(&mut self, client: &Client, table: &str) {
        while !self.waiting.is_empty() {
            if !self.take(self.ask(client, table).await) {
                self.has_gaps = true;
                break;
            }
        }
    }

    pub fn summary(&self) -> Option<String> {
        let RowOutcomes { new, replaced, removed, unchanged, outdated, .. } = self.sum;
        let removed = if removed > 0 { format!("{} removed, ", grouped(removed)) } else { String::new() };
        let [new, replaced, unchanged, outdated] = [new, replaced, unchanged, outdated].map(grouped);
        let lost = "lost against newer ones";
        (!self.has_gaps).then(|| {
            format!("{new} new, {replaced} replaced others, {removed}{unchanged} changed nothing, {outdated} {lost}\n")
        })
    }

    pub fn warnings(&self, table: &Table) -> Vec<String> {
        let unknown = self.has_gaps.then(|| warnings::OUTCOMES_UNKNOWN.to_owned());
        warnings::of_outcomes(table, &self.sum).into_iter().chain(unknown).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_shown_only_if_they_are_of_all_rows() {
        let (mut outcome, mut token) = (LoadOutcome::default(), IngestToken::default());
        token.add(PartitionId(0), RowPlace::in_request("orders", "a", 7));
        (0..3).for_each(|_| outcome.add(&token.to_text(), 7));
        let answer = |counted, new: Option<u64>| {
            let rows = new.map(|new| RowOutcomes { new, ..RowOutcomes::default() });
            OutcomeAnswer(1, Some(OutcomeReport { counted, rows, warnings: Vec::new() }))
        };
        let answers = [answer(true, Some(7)), answer(false, None), answer(true, Some(1_000))];
        assert_eq!(answers.map(|answer| outcome.take(answer)), [true, false, true]);
        assert!(outcome.summary().is_some_and(|summary| summary.starts_with("1,007 new, 0 replaced")));
        outcome.take(answer(true, None));
        assert_eq!((outcome.summary(), outcome.waiting.len()), (None, 0));
    }

    #[test]
    fn a_load_waits_for_slaves_that_count_and_not_for_those_that_are_away() {
        let (mut outcome, mut token) = (LoadOutcome::default(), IngestToken::default());
        token.add(PartitionId(0), RowPlace::in_request("orders", "a", 7));
        (0..3).for_each(|_| outcome.add(&token.to_text(), MOST_AHEAD_ROWS / 2));
        assert!(outcome.is_due());
        let waits = [false, false, false, false, false, true, true].map(|counted| {
            outcome.take(OutcomeAnswer(1, Some(OutcomeReport { counted, rows: None, warnings: Vec::new() })));
            outcome.is_far_ahead()
        });
        assert_eq!(waits, [true, true, true, true, false, true, false]);
    }
}
