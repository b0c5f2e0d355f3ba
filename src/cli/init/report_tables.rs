//! Asks a database about the tables of a report, and for a trial result.
//!
//! Invariant: a trial only reads, and the database ends it after a few seconds.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use holdfast_capture::cascade::foreign_key::ReferentialAction;
use holdfast_capture::rows::table_names::TableName;
use holdfast_capture::source_settings::SourceKind;

use super::database::{ReportSession, SourceDatabase, check_nameable};
use super::report::shape::ReportShape;
use super::report::{CascadingParent, MOST_BYTES, NamedTable, ReadTable, Report};
use super::schema::ShopSchema;
use crate::failure::CommandFailure;
use crate::ingest_file::listed;

const TRIAL_TIMEOUT: Duration = Duration::from_secs(5);

pub fn read_report(file: &Path, server: SourceKind) -> Result<Report, CommandFailure> {
    let wrong = |reason: String| CommandFailure::failed(format!("{}: {reason}", file.display()));
    let mut text = String::new();
    let read = std::fs::File::open(file).and_then(|file| {
        std::io::Read::read_to_string(&mut std::io::Read::take(file, MOST_BYTES as u64 + 1), &mut text)
    });
    if read.map_err(|error| wrong(error.to_string()))? > MOST_BYTES {
        return Err(wrong(format!("a query may have {MOST_BYTES} bytes")));
    }
    Report::parse(&text, server).map_err(wrong)
}

pub struct ReportTables {
    pub tables: Vec<ReadTable>,
    /// With those whose changes may cascade to them.
    pub granted: Vec<TableName>,
}

/// `usual`: the database of tables that the report names without one. `schemas`: those that are known already.
pub async fn find(
    database: &mut impl SourceDatabase,
    report: &Report,
    usual: &str,
    mut schemas: BTreeMap<String, ShopSchema>,
) -> Result<ReportTables, CommandFailure> {
    let mut found = ReportTables { tables: Vec::new(), granted: Vec::new() };
    for NamedTable { database: within, table } in report.tables() {
        let within = within.unwrap_or_else(|| usual.to_owned());
        if !schemas.contains_key(&within) {
            schemas.insert(within.clone(), database.schema(&within).await?);
        }
        let schema = &schemas[&within];
        let place = schema.find(&within, &table).map_err(CommandFailure::failed)?;
        let named = |place: usize| TableName::new(&within, schema.name(place));
        let name = named(place);
        match found.tables.iter().find(|known| known.name.table.eq_ignore_ascii_case(&name.table)) {
            Some(known) if known.name == name => continue,
            Some(known) => {
                return Err(CommandFailure::failed(format!(
                    "{} and {name} would have one name in holdfast",
                    known.name
                )));
            }
            None => check_nameable(&name)?,
        }
        let cascades =
            schema.references.iter().filter(|key| key.child == place && key.on_delete == ReferentialAction::Cascade);
        let parents = cascades.filter_map(|key| match &key.columns[..] {
            [(column, _)] => Some(CascadingParent { table: named(key.parent?), column: column.clone() }),
            _ => None,
        });
        let (survey, cascades_from) = (schema.tables[place].clone(), parents.collect());
        found.granted.extend(schema.with_cascading(&[place]).into_iter().map(named));
        found.tables.push(ReadTable { collations: database.collations(&name).await?, name, survey, cascades_from });
    }
    found.granted.sort();
    found.granted.dedup();
    if found.tables.is_empty() { Err(CommandFailure::failed("the query reads no table")) } else { Ok(found) }
}

/// What a report gives in the database now.
pub struct TrialResult {
    pub sentence: String,
    /// Names the sales that have no seller or no day.
    pub left_out: Option<String>,
}

pub async fn trial(
    database: &mut impl SourceDatabase,
    shape: &ReportShape<'_>,
    usual: &str,
    zone: &str,
) -> TrialResult {
    let session = ReportSession { database: usual, zone, timeout: TRIAL_TIMEOUT };
    let rows = match database.report(&session, &shape.trial_query()).await {
        Ok(rows) => rows,
        Err(failure) => {
            let seconds = TRIAL_TIMEOUT.as_secs();
            let sentence = format!("The database gave no trial result (it has {seconds} s): {}", failure.message);
            return TrialResult { sentence, left_out: None };
        }
    };
    let money = |amount: f64, currency: &str| format!("{amount:.2} {currency}").trim_end().to_owned();
    let (mut totals, mut left_out) = (Vec::new(), Vec::new());
    for row in &rows {
        let [currency, sellers, first, last, revenue, unshown] = &row[..] else { continue };
        let sellers = if shape.seller.value.is_some() { format!(" of {sellers} sellers") } else { String::new() };
        let total = |revenue| format!("a revenue of {}{sellers}, from {first} to {last}", money(revenue, currency));
        totals.extend(revenue.parse().ok().map(total));
        left_out.extend(unshown.parse().ok().filter(|amount| *amount != 0.0).map(|amount| money(amount, currency)));
    }
    let totals = if totals.is_empty() { "no revenue now".into() } else { totals.join("; ") };
    let of_zero_dates =
        if shape.report.server == SourceKind::Postgres { "" } else { ", or for a time with `> '0000-00-00'`" };
    TrialResult {
        sentence: format!("In the database it gives {totals}."),
        left_out: (!left_out.is_empty()).then(|| {
            format!(
                "the query also gives {} without a seller or a day, which no dashboard shows. Give those sales one with \
                 coalesce, or leave them out with `is not null`{of_zero_dates}",
                left_out.join(" and ")
            )
        }),
    }
}

/// What was made of each column, and what is captured.
pub fn summary(shape: &ReportShape<'_>, tables: &[(String, Vec<&String>)], view: &str) -> String {
    let line = |what: &str, value: &str, why: &str| format!("  {what:9} {value}  ({why})\n");
    let name = |column: Option<usize>| column.map_or("none", |column| &shape.columns[column].written);
    let mut text = line("merchant", name(shape.seller.value), &shape.seller.reason);
    text += &line("time", name(Some(shape.time.value)), &shape.time.reason);
    text += &line("amount", name(Some(shape.values[0].column)), &shape.amount_reason);
    text += &line("currency", name(shape.currency.value), &shape.currency.reason);
    text.extend(tables.iter().map(|(table, columns)| format!("  {:9} {table}: {}\n", "captured", listed(columns))));
    text + &format!("  {:9} the maintained view '{view}'\n", "kept by")
}
