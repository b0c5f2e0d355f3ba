//! The same measure as a request needs it: by other columns, by a merchant's clocks, or in another currency. Pure.
//!
//! Invariant: only where a part is computed from changes, or the currency that the measure then names.

use std::sync::Arc;

use holdfast_model::window::WindowKind;

use super::ambiguity::Ambiguity;
use super::conversion::ExchangeRates;
use super::part::{Exchange, Part, PartMoney};
use super::source::{Dimension, SourceClocks};
use super::{Measure, MeasureCurrency};

impl Measure {
    fn with_parts(&self, change: impl Fn(&Arc<Part>) -> Option<Arc<Part>>) -> Option<Self> {
        let formula = self.formula.with_parts(&|part| change(part).ok_or(())).ok()?;
        Some(Self { formula, ..self.clone() })
    }

    /// As `dimension`, also among the other columns of the rows that its metrics count. Not every caller may know those.
    pub fn column(&self, name: &str) -> Option<Dimension> {
        let of_part =
            |part: &Arc<Part>| part.source.column(name).or_else(|| part.over_rows.as_ref()?.source.column(name));
        let all: Vec<_> = self.formula.parts().into_iter().map(of_part).collect::<Option<_>>()?;
        all.iter().all(|it| *it == all[0]).then(|| all[0].clone())
    }

    /// All that `column` finds.
    pub fn columns(&self) -> Vec<Dimension> {
        let first = self.formula.parts()[0];
        let fields = [first].into_iter().chain(&first.over_rows).flat_map(|part| part.source.schema.fields());
        let mut all = Vec::new();
        crate::quality::add_new(&mut all, fields.filter_map(|field| self.column(field.name())));
        all
    }

    /// It reads rows where a metric lacks one of these. `None`: so do they.
    pub fn with_columns(&self, names: &[&str]) -> Option<Self> {
        let has_all = |part: &&Arc<Part>| names.iter().all(|name| part.source.column(name).is_some());
        self.with_parts(|part| [part].into_iter().chain(&part.over_rows).find(has_all).cloned())
    }

    /// For a zone that is not the cluster's. It reads hours or rows in place of a metric's days, where it can.
    /// `shares_hours`: that zone's hours begin when the cluster's do.
    pub fn by_other_clocks(&self, shares_hours: bool) -> Self {
        let change = |part: &Arc<Part>| {
            let source = &part.source;
            if source.clocks != SourceClocks::Cluster {
                return Some(part.clone());
            }
            Some(match source.by_its_hours().filter(|_| shares_hours) {
                Some(hours) => Arc::new(Part { source: Arc::new(hours), ..(**part).clone() }),
                None => part.over_rows.as_ref().unwrap_or(part).clone(),
            })
        };
        self.with_parts(change).expect("every part has a replacement")
    }

    /// `None`: it is no money of a known currency, or its windows are longer than the days of the rates.
    pub fn in_currency(&self, code: &str, rates: &ExchangeRates) -> Option<Self> {
        if self.sole_currency()? == code {
            return Some(self.clone());
        }
        let foreign = |code: &str| (code != rates.currency).then(|| code.to_owned());
        let exchanged = |part: &Arc<Part>| {
            let from = match &part.money {
                None => return Some(part.clone()),
                Some(PartMoney::Converted { .. }) => None,
                Some(PartMoney::In(own)) => foreign(own.as_ref()?),
                Some(PartMoney::OfRow) => return None,
            };
            let exchange = Some(Exchange { from, to: foreign(code), is_by_day: rates.is_by_day });
            let has_days = |it: &&Arc<Part>| !rates.is_by_day || it.source.table_for(WindowKind::Day, true).is_some();
            let part = [part].into_iter().chain(&part.over_rows).find(has_days)?;
            let ambiguity =
                self.formula.has_fixed_amount().then_some(Ambiguity::FixedAmount).or(part.ambiguity.clone());
            Some(Arc::new(Part { exchange, ambiguity, over_rows: None, ..(**part).clone() }))
        };
        let has_amounts = self.formula.parts().iter().any(|part| part.money.is_some());
        let measure = self.with_parts(exchanged).filter(|_| has_amounts)?;
        Some(Self { currency: MeasureCurrency::One(code.to_owned()), ..measure })
    }
}
