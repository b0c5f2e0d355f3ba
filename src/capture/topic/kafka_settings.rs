//! `[source.kafka]`, and what a table from a topic cannot have.
//!
//! Invariant: a setting that would have no effect is refused.

use std::collections::BTreeMap;
use std::path::PathBuf;

use holdfast_model::schema::{Column, Table};
use holdfast_model::zone::Tz;
use holdfast_runtime::secret::Secret;
use holdfast_tiers::mq::kafka_settings::{Security, is_broker};
use reqwest::Url;
use serde::{Deserialize, Serialize};

use super::decode::MessageFormat;
use super::decode::field::ValueUnit;
use super::entry::TopicEntry;
use super::keyed_rows::RowRules;
use crate::rows::captured_table::CapturedTable;
use crate::source_settings::SourceSettings;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicSettings {
    pub format: MessageFormat,
    /// By `table.column`: what its values mean, where messages do not say it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub units: BTreeMap<String, ValueUnit>,
    /// Messages may lack their old rows, so each row's merchant is remembered.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_owners: bool,
    /// The schema registry of Avro messages: `https://user@host:8081`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry_password: Option<Secret>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security: Option<Security>,
    /// Where relative file names start.
    #[serde(skip)]
    pub folder: PathBuf,
}

/// The key at fault, and the reason.
type Complaint = (&'static str, String);

pub fn brokers(url: &str) -> Result<Vec<String>, String> {
    let all = url.strip_prefix("kafka://").filter(|all| !all.contains('@') && all.split(',').all(is_broker));
    let form = "write it as kafka://host:9092, more brokers with commas; a user belongs in [source.kafka] security";
    Ok(all.ok_or(form)?.split(',').map(str::to_owned).collect())
}

impl TopicSettings {
    pub(super) fn rules(&self, source: &SourceSettings, captured: &CapturedTable) -> RowRules {
        let table = captured.table.clone();
        let unit = |column| self.units.iter().find(|(key, _)| names(key, &table, column)).map(|(_, unit)| *unit);
        let zone = source.datetime_zone.as_ref().and_then(|zone| zone.parse::<Tz>().ok()).unwrap_or(table.zone);
        // Otherwise a row's key says where it is.
        let keeps_owners = self.keep_owners && !table.key.is_empty() && !table.key.contains(&table.partition_by);
        RowRules { format: self.format, units: table.columns.iter().map(unit).collect(), zone, keeps_owners, table }
    }

    pub fn check(&self, source: &SourceSettings, tables: &[CapturedTable]) -> Result<(), Complaint> {
        brokers(&source.url).map_err(|reason| ("url", reason))?;
        let of_databases =
            [("password", source.password.is_some()), ("tls", source.tls), ("tls_roots", source.tls_roots.is_some())];
        if let Some((key, _)) = of_databases.into_iter().find(|(_, is_set)| *is_set) {
            return Err((key, "it is for databases; Kafka's TLS and password are in [source.kafka] security".into()));
        }
        self.registry_url().map_err(|reason| ("kafka", reason))?;
        for captured in tables {
            let (table, name) = (&captured.table, &captured.table.present_name);
            let entries = TopicEntry::all_of(captured).map_err(|reason| ("tables", reason))?;
            if let Some(reason) = self.refusal(table, &entries) {
                return Err(("tables", format!("'{name}' is read from a topic, so {reason}")));
            }
            let mut units = table.columns.iter().zip(self.rules(source, captured).units);
            if let Some((column, _)) = units.find(|(column, unit)| unit.is_some_and(|it| !it.fits(column.kind))) {
                return Err(("kafka", format!("units: that of '{name}.{}' is not for a {}", column.name, column.kind)));
            }
        }
        Ok(())
    }

    /// No error, since a node's file may be ahead of the cluster's definitions.
    pub fn unused_units<'a>(&'a self, tables: &'a [CapturedTable]) -> impl Iterator<Item = &'a String> {
        let has = |table: &Table, key| table.columns.iter().any(|column| names(key, table, column));
        self.units.keys().filter(move |&key| !tables.iter().any(|it| has(&it.table, key.as_str())))
    }

    pub fn registry_url(&self) -> Result<Option<Url>, String> {
        let is_plain = |url: &Url| matches!(url.scheme(), "http" | "https") && url.password().is_none();
        match self.registry.as_ref().map(|text| Url::parse(text).ok().filter(is_plain)) {
            Some(None) => Err("registry: write it as https://user@host:8081, and set registry_password".into()),
            Some(_) if self.format != MessageFormat::Debezium => Err("registry: it is for Debezium's Avro".into()),
            url => Ok(url.flatten()),
        }
    }

    fn refusal(&self, table: &Table, entries: &[TopicEntry]) -> Option<&'static str> {
        let is_plain = self.format == MessageFormat::Json;
        let is_shared = matches!(self.format, MessageFormat::Canal | MessageFormat::Maxwell);
        let refusals = [
            (table.inherits(), "it cannot have inherited columns: topics share no order. Join the tables in a view"),
            (table.filter.is_some(), "it cannot have `where`; put the condition into its metrics"),
            (table.history.outlives_source(), "it cannot have archived_after_days or captured_from"),
            (table.source_column().is_some(), "it cannot have \"@source\"; name its topics in one source, with `into`"),
            (!is_plain && table.key.is_empty(), "it needs its primary key as `key`: connectors repeat messages"),
            (!is_plain && table.version.is_some(), "it cannot have `version`: the order of messages decides"),
            (self.keep_owners && table.version.is_some(), "with keep_owners it cannot have `version`"),
            (is_shared && entries.iter().any(|it| it.tables.is_none()), "name it as topic/database.table"),
            (is_plain && entries.iter().any(|it| it.tables.is_some()), "name only that: plain JSON has no tables"),
        ];
        refusals.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}

fn names(key: &str, table: &Table, column: &Column) -> bool {
    key.split_once('.').is_some_and(|(of, name)| table.is_named(of) && column.names().any(|known| known == name))
}
