//! Remembers the rules of time zones that a partition's results were cut by, and finds the days that other rules would cut otherwise. Pure.
//!
//! Invariant: a metric's results are by this owner's rules, or it says on which days they are not. An owner with older rules than an
//! earlier one had says where they differ.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use holdfast_model::block::{Day, MetricTableId};
use holdfast_model::catalog::Catalog;
use holdfast_model::days::Days;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::expr::Expr;
use holdfast_model::metric::{Metric, MetricTable};
use holdfast_model::schema::{ColumnType, Table};
use holdfast_model::window::Calendar;
use holdfast_model::zone::{Tz, ZoneDatabase};
use holdfast_model::zone_rules::{FIRST_VERSION, ZoneRules};
use serde::{Deserialize, Serialize};

use super::other_times::OtherTimes;

/// Beyond the days that rows can have, and far from the ends of `Day`.
pub(super) const ALL_DAYS: RangeInclusive<Day> = -800_000..=3_000_000;
/// The years 1 to 9999.
const SHOWN_MS: RangeInclusive<i64> = -62_135_596_800_000..=253_402_300_799_999;

#[derive(Debug, Default)]
pub struct ZoneLedger {
    /// The zones that rows have named for `zone_by`.
    pub named: BTreeSet<Tz>,
    /// Tables that this owner has begun from scratch for other rules.
    pub recounted: BTreeSet<MetricTableId>,
    pub misread_tables: MisreadTables,
    pub other_times: OtherTimes,
    doubts: Doubts,
}

/// As `ZoneDoubt::Misread`, for columns that no metric reads. Their table's next metrics take it over.
pub type MisreadTables = BTreeMap<Arc<str>, Days>;

/// Why some days of a metric table are not exact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ZoneDoubt {
    /// They were cut by other rules, and cannot be counted again.
    Miscut,
    /// Other rules have given instants to times that were sent without a zone. A stored row does not tell whether it was.
    Misread,
    /// An earlier owner had newer rules, which cut them otherwise.
    Outdated,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Doubts {
    days: BTreeMap<(MetricTableId, ZoneDoubt), Days>,
    /// The newest version of the rules that an earlier owner had, if it is newer than the one in use.
    newer: Option<String>,
}

/// The stored form.
#[derive(Debug, Serialize, Deserialize)]
pub struct ZoneLedgerSnapshot {
    version: String,
    /// Of each zone that results depend on.
    rules: BTreeMap<String, ZoneRules>,
    named: Vec<String>,
    doubts: Doubts,
}

/// The rules that stored results were cut by, against those in use.
pub struct EarlierRules<'a> {
    /// `None`: the results are of a release that had only `FIRST_VERSION`, and did not note the zones of rows.
    stored: Option<ZoneLedgerSnapshot>,
    catalog: &'a Catalog,
}

fn expressions(metric: &Metric) -> impl Iterator<Item = &Expr> {
    metric.filter.iter().chain(metric.aggregates.iter().flat_map(|it| it.argument.iter().chain(&it.filter)))
}

/// Do its results depend on this column of its table? A key or a version decides which rows count.
pub fn depends_on(metric: &Metric, column: usize) -> bool {
    let table = &metric.table;
    let mut named = metric.group.iter().chain(&table.key).chain(&table.version).chain([&table.time]);
    named.any(|at| *at == column) || expressions(metric).any(|expr| expr.columns().contains(&column))
}

fn rules_in_use<'a>(zone: &str, cluster: &'a Calendar) -> Option<&'a ZoneRules> {
    Some(if zone == cluster.name() { cluster } else { zone.parse::<Tz>().ok()?.calendar() }.rules())
}

fn zone_names(table: &Table, catalog: &Catalog) -> String {
    Vec::from_iter(catalog.datetime_zones(table).into_iter().map(|zone| zone.name())).join(" or ")
}

fn start_ms(day: Day, calendar: &Calendar) -> i64 {
    calendar.day_start(day).div_euclid(1_000).clamp(*SHOWN_MS.start(), *SHOWN_MS.end())
}

impl ZoneLedger {
    pub fn snapshot(&self, catalog: &Catalog) -> ZoneLedgerSnapshot {
        let (cluster, named) = (catalog.calendar(), self.named.iter().map(|zone| zone.name()));
        let written = catalog.counted_tables().flat_map(|table| expressions(&table.metric)).flat_map(Expr::zones);
        let of_tables = catalog.tables().iter().flat_map(|table| catalog.datetime_zones(table)).map(|zone| zone.name());
        let zones = written.chain(of_tables).chain(named.clone()).chain([cluster.name()]);
        ZoneLedgerSnapshot {
            version: ZoneDatabase::in_use().version.clone(),
            rules: zones.filter_map(|zone| Some((zone.to_owned(), rules_in_use(zone, cluster)?.clone()))).collect(),
            named: named.map(str::to_owned).collect(),
            doubts: self.doubts.clone(),
        }
    }

    /// Takes over what an earlier owner has noted of these tables.
    pub fn go_on<'t>(&mut self, earlier: &EarlierRules<'_>, tables: impl Iterator<Item = &'t MetricTable>) {
        let Some(ZoneLedgerSnapshot { version, named, doubts, .. }) = &earlier.stored else { return };
        self.named.extend(named.iter().filter_map(|zone| zone.parse::<Tz>().ok()));
        let newest = doubts.newer.as_ref().unwrap_or(version);
        self.doubts.newer = (*newest > ZoneDatabase::in_use().version).then(|| newest.clone());
        let is_outdated = self.doubts.newer.is_some();
        for table in tables {
            let lasting = doubts.of(table.id).filter(|((_, doubt), _)| is_outdated || *doubt != ZoneDoubt::Outdated);
            self.doubts.days.extend(lasting.map(|(what, days)| (*what, days.clone())));
            if is_outdated {
                earlier.other_days(table).into_iter().for_each(|days| self.add(table.id, ZoneDoubt::Outdated, days));
            }
        }
    }

    pub fn add(&mut self, table: MetricTableId, doubt: ZoneDoubt, days: RangeInclusive<Day>) {
        self.doubts.days.entry((table, doubt)).or_default().add(days);
    }

    /// Nothing is left of what these tables had: they count the same rows again.
    pub fn clear(&mut self, tables: &[MetricTableId]) {
        self.doubts.days.retain(|(table, doubt), _| *doubt != ZoneDoubt::Miscut || !tables.contains(table));
    }

    /// All rows of a table are read again, by the rules in use. `metrics`: those over it.
    pub fn begin_anew(&mut self, table: &str, metrics: &[MetricTableId]) {
        self.doubts.days.retain(|(metric, doubt), _| *doubt != ZoneDoubt::Misread || !metrics.contains(metric));
        self.misread_tables.remove(table);
        self.other_times.retain(|name| name != table);
    }

    pub fn missing(&self, table: &MetricTable, catalog: &Catalog) -> Vec<Doubt> {
        let calendar = catalog.calendar();
        let gap = |doubt, (first, last)| {
            let hours_ms = (start_ms(first, calendar), start_ms(table.window.next_first_day(last), calendar));
            self.doubt(doubt, table, catalog).during(hours_ms)
        };
        self.doubts.of(table.id).flat_map(|((_, doubt), days)| days.ranges().map(|days| gap(*doubt, days))).collect()
    }

    /// The rows of a table have the wrong times that its metrics have counted, or would have.
    pub fn misread_rows(&self, table: &str, catalog: &Catalog) -> Vec<Doubt> {
        let metrics = catalog.metric_tables().iter().filter(|metric| *metric.metric.table.name == *table);
        let doubts = metrics.flat_map(|metric| self.missing(metric, catalog));
        let misread = doubts.filter(|doubt| doubt.code == DoubtCode::ZoneTimesDiffer);
        let mut of_rows: Vec<Doubt> = misread.map(|doubt| Doubt { table: table.to_owned(), ..doubt }).collect();
        if let Some((days, defined)) = self.misread_tables.get(table).zip(catalog.table(table)) {
            let doubt = Doubt::new(DoubtCode::ZoneRowsDiffer, table).with_detail(zone_names(defined, catalog));
            let hours_ms =
                |first, last: Day| (start_ms(first, catalog.calendar()), start_ms(last + 1, catalog.calendar()));
            of_rows.extend(days.ranges().map(|(first, last)| doubt.clone().during(hours_ms(first, last))));
        }
        of_rows.sort_by_key(|doubt| doubt.hours_ms);
        of_rows.dedup();
        of_rows
    }

    fn doubt(&self, doubt: ZoneDoubt, table: &MetricTable, catalog: &Catalog) -> Doubt {
        match doubt {
            ZoneDoubt::Miscut => Doubt::new(DoubtCode::ZoneDaysDiffer, &table.name),
            ZoneDoubt::Misread => Doubt::new(DoubtCode::ZoneTimesDiffer, &table.name)
                .with_detail(zone_names(&table.metric.table, catalog)),
            ZoneDoubt::Outdated => Doubt::new(DoubtCode::ZoneRulesOutdated, &table.name)
                .with_detail(&ZoneDatabase::in_use().version)
                .with_detail(self.doubts.newer.as_deref().unwrap_or_default()),
        }
    }
}

impl Doubts {
    fn of(&self, table: MetricTableId) -> impl Iterator<Item = (&(MetricTableId, ZoneDoubt), &Days)> {
        self.days.iter().filter(move |((id, _), _)| *id == table)
    }
}

impl<'a> EarlierRules<'a> {
    pub fn new(stored: Option<ZoneLedgerSnapshot>, catalog: &'a Catalog) -> Self {
        Self { stored, catalog }
    }

    fn version(&self) -> &str {
        self.stored.as_ref().map_or(FIRST_VERSION, |stored| &stored.version)
    }

    /// Is it better to count this metric again, whichever days differ? `has_failed`: it could not be computed over some rows.
    pub fn are_unsure_of(&self, metric: &Metric, has_failed: bool) -> bool {
        // Nobody knows the zones of its rows; or some of their names may be known by now.
        metric.zone_by.is_some()
            && (self.stored.is_none() || has_failed && self.version() != ZoneDatabase::in_use().version)
    }

    fn differences(&self, zone: &str) -> Vec<Range<i64>> {
        let earlier = match &self.stored {
            Some(stored) => stored.rules.get(zone),
            None => ZoneRules::of_first_version(zone),
        };
        match (earlier, rules_in_use(zone, self.catalog.calendar())) {
            (Some(earlier), Some(present)) => earlier.differences(present),
            (Some(_), None) => Vec::from_iter(Some(i64::MIN..i64::MAX)),
            (None, _) => Vec::new(),
        }
    }

    /// In the zones in which this table's times are read.
    fn differences_for(&self, table: &Table) -> Vec<Range<i64>> {
        self.catalog.datetime_zones(table).into_iter().flat_map(|zone| self.differences(zone.name())).collect()
    }

    /// The days whose blocks the rules in use may fill otherwise.
    pub fn other_days(&self, table: &MetricTable) -> Vec<RangeInclusive<Day>> {
        let metric = &table.metric;
        let mut zones: BTreeSet<&str> =
            expressions(metric).flat_map(Expr::zones).chain([self.catalog.calendar().name()]).collect();
        let mut periods = Vec::new();
        match &self.stored {
            _ if metric.zone_by.is_none() => {}
            Some(stored) => zones.extend(stored.named.iter().map(String::as_str)),
            None => {
                ZoneRules::first_zones().for_each(|zone| _ = zones.insert(zone));
                // Those releases counted times that the cluster's clocks skip as the time after the jump.
                periods.extend(self.catalog.calendar().skips(table.window).map(|at_us| at_us..at_us));
            }
        }
        periods.extend(zones.into_iter().flat_map(|zone| self.differences(zone)));
        // Any window may have rows whose other columns are of such a period.
        let reads_other_times = expressions(metric).any(|expr| expr.reads_clocks_beside(metric.table.time));
        if reads_other_times && periods.iter().any(|period| period.end > 0 && !period.is_empty()) {
            return vec![ALL_DAYS];
        }
        self.days_around(&periods, table)
    }

    /// The days whose rows may have got other instants, if their times came without a zone.
    pub fn misread_days(&self, table: &MetricTable, other_times: &OtherTimes) -> Vec<RangeInclusive<Day>> {
        let metric = &table.metric;
        let mut days = self.days_around(&self.misread_periods(&metric.table), table);
        let of_others = self.days_with_misread_columns(&metric.table, other_times, |at| depends_on(metric, at));
        days.extend(of_others.into_iter().map(|days| table.window.first_day(*days.start())..=*days.end()));
        days
    }

    /// The days whose rows may have got other instants in those columns beside `time` that are meant.
    pub fn days_with_misread_columns(
        &self,
        table: &Table,
        other_times: &OtherTimes,
        is_meant: impl Fn(usize) -> bool,
    ) -> Vec<RangeInclusive<Day>> {
        other_times.row_days(table, &self.differences_for(table), is_meant)
    }

    /// The days whose rows may have got another `time`.
    pub fn misread_row_days(&self, table: &Table) -> Vec<RangeInclusive<Day>> {
        self.misread_periods(table).iter().map(|period| self.day(period.start) - 1..=self.day(period.end) + 1).collect()
    }

    fn misread_periods(&self, table: &Table) -> Vec<Range<i64>> {
        match table.columns[table.time].kind {
            ColumnType::Timestamp => self.differences_for(table),
            _ => Vec::new(),
        }
    }

    fn day(&self, at_us: i64) -> Day {
        self.catalog.calendar().day_of(at_us).clamp(*ALL_DAYS.start(), *ALL_DAYS.end())
    }

    fn days_around(&self, periods: &[Range<i64>], table: &MetricTable) -> Vec<RangeInclusive<Day>> {
        let day = |at_us| self.day(at_us);
        let beside = if table.metric.zone_by.is_some() { 2 } else { 1 };
        periods.iter().map(|it| table.window.first_day(day(it.start) - beside)..=day(it.end) + beside).collect()
    }
}
