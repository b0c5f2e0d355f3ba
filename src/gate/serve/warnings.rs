//! Words for rows that were accepted, and may not do what their sender meant. Pure.
//!
//! Invariant: some senders mean exactly that, so none of this is refused. Each warning names a way out, for the command and for HTTP.

use holdfast_model::receipt::RowOutcomes;
use holdfast_model::schema::Table;

use crate::parse::row_error::excerpt;

pub const OUTCOMES_UNKNOWN: &str = "the rows are counted, but it is not known any more how many were new or lost against newer ones: \
    a partition has another owner, has got many requests since, or had to wait for the cold tier";
pub const AS_OF_AHEAD: &str =
    "as_of is ahead of the server's clock, and until then no later row replaces these; set the sender's clock";
pub const AS_OF_UNUSED: &str = "as_of has no effect: the table adds all rows up";

/// What a user should know of these outcomes.
pub fn of_outcomes(table: &Table, outcomes: &RowOutcomes) -> Vec<String> {
    let RowOutcomes { outdated, erased, repeated, repeated_key, .. } = outcomes;
    let example = repeated_key.as_ref().map(|key| format!(", such as {key}")).unwrap_or_default();
    let of_repeated = format!(
        "rows that repeat the key of another with other values: {repeated}{example}. Only the last row of a key counts. If they are \
         different things, as the items of an order are, they need a table with one more column in its `key`. If further rows leave empty what \
         stays the same, use --partial, over HTTP ?partial=true"
    );
    let way_out = match table.version {
        Some(version) => format!(
            "Their keys have a row with a higher '{}', a later row with the same, or a removal with the same. To make them count, send \
             them with a higher one",
            table.columns[version].name
        ),
        None => {
            "To make them count, load them with --as-of now, or send them in a new request without as_of".to_owned()
        }
    };
    let all = [
        (repeated, of_repeated),
        (outdated, format!("rows that lost against newer ones, and changed nothing: {outdated}. {way_out}")),
        (erased, format!("rows whose '{}' was deleted permanently: {erased}", table.columns[table.partition_by].name)),
    ];
    all.into_iter().filter(|(count, _)| **count > 0).map(|(_, warning)| warning).collect()
}

/// `replaces`: the rows replace others.
pub fn of_missing_columns(names: &[String], replaces: bool) -> Option<String> {
    // Columns of items are named by their paths. A partial update does not keep those.
    let way_out = match replaces && names.iter().any(|name| !name.contains('.')) {
        true => "; rows that they replace lose these values. To keep them, use --partial, over HTTP ?partial=true",
        false => "; if they have another name there, add it to the column's `from`",
    };
    (!names.is_empty()).then(|| format!("not in the rows, so empty: {}{way_out}", quoted(names)))
}

pub fn of_null_versions(table: &Table, changes: u64) -> Option<String> {
    let version = &table.columns[table.version.filter(|_| changes > 0)?].name;
    Some(format!(
        "some rows or removals have an empty '{version}', and change no row that has one; give them the '{version}' of the change"
    ))
}

pub fn of_unknown_parameters(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| {
        format!("unknown parameters: {}; known are wait, as_of, partial, set.COLUMN, dates and numbers", quoted(names))
    })
}

fn quoted(names: &[String]) -> String {
    names.iter().map(|name| format!("'{}'", excerpt(name.as_bytes()))).collect::<Vec<_>>().join(", ")
}
