//! Checks `[money]`, the measures, the dimensions and the `[[dashboard]]`s against the catalog, and adds the views that they need.
//!
//! Invariant: a mistake is shown at its key in the file.

use holdfast_model::catalog::Catalog;
use holdfast_query::measures::Measures;
use holdfast_reports::definition;

use super::Mistake;
use super::error::{Path, PathStep};

pub fn add(catalog: &mut Catalog) -> Result<(), Mistake> {
    let changing = catalog.metrics().iter().find(|metric| catalog.is_changing(&metric.name));
    let hint = changing
        .map(|it| format!(". What is new in metric '{}' can be used once that is in effect: apply it first", it.name));
    definition::add_to(catalog)
        .map_err(|mistake| Mistake::new(path_of(mistake.path), mistake.reason + &hint.unwrap_or_default()))
}

/// The measures that are accepted, and never exact.
pub fn ambiguities(catalog: &Catalog) -> Vec<Mistake> {
    let all = Measures::new(catalog).unwrap_or_default().ambiguities();
    all.into_iter().map(|it| Mistake::new(path_of(it.path), it.reason)).collect()
}

fn path_of(keys: Vec<String>) -> Path {
    Path(keys.into_iter().map(|key| key.parse().map_or(PathStep::Key(key), PathStep::Index)).collect())
}
