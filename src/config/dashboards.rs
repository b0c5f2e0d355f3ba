//! Checks `[money]`, the measures, the dimensions and the `[[dashboard]]`s against the catalog, and adds the views that they need.
//!
//! Invariant: a mistake is shown at its key in the file.

use holdfast_model::catalog::Catalog;
use holdfast_query::measures::source::MeasureSource;
use holdfast_query::measures::{DefinitionMistake, Measures};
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

/// The measures and the tiles of rows that are accepted, and never exact.
pub fn ambiguities(catalog: &Catalog) -> Vec<Mistake> {
    let all = Measures::new(catalog).unwrap_or_default().ambiguities(catalog);
    all.into_iter().chain(misread_rows(catalog)).map(|it| Mistake::new(path_of(it.path), it.reason)).collect()
}

fn misread_rows(catalog: &Catalog) -> Vec<DefinitionMistake> {
    let mut found = Vec::new();
    for (place, dashboard) in catalog.presentation().dashboards.iter().enumerate() {
        for (index, tile) in dashboard.tiles.iter().enumerate() {
            let Some(name) = tile.rows.as_deref() else { continue };
            let columns = tile.columns.as_deref().unwrap_or_default();
            // A view with several times has the one that is among the columns.
            let mut times = [None].into_iter().chain(columns.iter().map(|name| Some(name.as_str())));
            let source = times.find_map(|time| MeasureSource::named(name, time, catalog).ok());
            let Some(reason) = source.and_then(|source| source.misread_rows(columns, catalog)) else { continue };
            let reason = format!("dashboard '{}': the rows of '{name}' are never exact: {reason}", dashboard.name);
            found.push(DefinitionMistake::at(&["dashboard", &place.to_string(), "tiles", &index.to_string()], reason));
        }
    }
    found
}

fn path_of(keys: Vec<String>) -> Path {
    Path(keys.into_iter().map(|key| key.parse().map_or(PathStep::Key(key), PathStep::Index)).collect())
}
