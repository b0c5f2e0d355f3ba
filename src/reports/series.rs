//! The lines of a chart. Pure.
//!
//! Invariant: a set has one currency. Where the measure adds up, its groups' lines and the rest add up to it.

use std::cmp::Reverse;

use holdfast_query::quality::add_new;

use crate::document::{SeriesLine, SeriesSet, TileContent};
use crate::figures::{self, Figures, GroupKey, Slot};
use crate::period::{AFTER, BEFORE, Period, WHOLE};
use crate::values::amount_text;

/// The measure by a column.
pub struct SplitSeries<'a> {
    /// For the whole span.
    pub totals: &'a Figures,
    pub windows: &'a Figures,
    pub limit: usize,
}

fn values(figures: &Figures, key: &GroupKey, span: usize, starts: &[i64]) -> Vec<Option<String>> {
    starts.iter().map(|start| figures.shown(key, Slot::window(span, *start)).map(amount_text)).collect()
}

fn line(figures: &Figures, values: Vec<Option<String>>) -> SeriesLine {
    SeriesLine { measure: figures.measure.name.clone(), value: None, label: None, rest: false, values }
}

/// `all`: each measure by window.
pub fn content(all: &[Figures], split: Option<&SplitSeries<'_>>, period: &Period) -> TileContent {
    let starts = [BEFORE, AFTER].map(|span| figures::window_starts(all, span));
    let has_currency = |it: &&Figures| it.measure.apart_by().is_some() || it.measure.sole_currency().is_some();
    let mut currencies = Vec::new();
    for figures in all.iter().filter(has_currency) {
        add_new(&mut currencies, figures.currencies().iter().map(|key| figures.currency(key)));
    }
    currencies.extend(currencies.is_empty().then_some(None));
    let set = |currency: Option<String>| {
        let key_of = |figures: &Figures| {
            figures.currencies().into_iter().find(|key| !has_currency(&figures) || figures.currency(key) == currency)
        };
        let shown: Vec<_> = all.iter().filter_map(|figures| Some((figures, key_of(figures)?))).collect();
        let (first, key) = &shown[0];
        let of_measure =
            |(figures, key): &(&Figures, GroupKey)| line(figures, values(figures, key, AFTER, &starts[AFTER]));
        let lines = match split {
            Some(split) => split.lines(key, &starts[AFTER]),
            None if all.len() > 1 => shown.iter().map(of_measure).collect(),
            None => Vec::new(),
        };
        let [previous, values] = [BEFORE, AFTER].map(|span| values(first, key, span, &starts[span]));
        SeriesSet { currency, values, previous, lines }
    };
    let sets = currencies.into_iter().map(set).collect();
    let [previous_times, times] = starts.map(|it| it.into_iter().map(|start| period.window_name(start)).collect());
    TileContent::Series { times, previous_times, sets }
}

impl SplitSeries<'_> {
    /// `whole`: it has the currency.
    fn lines(&self, whole: &GroupKey, starts: &[i64]) -> Vec<SeriesLine> {
        let mut keys: Vec<_> = self.windows.keys().filter(|key| key.currency == whole.currency).collect();
        keys.sort_by_cached_key(|key| Reverse(self.totals.shown(key, Slot::whole(WHOLE))));
        let (listed, others) = keys.split_at(self.limit.min(keys.len()));
        let of_group = |key: &&GroupKey| SeriesLine {
            value: key.groups[0].as_ref().map(|it| it.text.clone()),
            ..line(self.windows, values(self.windows, key, AFTER, starts))
        };
        let sum = |start: &i64| {
            let add =
                |sum: i128, key: &&GroupKey| sum.checked_add(self.windows.shown(key, Slot::window(AFTER, *start))?);
            others.iter().try_fold(0, add).map(amount_text)
        };
        let has_rest = !others.is_empty() && self.windows.measure.formula.adds_up();
        let rest = has_rest.then(|| SeriesLine { rest: true, ..line(self.windows, starts.iter().map(sum).collect()) });
        listed.iter().map(of_group).chain(rest).collect()
    }
}
