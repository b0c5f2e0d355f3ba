//! Lists a partition's rows for the task of a maintained view. Pure.
//!
//! Invariant: whatever would make a query over an input's rows not exact is among that input's doubts (design V6).

use holdfast_model::catalog::Catalog;
use holdfast_model::commit::{Commit, ShownCommits};
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::Tip;
use holdfast_model::maintained_view::MaintainedView;
use holdfast_model::quality::Record;
use holdfast_model::schema::Table;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::archive::listing::{ListingQuery, PartitionListing, TableListing};

use super::AggregateState;
use super::metric_gaps::MetricGaps;

/// If watermarks go on for so long without a commit marker, a view follows them, and is not consistent.
const COMMIT_AGE_MS: i64 = 2_000;

/// `record`: of this moment. `tail_id`: for the archive's tail, if it has none.
pub fn list(
    state: &mut AggregateState,
    catalog: &Catalog,
    view: &MaintainedView,
    query: &ListingQuery,
    record: &Record,
    tail_id: Tip,
) -> PartitionListing {
    let cursor = state.archive.follow(catalog, tail_id);
    let source = catalog.only_source(&view.table.name);
    let undone = query.commit.zip(source).and_then(|(commit, source)| undone(state, view, commit, source));
    let commit = query.commit.filter(|_| undone.is_some());
    let mut tables: Vec<TableListing> =
        view.tables().map(|table| state.archive.listing(&table.name, query.known)).collect();
    for (listing, input) in tables.iter_mut().zip(&view.inputs) {
        listing.doubts = doubts(MetricGaps { state, catalog }, record, input);
    }
    tables.iter_mut().zip(undone.unwrap_or_default()).for_each(|(listing, rows)| listing.undone = rows);
    let is_recent = |shown: &ShownCommits| record.as_of_ms - shown.reached.as_of_ms < COMMIT_AGE_MS;
    PartitionListing {
        cursor,
        tables,
        as_of_ms: commit.map_or(record.as_of_ms, |commit| commit.as_of_ms),
        commit,
        shown: source.and_then(|source| ShownCommits::of(record, source)).filter(is_recent),
        view_tip: state.views.tip(&view.table.name),
        view_first_day: state.archive.complete_from(&view.table.name),
        deleted_keys: state.deleted_keys.clone(),
    }
}

/// For each input. `None`: one of them cannot go back to the commit.
fn undone(
    state: &AggregateState,
    view: &MaintainedView,
    commit: Commit,
    source: &str,
) -> Option<Vec<Vec<EncodedRows>>> {
    let of_input = |input: &Table| {
        let later = state.undo.after(commit, source, input)?;
        Some(later.negated().map(|rows| EncodedRows::encode(input, &rows)).collect())
    };
    view.inputs.iter().map(|input| of_input(input)).collect()
}

fn doubts(gaps: MetricGaps<'_>, record: &Record, input: &Table) -> Vec<Doubt> {
    let is_of_input = |doubt: &&Doubt| doubt.table.is_empty() || *doubt.table == *input.name;
    let unlisted = (record.missing_more > 0).then(|| Doubt::new(DoubtCode::NotReceived, &input.name));
    let withheld = (!record.unavailable.is_empty()).then(|| Doubt::new(DoubtCode::Withheld, &input.name));
    let listed = record.missing.iter().filter(is_of_input).cloned();
    listed.chain(gaps.archive_gaps(&input.name)).chain(unlisted).chain(withheld).collect()
}
