//! Adds the `[[view]]`s to the catalog, and checks them against it. The maintained ones get their tables here.
//!
//! Invariant: every view of a checked configuration can be planned, so nothing that a view reads can be dropped.

use std::sync::Arc;

use holdfast_model::catalog::Catalog;
use holdfast_model::maintained_view::{self, MaintainedView};
use holdfast_model::metric::MetricConfig;
use holdfast_model::schema::{Table, TableConfig};
use holdfast_model::view::View;
use holdfast_query::maintained::view_table::{self, ViewTablePlan};
use holdfast_query::measures::view_times::has_cluster_time;
use holdfast_query::relational::view_schema;

use super::error::{PathStep, path};
use super::{Config, Mistake};

/// Each is planned whenever definitions change, and for each listing of columns.
const MOST_VIEWS: usize = 1_000;
/// Each is a task with a thread and memory of its own.
const MOST_MAINTAINED: usize = 64;

/// The maintained views, before a catalog has their tables.
#[derive(Default)]
pub struct PlannedViews {
    /// With those of views that are gone, in the order of their names.
    pub tables: Vec<TableConfig>,
    views: Vec<PlannedView>,
}

struct PlannedView {
    view: View,
    inputs: Vec<Arc<Table>>,
    planned_with: Arc<Catalog>,
}

fn mistake(views: &[View], index: usize, key: &str, reason: &str) -> Mistake {
    let mut place = path(["view"]);
    place.0.extend([PathStep::Index(index), PathStep::Key(key.to_owned())]);
    Mistake::new(place, format!("view '{}': {reason}", views[index].name))
}

pub const ONLY_MAINTAINED: &str = "only a view with maintained = true has this key";

/// The key that does not fit the others, and why.
fn complaint(view: &View, config: &Config) -> Option<(&'static str, &'static str)> {
    match view {
        View { maintained: false, time: Some(_), .. } => Some(("time", ONLY_MAINTAINED)),
        View { maintained: false, keep_days: Some(_), .. } => Some(("keep_days", ONLY_MAINTAINED)),
        View { maintained: false, unconfirmed: true, .. } => Some(("unconfirmed", ONLY_MAINTAINED)),
        View { maintained: false, .. } => None,
        View { metric: true, .. } => Some(("maintained", "a metric view stores no rows; leave out one of the two")),
        View { owner: None, .. } => Some((
            "maintained",
            "its rows need an `owner`. In a shop without sellers, select a constant for that, such as 1 as shop",
        )),
        _ if !config.tiers.has_cold() => {
            Some(("maintained", "it is computed from stored rows, so it needs [tiers.cold]"))
        }
        _ => None,
    }
}

/// `without_views`: makes the catalog of the tables that people have defined.
pub fn plan(
    config: &Config,
    without_views: impl FnOnce() -> Result<Catalog, Mistake>,
) -> Result<PlannedViews, Mistake> {
    let views = &config.views;
    let mistake = |index, key, reason: &str| mistake(views, index, key, reason);
    if views.len() > MOST_VIEWS {
        return Err(mistake(MOST_VIEWS, "name", &format!("at most {MOST_VIEWS} views; one can serve all merchants")));
    }
    for (index, view) in views.iter().enumerate() {
        complaint(view, config).map_or(Ok(()), |(key, reason)| Err(mistake(index, key, reason)))?;
    }
    let maintained: Vec<_> = views.iter().enumerate().filter(|(_, view)| view.maintained).collect();
    if let Some((index, _)) = maintained.get(MOST_MAINTAINED) {
        return Err(mistake(*index, "maintained", &format!("at most {MOST_MAINTAINED} views can be maintained")));
    }
    let mut planned = PlannedViews::default();
    if !maintained.is_empty() {
        let mut catalog = without_views()?;
        for (index, view) in views.iter().enumerate() {
            catalog.add_view(view.clone()).map_err(|reason| mistake(index, "name", reason))?;
        }
        let catalog = Arc::new(catalog);
        for (index, view) in maintained {
            let found = view_table::plan(view, &catalog).map_err(|error| mistake(index, "sql", &error.to_string()));
            let ViewTablePlan { table, inputs } = found?;
            let key = |field| if ["time", "keep_days"].contains(&field) { field } else { "sql" };
            Table::new(&table).map_err(|error| mistake(index, key(error.field), &error.reason))?;
            planned.tables.push(table);
            planned.views.push(PlannedView { view: view.clone(), inputs, planned_with: catalog.clone() });
        }
    }
    planned.tables = maintained_view::following(&config.view_tables, planned.tables, views);
    Ok(planned)
}

/// `zone_by` would move a month's start in the cluster's zone to the month before. `catalog`: has the views.
pub fn check_zones(metrics: &[MetricConfig], catalog: &Catalog) -> Result<(), Mistake> {
    let is_moved = |metric: &MetricConfig| {
        metric.zone_by.is_some() && catalog.table(&metric.table).is_some_and(|table| has_cluster_time(table, catalog))
    };
    let Some(index) = metrics.iter().position(is_moved) else { return Ok(()) };
    let mut place = path(["metric"]);
    place.0.extend([PathStep::Index(index), PathStep::Key("zone_by".into())]);
    let reason = format!(
        "view '{}' computes its time in the cluster's zone, so no other zone applies. Select a table's time unchanged, \
         or leave out zone_by",
        metrics[index].table
    );
    Err(Mistake::new(place, reason))
}

/// `catalog`: has the planned tables.
pub fn add(views: &[View], planned: PlannedViews, catalog: &mut Catalog) -> Result<(), Mistake> {
    for PlannedView { view, inputs, planned_with } in planned.views {
        let table = catalog.table(&view.name).expect("the catalog has the view's table").clone();
        catalog.add_maintained_view(MaintainedView { view, table, inputs, planned_with });
    }
    let plain = || views.iter().enumerate().filter(|(_, view)| !view.maintained);
    for (index, view) in plain() {
        catalog.add_view(view.clone()).map_err(|reason| mistake(views, index, "name", reason))?;
    }
    // Only now, since a view may read one that is defined after it.
    for (index, view) in plain() {
        let Err(error) = view_schema(view, catalog) else { continue };
        // The mistake may be that of a view which this one reads.
        let has_it = |other: &View| {
            error.wrong_text() == Some(other.sql.as_str()) && view_schema(other, catalog).is_err_and(|own| own == error)
        };
        return Err(mistake(views, views.iter().position(has_it).unwrap_or(index), "sql", &error.to_string()));
    }
    Ok(())
}

#[cfg(test)]
#[path = "views_tests.rs"]
mod tests;
