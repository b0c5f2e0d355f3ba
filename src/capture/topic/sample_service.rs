//! Reads the newest messages of a topic, for `doctor` and `init`.
//!
//! Invariant: their number, their size and the wait for them are bounded.

use std::collections::BTreeMap;

use holdfast_runtime::clock::{Clock, instant};

use super::decode::{MessageDecoder, TopicMessage};
use super::fetched::TopicExtent;
use super::kafka::TopicClient;
use super::kafka_settings::TopicSettings;
use super::registry_service::SchemaRegistry;
use crate::settings::Settings;

const MOST_MESSAGES: u64 = 2_000;
const MOST_BYTES: usize = 32 << 20;

pub struct TopicSample {
    pub messages: Vec<TopicMessage>,
    /// It has their schemas.
    pub decoder: MessageDecoder,
    pub(super) extent: TopicExtent,
}

/// All but Kafka's own.
pub async fn topics(url: &str, kafka: &TopicSettings, settings: &Settings) -> Result<Vec<String>, String> {
    let mut topics = TopicClient::new(url, kafka, settings)?.topics().await?;
    topics.retain(|name| !name.starts_with('_'));
    topics.sort();
    Ok(topics)
}

/// The inner error says why this topic cannot be read, though Kafka answers.
pub async fn sample(
    url: &str,
    topic: &str,
    kafka: &TopicSettings,
    settings: &Settings,
) -> Result<Result<TopicSample, String>, String> {
    let client = TopicClient::new(url, kafka, settings)?;
    let extent = match client.extent(topic).await? {
        Ok(extent) => extent,
        Err(reason) => return Ok(Err(reason)),
    };
    let mut unread: BTreeMap<_, _> = extent.offsets.clone().into_iter().filter(|(_, (low, end))| low < end).collect();
    let share = MOST_MESSAGES.div_ceil(unread.len().max(1) as u64);
    let starts =
        unread.iter().map(|(at, (low, end))| (topic.to_owned(), *at, end.saturating_sub(share).max(*low))).collect();
    client.assign(starts).await?;
    let (mut messages, mut bytes, begun) = (Vec::new(), 0, instant());
    while !unread.is_empty() && bytes < MOST_BYTES && begun.elapsed() < settings.answer.duration() {
        let mut fetched = client.fetch().await?;
        if let Some(reason) = fetched.absent {
            return Ok(Err(reason));
        }
        fetched.messages.retain(|it| unread.get(&it.partition).is_some_and(|(_, end)| it.offset < *end));
        unread.retain(|partition, (_, end)| {
            !fetched.reached.iter().any(|(_, at, next)| at == partition && *next >= *end)
        });
        bytes += fetched.messages.iter().flat_map(|it| it.key.iter().chain(&it.value)).map(Vec::len).sum::<usize>();
        messages.extend(fetched.messages);
    }
    let mut decoder = MessageDecoder::default();
    if let Some(registry) = SchemaRegistry::new(kafka, settings)? {
        for message in &messages {
            registry.supply(&mut decoder, message, Clock::System.now_ms()).await?;
        }
    }
    Ok(Ok(TopicSample { messages, decoder, extent }))
}
