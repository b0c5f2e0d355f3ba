//! Tables and metrics as people define them, and what a change of them means for data that is there. Pure.
//!
//! Invariant: a change that would give stored rows another meaning is refused, with the way out. All others can be made while the cluster
//! works.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::alert::AlertConfig;
use super::block::MetricTableId;
use super::catalog::Catalog;
use super::dashboard::{DashboardConfig, Presentation};
use super::left_out::keep_left_out;
use super::maintained_view;
use super::measure::{DimensionConfig, MeasureConfig};
use super::metric::MetricConfig;
use super::money::Money;
use super::stored_meaning::{ChangeRefusal, StoredMeaning, changes};
use super::table_config::TableConfig;
use super::units::Millis;
use super::view::View;
use super::window::Calendar;
use super::{nesting, table_filter, table_history};

/// Partitions take turns to get new definitions. The pauses between them add up to this at most.
pub const RENEWAL_PAUSES: Millis = Millis(20_000);

/// All `[[table]]`s, `[[metric]]`s, `[[view]]`s and `[[alert]]`s, and how their numbers are shown.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DefinitionSet {
    #[serde(rename = "table")]
    pub tables: Vec<TableConfig>,
    #[serde(rename = "metric")]
    pub metrics: Vec<MetricConfig>,
    /// Of each `[[source]]`, which tables it captures. If there is none, the file's hold: early releases kept none here.
    #[serde(rename = "source", default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<SourceSelection>,
    /// Earlier definitions of some of the metrics. They answer until the present ones have all rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answering: Vec<MetricConfig>,
    #[serde(rename = "alert", default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<AlertConfig>,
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
}

/// The tables of a database that are captured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceSelection {
    /// Of the `[[source]]`.
    pub name: String,
    pub tables: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub into: Option<String>,
    /// It is captured no more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dropped: bool,
}

/// The tables and metrics that are configured.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfiguredTables {
    /// Of all of it.
    pub fingerprint: u64,
    pub metric_tables: BTreeSet<MetricTableId>,
    /// The tables that have a key.
    pub keyed_tables: BTreeSet<Arc<str>>,
    /// Is there a store for the latest row of each key?
    pub can_replace: bool,
}

/// Tables and metrics that are to be in force from now on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewDefinitions {
    pub tables: ConfiguredTables,
    /// A `DefinitionSet` as JSON. Masters only pass it on.
    pub text: Arc<str>,
    /// They were made from the definitions of this version. If others are in force by now, these are refused.
    pub expect: Option<u64>,
    /// The fingerprint of the configuration file that they are from.
    pub file: Option<u64>,
}

/// One change, for people.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedChange {
    pub text: String,
    /// Something cannot be asked for any more.
    pub drops: bool,
}

impl DefinitionSet {
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("definitions are plain data")
    }

    /// Tells whether anything has changed, also what no stored row depends on.
    pub fn fingerprint(&self) -> u64 {
        xxh3_64(self.to_json().as_bytes())
    }

    pub fn presentation(&self) -> Presentation {
        let (money, dashboards) = (self.money.clone(), self.dashboards.clone());
        Presentation { money, measures: self.measures.clone(), dimensions: self.dimensions.clone(), dashboards }
    }

    /// These definitions, as they are put in force after others.
    pub fn following(mut self, before: &Self) -> Self {
        let of_views = self.tables.extract_if(.., |table| table.is_of_view()).collect();
        keep_left_out(&before.tables, &mut self.tables);
        let mut now = self.in_order_of(before);
        let stored: Vec<_> = before.tables.iter().filter(|table| table.is_of_view()).cloned().collect();
        now.tables.extend(maintained_view::following(&stored, of_views, &now.views));
        // Whoever puts them in force says what is wrong with them.
        let Ok(mut catalog) = Catalog::new(&now.tables, &now.metrics, Calendar::utc()) else { return now };
        now.keep_shards(before, &catalog);
        let earlier = |metric: &MetricConfig| {
            let earlier = before.answering.iter().chain(&before.metrics).find(|it| it.name == metric.name)?;
            catalog.keep_answering(earlier).then(|| earlier.clone())
        };
        now.answering = now.metrics.iter().filter_map(earlier).collect();
        now
    }

    /// A shard's rows go with its source, so a file that omits the source must not end it.
    fn keep_shards(&mut self, before: &Self, catalog: &Catalog) {
        let is_sharded = |name: &str| {
            catalog.tables().iter().any(|it| {
                it.source_column().is_some()
                    && [&*it.name, &*it.present_name].iter().any(|it| it.eq_ignore_ascii_case(name))
            })
        };
        for source in &before.sources {
            let names = source.tables.iter().filter_map(|it| it.rsplit('.').next());
            let is_shard = names.map(|it| source.into.as_deref().unwrap_or(it.trim_matches('`'))).any(is_sharded);
            if is_shard && self.sources.iter().all(|it| it.name != source.name) {
                self.sources.push(source.clone());
            }
        }
    }

    /// Another order of a list means nothing, and what is stored keeps the one that it has.
    fn in_order_of(mut self, before: &Self) -> Self {
        for metric in &mut self.metrics {
            let Some(known) = before.metrics.iter().find(|known| known.name == metric.name) else { continue };
            keep_order(&mut metric.group_by, &known.group_by);
            keep_order(&mut metric.select, &known.select);
            keep_order(&mut metric.windows, &known.windows);
        }
        for table in &mut self.tables {
            let Some(known) = before.tables.iter().find(|known| known.first_name() == table.first_name()) else {
                continue;
            };
            keep_order(&mut table.key, &known.key);
            let place = |first: &str| known.columns.keys().position(|column| known.first_name_of(column) == first);
            let mut columns: Vec<_> = table.columns.clone().into_iter().collect();
            columns.sort_by_key(|(name, _)| place(table.first_name_of(name)).unwrap_or(usize::MAX));
            table.columns = columns.into_iter().collect();
        }
        self
    }

    /// Everything that the meaning of stored rows depends on.
    pub fn meaning(&self) -> StoredMeaning {
        let shown = |definition: Result<String, serde_json::Error>| definition.expect("a definition is plain data");
        let table = |table: &TableConfig| {
            (format!("definition of table '{}'", table.first_name()), shown(serde_json::to_string(&table.stored())))
        };
        let metric = |metric: &MetricConfig| {
            let table = self.tables.iter().find(|table| table.name == metric.table);
            let table = table.map_or(&*metric.table, TableConfig::first_name).to_owned();
            // How long rows are kept does not change what they mean.
            let stored = MetricConfig { keep_days: None, table, ..metric.clone() };
            (format!("definition of metric '{}'", metric.name), shown(serde_json::to_string(&stored)))
        };
        self.tables.iter().map(table).chain(self.metrics.iter().map(metric)).collect()
    }

    /// What changes from these definitions to others.
    pub fn changes(
        &self,
        now: &Self,
        is_captured: impl Fn(&str) -> bool,
    ) -> Result<Vec<DescribedChange>, ChangeRefusal> {
        let mut changes = changes(&self.meaning(), &now.meaning(), &is_captured)?;
        nesting::check_change(&self.tables, &now.tables)?;
        let mut say = |text: String| changes.push(DescribedChange { text, drops: false });
        for metric in &now.metrics {
            let before = self.metrics.iter().find(|before| before.name == metric.name);
            if before.is_some_and(|before| before.keep_days != metric.keep_days) {
                say(format!("metric '{}' keeps {}", metric.name, kept(metric.keep_days)));
            }
        }
        for earlier in now.answering.iter().filter(|earlier| !self.answering.contains(earlier)) {
            say(format!("metric '{}' answers by its earlier definition until then", earlier.name));
        }
        for table in &now.tables {
            let Some(before) = self.tables.iter().find(|it| it.first_name() == table.first_name()) else { continue };
            let renamed = renamed(before, table);
            let reads_otherwise = (&table.columns, &table.datetime_zone) != (&before.columns, &before.datetime_zone);
            if table.view_digest != before.view_digest {
                say(format!("view '{}' is computed again; until then its answers are not exact", table.name));
            }
            if table.unconfirmed != before.unconfirmed {
                say(format!("'{}' is {}confirmed", table.name, if table.unconfirmed { "un" } else { "" }));
            }
            if renamed.is_empty() && before.stored() == table.stored() && reads_otherwise {
                let when = if is_captured(table.first_name()) { ", and is read again" } else { " from now on" };
                say(format!("table '{}' reads rows in another way{when}", table.name));
            }
            // The link of items in an array is fixed, so only its names can have changed.
            if before.parent != table.parent && table.parent.as_ref().is_none_or(|it| it.array.is_none()) {
                let parent =
                    table.parent.as_ref().map_or("no parent".into(), |it| format!("the parent '{}'", it.table));
                say(format!("table '{}' has {parent}", table.name));
            }
            renamed.into_iter().for_each(&mut say);
        }
        changes.extend(self.source_changes(now).chain(self.widenings(now).unwrap_or_default()));
        let retention = |table: &TableConfig| {
            let before = self.tables.iter().find(|it| it.first_name() == table.first_name())?.keep_days;
            let text = format!(
                "table '{}' keeps {} of rows, and its metrics at most as many",
                table.name,
                kept(table.keep_days)
            );
            let drops = table.keep_days.is_some_and(|days| before.is_none_or(|before| days < before));
            (before != table.keep_days).then_some(DescribedChange { text, drops })
        };
        changes.extend(now.tables.iter().filter_map(retention));
        changes.extend(self.history_changes(now));
        changes.extend(table_filter::changes(&self.tables, &now.tables, is_captured)?);
        changes.extend(alert_changes(&self.alerts, &now.alerts));
        let [views, later_views] = [self, now].map(|set| set.views.iter().map(|view| (&view.name, view)));
        changes.extend(changes_by_name("view", views, later_views));
        changes.extend(self.presentation().changes(&now.presentation()));
        Ok(changes)
    }

    fn source_changes(&self, now: &Self) -> impl Iterator<Item = DescribedChange> {
        now.sources.iter().filter(|source| !self.sources.contains(source)).flat_map(|source| {
            let text = match source.dropped {
                true => format!(
                    "source '{}' is dropped. Its tables keep its rows, unless they have another source",
                    source.name
                ),
                false => format!("source '{}' captures {}", source.name, source.tables.join(", ")),
            };
            let into = now.tables.iter().find(|table| source.into.as_ref() == Some(&table.name));
            let kept = into.and_then(|table| Some((&table.name, table.archived_after_days?))).map(|(name, days)| {
format!("table '{name}' keeps its rows that are older than {days} days, also those of tables that leave the source")
});
            [text].into_iter().chain(kept).map(|text| DescribedChange { text, drops: source.dropped })
        })
    }

    /// The columns that get more digits, and the metrics that get other types by that.
    fn widenings(&self, now: &Self) -> Option<Vec<DescribedChange>> {
        let catalog = |set: &Self| Catalog::new(&set.tables, &set.metrics, Calendar::utc()).ok();
        let (before, after, mut changes) = (catalog(self)?, catalog(now)?, Vec::new());
        for table in
            after.tables().iter().filter(|it| before.table(&it.name).is_some_and(|old| old.widened() != it.widened()))
        {
            let text =
                format!("table '{}' has wider columns: {}", table.present_name, table.widened().trim_end_matches(';'));
            changes.push(DescribedChange { text, drops: false });
            let retyped = after.metric_tables().iter().filter(|it| {
                it.metric.table.name == table.name && before.metric_table(&it.name).is_some_and(|old| old.id != it.id)
            });
            let said =
                retyped.map(|it| format!("'{}' is dropped, and computed again from the rows that are kept", it.name));
            changes.extend(said.map(|text| DescribedChange { text, drops: true }));
        }
        Some(changes)
    }

    /// What changes in the history that tables keep beyond their sources.
    pub fn history_changes(&self, now: &Self) -> Vec<DescribedChange> {
        let of_table = |table: &TableConfig| {
            let before = self.tables.iter().find(|it| it.first_name() == table.first_name());
            before.map(|before| table_history::changes(before, table)).unwrap_or_default()
        };
        now.tables.iter().flat_map(of_table).collect()
    }
}

/// The sources that are captured under a `DefinitionSet` as JSON. `None`: those of the configuration file.
pub fn captured_sources(text: &str) -> Option<Vec<Arc<str>>> {
    let sources = serde_json::from_str::<DefinitionSet>(text).ok()?.sources;
    (!sources.is_empty()).then(|| sources.into_iter().filter(|it| !it.dropped).map(|it| it.name.into()).collect())
}

/// The names of the maintained views in a `DefinitionSet` as JSON.
pub fn maintained_views(text: &str) -> Vec<Arc<str>> {
    let views = serde_json::from_str::<DefinitionSet>(text).map(|set| set.views).unwrap_or_default();
    views.into_iter().filter(|view| view.maintained).map(|view| view.name.into()).collect()
}

/// Has this `DefinitionSet` as JSON anything that nodes of cluster version 5 cannot read?
pub fn needs_version_6(text: &str) -> bool {
    let Ok(set) = serde_json::from_str::<DefinitionSet>(text) else { return false };
    let has_time = |name: &str| !set.tables.iter().any(|it| it.time.is_none() && it.name.eq_ignore_ascii_case(name));
    let is_new = |measure: &MeasureConfig| measure.needs_version_6() || !measure.from.as_deref().is_none_or(has_time);
    !set.money.minor_units.is_empty()
        || set.views.iter().any(|view| view.maintained)
        || !set.money.factors.is_empty()
        || set.measures.values().any(is_new)
        || set.dashboards.iter().flat_map(|it| &it.tiles).any(|tile| tile.needs_version_6(has_time))
}

/// Of two `DefinitionSet`s as JSON. Slaves need not hear of a change of alerts, dashboards, or views without a table.
pub fn differ_only_in_queries(one: &str, other: &str) -> bool {
    let without = |text| {
        let DefinitionSet { tables, metrics, sources, answering, .. } = serde_json::from_str(text).ok()?;
        Some(DefinitionSet { tables, metrics, sources, answering, ..DefinitionSet::default() }.to_json())
    };
    without(one).is_some_and(|one| Some(one) == without(other))
}

/// For definitions that nothing stored depends on. `kind`: what they are.
pub(super) fn changes_by_name<'a, T: PartialEq + 'a>(
    kind: &str,
    before: impl IntoIterator<Item = (&'a String, &'a T)>,
    now: impl IntoIterator<Item = (&'a String, &'a T)>,
) -> Vec<DescribedChange> {
    let mut before: BTreeMap<_, _> = before.into_iter().collect();
    let said = |name: &str, what: &str, drops| DescribedChange { text: format!("{kind} '{name}' {what}"), drops };
    let changed = |(name, definition): (&'a String, &'a T)| match before.remove(name) {
        None => Some(said(name, "is new", false)),
        Some(earlier) => (earlier != definition).then(|| said(name, "has changed", false)),
    };
    let mut changes: Vec<_> = now.into_iter().filter_map(changed).collect();
    changes.extend(before.keys().map(|name| said(name, "is dropped", true)));
    changes
}

fn alert_changes(before: &[AlertConfig], now: &[AlertConfig]) -> Vec<DescribedChange> {
    let [before, now] = [before, now].map(|alerts| alerts.iter().map(|alert| (&alert.name, alert)));
    let mut changes = changes_by_name("alert", before, now);
    for dropped in changes.iter_mut().filter(|change| change.drops) {
        dropped.text.push_str("; its webhook gets nothing more, also no `clear`");
    }
    changes
}

fn kept(keep_days: Option<u16>) -> String {
    keep_days.map_or("all days".to_owned(), |days| format!("{days} days"))
}

/// Says which names of a table are new.
fn renamed(before: &TableConfig, now: &TableConfig) -> Vec<String> {
    let table = (before.name != now.name).then(|| format!("table '{}' is renamed to '{}'", before.name, now.name));
    let columns = now.columns.keys().filter_map(|name| {
        let earlier = before.columns.keys().find(|earlier| before.first_name_of(earlier) == now.first_name_of(name))?;
        (earlier != name).then(|| format!("column '{earlier}' of table '{}' is renamed to '{name}'", now.name))
    });
    table.into_iter().chain(columns).collect()
}

fn keep_order<T: Clone + PartialEq>(list: &mut Vec<T>, before: &[T]) {
    if list.len() == before.len() && before.iter().all(|item| list.contains(item)) {
        *list = before.to_vec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> DefinitionSet {
        let orders = "[[table]]\nname = 'orders'\nkey = ['id']\npartition_by = 'shop'\ntime = 'at'\n";
        let columns = "columns = { id = 'int', shop = 'int', at = 'timestamp' }\n";
        toml::from_str(&format!("{}{orders}{columns}{text}", if text.is_empty() { "metric = []\n" } else { "" }))
            .expect("definitions")
    }

    fn metric(name: &str, rest: &str) -> String {
        format!(
            "[[metric]]\nname = '{name}'\ntable = 'orders'\nselect = ['count(*) as n']\nwindows = ['day']\n{rest}\n"
        )
    }

    #[test]
    fn each_change_is_said_and_a_loss_is_marked() {
        let before = set(&[metric("kept", ""), metric("gone", ""), metric("other", "")].concat());
        let now =
            set(&[metric("other", "where = 'id > 5'"), metric("kept", "keep_days = 30"), metric("new", "")].concat());
        let changes = before.changes(&now, |_| false).expect("metrics may change");
        let drops: Vec<_> = changes.iter().filter(|change| change.drops).map(|change| &*change.text).collect();
        assert!(matches!(drops[..], [text] if text.starts_with("metric 'gone' is dropped")), "{changes:?}");
        for text in ["'new' is new", "'other' has changed", "'kept' keeps 30 days"] {
            assert!(changes.iter().any(|change| change.text.contains(text)), "{text}: {changes:?}");
        }
        assert_eq!(changes.len(), 4);
    }

    #[test]
    fn a_table_that_keeps_fewer_days_loses_rows_and_limits_its_metrics() {
        let all = set(&[metric("long", ""), metric("short", "keep_days = 3")].concat());
        let mut month = all.clone();
        month.tables[0].keep_days = Some(30);
        let drops = |before: &DefinitionSet, now| {
            before.changes(now, |_| false).expect("it may change").iter().map(|it| it.drops).collect::<Vec<_>>()
        };
        assert_eq!((drops(&all, &month), drops(&month, &all)), (vec![true], vec![false]));
        let catalog = |set: &DefinitionSet| Catalog::new(&set.tables, &set.metrics, Calendar::utc()).expect("valid");
        let kept: Vec<_> = catalog(&month).metrics().iter().map(|metric| metric.keep_days).collect();
        assert_eq!(kept, [Some(30), Some(3)]);
        // 2026-11-22, so the first day that is kept is 23 October.
        let today = 20_779;
        let first_row_day = |set: &DefinitionSet| catalog(set).first_row_day("orders", today);
        assert_eq!((first_row_day(&all), first_row_day(&month)), (None, Some(today - 31)));
        month.metrics[0].windows = vec![crate::window::WindowKind::Month];
        assert_eq!(first_row_day(&month), Some(today - 53), "all of October can be computed again");
    }

    #[test]
    fn the_order_of_definitions_means_nothing() {
        let (one, other) = (metric("one", ""), metric("other", ""));
        let (before, now) = (set(&format!("{one}{other}")), set(&format!("{other}{one}")));
        assert_eq!(before.changes(&now, |_| false), Ok(Vec::new()));
        let mut now = set(&one);
        let columns: Vec<_> = now.tables[0].columns.clone().into_iter().collect();
        now.tables[0].columns =
            [("new".to_owned(), "int".into())].into_iter().chain(columns.into_iter().rev()).collect();
        let ordered = now.in_order_of(&before);
        assert_eq!(ordered.tables[0].columns.keys().collect::<Vec<_>>(), ["id", "shop", "at", "new"]);
    }

    #[test]
    fn the_order_within_a_metric_means_nothing() {
        let [before, now] =
            ["['id', 'at']", "['at', 'id']"].map(|list| set(&metric("m", &format!("group_by = {list}"))));
        assert_eq!(now.following(&before), before);
    }

    #[test]
    fn the_last_complete_definition_of_a_changed_metric_answers() {
        let [first, second, third] = ["", "where = 'id > 5'", "where = 'id > 6'"].map(|rest| set(&metric("m", rest)));
        let changing = second.following(&first);
        assert_eq!(changing.answering, first.metrics);
        assert_eq!(third.following(&changing).answering, first.metrics);
        assert_eq!(first.clone().following(&changing), first, "the change is taken back");
        assert_eq!(set("").following(&changing).answering, []);
        let more_windows = set(&metric("m", "keep_days = 3").replace("['day']", "['day', 'hour']"));
        assert_eq!(more_windows.following(&first).answering, [], "its days mean the same");
    }

    fn with_columns(columns: &str) -> DefinitionSet {
        let mut set = set(&metric("m", "where = 'a > 0'"));
        set.tables[0].columns.extend(toml::from_str::<toml::Table>(columns).expect("columns"));
        set
    }

    #[test]
    fn only_what_is_marked_is_dropped_and_it_does_not_come_back() {
        let [both, dropped, left_out] = ["b = 'text'", "b = { type = 'text', dropped = true }", ""]
            .map(|b| with_columns(&format!("a = 'int'\n{b}")));
        let mut no_table = both.clone();
        no_table.tables[0].dropped = true;
        for now in [&dropped, &no_table] {
            assert!(both.changes(now, |_| false).expect("it is marked")[0].drops);
            assert!(now.changes(&both, |_| false).is_err());
        }
        let refusal = both.changes(&left_out, |_| false).expect_err("it may be a mistake").to_string();
        assert!(
            refusal.contains(r#"b = { type = "text", dropped = true }"#) && refusal.contains(r#"was = "b""#),
            "{refusal}"
        );
        assert!(matches!(both.changes(&DefinitionSet::default(), |_| false), Err(ChangeRefusal::LeftOut { .. })));
    }

    #[test]
    fn i1_a_metric_is_another_one_if_its_text_comes_to_mean_another_column() {
        let before = with_columns("a = { type = 'int', was = 'x' }\ny = 'int'");
        let now = with_columns("a = { type = 'int', was = 'y' }\nx = 'int'").following(&before);
        assert_eq!(before.changes(&now, |_| false).map(|changes| changes.len()), Ok(2));
        let [before, now] =
            [before, now].map(|it| Catalog::new(&it.tables, &it.metrics, Calendar::utc()).expect("valid"));
        assert_eq!(before.tables()[0].upsert_fingerprint, now.tables()[0].upsert_fingerprint);
        assert_ne!(before.metric_tables()[0].id, now.metric_tables()[0].id);
    }

    #[test]
    fn stored_rows_keep_their_meaning() {
        let (before, mut now) = (set(""), set(""));
        now.tables[0].time = Some("id".into());
        assert!(matches!(before.changes(&now, |_| false), Err(ChangeRefusal::OtherMeaning { .. })));
        let mut now = set("");
        now.tables[0].datetime_zone = Some("Asia/Shanghai".into());
        let changes = before.changes(&now, |_| false).expect("no stored row depends on it");
        assert!(changes[0].text.contains("reads rows in another way"), "{changes:?}");
    }
}
