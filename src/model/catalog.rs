//! All tables, metrics and views of a cluster, checked together.
//!
//! Invariant: every metric's table exists; no two tables and no two metrics have the same name, ignoring case.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thiserror::Error;
use xxhash_rust::xxh3::Xxh3;

use super::block::{Day, MetricTableId};
use super::collation::Collation;
use super::dashboard::Presentation;
use super::id::SourceId;
use super::inheritance::Inheritance;
use super::maintained_view::MaintainedView;
use super::metric::{Metric, MetricConfig, MetricError, MetricTable};
use super::money::Money;
use super::row_choice;
use super::schema::{Column, SchemaError, Table, TableConfig, is_plain_name};
use super::table_filter::TableFilter;
use super::view::View;
use super::window::Calendar;
use super::zone::Tz;

/// Which definition is wrong, which of its keys, and why.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CatalogError {
    #[error("[[table]] '{}', {}: {}", .0.table, .0.field, .0.reason)]
    Table(SchemaError),
    #[error("[[metric]] '{metric}', {field}: {error}")]
    Metric {
        metric: String,
        field: &'static str,
        #[source]
        error: MetricError,
    },
}

/// The checked definitions, and the calendar of their windows.
#[derive(Debug, Clone)]
pub struct Catalog {
    /// The name under which SQL tools see all tables: the cluster's.
    database: Arc<str>,
    /// By which queries compare texts.
    collation: Collation,
    calendar: Calendar,
    tables: Vec<Arc<Table>>,
    dropped_tables: Vec<Arc<Table>>,
    metrics: Vec<Arc<Metric>>,
    metric_tables: Vec<Arc<MetricTable>>,
    /// New definitions of metrics. Slaves count them, and nobody sees them until they take the place of those in force.
    staged_tables: Vec<Arc<MetricTable>>,
    /// The rows of each table.
    row_tables: Vec<Arc<MetricTable>>,
    /// Without the maintained ones, which queries read as tables.
    views: Vec<Arc<View>>,
    maintained_views: Vec<Arc<MaintainedView>>,
    /// Generated for measures, and listed nowhere.
    converting_views: Vec<Arc<View>>,
    presentation: Arc<Presentation>,
    /// By captured table, the name of the stream that its changes come in.
    streams: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
    source_names: Vec<Arc<str>>,
    /// The captured tables whose source is a Kafka topic.
    /// Each with the zones of its sources.
    topic_tables: BTreeMap<Arc<str>, BTreeSet<Tz>>,
    fingerprint: u64,
}

/// A row that goes by its own clocks is up to so many days beside its window.
const OWN_CLOCKS_DAYS: Day = 2;

fn find<'a, T>(all: &'a [Arc<T>], name: &str, name_of: impl Fn(&T) -> &str) -> Option<&'a Arc<T>> {
    all.iter().find(|one| name_of(one).eq_ignore_ascii_case(name))
}

impl Catalog {
    pub fn new(tables: &[TableConfig], metrics: &[MetricConfig], calendar: Calendar) -> Result<Self, CatalogError> {
        let mut catalog = Self {
            database: "holdfast".into(),
            collation: Collation::Bytes,
            calendar,
            tables: Vec::new(),
            dropped_tables: Vec::new(),
            metrics: Vec::new(),
            metric_tables: Vec::new(),
            staged_tables: Vec::new(),
            row_tables: Vec::new(),
            views: Vec::new(),
            maintained_views: Vec::new(),
            converting_views: Vec::new(),
            presentation: Arc::default(),
            streams: BTreeMap::new(),
            source_names: Vec::new(),
            topic_tables: BTreeMap::new(),
            fingerprint: 0,
        };
        for config in tables {
            catalog.add_table(config).map_err(CatalogError::Table)?;
        }
        for table in &catalog.tables.clone() {
            let wrong = |reason| SchemaError::new(&table.present_name, "parent", reason);
            let checked = catalog.check_parent(table).and_then(|()| catalog.nest(table));
            checked.map_err(|reason| CatalogError::Table(wrong(reason)))?;
        }
        let choices: Vec<u64> = catalog.tables.iter().map(|table| row_choice::digest(table, &catalog.tables)).collect();
        for (table, choice) in catalog.tables.iter_mut().zip(choices) {
            Arc::make_mut(table).row_choice = choice;
        }
        catalog.row_tables = catalog.tables.iter().map(|table| Arc::new(MetricTable::of_rows(table))).collect();
        for config in metrics {
            let fail = |(field, error)| CatalogError::Metric { metric: config.name.clone(), field, error };
            catalog.add_metric(config).map_err(fail)?;
        }
        catalog.fingerprint = catalog.compute_fingerprint();
        Ok(catalog)
    }

    /// Leaves an earlier definition of a metric in force, and stages the present one. False, and nothing is done, if it cannot be computed
    /// over these tables, or means the same.
    pub fn keep_answering(&mut self, earlier: &MetricConfig) -> bool {
        let place = self.metrics.iter().position(|metric| *metric.name == earlier.name);
        let metric = self.table(&earlier.table).and_then(|table| Metric::new(earlier, table).ok());
        let (Some(place), Some(metric)) = (place, metric.map(Arc::new)) else { return false };
        let tables = metric.tables(earlier, self.calendar.name());
        let namesakes = || tables.iter().filter_map(|table| Some((table, self.metric_table(&table.name)?)));
        if namesakes().all(|(earlier, present)| earlier.id == present.id) {
            return false;
        }
        self.staged_tables.extend(self.metric_tables.extract_if(.., |table| table.metric.name == metric.name));
        self.metric_tables.extend(tables.into_iter().map(Arc::new));
        self.metrics[place] = metric;
        self.fingerprint = self.compute_fingerprint();
        true
    }

    /// Registers `table` as captured: its changes come from a database, in the stream of that name.
    pub fn capture(&mut self, table: Arc<str>, stream: Arc<str>) {
        let source = stream.split('/').next().map(Arc::from).filter(|name| !self.source_names.contains(name));
        self.source_names.extend(source);
        self.streams.entry(table).or_default().insert(stream);
    }

    /// `zone`: that in which its source reads times without one.
    pub fn mark_as_topic(&mut self, table: Arc<str>, zone: Tz) {
        self.topic_tables.entry(table).or_default().insert(zone);
    }

    /// Those in which the times of its pushed rows, or of its topics, are read.
    pub fn datetime_zones(&self, table: &Table) -> Vec<Tz> {
        let Some(of_topics) = self.topic_tables.get(&table.name) else { return vec![table.zone] };
        let of_exports = table.history.captured_from().map(|_| table.zone).filter(|zone| !of_topics.contains(zone));
        of_topics.iter().copied().chain(of_exports).collect()
    }

    /// Then it has no commits, and no database to be compared with.
    pub fn is_from_topic(&self, table: &str) -> bool {
        match self.maintained_view(table) {
            Some(view) => view.inputs.iter().any(|input| self.is_from_topic(&input.name)),
            None => self.topic_tables.contains_key(table),
        }
    }

    /// A captured table takes them only as exports of its earlier days.
    pub fn takes_pushed_rows(&self, table: &str) -> bool {
        let takes_exports = self.table(table).is_some_and(|table| table.history.captured_from().is_some());
        takes_exports || self.streams(table).next().is_none() && self.maintained_view(table).is_none()
    }

    /// The first stream in which a table's changes come, without its incarnation; `None`: its rows are pushed.
    pub fn stream(&self, table: &str) -> Option<&Arc<str>> {
        self.streams.get(table)?.first()
    }

    /// In the order of the configuration.
    pub fn source_names(&self) -> &[Arc<str>] {
        &self.source_names
    }

    /// One for each source of the table.
    pub fn streams(&self, table: &str) -> impl Iterator<Item = &Arc<str>> + use<'_> {
        self.streams.get(table).into_iter().flatten()
    }

    pub fn sources(&self, table: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.streams(table).filter_map(|stream| stream.split('/').next())
    }

    /// The source that answers for the table's rows with this id. The first one does for sources that are gone.
    pub fn source_of(&self, table: &str, id: &SourceId) -> Option<&str> {
        let named = id.captured().and_then(|(stream, _)| stream.split('/').next());
        self.sources(table).find(|source| Some(*source) == named).or_else(|| self.sources(table).next())
    }

    fn add_table(&mut self, config: &TableConfig) -> Result<(), SchemaError> {
        let fail = |field, reason| Err(SchemaError::new(&config.name, field, reason));
        let is_namesake = |table: &Arc<Table>| table.is_named(&config.name) || table.is_named(config.first_name());
        if self.tables.iter().chain(&self.dropped_tables).any(is_namesake) {
            return fail("name", "there are two tables of this name".into());
        }
        // Rows carry columns of their own with such names.
        if let Some((name, _)) = config.columns.iter().find(|(name, _)| name.starts_with('_')) {
            let reason = format!("'{name}' starts with an underscore; such names are taken");
            return Err(SchemaError::of_column(&config.name, name, reason));
        }
        let mut table = Table::new(config)?;
        if config.datetime_zone.is_none() {
            table.zone = self.calendar.zone();
        }
        table.history = table.history.by(&self.calendar);
        match config.filter.as_deref().map(|text| TableFilter::new(text, &table, &self.calendar)).transpose() {
            Ok(filter) => table.filter = filter,
            Err(reason) => return fail("where", reason),
        }
        let table = Arc::new(table);
        if config.dropped {
            self.dropped_tables.push(table);
            return Ok(());
        }
        self.tables.push(table);
        Ok(())
    }

    fn check_parent(&self, child: &Table) -> Result<(), String> {
        let Some(link) = &child.parent else { return Ok(()) };
        let parent = self.parent_of(child).ok_or_else(|| format!("there is no table '{}'", link.table))?;
        let ancestors = std::iter::successors(Some(parent), |table| self.parent_of(table));
        if ancestors.take(self.tables.len()).any(|ancestor| ancestor.name == child.name) {
            return Err("a table cannot be its own parent, nor its parent's".into());
        }
        let Column { name, kind, .. } = &child.columns[link.column];
        match parent.key.iter().any(|column| parent.columns[*column].kind == *kind) {
            true if link.array.is_some() => Ok(()),
            true => Inheritance::between(child, parent).map(drop),
            false => Err(format!("'{name}' is {kind}, and the key of '{}' has no such column", link.table)),
        }
    }

    fn nest(&mut self, child: &Arc<Table>) -> Result<(), String> {
        let link = child.parent.as_ref().filter(|link| link.array.is_some());
        let parent = link.and_then(|link| self.tables.iter_mut().find(|table| table.is_named(&link.table)));
        parent.map_or(Ok(()), |parent| Arc::make_mut(parent).nest(child))
    }

    pub fn parent_of(&self, child: &Table) -> Option<&Arc<Table>> {
        self.table(&child.parent.as_ref()?.table)
    }

    /// An error says what is wrong with its name.
    pub fn add_view(&mut self, view: View) -> Result<(), &'static str> {
        if !is_plain_name(&view.name) {
            return Err("a name is letters, digits and underscores, not starting with a digit");
        }
        let is_metric = self.counted_tables().any(|table| table.name.eq_ignore_ascii_case(&view.name));
        if is_metric || self.table(&view.name).is_some() || self.view(&view.name).is_some() {
            return Err("a table, a metric table or another view has this name");
        }
        self.views.push(Arc::new(view));
        Ok(())
    }

    pub fn views(&self) -> &[Arc<View>] {
        &self.views
    }

    pub fn view(&self, name: &str) -> Option<&Arc<View>> {
        find(&self.views, name, |view| &view.name).or_else(|| find(&self.converting_views, name, |view| &view.name))
    }

    /// Its table is one of this catalog's.
    pub fn add_maintained_view(&mut self, view: MaintainedView) {
        self.maintained_views.push(Arc::new(view));
    }

    pub fn maintained_views(&self) -> &[Arc<MaintainedView>] {
        &self.maintained_views
    }

    pub fn maintained_view(&self, name: &str) -> Option<&Arc<MaintainedView>> {
        find(&self.maintained_views, name, |view| &view.table.name)
    }

    /// The tables that a table's rows come from: a maintained view's inputs, or else itself.
    pub fn origins<'a>(&'a self, table: &'a Arc<Table>) -> &'a [Arc<Table>] {
        self.maintained_view(&table.name).map_or(std::slice::from_ref(table), |view| &view.inputs)
    }

    /// Its name is not a plain one, so no other view has it.
    pub fn add_converting_view(&mut self, view: View) {
        self.converting_views.push(Arc::new(view));
    }

    pub fn converting_views(&self) -> &[Arc<View>] {
        &self.converting_views
    }

    pub fn present_with(&mut self, presentation: Presentation) {
        self.presentation = Arc::new(presentation);
    }

    pub fn presentation(&self) -> &Presentation {
        &self.presentation
    }

    pub fn money(&self) -> &Money {
        &self.presentation.money
    }

    /// Of each table with an owner, the column that tokens' keys mean.
    pub fn owner_columns(&self) -> impl Iterator<Item = &Column> {
        self.tables.iter().filter(|table| table.has_owner()).map(|table| &table.columns[table.partition_by])
    }

    /// Are these results of a table without an owner? A deleted key means none of them.
    pub fn has_no_owner(&self, id: MetricTableId) -> bool {
        self.counted_tables().any(|table| table.id == id && !table.metric.table.has_owner())
    }

    fn add_metric(&mut self, config: &MetricConfig) -> Result<(), (&'static str, MetricError)> {
        let fail = |field, reason| Err((field, MetricError::Plain(reason)));
        if find(&self.metrics, &config.name, |metric| &metric.name).is_some() {
            return fail("name", "there are two metrics of this name".into());
        }
        let Some(table) = self.table(&config.table) else {
            if self.dropped_tables.iter().any(|table| table.is_named(&config.table)) {
                return fail("table", format!("table '{}' is dropped; remove its metrics, too", config.table));
            }
            return fail("table", format!("there is no table '{}'", config.table));
        };
        let metric = Arc::new(Metric::new(config, table)?);
        for table in metric.tables(config, self.calendar.name()) {
            if self.metric_table(&table.name).is_some() {
                return fail("name", format!("another metric also makes a table '{}'", table.name));
            }
            self.metric_tables.push(Arc::new(table));
        }
        self.metrics.push(metric);
        Ok(())
    }

    fn compute_fingerprint(&self) -> u64 {
        let mut hasher = Xxh3::new();
        for table in &self.tables {
            hasher.update(table.name.as_bytes());
            for part in
                [table.typed_fingerprint(), table.partition_by as u64, table.time as u64, table.key.len() as u64]
            {
                hasher.update(&part.to_le_bytes());
            }
            // A version stands behind the key, where earlier releases had nothing.
            table.key.iter().chain(&table.version).for_each(|column| hasher.update(&(*column as u64).to_le_bytes()));
        }
        self.counted_tables().for_each(|table| hasher.update(&table.id.0.to_le_bytes()));
        hasher.update(self.calendar.name().as_bytes());
        hasher.digest()
    }

    pub fn name_database(&mut self, name: &str) {
        self.database = name.into();
    }

    pub fn collate_by(&mut self, collation: Collation) {
        self.collation = collation;
    }

    pub fn collation(&self) -> Collation {
        self.collation
    }

    pub fn database(&self) -> &str {
        &self.database
    }

    pub fn calendar(&self) -> &Calendar {
        &self.calendar
    }

    pub fn table(&self, name: &str) -> Option<&Arc<Table>> {
        self.tables.iter().find(|table| table.is_named(name))
    }

    /// `table`: its first name.
    pub fn is_dropped(&self, table: &str) -> bool {
        self.dropped_tables.iter().any(|dropped| *dropped.name == *table)
    }

    pub fn tables(&self) -> &[Arc<Table>] {
        &self.tables
    }

    pub fn metrics(&self) -> &[Arc<Metric>] {
        &self.metrics
    }

    pub fn metric_tables(&self) -> &[Arc<MetricTable>] {
        &self.metric_tables
    }

    pub fn staged_tables(&self) -> &[Arc<MetricTable>] {
        &self.staged_tables
    }

    /// Those in force, then the staged ones. Those of a metric follow one another.
    pub fn counted_tables(&self) -> impl Iterator<Item = &Arc<MetricTable>> {
        self.metric_tables.iter().chain(&self.staged_tables)
    }

    pub fn is_in_force(&self, id: MetricTableId) -> bool {
        self.metric_tables.iter().any(|table| table.id == id)
    }

    /// Is another definition of this metric on its way?
    pub fn is_changing(&self, metric: &str) -> bool {
        self.staged_tables.iter().any(|table| *table.metric.name == *metric)
    }

    /// Finds a metric table such as `gmv_hour`, ignoring case.
    pub fn metric_table(&self, name: &str) -> Option<&Arc<MetricTable>> {
        find(&self.metric_tables, name, |table| &table.name)
    }

    /// The rows of a table, as queries see them.
    pub fn row_table(&self, name: &str) -> Option<&Arc<MetricTable>> {
        self.row_tables.iter().find(|rows| rows.metric.table.is_named(name))
    }

    /// Rows of this table before this day may be removed; `None`: all are kept. No query reads them, and no metric needs them to be computed
    /// again. Rows without a time stay.
    pub fn first_row_day(&self, table: &str, today: Day) -> Option<Day> {
        let rows = self.row_table(table)?;
        let needed = |metric: &Arc<MetricTable>| {
            let beside = if metric.metric.zone_by.is_some() { OWN_CLOCKS_DAYS } else { 0 };
            Some(metric.first_stored_day(today)?.saturating_sub(beside))
        };
        let metrics = self.counted_tables().filter(|metric| metric.metric.table.name == rows.metric.table.name);
        Some(metrics.filter_map(needed).fold(rows.first_stored_day(today)?, Day::min))
    }

    /// Changes with any change of a table or a metric. Of views, only the tables of the maintained ones are part of it.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }
}
