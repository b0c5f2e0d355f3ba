//! Reaches a Kafka topic for `init`, and writes its `[[source]]`.
//!
//! Invariant: the topic is read with the very settings that are written. No password is among them.

use std::path::Path;

use clap::Args;
use holdfast_capture::settings::Settings;
use holdfast_capture::topic::decode::field::ValueUnit;
use holdfast_capture::topic::entry::TopicEntry;
use holdfast_capture::topic::kafka_settings::{TopicSettings, brokers};
use holdfast_capture::topic::sample_service::{TopicSample, sample, topics};

use super::database::PASSWORD_VARIABLE;
use super::messages::SampledTable;
use super::proposal::{TableProposal, means};
use super::text::{list, setting, string};
use super::{Init, usage};
use crate::failure::{CommandFailure, Exit};
use crate::ingest_file::listed;

const FORM: &str = "write it as kafka://host:9092/topic, or kafka://user@host:9092/topic";

#[derive(Debug, Default, PartialEq, Args)]
pub struct TopicFlags {
    /// What a column's numbers mean, if messages have no schema: s, ms, us, ns, local_ms, local_us, local_ns or days; or local for texts; may be repeated.
    #[arg(long, value_name = "COLUMN=UNIT", value_parser = unit, help_heading = "Topics")]
    unit: Vec<(String, ValueUnit)>,
    /// The schema registry of Avro messages. Its user's password is read from HOLDFAST_REGISTRY_PASSWORD.
    #[arg(long, value_name = "URL", help_heading = "Topics")]
    registry: Option<String>,
    /// How the address's user logs in; password and TLS are given as for databases [default: PLAIN].
    #[arg(long, value_name = "MECHANISM", value_parser = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"], help_heading = "Topics")]
    sasl: Option<String>,
}

fn unit(text: &str) -> Result<(String, ValueUnit), String> {
    let (column, unit) = text.split_once('=').ok_or("write it as paid_at=ms")?;
    Ok((column.to_owned(), serde_json::from_value(unit.into()).map_err(|error| error.to_string())?))
}

impl TopicFlags {
    pub fn units(&self) -> &[(String, ValueUnit)] {
        &self.unit
    }
}

pub struct TopicAccess {
    url: String,
    pub topic: String,
    /// Those of `[source.kafka]` that are needed to read it.
    lines: String,
}

impl TopicAccess {
    /// `address`: without its scheme.
    pub fn new(address: &str, init: &Init) -> Result<Self, CommandFailure> {
        let (user, place) = address.rsplit_once('@').map_or((None, address), |(user, place)| (Some(user), place));
        let (hosts, topic) = place.split_once('/').unwrap_or((place, ""));
        let url = format!("kafka://{hosts}");
        let lacks_user = user.is_none() && (init.topic.sasl.is_some() || init.password_file.is_some());
        if brokers(&url).is_err() || lacks_user || user.is_some_and(|user| user.contains(':')) {
            return Err(usage(format!("the address: {FORM}; the password is read from {PASSWORD_VARIABLE}")));
        }
        let mut lines = security(user, init).unwrap_or_default();
        if let Some(registry) = &init.topic.registry {
            lines += &format!("registry = {}\n", string(registry));
            lines.extend(
                registry.contains('@').then_some("registry_password = { env = \"HOLDFAST_REGISTRY_PASSWORD\" }\n"),
            );
        }
        Ok(Self { url, topic: topic.to_owned(), lines })
    }

    pub async fn sample(&self) -> Result<TopicSample, CommandFailure> {
        let kafka = toml::from_str(&format!("format = \"debezium\"\n{}", self.lines));
        let (kafka, settings): (TopicSettings, _) = (kafka.expect("its values are quoted"), Settings::defaults());
        let unreachable = |reason| CommandFailure::new(Exit::Unreachable, format!("{}: {reason}", self.url));
        let found = match TopicEntry::parse(&self.topic) {
            Ok(TopicEntry { tables: None, .. }) => {
                sample(&self.url, &self.topic, &kafka, &settings).await.map_err(unreachable)?
            }
            _ => Err(format!("the address names no topic: {FORM}")),
        };
        let Err(reason) = found else { return found.map_err(CommandFailure::failed) };
        let all = topics(&self.url, &kafka, &settings).await.map_err(unreachable)?;
        Err(CommandFailure::failed(format!(
            "{reason}. Topics: {}",
            if all.is_empty() { "none".into() } else { listed(&all) }
        )))
    }

    pub fn source(&self, sampled: &SampledTable, table: &TableProposal) -> String {
        let mut entry =
            self.topic.clone() + &sampled.shared_as.as_ref().map(|name| format!("/{name}")).unwrap_or_default();
        if entry.rsplit('.').next() != Some(&table.name) {
            entry += &format!(" as {}", table.name);
        }
        let mut text = "\n[[source]]\n".to_owned();
        text += &setting("name", string("topics"), "Keep it: its offsets are stored under this name.");
        text += &format!("kind = \"kafka\"\nurl = {}\ntables = {}\n", string(&self.url), list(&[entry]));
        text += &format!("\n[source.kafka]\nformat = {}\n{}", serde_json::json!(sampled.format), self.lines);
        for column in &table.columns {
            if let Some((_, unit)) = sampled.units.iter().find(|(name, _)| means(Some(name), &column.from)) {
                text += &format!("units.\"{}.{}\" = {}\n", table.name, column.name, serde_json::json!(unit));
            }
        }
        text
    }
}

fn security(user: Option<&str>, init: &Init) -> Option<String> {
    // The configuration may be written to another folder.
    let file = |file: &Path| string(&std::path::absolute(file).unwrap_or(file.into()).to_string_lossy());
    let protocol = match (user, init.tls) {
        (None, false) => return None,
        (None, true) => "ssl",
        (Some(_), false) => "sasl_plaintext",
        (Some(_), true) => "sasl_ssl",
    };
    let mut lines = format!("security.protocol = \"{protocol}\"\n");
    lines.extend(init.tls_roots.iter().map(|roots| format!("security.authority = {}\n", file(roots))));
    if let Some(user) = user.map(string) {
        let password = init.password_file.as_ref().map(|it| format!("file = {}", file(it)));
        let password = password.unwrap_or(format!("env = \"{PASSWORD_VARIABLE}\""));
        let mechanism = string(init.topic.sasl.as_deref().unwrap_or("PLAIN"));
        lines +=
            &format!("security.login = {{ mechanism = {mechanism}, user = {user}, password = {{ {password} }} }}\n");
    }
    Some(lines)
}
