//! Adds the `[[view]]`s to the catalog, and checks them against it.
//!
//! Invariant: every view of a checked configuration can be planned, so nothing that a view reads can be dropped.

use holdfast_model::catalog::Catalog;
use holdfast_model::view::View;
use holdfast_query::relational::view_schema;

use super::Mistake;
use super::error::{PathStep, path};

/// Each is planned whenever definitions change, and for each listing of columns.
const MOST_VIEWS: usize = 1_000;

pub fn add(views: &[View], catalog: &mut Catalog) -> Result<(), Mistake> {
    let mistake = |index: usize, key: &str, reason: &str| {
        let mut place = path(["view"]);
        place.0.extend([PathStep::Index(index), PathStep::Key(key.to_owned())]);
        Mistake::new(place, format!("view '{}': {reason}", views[index].name))
    };
    if views.len() > MOST_VIEWS {
        return Err(mistake(MOST_VIEWS, "name", &format!("at most {MOST_VIEWS} views; one can serve all merchants")));
    }
    for (index, view) in views.iter().enumerate() {
        catalog.add_view(view.clone()).map_err(|reason| mistake(index, "name", reason))?;
    }
    // Only now, since a view may read one that is defined after it.
    for (index, view) in views.iter().enumerate() {
        let Err(error) = view_schema(view, catalog) else { continue };
        // The mistake may be that of a view which this one reads.
        let has_it = |other: &View| {
            error.wrong_text() == Some(other.sql.as_str()) && view_schema(other, catalog).is_err_and(|own| own == error)
        };
        return Err(mistake(views.iter().position(has_it).unwrap_or(index), "sql", &error.to_string()));
    }
    Ok(())
}
