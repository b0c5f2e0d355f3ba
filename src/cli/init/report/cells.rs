//! The queries that give a report's values for each seller and day, from its database and from holdfast, and their comparison. Pure.
//!
//! The two sides cannot be read at one moment. So a cell is settled only once they agree, or once holdfast has had the same values before
//! and after the database's answer: it then had them at that answer's commit.
//!
//! Invariant: a cell that is merely changing is never said to differ.

use std::collections::{BTreeMap, BTreeSet};

use chrono::NaiveDate;
use holdfast_capture::source_settings::SourceKind;
use holdfast_model::collation::Collation;

use super::shape::ReportShape;
use crate::init::names::sql_name;

/// Half a cent, since a report may round. Doubles are compared.
const TOLERANCE: f64 = 0.005_001;
/// Of one answer of the database.
pub const MOST_CELLS: usize = 2_000_000;
/// Of one answer of holdfast, about. It refuses five times as many.
const PAGE_CELLS: usize = 20_000;

/// Which cells are compared.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CellChoice {
    /// Empty: all.
    pub sellers: Vec<String>,
    pub from: Option<NaiveDate>,
    pub to: Option<NaiveDate>,
}

/// Null is empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CellName {
    pub day: String,
    pub seller: String,
    pub groups: Vec<String>,
}

/// In the order of the report's values.
pub type CellValues = Vec<String>;
pub type Cells = BTreeMap<CellName, CellValues>;

impl CellChoice {
    fn conditions(&self, day: &str) -> Vec<String> {
        let from = self.from.map(|from| format!("{day} >= '{from}'"));
        from.into_iter().chain(self.to.map(|to| format!("{day} <= '{to}'"))).collect()
    }

    /// Each has few of these cells, and together they are the same choice.
    pub fn pages(&self, expected: &Cells) -> Vec<Self> {
        let days =
            expected.keys().skip(PAGE_CELLS).step_by(PAGE_CELLS).filter_map(|cell| cell.day.parse::<NaiveDate>().ok());
        let cuts: BTreeSet<NaiveDate> = days.collect();
        let starts = [self.from].into_iter().chain(cuts.iter().copied().map(Some));
        let ends = cuts.iter().map(NaiveDate::pred_opt).chain([self.to]);
        starts.zip(ends).map(|(from, to)| Self { from, to, ..self.clone() }).collect()
    }
}

fn clause(keyword: &str, parts: &[String], separator: &str) -> String {
    if parts.is_empty() { String::new() } else { format!(" {keyword} {}", parts.join(separator)) }
}

impl ReportShape<'_> {
    /// Its columns are called `c0`, `c1` and so on.
    fn as_with_query(&self) -> String {
        let names: Vec<String> = (0..self.columns.len()).map(|place| format!("c{place}")).collect();
        format!("with holdfast_report ({}) as ({}\n)", names.join(", "), self.report.written)
    }

    /// One row for each currency: that, the number of sellers, the first and last day, the revenue, and what no dashboard shows.
    pub fn trial_query(&self) -> String {
        let has_day = match self.report.server {
            SourceKind::Postgres => format!("c{} is not null", self.time.value),
            _ => format!("coalesce(year(c{}), 0) > 0", self.time.value),
        };
        let has_seller = self.seller.value.map(|at| format!(" and c{at} is not null")).unwrap_or_default();
        let is_shown = format!("{has_day}{has_seller}");
        let shown = |value: String| format!("case when {is_shown} then {value} end");
        let day = shown(format!("cast(c{} as date)", self.time.value));
        let amount = format!("c{}", self.values[0].column);
        let currency = self.currency.value.map_or("''".into(), |column| format!("c{column}"));
        let sellers = self.seller.value.map_or("1".into(), |at| format!("count(distinct {})", shown(format!("c{at}"))));
        let groups = clause("group by", &Vec::from_iter(self.currency.value.map(|_| "1 order by 1".to_owned())), "");
        let unshown = format!("sum(case when not ({is_shown}) then {amount} end)");
        let sums = format!("sum({}), {unshown}", shown(amount.clone()));
        let selected = format!("{currency}, {sellers}, min({day}), max({day}), {sums}");
        format!("{} select {selected} from holdfast_report{groups} limit 10", self.as_with_query())
    }

    pub fn database_query(&self, choice: &CellChoice) -> String {
        let day = format!("cast(c{} as date)", self.time.value);
        // As a text, a null seller looks like an empty one. So its cells have no day.
        let shown_day =
            self.seller.value.map_or(day.clone(), |at| format!("case when c{at} is not null then {day} end"));
        let keys: Vec<String> =
            [shown_day].into_iter().chain(self.key_columns().map(|column| format!("c{column}"))).collect();
        let sums = self.values.iter().map(|value| format!(", sum(c{})", value.column)).collect::<String>();
        let escapes = if self.report.server == SourceKind::Postgres { "\\" } else { "\\\\" };
        let sellers: Vec<_> =
            choice.sellers.iter().map(|it| format!("'{}'", it.replace('\\', escapes).replace('\'', "''"))).collect();
        let mut conditions = choice.conditions(&day);
        conditions.extend(
            self.seller.value.filter(|_| !sellers.is_empty()).map(|it| format!("c{it} in ({})", sellers.join(", "))),
        );
        let (with, keys, filter) = (self.as_with_query(), keys.join(", "), clause("where", &conditions, " and "));
        format!("{with} select {keys}{sums} from holdfast_report{filter} group by {keys} limit {}", MOST_CELLS + 1)
    }

    /// It reads the measures, as a dashboard does. The request's keys choose the sellers.
    pub fn holdfast_query(&self, choice: &CellChoice) -> String {
        let (day, name) = ("date(window_start)", |column: usize| sql_name(&self.columns[column].name));
        let keys = [day.to_owned()].into_iter().chain(self.key_columns().map(name)).collect::<Vec<_>>().join(", ");
        let measures = self.values.iter().map(|value| format!(", measure({})", name(value.column))).collect::<String>();
        format!(
            "select {keys}{measures} from measures_day{} group by {keys}",
            clause("where", &choice.conditions(day), " and ")
        )
    }

    fn key_columns(&self) -> impl Iterator<Item = usize> {
        self.seller.value.into_iter().chain(self.groups())
    }

    /// Of either query.
    pub fn cells(&self, rows: Vec<Vec<String>>) -> Cells {
        let cell = |row: Vec<String>| {
            let mut fields = row.into_iter();
            let day = fields.next().unwrap_or_default();
            let seller = self.seller.value.and_then(|_| fields.next()).unwrap_or_default();
            let groups = fields.by_ref().take(self.groups().count()).map(|value| match value.as_str() {
                "t" | "true" => "1".into(),
                "f" | "false" => "0".into(),
                _ => value,
            });
            (CellName { day, seller, groups: groups.collect() }, fields.collect())
        };
        rows.into_iter().map(cell).collect()
    }

    /// Can no dashboard show it?
    pub fn is_nowhere(&self, cell: &CellName) -> bool {
        cell.day.is_empty() || cell.day.starts_with("0000")
    }
}

/// Under a collation, each side may show any of a seller's or a group's spellings. The first one that was seen names it.
pub struct GroupSpellings {
    collation: Collation,
    /// By their equality keys.
    first: BTreeMap<Vec<u8>, String>,
}

impl GroupSpellings {
    pub fn new(collation: Collation) -> Self {
        Self { collation, first: BTreeMap::new() }
    }

    /// If a side has two spellings of one group, it has another collation. Then its cells stay as they are, and differ.
    pub fn unified(&mut self, cells: Cells) -> Cells {
        let mut unified = Cells::new();
        for (name, values) in &cells {
            let groups = name.groups.iter().map(|text| self.spelling(text)).collect();
            let seller = self.spelling(&name.seller);
            unified.insert(CellName { day: name.day.clone(), seller, groups }, values.clone());
        }
        if unified.len() == cells.len() { unified } else { cells }
    }

    fn spelling(&mut self, text: &str) -> String {
        let mut key = Vec::new();
        self.collation.write_equality_key(text, &mut key);
        self.first.entry(key).or_insert_with(|| text.to_owned()).clone()
    }
}

/// A cell without rows is zero.
fn agree(one: Option<&CellValues>, other: Option<&CellValues>) -> bool {
    let number = |cell: Option<&CellValues>, place: usize| match cell.and_then(|values| values.get(place)) {
        Some(text) if !text.is_empty() => text.parse::<f64>().unwrap_or(f64::NAN),
        _ => 0.0,
    };
    let count = one.or(other).map_or(0, Vec::len);
    (0..count).all(|place| (number(one, place) - number(other, place)).abs() <= TOLERANCE)
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CellDifference {
    pub database: Option<CellValues>,
    pub holdfast: Option<CellValues>,
}

#[derive(Debug, Default)]
pub struct CellComparison {
    pub agreed: usize,
    pub differences: BTreeMap<CellName, CellDifference>,
    /// Each with what holdfast had last. `None`: nothing was compared yet.
    open: Option<BTreeMap<CellName, Option<CellValues>>>,
}

impl CellComparison {
    /// `holdfast`: read after `database`, and as of a later time. That in turn was read after the last round.
    pub fn add_round(&mut self, database: &Cells, holdfast: &Cells) {
        let before = self.open.take();
        let names: BTreeSet<&CellName> = match &before {
            Some(open) => open.keys().collect(),
            None => database.keys().chain(holdfast.keys()).collect(),
        };
        let open = self.open.insert(BTreeMap::new());
        for name in names {
            let (database, holdfast) = (database.get(name), holdfast.get(name));
            if agree(database, holdfast) {
                self.agreed += 1;
            } else if before.as_ref().is_some_and(|before| before[name].as_ref() == holdfast) {
                self.differences
                    .insert(name.clone(), CellDifference { database: database.cloned(), holdfast: holdfast.cloned() });
            } else {
                open.insert(name.clone(), holdfast.cloned());
            }
        }
    }

    /// Those that are not settled.
    pub fn open(&self) -> impl DoubleEndedIterator<Item = &CellName> {
        self.open.iter().flat_map(BTreeMap::keys)
    }

    /// For the next round. `None`: all cells are settled.
    pub fn narrowed(&self, choice: &CellChoice) -> Option<CellChoice> {
        let (first, last) = (self.open().next()?, self.open().next_back()?);
        Some(CellChoice { from: first.day.parse().ok(), to: last.day.parse().ok(), ..choice.clone() })
    }
}
