//! Looks at the heartbeats of the connectors that fill a table's topics.
//!
//! Invariant: heartbeats that cannot be read never stop a table. They are read again before they count as overdue.

use std::collections::{BTreeMap, BTreeSet};

use super::decode::MessageFormat;
use super::heartbeats::{SAMPLED_HEARTBEATS, has_stopped, heartbeat_topic, overdue_ms};
use super::kafka::TopicClient;
use super::progress::TableProgress;

/// Between looks for heartbeats that are not sent so far.
const SEARCH_EVERY_MS: i64 = 60_000;

#[derive(Default)]
struct WatchedConnector {
    /// Those that it fills.
    topics: Vec<String>,
    /// `None`: it sends no heartbeats. Like the next, Unix milliseconds.
    overdue_ms: Option<i64>,
    next_look_ms: i64,
}

pub struct StoppedConnector {
    pub heartbeat_topic: String,
    /// Unix milliseconds.
    pub since_ms: i64,
}

/// By the topic of their heartbeats.
pub struct ConnectorWatch(BTreeMap<String, WatchedConnector>);

impl ConnectorWatch {
    pub fn new(format: MessageFormat, topics: &BTreeSet<String>) -> Self {
        let mut connectors = BTreeMap::<String, WatchedConnector>::new();
        for topic in topics.iter().filter(|_| format == MessageFormat::Debezium) {
            if let Some(heartbeats) = heartbeat_topic(topic) {
                connectors.entry(heartbeats).or_default().topics.push(topic.clone());
            }
        }
        Self(connectors)
    }

    /// `pause_ms`: between looks at heartbeats that are overdue.
    pub async fn look(&mut self, client: &TopicClient, now_ms: i64, pause_ms: i64) {
        for (name, connector) in self.0.iter_mut().filter(|(_, connector)| now_ms >= connector.next_look_ms) {
            // The table's own topics report brokers that do not answer.
            if let Ok(sent_ms) = newest_times(client, name).await {
                connector.overdue_ms = overdue_ms(sent_ms);
            }
            let latest_ms = now_ms + SEARCH_EVERY_MS;
            connector.next_look_ms = match connector.overdue_ms {
                Some(overdue_ms) if overdue_ms > now_ms => overdue_ms.min(latest_ms),
                Some(_) => now_ms + pause_ms,
                None => latest_ms,
            };
        }
    }

    /// The one that has been silent for longest. `at_ms`: the time of a look.
    pub fn stopped(&self, progress: &TableProgress, at_ms: i64) -> Option<StoppedConnector> {
        let stopped = |(name, connector): (&String, &WatchedConnector)| {
            let topics = connector.topics.iter().filter_map(|topic| progress.topics.get(topic));
            let last_change_ms = topics.flat_map(|topic| topic.lanes.values()).map(|lane| lane.highest_ms).max();
            let since_ms = connector.overdue_ms.filter(|it| has_stopped(*it, last_change_ms.unwrap_or(0), at_ms))?;
            Some(StoppedConnector { heartbeat_topic: name.clone(), since_ms })
        };
        self.0.iter().filter_map(stopped).min_by_key(|connector| connector.since_ms)
    }
}

/// There are none if the topic is missing, or the user may not read it.
async fn newest_times(client: &TopicClient, topic: &str) -> Result<Vec<i64>, String> {
    let Ok(extent) = client.extent(topic).await? else { return Ok(Vec::new()) };
    let mut times = Vec::new();
    for (partition, (low, end)) in extent.offsets.into_iter().filter(|(_, (low, end))| low < end) {
        let first = end.saturating_sub(SAMPLED_HEARTBEATS as u64).max(low);
        let messages = client.messages_from(topic, partition, first, (end - first) as usize).await?;
        times.extend(messages.iter().map(|message| message.at_ms));
    }
    Ok(times)
}
