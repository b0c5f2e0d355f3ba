//! The syntax trees of recent requests. All sellers ask the same ones, since their keys are the caller's, and in no tree.
//!
//! Invariant: a tree is given only for a request that is equal to its own in all that a tree is made of. Memory is bounded.

use std::ops::Range;
use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::window::WindowKind;
use holdfast_query::measures::Measure;
use holdfast_query::sql::built_query::BuiltQuery;
use holdfast_tiers::cache::sharded_cache::ShardedCache;

use crate::comparison;
use crate::filter::ColumnFilter;
use crate::request::{MeasureRequest, RequestScope};

const MOST_BYTES: usize = 8 << 20;
/// A tree takes about so many times the memory of its text.
const TREE_FACTOR: usize = 64;

/// Those of one catalog.
pub struct BuiltRequests(ShardedCache<RequestName, Arc<BuiltRequest>>);

/// It only spreads requests over entries.
#[derive(PartialEq, Eq, Hash)]
struct RequestName {
    measures: Vec<String>,
    groups: Vec<String>,
    spans: [Range<Day>; 2],
    grain: Option<WindowKind>,
    zone: Option<&'static str>,
    currency: Option<String>,
    chosen_values: Vec<String>,
}

struct BuiltRequest {
    request: MeasureRequest,
    query: Arc<BuiltQuery>,
}

impl Default for BuiltRequests {
    fn default() -> Self {
        Self(ShardedCache::new(MOST_BYTES))
    }
}

impl BuiltRequests {
    pub fn query(&self, request: &MeasureRequest) -> Arc<BuiltQuery> {
        let name = RequestName::of(request);
        if let Some(known) = self.0.get(&name).filter(|known| have_one_tree(&known.request, request)) {
            return known.query.clone();
        }
        let query = Arc::new(BuiltQuery::new(comparison::query(request)));
        let built = BuiltRequest { request: request.clone(), query: query.clone() };
        self.0.insert(name, Arc::new(built), query.text.len() * TREE_FACTOR);
        query
    }
}

impl RequestName {
    fn of(MeasureRequest { measures, groups, is_by_window, scope }: &MeasureRequest) -> Self {
        let chosen = scope.filters.iter().flat_map(ColumnFilter::chosen).flatten();
        Self {
            measures: measures.iter().map(|it| it.name.clone()).collect(),
            groups: groups.clone(),
            spans: scope.period.spans.clone(),
            grain: is_by_window.then_some(scope.period.grain),
            zone: scope.period.zone.map(|zone| zone.name()),
            currency: scope.currency.clone(),
            chosen_values: chosen.map(|it| it.written.clone()).collect(),
        }
    }
}

/// Only a level's tree depends on the present instant.
fn have_one_tree(known: &MeasureRequest, asked: &MeasureRequest) -> bool {
    let MeasureRequest { measures, groups, is_by_window, scope: RequestScope { period, filters, currency } } = asked;
    let is_same = |(one, other): (&Measure, &Measure)| {
        one.formula == other.formula && one.currency == other.currency && !one.formula.has_level()
    };
    known.measures.len() == measures.len()
        && known.measures.iter().zip(measures).all(is_same)
        && known.groups == *groups
        && known.is_by_window == *is_by_window
        && known.scope.filters == *filters
        && known.scope.currency == *currency
        && known.scope.period == period.at(known.scope.period.now_us)
}

#[cfg(test)]
mod tests {
    use holdfast_model::catalog::Catalog;
    use holdfast_model::definition_set::DefinitionSet;
    use holdfast_model::window::{Calendar, DAY_US};
    use holdfast_query::measures::Measures;

    use super::*;
    use crate::period::{HOUR_US, Period};
    use crate::spans::SpanRequest;

    const SHOP: &str = r#"
        metric = []
        [[table]]
        name = "sales"
        key = []
        partition_by = "seller"
        time = "at"
        columns = { seller = "int", at = "timestamp" }
        [measure]
        sold = { from = "sales", value = "count(*)" }
        so_far = { value = "balance(sold)" }
    "#;

    #[test]
    fn a_tree_is_used_again_only_while_a_new_one_would_be_the_same() {
        let all: DefinitionSet = toml::from_str(SHOP).expect("definitions");
        let mut catalog = Catalog::new(&all.tables, &all.metrics, Calendar::utc()).expect("a table");
        catalog.present_with(all.presentation());
        let measures = Measures::new(&catalog).expect("measures");
        let built = BuiltRequests::default();
        let query = |name: &str, time_of_day_us: i64| {
            let measure = measures.get(name).expect(name);
            let today = SpanRequest { span: Some("today".into()), ..SpanRequest::default() };
            let period = Period::new(&today, &[measure], catalog.calendar(), 20_000 * DAY_US + time_of_day_us);
            let request = MeasureRequest::total(measure, &RequestScope::of(period.expect("a span")));
            let found = built.query(&request);
            assert_eq!(found.digest, BuiltQuery::new(comparison::query(&request)).digest, "{name}");
            found
        };
        assert!(Arc::ptr_eq(&query("sold", HOUR_US), &query("sold", HOUR_US + 1)));
        assert!(!Arc::ptr_eq(&query("sold", HOUR_US), &query("sold", 2 * HOUR_US)), "it is cut elsewhere");
        assert!(!Arc::ptr_eq(&query("so_far", HOUR_US), &query("so_far", HOUR_US + 1)));
    }
}
