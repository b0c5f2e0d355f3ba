//! The configuration: merges its layers, checks that the values fit together, and builds the catalog of tables and
//! metrics.
//!
//! Invariant: every default is in `cluster.toml` or `tuning.toml`, and only `budget` changes one. `Loaded` holds only a
//! configuration that was checked.

pub mod address;
mod alerts;
mod budget;
mod dashboards;
mod error;
mod http;
mod layers;
mod mysql;
mod tiers;
mod views;
pub mod zone_files;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use holdfast_capture::source_settings::{SourceSettings, captured_tables};
use holdfast_model::alert::AlertConfig;
use holdfast_model::catalog::{Catalog, CatalogError};
use holdfast_model::dashboard::DashboardConfig;
use holdfast_model::definition_set::{DefinitionSet, SourceSelection};
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::measure::{DimensionConfig, MeasureConfig};
use holdfast_model::metric::{MetricConfig, MetricError};
use holdfast_model::money::Money;
use holdfast_model::nesting;
use holdfast_model::schema::{SchemaError, TableConfig};
use holdfast_model::units::{ByteSize, Millis};
use holdfast_model::view::View;
use holdfast_model::window::Calendar;
use holdfast_net::wire::handshake::{MAX_NAME_BYTES, is_valid_name};
use holdfast_query::memory_pool::PoolLimits;
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::linux_memory;
pub use holdfast_runtime::secret::{Secret, SecretError};
use holdfast_tiers::guard::breaker;
use holdfast_tiers::remote::server;
use serde::{Deserialize, Serialize};

pub use self::http::{HttpSettings, HttpTlsFiles, JwtSettings, TokenSettings};
pub use self::mysql::MysqlPortSettings;
pub use self::tiers::{CacheTier, HotTier, KvTier, MqTier, TierKind, TierSettings};
pub use address::HostPort;
pub use error::{ConfigError, ValueOrigin};
pub use layers::{ConfigFile, Layers, Override};

use error::{Path as KeyPath, PathStep, path};
use layers::ValuePosition;

/// The whole configuration. Each section is a type of the folder that uses it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub cluster: ClusterSettings,
    pub node: NodeSettings,
    pub net: holdfast_net::settings::Settings,
    pub tiers: TierSettings,
    pub http: HttpSettings,
    pub mysql: MysqlPortSettings,
    pub gate: holdfast_gate::settings::Settings,
    pub slave: holdfast_slave::settings::Settings,
    pub query: holdfast_query::settings::Settings,
    pub master: holdfast_master::settings::Settings,
    pub store: server::settings::Settings,
    pub breaker: breaker::Settings,
    pub alerts: holdfast_master::alerts::webhook_service::AlertSettings,
    pub capture: holdfast_capture::settings::Settings,
    /// Databases whose changes are captured.
    #[serde(rename = "source", default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<SourceSettings>,
    #[serde(rename = "table")]
    pub tables: Vec<TableConfig>,
    #[serde(rename = "metric")]
    pub metrics: Vec<MetricConfig>,
    #[serde(rename = "alert", default, skip_serializing_if = "Vec::is_empty")]
    pub alert_rules: Vec<AlertConfig>,
    #[serde(rename = "view", default, skip_serializing_if = "Vec::is_empty")]
    pub views: Vec<View>,
    #[serde(default, skip_serializing_if = "Money::is_default")]
    pub money: Money,
    #[serde(rename = "measure", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub measures: BTreeMap<String, MeasureConfig>,
    #[serde(rename = "dimension", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dimensions: BTreeMap<String, DimensionConfig>,
    #[serde(rename = "dashboard", default, skip_serializing_if = "Vec::is_empty")]
    pub dashboards: Vec<DashboardConfig>,
    /// As in `DefinitionSet`. No file has them.
    #[serde(skip)]
    pub answering: Vec<MetricConfig>,
    /// Those of the maintained views. No file has them.
    #[serde(skip)]
    pub view_tables: Vec<TableConfig>,
    /// Sources with `dropped = true`, which are not in `sources`.
    #[serde(skip)]
    pub dropped_sources: Vec<SourceSettings>,
    /// Where it was read from.
    #[serde(skip)]
    pub layers: Option<Layers>,
}

impl Config {
    pub fn definitions(&self) -> DefinitionSet {
        let dropped =
            |name: &String| SourceSelection { name: name.clone(), tables: Vec::new(), into: None, dropped: true };
        let sources = self
            .sources
            .iter()
            .map(SourceSettings::selection)
            .chain(self.dropped_sources.iter().map(|source| dropped(&source.name)))
            .collect();
        DefinitionSet {
            tables: [&self.tables[..], &self.view_tables].concat(),
            metrics: self.metrics.clone(),
            sources,
            answering: self.answering.clone(),
            alerts: self.alert_rules.clone(),
            views: self.views.clone(),
            money: self.money.clone(),
            measures: self.measures.clone(),
            dimensions: self.dimensions.clone(),
            dashboards: self.dashboards.clone(),
        }
    }

    /// `[slave] results_memory`, also where a file sets it to 0. 0: no limit.
    pub fn results_memory(&self) -> ByteSize {
        match self.slave.results_memory {
            ByteSize(0) => budget::results_share(self.node.memory),
            set => set,
        }
    }

    /// Queries beside the first leave room for rows on their way. `None`: there is no budget.
    pub fn query_pool(&self) -> Option<PoolLimits> {
        let budget = self.node.memory.bytes();
        let for_rows = [self.gate.ingest_memory, self.gate.push_memory, self.slave.kv_read_memory];
        let for_rows = for_rows.into_iter().map(ByteSize::bytes).fold(0, usize::saturating_add);
        let all = toml::Table::try_from(self).unwrap_or_default();
        let holds = budget::MemoryBudget::of(&all, None)?.has_room_for(&all);
        Some(PoolLimits { shared_bytes: budget - for_rows.min(budget / 4), most_bytes: holds.then_some(budget) })
    }

    /// Do the rows of this table come from a database?
    pub fn captures(&self, table: &str) -> bool {
        self.sources.iter().any(|source| source.captures(table))
    }
}

/// `[cluster]`: all nodes must have the same.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterSettings {
    pub name: String,
    pub partitions: u16,
    /// IANA name.
    pub timezone: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<Secret>,
    /// Other nodes may prove this one instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accepted_secret: Option<Secret>,
    pub masters: Vec<HostPort>,
    /// `None`: it rises by itself after an upgrade.
    #[serde(default, deserialize_with = "known_version", skip_serializing_if = "Option::is_none")]
    pub version: Option<ClusterVersion>,
}

fn known_version<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<ClusterVersion>, D::Error> {
    // An environment variable gives a text, since the key has no default.
    let value = toml::Value::deserialize(deserializer)?;
    let version = value.as_str().map_or_else(|| value.to_string(), str::to_owned).parse().map(ClusterVersion);
    let known = ClusterVersion::POSITIONAL..=ClusterVersion::NEWEST;
    let reason = || format!("this release has the cluster versions {} to {}, not {value}", known.start(), known.end());
    version.ok().filter(|it| known.contains(it)).map(Some).ok_or_else(|| serde::de::Error::custom(reason()))
}

impl ClusterSettings {
    /// The keys and values that two nodes compare when they connect. Without the secret, which both have proved by
    /// then, and without the masters and the version, which may change while nodes run.
    pub fn agreed(&self) -> Vec<(String, String)> {
        let table = toml::Table::try_from(self).expect("plain values are TOML");
        table
            .into_iter()
            .filter(|(key, _)| !["secret", "accepted_secret", "masters", "version"].contains(&key.as_str()))
            .map(|(key, value)| (format!("[cluster] {key}"), value.to_string()))
            .collect()
    }
}

/// `[node]`: one process.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSettings {
    /// Where other nodes reach this one.
    #[serde(deserialize_with = "address::deserialize_listening")]
    pub listen: SocketAddr,
    /// What the limits on memory follow from. 0: none is set, and the machine's memory is unknown.
    pub memory: ByteSize,
    /// Share of the work, relative to other nodes.
    pub weight: u32,
    /// For partitions to write their state at shutdown.
    pub stop_timeout: Millis,
    /// Without progress for so long, a thread or a store hangs.
    pub hang_timeout: Millis,
    /// Pauses before a crashed gate starts again.
    pub restart: Backoff,
}

/// A checked configuration with its catalog.
#[derive(Debug, Clone)]
pub struct Loaded {
    pub config: Config,
    pub catalog: Catalog,
    /// Relative paths of secrets start in this folder.
    pub folder: PathBuf,
}

impl Loaded {
    /// Merges the defaults, `file`, this process's `HOLDFAST_SECTION__KEY` variables and `overrides`; later layers win.
    pub fn from_process(file: Option<&Path>, overrides: Vec<Override>) -> Result<Self, ConfigError> {
        let source = file.map(ConfigFile::read).transpose()?;
        Self::new(Layers::new(source, std::env::vars_os()).with(overrides).on_machine(linux_memory::usable_bytes()))
    }

    pub fn new(layers: Layers) -> Result<Self, ConfigError> {
        let merged = layers.merge()?;
        let mut config: Config = serde_path_to_error::deserialize(toml::Value::Table(merged)).map_err(|error| {
            let mistake = Mistake::new(KeyPath::from(error.path()), error.inner().message());
            layers.locate(&mistake.path, &mistake.reason, None)
        })?;
        let catalog =
            check(&mut config).map_err(|mistake| layers.locate(&mistake.path, &mistake.reason, mistake.within))?;
        config.dropped_sources = config.sources.extract_if(.., |it| it.dropped).collect();
        let folder = config.layers.insert(layers).folder();
        Ok(Self { config, catalog, folder })
    }

    /// What is accepted, and should be changed. Each says where it is.
    pub fn warnings(&self) -> Vec<ConfigError> {
        let Some(layers) = &self.config.layers else { return Vec::new() };
        dashboards::ambiguities(&self.catalog).iter().map(|it| layers.locate(&it.path, &it.reason, None)).collect()
    }

    /// The same configuration with other tables and metrics. An error names the definition and what is wrong.
    pub fn with_definitions(&self, definitions: DefinitionSet) -> Result<Self, String> {
        let DefinitionSet { tables, metrics, sources, answering, alerts: alert_rules, views, .. } = definitions;
        let DefinitionSet { money, measures, dimensions, dashboards, .. } = definitions;
        let (view_tables, tables) = tables.into_iter().partition(TableConfig::is_of_view);
        let config = Config { tables, view_tables, metrics, answering, alert_rules, views, ..self.config.clone() };
        let mut config = Config { money, measures, dimensions, dashboards, ..config };
        if !sources.is_empty() {
            let (dropped, captured): (Vec<_>, Vec<_>) = sources.into_iter().partition(|it| it.dropped);
            config.dropped_sources = dropped.into_iter().map(|it| SourceSettings::selected(it, &[])).collect();
            config.sources =
                captured.into_iter().map(|it| SourceSettings::selected(it, &self.config.sources)).collect();
        }
        let catalog = check(&mut config).map_err(|mistake| format!("{}: {}", mistake.path, mistake.reason))?;
        Ok(Self { config, catalog, folder: self.folder.clone() })
    }
}

/// An error in the configuration, with its place.
struct Mistake {
    path: KeyPath,
    reason: String,
    /// The position within the text at `path`, for SQL expressions.
    within: Option<ValuePosition>,
}

impl Mistake {
    fn new(path: KeyPath, reason: impl Into<String>) -> Self {
        Self { path, reason: reason.into(), within: None }
    }
}

/// More partitions cost more than they spread.
const MOST_PARTITIONS: u16 = 4096;

/// Also sets the tables of the maintained views.
fn check(config: &mut Config) -> Result<Catalog, Mistake> {
    check_settings(config)?;
    if let Some(table) = config.tables.iter().find(|table| table.is_of_view() || table.unconfirmed) {
        let error = match table.is_of_view() {
            true => SchemaError::new(&table.name, "view_digest", "there is no such key".into()),
            false => SchemaError::new(&table.name, "unconfirmed", views::ONLY_MAINTAINED.into()),
        };
        return Err(definition_mistake(config, CatalogError::Table(error)));
    }
    let is_of_view =
        |metric: &&MetricConfig| config.views.iter().any(|view| view.name.eq_ignore_ascii_case(&metric.table));
    let of_tables = || config.metrics.iter().filter(|metric| !is_of_view(metric)).cloned().collect::<Vec<_>>();
    let planned = views::plan(config, || catalog_of(config, &config.tables, &of_tables()))?;
    config.view_tables.clone_from(&planned.tables);
    let mut catalog = catalog_of(config, &config.definitions().tables, &config.metrics)?;
    views::add(&config.views, planned, &mut catalog)?;
    views::check_zones(&config.metrics, &catalog)?;
    dashboards::add(&mut catalog)?;
    http::check_bound_tokens(&config.http, &catalog)?;
    alerts::check(config, &catalog)?;
    Ok(catalog)
}

fn check_settings(config: &Config) -> Result<(), Mistake> {
    let cluster = &config.cluster;
    let complain = |keys, reason: String| Err(Mistake::new(path(keys), reason));
    if cluster.name.trim().is_empty() {
        return complain(["cluster", "name"], "the cluster needs a name".into());
    }
    if !(1..=MOST_PARTITIONS).contains(&cluster.partitions) {
        return complain(["cluster", "partitions"], format!("between 1 and {MOST_PARTITIONS} partitions are possible"));
    }
    if !matches!(cluster.masters.len(), 1 | 3 | 5) {
        return complain(["cluster", "masters"], "1, 3 or 5 masters are possible".into());
    }
    if (1..budget::LEAST_BUDGET.0).contains(&config.node.memory.0) {
        return complain(["node", "memory"], format!("at least \"{}\" is needed", budget::LEAST_BUDGET));
    }
    if config.http.max_connections == 0 {
        return complain(["http", "max_connections"], "at least one connection is needed".into());
    }
    if !is_valid_name(&cluster.name) {
        return complain(["cluster", "name"], format!("at most {MAX_NAME_BYTES} bytes without control characters"));
    }
    if let Some((key, reason)) = config.net.complaint() {
        return complain(["net", key], reason.into());
    }
    if let Err((key, reason)) = config.master.check() {
        return complain(["master", key], reason.into());
    }
    if let Err((key, reason)) = config.alerts.check() {
        return complain(["alerts", key], reason.into());
    }
    if let Some((tier, key, reason)) = config.tiers.complaint() {
        return Err(Mistake::new(path(["tiers", tier, key]), reason));
    }
    let (mq, taken) = (&config.tiers.mq, config.tiers.mq.kafka.batch_bytes);
    for (section, key, size) in
        [("capture", "batch_bytes", config.capture.batch_bytes), ("gate", "request_bytes", config.gate.request_bytes)]
    {
        // Kafka would refuse such a batch for ever, and so block all later ones.
        if mq.kind == TierKind::Kafka && size > taken {
            return complain([section, key], format!("at most \"{taken}\", which is [tiers.mq.kafka] batch_bytes"));
        }
    }
    let least = 2 * config.gate.keys_remembered;
    if config.slave.remember_requests_most < least {
        // Otherwise a slave that reads old chunks again could count requests twice that only the gates remember.
        let reason = format!("at least {least}, which is twice [gate] keys_remembered");
        return complain(["slave", "remember_requests_most"], reason);
    }
    http::check_access(&config.http)?;
    config.mysql.check(&config.http)
}

/// With sources, and without views.
fn catalog_of(config: &Config, tables: &[TableConfig], metrics: &[MetricConfig]) -> Result<Catalog, Mistake> {
    let cluster = &config.cluster;
    let calendar = Calendar::new(&cluster.timezone)
        .map_err(|error| Mistake::new(path(["cluster", "timezone"]), error.to_string()))?;
    let mut catalog = Catalog::new(tables, metrics, calendar).map_err(|error| definition_mistake(config, error))?;
    catalog.name_database(&cluster.name);
    catalog.collate_by(config.query.collation);
    for earlier in &config.answering {
        catalog.keep_answering(earlier);
    }
    for (index, source) in config.sources.iter().enumerate() {
        add_source(config, index, source, &mut catalog).map_err(|(key, reason)| {
            let mut place = path(["source"]);
            place.0.extend([PathStep::Index(index), PathStep::Key(key.to_owned())]);
            Mistake::new(place, reason)
        })?;
    }
    check_origins(config, &catalog)?;
    catalog.present_with(config.definitions().presentation());
    Ok(catalog)
}

/// Inherited columns need a source or an array.
fn check_origins(config: &Config, catalog: &Catalog) -> Result<(), Mistake> {
    let has_dropped_source = !config.dropped_sources.is_empty() || config.sources.iter().any(|it| it.dropped);
    catalog.tables().iter().try_for_each(|table| {
        nesting::check_source(catalog, table, has_dropped_source).map_err(|reason| {
            let error = SchemaError::new(&table.present_name, "parent", reason.into());
            definition_mistake(config, CatalogError::Table(error))
        })
    })
}

/// The source name of rows sent over HTTP ([`holdfast_model::id::SourceId::push`]).
const PUSHED: &str = "push";

/// Adds a source's tables to the catalog. An error is the wrong key and the reason.
fn add_source(
    config: &Config,
    index: usize,
    source: &SourceSettings,
    catalog: &mut Catalog,
) -> Result<(), (&'static str, String)> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !(1..=MAX_NAME_BYTES).contains(&source.name.len()) || !source.name.chars().all(is_plain) {
        return Err(("name", format!("1 to {MAX_NAME_BYTES} letters, digits, hyphens, dots and underscores")));
    }
    if source.name == PUSHED {
        return Err(("name", format!("'{PUSHED}' is the source of rows sent over HTTP; choose another name")));
    }
    if config.sources[..index].iter().any(|other| other.name == source.name) {
        return Err(("name", format!("two sources are named '{}'", source.name)));
    }
    if source.dropped {
        return Ok(());
    }
    for captured in captured_tables(source, catalog)? {
        let name = captured.table.name.clone();
        if captured.table.is_of_view() {
            return Err(("tables", format!("'{name}' is a maintained view; a source fills only a [[table]]")));
        }
        if let Some(stream) = catalog.stream(&name).filter(|_| captured.table.source_column().is_none()) {
            let column = "server = { type = \"text\", from = \"@source\" }";
            let way_out = format!(
                "Mark that source with dropped = true; or, for shards, give the [[table]] a column such as {column}"
            );
            return Err(("tables", format!("the rows of '{name}' come from {stream} already. {way_out}")));
        }
        if source.kafka.is_some() {
            let own_zone = source.datetime_zone.as_ref().and_then(|zone| zone.parse().ok());
            catalog.mark_as_topic(name.clone(), own_zone.unwrap_or(captured.table.zone));
        }
        catalog.capture(name, format!("{}/{}", source.name, captured.stream()).into());
    }
    Ok(())
}

/// Finds the key of a table or metric that the catalog refuses, and the position in its text.
fn definition_mistake(config: &Config, error: CatalogError) -> Mistake {
    let entry = |list: &str, index: Option<usize>, field: &str| {
        let mut place = path([list]);
        place.0.extend(index.map(PathStep::Index));
        place.0.push(PathStep::Key(field.to_owned()));
        place
    };
    match error {
        // The last one of that name: if two have it, the second is the mistake.
        CatalogError::Table(error) => {
            let index = config.tables.iter().rposition(|table| table.name == error.table);
            let mut place = entry("table", index, error.field);
            place.0.extend(error.column.map(PathStep::Key));
            Mistake::new(place, error.reason)
        }
        CatalogError::Metric { metric, field, error } => {
            let index = config.metrics.iter().rposition(|candidate| candidate.name == metric);
            let mut place = entry("metric", index, field);
            let MetricError::Sql(error) = error else {
                let table = index.map(|index| &config.metrics[index].table).filter(|_| field == "table");
                if let Some(view) = config.views.iter().find(|view| Some(&view.name) == table && !view.maintained) {
                    return Mistake::new(place, format!("'{}' is a plain view; give it maintained = true", view.name));
                }
                return Mistake::new(place, error.to_string());
            };
            let selects = index.map_or(&[][..], |index| &config.metrics[index].select);
            if let Some(item) = selects.iter().position(|item| field == "select" && *item == error.text) {
                place.0.push(PathStep::Index(item));
            }
            let within = Some(ValuePosition { line: error.line, column: error.column });
            Mistake { path: place, reason: error.message, within }
        }
    }
}
