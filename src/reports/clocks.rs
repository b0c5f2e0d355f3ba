//! By whose clocks the days of a dashboard go. Pure.
//!
//! Invariant: a document has one calendar. A number from days of another one is not exact.

use holdfast_model::catalog::Catalog;
use holdfast_model::zone::Tz;

use holdfast_query::measures::source::SourceClocks;

/// `None`: it has the cluster's clocks.
pub fn other_than_clusters(zone: Option<Tz>, catalog: &Catalog) -> Option<Tz> {
    zone.filter(|zone| !zone.calendar().rules().differences(catalog.calendar().rules()).is_empty())
}

/// Has one number from times with these clocks days of another calendar? `zone`: the merchant's, if that is known and applies.
pub fn differ(clocks: &[SourceClocks], zone: Option<Tz>, catalog: &Catalog) -> bool {
    let has = |it| clocks.contains(&it);
    let has_clusters_days = has(SourceClocks::Cluster);
    match zone {
        Some(_) => has_clusters_days && other_than_clusters(zone, catalog).is_some(),
        None if has(SourceClocks::InstantsOfOwn) => true,
        None => has(SourceClocks::Own) && (has_clusters_days || has(SourceClocks::Instants)),
    }
}
