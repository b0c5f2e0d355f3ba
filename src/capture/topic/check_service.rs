//! `doctor` for a Kafka source: reads the newest messages as capture would.
//!
//! Invariant: nothing is published. A table is wrong if its topic is missing, or if none of those messages can be counted.

use holdfast_tiers::join_index::memtable::JoinMemtable;

use super::decode::MessageFormat;
use super::entry::TopicEntry;
use super::fetched::TopicExtent;
use super::kafka::TopicClient;
use super::kafka_settings::TopicSettings;
use super::kept_owners::KeptOwners;
use super::progress::TableProgress;
use super::reader::TopicReader;
use super::sample_service::{TopicSample, sample};
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::rows::captured_table::CapturedTable;
use crate::settings::Settings;
use crate::source_settings::SourceSettings;

const DAY_MS: i64 = 86_400_000;
const DEBEZIUM: &str = "no message shows whether Debezium leaves out truncates, or writes defaults for nulls: set \
    skipped.operations=none, and the converter's replace.null.with.default=false";

/// Does any broker answer?
pub async fn reaches(source: &SourceSettings, kafka: &TopicSettings, settings: &Settings) -> bool {
    let Ok(client) = TopicClient::new(&source.url, kafka, settings) else { return false };
    client.topics().await.is_ok()
}

/// What was read, and advice.
pub async fn check(
    source: &SourceSettings,
    kafka: &TopicSettings,
    tables: &[CapturedTable],
    settings: &Settings,
) -> Result<(String, Vec<String>), WorkError> {
    let wrong = |reason: String, remedy: &str| BlockingError::new(BlockingErrorKind::Server, reason, remedy);
    let (mut changes, mut advice) = (0, Vec::new());
    for captured in tables {
        let name = &captured.table.present_name;
        for entry in TopicEntry::all_of(captured).map_err(WorkError::Failed)? {
            let found = sample(&source.url, &entry.topic, kafka, settings).await.map_err(WorkError::Failed)?;
            let TopicSample { messages, decoder, extent } =
                found.map_err(|reason| wrong(reason, "check `tables`, and that its producer has started"))?;
            advice.extend(of_topic(&entry.topic, &extent, source.snapshot));
            let mut reader = TopicReader::new(kafka.rules(source, captured), vec![entry], TableProgress::default(), 1);
            reader.decoder = decoder;
            let mut owners =
                reader.rules.keeps_owners.then(|| KeptOwners::new(&captured.table, JoinMemtable::default(), true));
            messages.iter().for_each(|message| reader.read(message, owners.as_mut().map(|it| it as _)));
            let remark = match (reader.changes, reader.faults.pop()) {
                (0, Some(fault)) => {
                    return Err(wrong(format!("no recent message of '{name}' can be counted"), &fault).into());
                }
                (0, None) => Some("none of the newest messages is for it; check `tables`".to_owned()),
                (_, Some(fault)) => Some(format!("some messages cannot be counted, such as {fault}")),
                (_, None) => other_key(&reader).or_else(|| reader.absent_column()),
            };
            advice.extend(remark.map(|remark| format!("'{name}': {remark}")));
            changes += reader.changes;
        }
    }
    advice.extend(kafka.unused_units(tables).map(|key| format!("units: '{key}' is no table.column of this source")));
    advice.extend((kafka.format == MessageFormat::Debezium).then(|| DEBEZIUM.to_owned()));
    Ok((format!("Kafka; {changes} recent changes were read"), advice))
}

fn other_key(reader: &TopicReader) -> Option<String> {
    let table = Some(&reader.rules.table).filter(|table| !table.key.is_empty())?;
    let name = reader.key_names.iter().find(|name| table.row_key().all(|at| table.columns[at].fits(name).is_none()))?;
    Some(format!(
        "its `key` lacks '{name}', which the messages' key has; rows that differ only in that replace each other"
    ))
}

fn of_topic(topic: &str, extent: &TopicExtent, needs_start: bool) -> impl Iterator<Item = String> {
    let all = [
        (
            needs_start && extent.cleanup.deletes && extent.offsets.values().any(|(low, _)| *low > 0),
            "has lost its first messages. Unless they were counted already, take a new snapshot, or set snapshot = false",
        ),
        (
            extent.cleanup.compacts_after_ms.is_some_and(|lag_ms| lag_ms < DAY_MS),
            "may be compacted before it is read, and is then counted again. Set min.compaction.lag.ms to a day or more, and \
             allow this user DescribeConfigs",
        ),
    ];
    all.into_iter().filter(|(applies, _)| *applies).map(move |(_, what)| format!("the topic {topic} {what}"))
}
