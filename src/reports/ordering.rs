//! The order of an answer's rows. Pure.
//!
//! Invariant: no two rows tie, so pages neither repeat nor skip one. Nulls come last in both directions.

use std::cmp::Ordering;

use holdfast_model::suggestions::advice;

use crate::table::TableRow;

const WINDOW: &str = "window";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OrderTerm {
    pub key: OrderedBy,
    pub descending: bool,
}

/// By their places in the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OrderedBy {
    Measure(usize),
    Column(usize),
    Window,
}

/// What an order may name.
pub struct OrderNames<'a> {
    pub measures: Vec<&'a str>,
    pub columns: Vec<&'a str>,
    pub has_windows: bool,
}

impl OrderNames<'_> {
    /// Of `sales` or `-sales`. A measure goes before a column of its name.
    pub fn term(&self, written: &str) -> Result<OrderTerm, String> {
        let name = written.strip_prefix('-').unwrap_or(written);
        let place = |names: &[&str]| names.iter().position(|it| it.eq_ignore_ascii_case(name));
        let window = (self.has_windows && name == WINDOW).then_some(OrderedBy::Window);
        let key =
            place(&self.measures).map(OrderedBy::Measure).or(place(&self.columns).map(OrderedBy::Column)).or(window);
        key.map(|key| OrderTerm { key, descending: name != written }).ok_or_else(|| {
            let known = self.measures.iter().chain(&self.columns).copied().chain(self.has_windows.then_some(WINDOW));
            format!("`order` cannot name '{name}', which is not shown{}", advice(name, known))
        })
    }
}

fn nulls_last<T: Ord>(one: Option<&T>, other: Option<&T>, descending: bool) -> Ordering {
    match (one, other) {
        (Some(one), Some(other)) if descending => other.cmp(one),
        (Some(one), Some(other)) => one.cmp(other),
        _ => one.is_none().cmp(&other.is_none()),
    }
}

/// Without terms: by window, and the largest of the first measure first.
pub fn sort(rows: &mut [TableRow], terms: &[OrderTerm]) {
    let ascending = |key| OrderTerm { key, descending: false };
    let usual = [ascending(OrderedBy::Window), OrderTerm { key: OrderedBy::Measure(0), descending: true }];
    let columns = (0..rows.first().map_or(0, |row| row.key.groups.len())).map(OrderedBy::Column);
    let ties = [OrderedBy::Window].into_iter().chain(columns).map(ascending);
    let all: Vec<_> = (if terms.is_empty() { &usual } else { terms }).iter().copied().chain(ties).collect();
    rows.sort_by(|one, other| {
        let by = |&OrderTerm { key, descending }: &OrderTerm| match key {
            OrderedBy::Measure(at) => {
                nulls_last(one.cells[at].value.as_ref(), other.cells[at].value.as_ref(), descending)
            }
            OrderedBy::Column(at) => nulls_last(one.key.groups[at].as_ref(), other.key.groups[at].as_ref(), descending),
            OrderedBy::Window => nulls_last(one.window.as_ref(), other.window.as_ref(), descending),
        };
        let found = all.iter().map(by).find(|it| it.is_ne());
        found.unwrap_or_else(|| nulls_last(one.key.currency.as_ref(), other.key.currency.as_ref(), false))
    });
}
