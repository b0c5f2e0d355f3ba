//! The end of `holdfast ingest`: waits until answers have the rows.
//!
//! Invariant: the rows are accepted already, so however the wait ends, the command has succeeded. It says so if it cannot
//! promise that answers have them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use holdfast_model::id::PartitionId;
use holdfast_model::token::{IngestToken, RowPlace};
use holdfast_runtime::clock;
use serde::Deserialize;

use super::client::Client;
use super::failure::CommandFailure;

/// Where the last requests' rows are. One wait for them is a wait for all of the load, and memory does not grow with the file.
#[derive(Debug, Default)]
pub struct LastRows(BTreeMap<PartitionId, VecDeque<RowPlace>>);

/// Keeps a token short enough for an address.
pub const MOST_PLACES: usize = 512;
/// A longer wait is explained.
const QUIET: Duration = Duration::from_secs(2);
const LONGEST: Duration = Duration::from_secs(30);

#[derive(Debug, Deserialize)]
struct Visible {
    visible: bool,
}

impl LastRows {
    /// Adds an acknowledged request. What was acknowledged before another request was sent is counted before it, so each
    /// partition needs as many as are sent in parallel.
    pub fn add(&mut self, token: &str, parallel: usize) {
        // A server of an earlier release gives no token.
        let Ok(token) = IngestToken::from_text(token) else { return };
        for (partition, place) in token.places() {
            let last = self.0.entry(partition).or_default();
            last.push_back(place);
            if last.len() > parallel {
                last.pop_front();
            }
        }
    }

    fn tokens(&self) -> Vec<String> {
        let places = self.0.iter().flat_map(|(partition, last)| last.iter().map(|place| (*partition, place.clone())));
        let places: Vec<_> = places.collect();
        let token = |places: &[(PartitionId, RowPlace)]| {
            let mut token = IngestToken::default();
            places.iter().for_each(|(partition, place)| token.add(*partition, place.clone()));
            token.to_text()
        };
        places.chunks(MOST_PLACES).map(token).collect()
    }

    /// Waits until answers have the rows of all requests. False: they may not.
    pub async fn wait(&self, client: &Client, table: &str) -> bool {
        let started = clock::instant();
        let mut is_explained = false;
        for token in self.tokens() {
            loop {
                let wait = if is_explained { LONGEST.saturating_sub(started.elapsed()) } else { QUIET };
                match ask(client, table, &token, wait).await {
                    Ok(true) => break,
                    Ok(false) if started.elapsed() < LONGEST => {
                        if !is_explained {
                            eprintln!("the rows are accepted; waiting until answers have them (--no-wait does not)");
                        }
                        is_explained = true;
                    }
                    Ok(false) => {
                        let waited = LONGEST.as_secs();
                        eprintln!(
                            "the rows are accepted, but answers do not have them after {waited} s; `holdfast status` says why"
                        );
                        return false;
                    }
                    Err(failure) => {
                        let reason = failure.message;
                        eprintln!("the rows are accepted; it is not known when answers have them: {reason}");
                        return false;
                    }
                }
            }
        }
        true
    }
}

async fn ask(client: &Client, table: &str, token: &str, wait: Duration) -> Result<bool, CommandFailure> {
    let path = format!("/api/v1/ingest/{table}?after={token}&wait={}ms", wait.as_millis());
    let response = client.send(client.get(&path)).await?;
    let visible: Visible = response.json().await.map_err(|error| client.unreachable(&error))?;
    Ok(visible.visible)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_is_waited_for_by_its_last_requests() {
        let mut last = LastRows::default();
        for request in 0..1_000u32 {
            let mut token = IngestToken::default();
            // The file is sorted, so that most partitions are in the first requests only.
            for partition in (request / 100 * 10..request / 100 * 10 + 10).map(|number| PartitionId(number as u16)) {
                token.add(partition, RowPlace::in_request("orders", &request.to_string(), 7));
            }
            last.add(&token.to_text(), 4);
        }
        last.add("", 4);
        let tokens = last.tokens();
        assert!(tokens.iter().all(|token| token.len() < 8_000), "proxies refuse long addresses");
        let tokens = tokens.iter().map(|token| IngestToken::from_text(token).expect("it is whole"));
        let places: Vec<_> = tokens.flat_map(|token| token.places().collect::<Vec<_>>()).collect();
        let expected =
            |number: u16, request: u32| (PartitionId(number), RowPlace::in_request("orders", &request.to_string(), 7));
        assert_eq!(places.len(), 400);
        for number in 0..100 {
            let end = u32::from(number) / 10 * 100 + 100;
            assert!((end - 4..end).all(|request| places.contains(&expected(number, request))), "partition {number}");
        }
    }
}
