//! What a caller's list lets it read, and what it is told about the rest. Pure.
//!
//! Invariant: to a caller with a list, what is not on it looks as if it did not exist: in plans, errors and quality. A view on the list
//! may read anything, and nothing shows what that is.

use std::sync::Arc;

use holdfast_model::catalog::Catalog;
use holdfast_model::metric::MetricTable;
use holdfast_model::view::View;
use holdfast_rpc::caller::Caller;

use super::plan_cache::PreparedQuery;
use crate::QueryError;
use crate::named_data::NamedData;
use crate::note::{AnswerNote, NoteKind};
use crate::quality::Quality;

const HIDDEN_REASON: &str = "the operator can see why";
const HIDDEN_PART: &str = "a part of what the query reads";
const HIDDEN_NOTE: &str = "a note is left out, since it names something that the token may not read";

/// Does the caller's list allow this name in `from`? Its scopes and keys may still forbid it. A list allows no unknown name.
pub fn is_listed(name: &str, catalog: &Catalog, caller: &Caller) -> bool {
    if !caller.has_list() {
        return true;
    }
    match catalog.view(name).map(Arc::as_ref) {
        Some(View { converts: Some(source), .. }) => is_listed(source, catalog, caller),
        Some(view) => caller.may_read_view(&view.name),
        None if catalog.maintained_view(name).is_some() => caller.may_read_view(name),
        None => catalog.metric_table(name).is_some_and(|table| caller.may_read_metric(&table.metric.name)),
    }
}

/// May the caller read `table`, whatever its scopes, because it is a listed view, or the query reaches it through these views? The
/// outermost is first.
pub fn is_opened_by(views: &[&View], table: &MetricTable, caller: &Caller) -> bool {
    let opens = |(depth, view): (usize, &&View)| match (&view.converts, views.get(depth + 1)) {
        // It opens the rates, and never its source.
        (Some(source), Some(next)) => !next.name.eq_ignore_ascii_case(source),
        (Some(source), None) => !table.metric.table.is_named(source),
        (None, _) => view.metric || caller.has_list(),
    };
    let is_listed_view = table.metric.table.is_of_view() && caller.has_list() && caller.may_read_view(&table.name);
    is_listed_view || views.iter().enumerate().any(opens)
}

/// Plans of single tables are made once for all callers, so their errors name anything. A caller with a list gets only the plans that it
/// may run. `None`: the text goes to the relational planner, which knows the caller, and whose errors are shown.
pub fn shared_plan(
    prepared: Result<Arc<PreparedQuery>, QueryError>,
    catalog: &Catalog,
    caller: &Caller,
) -> Result<Option<Arc<PreparedQuery>>, QueryError> {
    let is_allowed = |PreparedQuery { plan, .. }: &PreparedQuery| match &plan.view {
        Some(used) => is_listed(&used.view.table.name, catalog, caller),
        None => !plan.table.is_of_rows() && is_listed(&plan.table.name, catalog, caller),
    };
    match prepared {
        Ok(query) => Ok((!caller.has_list() || is_allowed(&query)).then_some(query)),
        Err(error @ QueryError::TooLong { .. }) => Err(error),
        Err(error) if error.is_in_text() || caller.has_list() => Ok(None),
        Err(error) => Err(error),
    }
}

/// For a caller with a list. What tiers and owners say may name any table.
pub fn without_reason(error: QueryError) -> QueryError {
    let reason = HIDDEN_REASON.into();
    match error {
        QueryError::NotVisibleYet { partition, .. } => QueryError::NotVisibleYet { partition, reason },
        QueryError::ColdUnavailable { from, .. } => QueryError::ColdUnavailable { from, reason },
        other => other,
    }
}

/// Takes out of an answer's quality what the caller's list hides. How good the answer is stays.
pub fn hide_unlisted(quality: &mut Quality, catalog: &Catalog, caller: &Caller) {
    if !caller.has_list() {
        return;
    }
    for gap in &mut quality.missing {
        if !is_listed(&gap.table, catalog, caller) {
            gap.table.clear();
        }
        // It may name anything in a database.
        gap.reason = HIDDEN_REASON.into();
    }
    let is_shown = |names: &NamedData| match names {
        NamedData::Nothing => true,
        // A listed metric may have the name of a table, whose columns stay hidden.
        NamedData::Table(name) => {
            is_listed(name, catalog, caller) && catalog.metric_table(name).is_none_or(|table| !table.is_of_rows())
        }
        NamedData::Unknown => false,
    };
    for part in quality.unavailable.iter_mut().filter(|part| !is_shown(&part.names)) {
        part.what = HIDDEN_PART.into();
        part.reason = HIDDEN_REASON.into();
    }
    for note in std::mem::take(&mut quality.notes) {
        quality.add_notes([match (note.kind, is_shown(&note.names)) {
            (NoteKind::AdvisesRows { without_advice }, true) => AnswerNote::new(without_advice, note.names),
            (kind, true) => AnswerNote::new(note.text, note.names).of_kind(kind),
            (NoteKind::DaysNotKept { without_name }, false) => AnswerNote::new(without_name, NamedData::Nothing),
            (_, false) => AnswerNote::new(HIDDEN_NOTE, NamedData::Nothing),
        }]);
    }
}

#[cfg(test)]
#[path = "read_rights_tests.rs"]
mod tests;
