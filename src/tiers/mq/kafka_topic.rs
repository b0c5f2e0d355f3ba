//! Finds, creates and checks Kafka's topic.
//!
//! Invariant: a topic is refused, with what to change, if it has another number of partitions, a retention below one
//! day, compaction, or a limit that is too small for batches. holdfast never changes an existing topic.

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use futures::executor::block_on;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_runtime::clock::instant;
use rdkafka::ClientContext;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::{Client, DefaultClientContext};
use rdkafka::config::FromClientConfig;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use tracing::info;

use super::kafka_connection::connection_failure;
use super::kafka_error::{KafkaMqError, error_text};
use super::kafka_settings::Settings;
use crate::replicas::Replicas;

const DAY_MS: i64 = 86_400_000;
/// The pause between two checks whether a new topic is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The topic's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TopicMetadata {
    Missing,
    Exists {
        partitions: usize,
        /// Partitions without a leader, which can be neither read nor written.
        leaderless: usize,
        /// The lowest replication factor of any partition.
        replicas: usize,
    },
}

pub fn find<C: ClientContext>(
    client: &Client<C>,
    settings: &Settings,
    patience: Duration,
) -> KafkaResult<TopicMetadata> {
    let metadata = client.fetch_metadata(Some(&settings.topic), patience)?;
    let Some(topic) = metadata.topics().iter().find(|topic| topic.name() == settings.topic) else {
        return Ok(TopicMetadata::Missing);
    };
    match topic.error().map(RDKafkaErrorCode::from) {
        Some(RDKafkaErrorCode::UnknownTopicOrPartition | RDKafkaErrorCode::UnknownTopic) => {
            return Ok(TopicMetadata::Missing);
        }
        Some(RDKafkaErrorCode::LeaderNotAvailable) | None => {}
        Some(code) => return Err(KafkaError::MetadataFetch(code)),
    }
    let partitions = topic.partitions();
    Ok(TopicMetadata::Exists {
        partitions: partitions.len(),
        leaderless: partitions.iter().filter(|partition| partition.leader() < 0).count(),
        replicas: partitions.iter().map(|partition| partition.replicas().len()).min().unwrap_or(0),
    })
}

/// Creates the topic, or checks the existing one. Returns recommendations. Blocks.
pub fn ensure(settings: &Settings, partitions: u16, folder: &Path) -> Result<Vec<String>, KafkaMqError> {
    let admin = admin(settings, folder)?;
    let found = find(admin.inner(), settings, settings.deadline.duration());
    if found.is_err()
        && settings.security.is_some()
        && let Some(reason) = connection_failure(&settings.client(folder)?)
    {
        return Err(KafkaMqError::SecureConnection { reason });
    }
    match found.map_err(|error| unreachable(settings, &error))? {
        TopicMetadata::Missing => create(&admin, settings, partitions).map(|()| Vec::new()),
        TopicMetadata::Exists { partitions: found, replicas: copies, .. } => {
            check_partitions(settings, partitions, found)?;
            let mut advice = check_configuration(&admin, settings)?;
            let (topic, wanted) = (&settings.topic, replication(&admin, settings)?);
            if copies < usize::from(wanted) {
                advice.push(format!(
                    "the topic '{topic}' has a lower replication factor ({copies}) than [tiers.mq] replication ({wanted}); raise \
                     it with kafka-reassign-partitions"
                ));
            }
            Ok(advice)
        }
    }
}

/// Creates the topic, unless it already exists. Blocks.
pub fn create_if_missing(settings: &Settings, partitions: u16, folder: &Path) -> Result<(), KafkaMqError> {
    create(&admin(settings, folder)?, settings, partitions)
}

/// The cluster's id. Asks with a new client, since clients remember the id. Blocks.
pub fn id(settings: &Settings, folder: &Path) -> Option<String> {
    let (admin, deadline) = (admin(settings, folder).ok()?, settings.deadline.duration());
    find(admin.inner(), settings, deadline).ok()?;
    admin.inner().fetch_cluster_id(deadline)
}

/// The in-sync replicas that the weakest partition has beyond those that a write needs. `None`: Kafka does not answer. Blocks.
pub fn replicas(settings: &Settings, folder: &Path) -> Option<Replicas> {
    let admin = admin(settings, folder).ok()?;
    let metadata = admin.inner().fetch_metadata(Some(&settings.topic), settings.deadline.duration()).ok()?;
    let partitions = metadata.topics().iter().flat_map(|topic| topic.partitions());
    let in_sync = partitions.map(|partition| partition.isr().len() as u32).min()?;
    let resource = ResourceSpecifier::Topic(&settings.topic);
    let described = block_on(admin.describe_configs([&resource], &options(settings))).ok()?.pop()?;
    let needed = described.ok().and_then(|it| it.get("min.insync.replicas")?.value.as_ref()?.parse::<u32>().ok());
    Some(match needed {
        _ if in_sync <= 1 => Replicas::Spare(0),
        Some(needed) => Replicas::Spare(in_sync.saturating_sub(needed.max(1))),
        None => Replicas::Hidden("Kafka does not name the topic's min.insync.replicas; allow DescribeConfigs"),
    })
}

pub(super) fn admin(settings: &Settings, folder: &Path) -> Result<AdminClient<DefaultClientContext>, KafkaMqError> {
    AdminClient::from_config(&settings.client(folder)?).map_err(KafkaMqError::Client)
}

pub(super) fn options(settings: &Settings) -> AdminOptions {
    let deadline = Some(settings.deadline.duration());
    AdminOptions::new().request_timeout(deadline).operation_timeout(deadline)
}

fn unreachable(settings: &Settings, error: &KafkaError) -> KafkaMqError {
    KafkaMqError::Unreachable { brokers: settings.brokers.join(", "), reason: error_text(error) }
}

fn refused(settings: &Settings, complaint: impl ToString, change: impl ToString) -> KafkaMqError {
    KafkaMqError::Topic { topic: settings.topic.clone(), complaint: complaint.to_string(), change: change.to_string() }
}

fn replication(admin: &AdminClient<DefaultClientContext>, settings: &Settings) -> Result<u16, KafkaMqError> {
    if settings.replication > 0 {
        return Ok(settings.replication);
    }
    let metadata = admin.inner().fetch_metadata(Some(&settings.topic), settings.deadline.duration());
    Ok(metadata.map_err(|error| unreachable(settings, &error))?.brokers().len().clamp(1, 3) as u16)
}

fn create(admin: &AdminClient<DefaultClientContext>, settings: &Settings, partitions: u16) -> Result<(), KafkaMqError> {
    let retention = settings.retention.0.to_string();
    let bytes = settings.batch_bytes.0.to_string();
    let replication = replication(admin, settings)?;
    // With fewer replicas, the loss of one broker would stop all writes.
    let in_sync = if replication >= 3 { "2" } else { "1" };
    let attempt = |limits: &[(&'static str, &str)]| {
        let copies = TopicReplication::Fixed(i32::from(replication));
        let topic = NewTopic::new(&settings.topic, i32::from(partitions), copies)
            .set("cleanup.policy", "delete")
            .set("message.timestamp.type", "CreateTime")
            .set("retention.ms", &retention)
            .set("retention.bytes", "-1")
            .set("compression.type", "producer")
            .set("min.insync.replicas", in_sync);
        let topic = limits.iter().fold(topic, |topic, (key, value)| topic.set(key, value));
        let made = block_on(admin.create_topics([&topic], &options(settings)));
        made.map(|made| made.into_iter().next()).map_err(|error| unreachable(settings, &error))
    };
    let made = attempt(&[("max.message.bytes", &bytes)])?;
    if let Some(Err((_, RDKafkaErrorCode::InvalidConfig | RDKafkaErrorCode::PolicyViolation))) = made
        && let None | Some(Ok(_)) = attempt(&[])?
    {
        // A service that takes no messages of this size. The topic has the service's own limit now, and the check tells it.
        wait_for_leaders(admin, settings, partitions)?;
        return check_configuration(admin, settings).map(drop);
    }
    match made {
        None | Some(Ok(_)) => info!(topic = settings.topic, partitions, "created kafka's topic"),
        Some(Err((_, RDKafkaErrorCode::TopicAlreadyExists))) => {}
        Some(Err((_, code @ RDKafkaErrorCode::InvalidReplicationFactor))) => {
            return Err(too_few_brokers(admin, settings, code));
        }
        Some(Err((_, code))) => {
            let change = "let this user create topics, or create it: see the keys of [tiers.mq]";
            return Err(refused(settings, format!("cannot be created: {code}"), change));
        }
    }
    wait_for_leaders(admin, settings, partitions)
}

/// Tells whether there are too few brokers. Kafka gives no partitions to brokers that have just started or were silent
/// for a while, and returns the same error as if there would never be enough.
fn too_few_brokers(
    admin: &AdminClient<DefaultClientContext>,
    settings: &Settings,
    code: RDKafkaErrorCode,
) -> KafkaMqError {
    let brokers = match admin.inner().fetch_metadata(None, settings.deadline.duration()) {
        Ok(metadata) => metadata.brokers().len(),
        Err(error) => return unreachable(settings, &error),
    };
    if brokers == 0 || brokers >= usize::from(settings.replication) {
        let reason = format!("its brokers do not accept partitions yet: {code}");
        return KafkaMqError::Unreachable { brokers: settings.brokers.join(", "), reason };
    }
    let complaint =
        format!("cannot be created with {} replicas, because there are {brokers} brokers", settings.replication);
    refused(settings, complaint, "lower [tiers.mq] replication, or start more brokers")
}

/// Waits until all partitions have leaders.
fn wait_for_leaders(
    admin: &AdminClient<DefaultClientContext>,
    settings: &Settings,
    partitions: u16,
) -> Result<(), KafkaMqError> {
    let (begun, deadline) = (instant(), settings.deadline.duration());
    loop {
        let found = find(admin.inner(), settings, deadline).map_err(|error| unreachable(settings, &error))?;
        match found {
            TopicMetadata::Exists { partitions: found, leaderless: 0, .. } if found > 0 => {
                return check_partitions(settings, partitions, found);
            }
            _ if begun.elapsed() >= deadline => {
                let reason = "the topic was created, but its partitions have no leaders yet".into();
                return Err(KafkaMqError::Unreachable { brokers: settings.brokers.join(", "), reason });
            }
            _ => std::thread::park_timeout(POLL_INTERVAL),
        }
    }
}

fn check_partitions(settings: &Settings, wanted: u16, found: usize) -> Result<(), KafkaMqError> {
    if found == usize::from(wanted) {
        return Ok(());
    }
    let complaint = format!("has {found} partitions, but [cluster] partitions is {wanted}");
    Err(refused(settings, complaint, "name another [tiers.mq] topic: the number cannot change once there are batches"))
}

fn check_configuration(
    admin: &AdminClient<DefaultClientContext>,
    settings: &Settings,
) -> Result<Vec<String>, KafkaMqError> {
    let resource = ResourceSpecifier::Topic(&settings.topic);
    let described = block_on(admin.describe_configs([&resource], &options(settings)));
    let described = described.map_err(|error| unreachable(settings, &error))?.into_iter().next();
    let entries: HashMap<String, String> = match described {
        Some(Ok(resource)) => {
            resource.entries.into_iter().filter_map(|entry| Some((entry.name, entry.value?))).collect()
        }
        Some(Err(code)) => {
            let change = "let this user describe the topic's configuration (DescribeConfigs)";
            return Err(refused(settings, format!("cannot be checked: {code}"), change));
        }
        None => HashMap::new(),
    };
    let limited = entries.get("retention.bytes").filter(|bytes| *bytes != "-1");
    let advice = limited.map(|bytes| {
        let topic = &settings.topic;
        format!("the topic '{topic}' has retention.bytes={bytes}: Kafka may delete a busy partition's batches within a day; set it to -1")
    });
    match complaint(&entries, settings.batch_bytes) {
        Some((complaint, change)) => Err(refused(settings, complaint, change)),
        None => Ok(advice.into_iter().collect()),
    }
}

/// The first problem of the topic's configuration, and how to solve it.
fn complaint(entries: &HashMap<String, String>, batch_bytes: ByteSize) -> Option<(String, String)> {
    let number = |key: &str| entries.get(key).and_then(|value| value.parse::<i64>().ok());
    let alter = |key: &str, value: &str| format!("kafka-configs.sh --alter --add-config {key}={value}");
    if let Some(policy) = entries.get("cleanup.policy").filter(|policy| *policy != "delete") {
        let change = alter("cleanup.policy", "delete");
        return Some((format!("has cleanup.policy={policy}, which removes single batches from the log"), change));
    }
    if entries.get("compression.type").is_some_and(|codec| codec == "zstd") {
        return Some((
            "has compression.type=zstd, which holdfast cannot read".into(),
            alter("compression.type", "producer"),
        ));
    }
    if let Some(times) = entries.get("message.timestamp.type").filter(|times| *times != "CreateTime") {
        let complaint = format!("has message.timestamp.type={times}, so that new batches look like repeated ones");
        return Some((complaint, alter("message.timestamp.type", "CreateTime")));
    }
    if let Some(kept) = number("retention.ms").filter(|kept| (0..DAY_MS).contains(kept)) {
        let complaint =
            format!("keeps batches for {}, but kv may have to be filled again from a whole day", Millis(kept as u64));
        return Some((complaint, alter("retention.ms", &DAY_MS.to_string())));
    }
    if let Some(most) = number("max.message.bytes").filter(|most| *most < batch_bytes.0 as i64) {
        let complaint =
            format!("takes batches of {most} bytes at most, but [tiers.mq.kafka] batch_bytes is \"{batch_bytes}\"");
        let change = alter("max.message.bytes", &batch_bytes.0.to_string());
        return Some((
            complaint,
            format!(
                "{change}; or, if the service allows no more, set batch_bytes, [gate] request_bytes and [capture] batch_bytes \
                 to \"{}KiB\"",
                most >> 10
            ),
        ));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_would_lose_batches_is_refused_with_the_command_that_helps() {
        let good = [("cleanup.policy", "delete"), ("retention.ms", "86400000"), ("max.message.bytes", "8388608")];
        let complaint_with = |changed: &[(&str, &str)]| {
            let entries = good.iter().chain(changed).map(|(key, value)| (key.to_string(), value.to_string()));
            complaint(&entries.collect(), ByteSize(8 << 20))
        };
        assert_eq!(complaint_with(&[]), None);
        assert_eq!(complaint_with(&[("retention.ms", "-1")]), None, "for ever");
        for (key, value, change) in [
            ("cleanup.policy", "compact", "cleanup.policy=delete"),
            ("cleanup.policy", "compact,delete", "cleanup.policy=delete"),
            ("compression.type", "zstd", "compression.type=producer"),
            ("retention.ms", "3600000", "retention.ms=86400000"),
            ("message.timestamp.type", "LogAppendTime", "message.timestamp.type=CreateTime"),
            ("max.message.bytes", "1048588", "max.message.bytes=8388608"),
        ] {
            let (_, told) = complaint_with(&[(key, value)]).expect("it is refused");
            assert!(told.contains(change), "{told}");
        }
    }
}
