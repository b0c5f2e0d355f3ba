//! Puts the figures of several measures side by side: a row for each window, group and currency. Pure.
//!
//! Invariant: a figure stands in one row, so a column can be added up. Other measures add rows, but change no figure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use holdfast_query::QueryError;

use crate::document::{MeasureCell, MeasureRow, ShownColumn, ShownValue};
use crate::figures::{self, Figures, GroupKey, Slot};
use crate::names::Unnamed;
use crate::ordering::{self, OrderTerm};
use crate::period::{AFTER, BEFORE, Period, WHOLE};
use crate::values::amount_text;

pub struct TableRow {
    /// Its start.
    pub window: Option<i64>,
    previous_window: Option<i64>,
    pub key: GroupKey,
    /// For each measure.
    pub cells: Vec<TableCell>,
}

#[derive(Clone, Copy, Default)]
pub struct TableCell {
    pub value: Option<i128>,
    compared: Option<i128>,
    previous: Option<i128>,
    /// Its measure belongs into this row.
    is_own: bool,
}

/// The slots behind the rows of one window, or of the whole span.
struct TableLine {
    value: Slot,
    compared: Option<Slot>,
    previous: Option<Slot>,
    /// It has a row only for the groups that have rows in it.
    is_sparse: bool,
}

pub struct MeasureTable<'a> {
    pub figures: &'a [Figures],
    pub period: &'a Period,
    pub is_by_window: bool,
    pub has_groups: bool,
}

impl MeasureTable<'_> {
    fn lines(&self) -> Vec<TableLine> {
        let period = self.period;
        let if_compared = |slot: Slot| period.is_compared().then_some(slot);
        if !self.is_by_window {
            let [previous, compared] = [BEFORE, AFTER].map(Slot::whole).map(if_compared);
            return vec![TableLine { value: Slot::whole(WHOLE), compared, previous, is_sparse: self.has_groups }];
        }
        let usual = period.window_starts(AFTER);
        let earlier = period.window_starts(BEFORE);
        let line = |start: i64| {
            let value = Slot::window(AFTER, start);
            let place = usual.binary_search(&start).ok();
            TableLine {
                value,
                compared: if_compared(value).filter(|_| self.figures[0].times(value).end <= period.now_us),
                previous: place.and_then(|place| earlier.get(place)).map(|start| Slot::window(BEFORE, *start)),
                is_sparse: self.has_groups || place.is_none(),
            }
        };
        figures::window_starts(self.figures, AFTER).into_iter().map(line).collect()
    }

    /// In no order. `most`: more are an error.
    pub fn rows(&self, most: usize) -> Result<Vec<TableRow>, QueryError> {
        let lines = self.lines();
        let no_currency = GroupKey::default();
        let mut rows = BTreeMap::new();
        for are_apart in [false, true] {
            let is_own = |figures: &Figures| figures.measure.apart_by().is_some() == are_apart;
            if !self.figures.iter().any(is_own) {
                continue;
            }
            let mut filled = BTreeMap::<_, BTreeSet<_>>::new();
            for (key, slot) in self.figures.iter().filter(|it| is_own(it)).flat_map(Figures::filled) {
                filled.entry(slot).or_default().insert(key);
            }
            let with_rows = |line: &TableLine| -> BTreeSet<_> {
                let slots = [line.value].into_iter().chain(line.compared).chain(line.previous);
                slots.filter_map(|slot| filled.get(&slot)).flatten().copied().collect()
            };
            let mut all_keys: BTreeSet<_> = lines.iter().flat_map(with_rows).collect();
            all_keys.extend(all_keys.is_empty().then_some(&no_currency));
            for line in &lines {
                for key in if line.is_sparse { with_rows(line) } else { all_keys.clone() } {
                    let row = rows.entry((line.value.window, key)).or_insert_with(|| self.empty_row(line, key));
                    for (figures, cell) in self.figures.iter().zip(&mut row.cells).filter(|(it, _)| is_own(it)) {
                        *cell = TableCell::of(figures, key, line);
                    }
                }
                if rows.len() > most {
                    return Err(QueryError::RowsLimit(most));
                }
            }
        }
        Ok(rows.into_values().collect())
    }

    fn empty_row(&self, line: &TableLine, key: &GroupKey) -> TableRow {
        TableRow {
            window: line.value.window,
            previous_window: line.previous.and_then(|slot| slot.window),
            key: key.clone(),
            cells: vec![TableCell::default(); self.figures.len()],
        }
    }

    /// Those in these places, by this order.
    pub fn page(&self, mut rows: Vec<TableRow>, order: &[OrderTerm], places: Range<usize>) -> Vec<MeasureRow> {
        ordering::sort(&mut rows, order);
        rows.into_iter().take(places.end).skip(places.start).map(|row| self.document(row)).collect()
    }

    fn document(&self, row: TableRow) -> MeasureRow {
        let cell = |(cell, figures): (&TableCell, &Figures)| MeasureCell {
            currency: figures.currency(&row.key).filter(|_| cell.is_own),
            value: cell.value.map(amount_text),
            compared: cell.compared.map(amount_text),
            previous: cell.previous.map(amount_text),
        };
        let values = row.cells.iter().zip(self.figures).map(cell).collect();
        MeasureRow {
            window: row.window.map(|start| self.period.window_name(start)),
            previous_window: row.previous_window.map(|start| self.period.window_name(start)),
            groups: row
                .key
                .groups
                .into_iter()
                .map(|it| ShownValue { value: it.map(|it| it.text), label: None })
                .collect(),
            currency: row.key.currency.map(|it| it.text),
            values,
        }
    }
}

impl TableCell {
    fn of(figures: &Figures, key: &GroupKey, line: &TableLine) -> Self {
        Self {
            value: figures.shown(key, line.value),
            compared: line.compared.and_then(|slot| figures.certain(key, slot)),
            previous: line.previous.and_then(|slot| figures.certain(key, slot)),
            is_own: true,
        }
    }
}

/// For people: a group with one currency gets one row, which has its counts, too. `rows`: as `MeasureTable::rows` gives them.
pub fn with_sole_currencies_joined(mut rows: Vec<TableRow>) -> Vec<TableRow> {
    for alike in rows.chunk_by_mut(|one, other| one.window == other.window && one.key.groups == other.key.groups) {
        if let [counts, amounts] = alike
            && counts.cells.iter().zip(&amounts.cells).all(|(one, other)| one.is_own != other.is_own)
        {
            let own = counts.cells.drain(..).zip(&mut amounts.cells).filter(|(count, _)| count.is_own);
            own.for_each(|(count, place)| *place = count);
        }
    }
    rows.retain(|row| !row.cells.is_empty());
    rows
}

/// `columns`: those of the rows' groups.
pub fn unnamed<'a>(rows: &'a mut [MeasureRow], columns: &'a [ShownColumn]) -> Vec<Unnamed<'a>> {
    let groups = rows.iter_mut().flat_map(|row| row.groups.iter_mut().zip(columns));
    groups
        .filter_map(|(it, column)| {
            Some(Unnamed { column: &column.name, value: it.value.clone()?, label: &mut it.label })
        })
        .collect()
}
