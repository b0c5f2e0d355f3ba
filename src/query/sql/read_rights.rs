//! What a caller's list lets it read, and what it is told about the rest. Pure.
//!
//! Invariant: to a caller with a list, what is not on it looks as if it did not exist: in plans, errors and quality. A view on the list
//! may read anything, and nothing shows what that is.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::catalog::Catalog;
use holdfast_model::metric::MetricTable;
use holdfast_model::schema::Table;
use holdfast_model::view::View;
use holdfast_rpc::caller::Caller;

use super::plan_cache::PreparedQuery;
use crate::QueryError;
use crate::failure_reason::FailureReason;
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
        None => catalog.metric_table(name).is_some_and(|table| caller.may_read_metric(&table.metric.name)),
    }
}

/// May the caller read `table`, whatever its scopes, because the query reaches it through these views? The outermost is first.
pub fn is_opened_by(views: &[&View], table: &MetricTable, caller: &Caller) -> bool {
    let opens = |(depth, view): (usize, &&View)| match (&view.converts, views.get(depth + 1)) {
        // It opens the rates, and never its source.
        (Some(source), Some(next)) => !next.name.eq_ignore_ascii_case(source),
        (Some(source), None) => !table.metric.table.is_named(source),
        (None, _) => view.metric || caller.has_list(),
    };
    views.iter().enumerate().any(opens)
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

/// Takes out of an answer's quality what the caller's list hides. How good the answer is stays. `tables`: those that it is made from.
pub fn hide_unlisted(quality: &mut Quality, tables: &[Arc<Table>], catalog: &Catalog, caller: &Caller) {
    if !caller.has_list() || quality.missing.is_empty() && quality.unavailable.is_empty() && quality.notes.is_empty() {
        return;
    }
    for gap in &mut quality.missing {
        if !is_listed(&gap.table, catalog, caller) {
            gap.table.clear();
        }
        // It may name anything in a database.
        gap.reason = HIDDEN_REASON.into();
    }
    let hidden = hidden_names(tables, catalog, caller);
    let shown = |text: &str, instead: &str| if has_name(text, &hidden) { instead } else { text }.to_owned();
    for part in &mut quality.unavailable {
        part.what = shown(&part.what, HIDDEN_PART);
        part.reason = FailureReason::own(shown(part.reason.shown(), HIDDEN_REASON));
    }
    for AnswerNote { text, kind } in std::mem::take(&mut quality.notes) {
        quality.add_notes([match kind {
            NoteKind::Plain => shown(&text, HIDDEN_NOTE).into(),
            // It has no names.
            NoteKind::MixedCurrencies => AnswerNote { text, kind },
            NoteKind::AdvisesRows { without_advice } => shown(&without_advice, HIDDEN_NOTE).into(),
            NoteKind::DaysNotKept { without_name } => shown(&text, &without_name).into(),
        }]);
    }
}

/// In lower case. A name that a listed metric has, too, is no secret.
fn hidden_names(tables: &[Arc<Table>], catalog: &Catalog, caller: &Caller) -> BTreeSet<String> {
    // Notes on currencies have this word, whatever their column is called.
    let (mut hidden, mut known) = (Vec::new(), vec!["currency"]);
    for table in catalog.metric_tables() {
        let names = if caller.may_read_metric(&table.metric.name) { &mut known } else { &mut hidden };
        names.extend([&*table.name, &*table.metric.name]);
        names.extend(table.schema.fields().iter().map(|field| field.name().as_str()));
    }
    for view in catalog.views() {
        if caller.may_read_view(&view.name) { &mut known } else { &mut hidden }.push(&view.name);
    }
    hidden.extend(catalog.tables().iter().flat_map(|table| [&*table.name, &*table.present_name]));
    hidden.extend(tables.iter().flat_map(|table| &table.columns).map(|column| column.name.as_str()));
    let lower = |names: Vec<&str>| names.into_iter().map(str::to_lowercase).collect::<BTreeSet<_>>();
    &lower(hidden) - &lower(known)
}

/// As a whole word.
fn has_name(text: &str, names: &BTreeSet<String>) -> bool {
    let (text, is_of_name) = (text.to_lowercase(), |it: char| it.is_alphanumeric() || it == '_');
    let is_whole = |(at, name): (usize, &str)| {
        !text[..at].ends_with(is_of_name) && !text[at + name.len()..].starts_with(is_of_name)
    };
    names.iter().any(|name| text.match_indices(name.as_str()).any(is_whole))
}

#[cfg(test)]
#[path = "read_rights_tests.rs"]
mod tests;
