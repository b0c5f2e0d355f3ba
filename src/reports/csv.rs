//! Answers and tiles as CSV, for spreadsheets. Pure.
//!
//! Invariant: amounts have all their digits, and each has its currency in its row. Text stays text.

use std::collections::BTreeMap;

use holdfast_query::answer::{CsvTexts, write_csv_text};

use crate::document::{
    Cohort, GroupsSet, MeasureAnswer, MeasureCell, MeasureDocument, MeasureRow, SeriesSet, ShownColumn, ShownRow,
    ShownValue, TileContent, TileDocument,
};

type Cell = Option<String>;

/// Its columns, each with its heading. All are of one length.
#[derive(Default)]
pub struct CsvTable(Vec<(String, Vec<Cell>)>);

/// Its label, or its name if another has that label, too.
fn heading<'a>(measure: &'a MeasureDocument, all: impl IntoIterator<Item = &'a MeasureDocument>) -> &'a str {
    let is_shared = all.into_iter().any(|it| it.label == measure.label && it.name != measure.name);
    if is_shared { &measure.name } else { &measure.label }
}

impl CsvTable {
    fn add(&mut self, heading: impl Into<String>, cells: impl IntoIterator<Item = Cell>) {
        self.0.push((heading.into(), cells.into_iter().collect()));
    }

    fn add_unless_empty(&mut self, heading: impl Into<String>, cells: impl IntoIterator<Item = Cell>) {
        self.add(heading, cells);
        self.0.pop_if(|(_, cells)| cells.iter().all(Option::is_none));
    }

    /// Its names. Two values may have one name, so then they are there, too.
    fn add_groups<'a>(&mut self, column: &ShownColumn, groups: impl Iterator<Item = &'a ShownValue> + Clone) {
        self.add(&column.label, groups.clone().map(|it| it.label.clone().or_else(|| it.value.clone())));
        if groups.clone().any(|it| it.label.is_some()) {
            self.add(format!("{} (value)", column.label), groups.map(|it| it.value.clone()));
        }
    }

    pub fn of_answer(answer: &MeasureAnswer) -> Self {
        let shown = || answer.measures.iter().map(|it| &it.measure);
        Self::of_measures(&answer.by, &Vec::from_iter(shown().map(|it| heading(it, shown()))), &answer.rows)
    }

    fn of_measures(by: &[ShownColumn], labels: &[&str], rows: &[MeasureRow]) -> Self {
        let mut table = Self::default();
        table.add_unless_empty("window", rows.iter().map(|row| row.window.clone()));
        table.add_unless_empty("previous window", rows.iter().map(|row| row.previous_window.clone()));
        for (place, column) in by.iter().enumerate() {
            table.add_groups(column, rows.iter().map(|row| &row.groups[place]));
        }
        for (place, label) in labels.iter().enumerate() {
            let cells = || rows.iter().map(|row| &row.values[place]);
            table.add(*label, cells().map(|it| it.value.clone()));
            table.add_unless_empty(format!("{label} (currency)"), cells().map(|it| it.currency.clone()));
            if cells().any(|it| it.previous.is_some()) {
                table.add(format!("{label} (compared)"), cells().map(|it| it.compared.clone()));
                table.add(format!("{label} (previous)"), cells().map(|it| it.previous.clone()));
            }
        }
        table
    }

    pub fn of_rows(columns: &[ShownColumn], rows: &[ShownRow]) -> Self {
        let mut table = Self::default();
        for (place, column) in columns.iter().enumerate() {
            table.add(&column.label, rows.iter().map(|row| row.cells[place].clone()));
        }
        let currencies: Vec<_> = rows.iter().map(|row| row.currency.clone()).collect();
        if columns.iter().any(|it| it.format == Some("money")) && table.0.iter().all(|(_, cells)| *cells != currencies)
        {
            table.add_unless_empty("currency", currencies);
        }
        table
    }

    /// `None`: it has no numbers.
    pub fn of_tile(tile: TileDocument, measures: &BTreeMap<String, MeasureDocument>) -> Option<Self> {
        let label = |name: &String| measures.get(name).map_or("", |it| heading(it, measures.values()));
        let own = Vec::from_iter(tile.measure.iter().map(label));
        let row = |groups, cell: MeasureCell| MeasureRow {
            window: None,
            previous_window: None,
            groups,
            currency: None,
            values: vec![cell],
        };
        let rows: Vec<_> = match tile.content {
            TileContent::Figure { sets } => {
                let cells = sets.into_iter().map(|it| MeasureCell {
                    currency: it.currency,
                    value: it.value,
                    compared: it.compared,
                    previous: it.previous,
                });
                cells.map(|cell| row(Vec::new(), cell)).collect()
            }
            TileContent::Groups { sets } => {
                sets.into_iter().flat_map(group_cells).map(|(group, cell)| row(vec![group], cell)).collect()
            }
            TileContent::Table { rows, .. } => {
                return Some(Self::of_measures(
                    tile.by.as_slice(),
                    &Vec::from_iter(tile.measures.iter().map(label)),
                    &rows,
                ));
            }
            TileContent::Rows { columns, rows, .. } => return Some(Self::of_rows(&columns, &rows)),
            TileContent::Series { times, previous_times, sets } => {
                let mut table = Self::default();
                table.add("window", times.iter().cloned().map(Some));
                sets.iter().for_each(|set| {
                    table.add_series(set, tile.by.is_some(), &|name| label(name.unwrap_or(&tile.measures[0])))
                });
                if sets.iter().all(|set| set.lines.is_empty()) {
                    table.add("previous window", (0..times.len()).map(|place| previous_times.get(place).cloned()));
                }
                return Some(table);
            }
            TileContent::Funnel { steps } => {
                let mut table = Self::default();
                table.add("step", steps.iter().map(|it| Some(label(&it.measure).to_owned())));
                table.add("value", steps.iter().map(|it| it.value.clone()));
                table.add_unless_empty("currency", steps.iter().map(|it| it.currency.clone()));
                return Some(table);
            }
            TileContent::Cohorts { cohorts } => return Some(Self::of_cohorts(&cohorts, own[0])),
            TileContent::Failed { .. } | TileContent::Pending { .. } | TileContent::Section {} => return None,
        };
        Some(Self::of_measures(tile.by.as_slice(), &own, &rows))
    }

    /// `label`: of a measure, or of the first one.
    fn add_series<'a>(&mut self, set: &SeriesSet, is_split: bool, label: &dyn Fn(Option<&String>) -> &'a str) {
        let heading =
            |name: &str| set.currency.as_ref().map_or_else(|| name.to_owned(), |code| format!("{name} ({code})"));
        if set.lines.is_empty() || is_split {
            self.add(heading(label(None)), set.values.iter().cloned());
        }
        if set.lines.is_empty() {
            let previous = (0..set.values.len()).map(|place| set.previous.get(place).cloned().flatten());
            self.add(format!("{} (previous)", heading(label(None))), previous);
        }
        for line in &set.lines {
            let group = if line.rest {
                "(others)"
            } else {
                line.label.as_deref().or(line.value.as_deref()).unwrap_or("(none)")
            };
            self.add(heading(if is_split { group } else { label(Some(&line.measure)) }), line.values.iter().cloned());
        }
    }

    fn of_cohorts(cohorts: &[Cohort], label: &str) -> Self {
        let mut table = Self::default();
        table.add("first month", cohorts.iter().map(|it| Some(it.month.clone())));
        table.add(label, cohorts.iter().map(|it| Some(it.size.clone())));
        for later in 0..cohorts.first().map_or(0, |it| it.returned.len()) {
            table.add(format!("month {}", later + 1), cohorts.iter().map(|it| it.returned.get(later).cloned()));
        }
        table
    }

    pub fn written(&self, texts: CsvTexts) -> Vec<u8> {
        let mut out = Vec::new();
        let mut write = |cells: Vec<Option<&String>>| {
            for (place, cell) in cells.into_iter().enumerate() {
                out.extend((place > 0).then_some(b','));
                cell.into_iter().for_each(|text| write_csv_text(&mut out, text, texts));
            }
            out.extend_from_slice(b"\r\n");
        };
        write(self.0.iter().map(|(heading, _)| Some(heading)).collect());
        for row in 0..self.0.first().map_or(0, |(_, cells)| cells.len()) {
            write(self.0.iter().map(|(_, cells)| cells[row].as_ref()).collect());
        }
        out
    }
}

fn group_cells(set: GroupsSet) -> impl Iterator<Item = (ShownValue, MeasureCell)> {
    set.groups.into_iter().map(move |it| {
        let cell = MeasureCell {
            currency: set.currency.clone(),
            value: it.amount,
            compared: it.compared,
            previous: it.previous,
        };
        (ShownValue { value: it.value, label: it.label }, cell)
    })
}
