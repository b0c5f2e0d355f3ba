//! `holdfast prove FILE`: runs the user's own query on the database, and compares it with the dashboard's measures.
//!
//! Invariant: it ends with 0 only if every seller and day that was meant has agreed. It changes nothing on either side.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use chrono::NaiveDate;
use clap::Args;
use holdfast_capture::source_settings::{SourceKind, SourceSettings, captured_tables};
use holdfast_config::Loaded;
use holdfast_model::doubt::DoubtCode;
use holdfast_runtime::clock::{Clock, instant};
use serde::Deserialize;
use serde_json::{Value, json};

use super::database::{CaptureAccess, ReportSession, SourceDatabase};
use super::postgres::PostgresDatabase;
use super::proposal::ColumnChoices;
use super::report::cells::{CellChoice, CellComparison, CellName, CellValues, Cells, GroupSpellings, MOST_CELLS};
use super::report::shape::ReportShape;
use super::{report_tables, usage};
use crate::client::{Client, ServerAddress};
use crate::config::File;
use crate::failure::{CommandFailure, Exit};
use crate::ingest_file::listed;
use crate::table::{Align, render};
use crate::{Outcome, output};

const DATABASE_TIMEOUT: Duration = Duration::from_secs(1_800);
/// For holdfast to be exact, and as new as the database's answer.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// A longer wait is explained.
const SILENCE: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(250);
const MOST_ROUNDS: usize = 6;
/// Of differences, without `--all`.
const SHOWN: usize = 20;

/// Run your own report on the database, and compare it with the dashboard's numbers for each seller and day.
///
/// Both sides may change meanwhile. Exit code 0: all agree to the cent; 10: some differ; 1: some could not be compared.
#[derive(Debug, Args)]
pub struct ProveArgs {
    /// The query, as for `holdfast init --sql`.
    #[arg(value_name = "FILE")]
    sql: PathBuf,
    /// Only this seller; may be repeated.
    #[arg(long = "key", value_name = "SELLER")]
    keys: Vec<String>,
    /// The first day, such as 2026-11-01.
    #[arg(long, value_name = "DAY")]
    from: Option<NaiveDate>,
    /// The last day.
    #[arg(long, value_name = "DAY")]
    to: Option<NaiveDate>,
    /// List all differences, not 20.
    #[arg(long)]
    all: bool,
    /// The [[source]] whose database is asked [default: the only one].
    #[arg(long, value_name = "NAME")]
    source: Option<String>,
    /// The query's column with the seller, as for init.
    #[arg(long, value_name = "COLUMN", help_heading = "Columns")]
    merchant: Option<String>,
    /// Its column with the day or time.
    #[arg(long, value_name = "COLUMN", help_heading = "Columns")]
    time: Option<String>,
    /// Its column with the revenue.
    #[arg(long, value_name = "COLUMN", help_heading = "Columns")]
    amount: Option<String>,
    /// Its column with the currency.
    #[arg(long, value_name = "COLUMN", help_heading = "Columns")]
    currency: Option<String>,
    #[command(flatten)]
    file: File,
    #[command(flatten)]
    server: ServerAddress,
}

#[derive(Deserialize)]
struct MeasuresAnswer {
    rows: Vec<Vec<Value>>,
    quality: MeasuresQuality,
}

#[derive(Deserialize)]
struct MeasuresQuality {
    exact: bool,
    age_ms: Option<u64>,
    #[serde(default)]
    missing: Vec<StatedReason>,
    #[serde(default)]
    unavailable: Vec<StatedReason>,
    #[serde(default)]
    missing_more: u64,
    #[serde(default)]
    unavailable_more: u64,
}

#[derive(Deserialize)]
struct StatedReason {
    code: DoubtCode,
    reason: String,
}

impl MeasuresQuality {
    /// Why the numbers cannot be compared yet. The proof itself answers the other doubts.
    fn obstacle(&self) -> Option<&str> {
        let doubts = Vec::from_iter(self.missing.iter().chain(&self.unavailable));
        let is_answered = |code| {
            matches!(code, DoubtCode::Unconfirmed | DoubtCode::ViewRowsWithoutOwner | DoubtCode::ViewRowsWithoutTime)
        };
        let has_unlisted = self.missing_more + self.unavailable_more > 0 || !self.exact && doubts.is_empty();
        let listed = doubts.into_iter().find(|doubt| !is_answered(doubt.code));
        listed.map(|doubt| doubt.reason.as_str()).or(has_unlisted.then_some("changes are missing"))
    }
}

impl ProveArgs {
    pub async fn run(self) -> Outcome {
        if self.from.zip(self.to).is_some_and(|(from, to)| from > to) {
            return Err(usage("--from is after --to"));
        }
        let loaded = self.file.load()?;
        let source = self.source(&loaded)?;
        let tables = captured_tables(source, &loaded.catalog).map_err(|(_, reason)| CommandFailure::failed(reason))?;
        let first = tables.iter().flat_map(|table| &table.patterns).next().map(|pattern| pattern.name.database.clone());
        let access = CaptureAccess::of_source(source, &loaded.folder)?;
        match source.kind {
            SourceKind::Postgres => {
                let mut database = PostgresDatabase::connect(&access).await?;
                let usual = database.name(&[]).await.ok().or(first).unwrap_or_default();
                self.prove(database, &usual, &loaded).await
            }
            #[cfg(feature = "drivers")]
            _ => {
                self.prove(super::mysql::MysqlDatabase::connect(&access).await?, &first.unwrap_or_default(), &loaded)
                    .await
            }
            #[cfg(not(feature = "drivers"))]
            _ => Err(CommandFailure::failed(holdfast_tiers::MissingDriver("MySQL").to_string())),
        }
    }

    fn source<'a>(&self, loaded: &'a Loaded) -> Result<&'a SourceSettings, CommandFailure> {
        let databases = loaded.config.sources.iter().filter(|source| source.kind != SourceKind::Kafka);
        let names: Vec<&String> = databases.clone().map(|source| &source.name).collect();
        match databases
            .filter(|source| self.source.as_ref().is_none_or(|name| *name == source.name))
            .collect::<Vec<_>>()[..]
        {
            [only] => Ok(only),
            _ if names.is_empty() => {
                Err(usage("the configuration has no database as a [[source]]; --config names the file"))
            }
            _ => Err(usage(format!("--source must name one of {}", listed(&names)))),
        }
    }

    /// `usual`: the database of tables that the query names without one.
    async fn prove<D: SourceDatabase>(&self, mut database: D, usual: &str, loaded: &Loaded) -> Outcome {
        let (client, report) = (self.server.connect()?, report_tables::read_report(&self.sql, D::KIND)?);
        let tables = report_tables::find(&mut database, &report, usual, BTreeMap::new()).await?;
        let [merchant, time, amount, currency] =
            [&self.merchant, &self.time, &self.amount, &self.currency].map(Clone::clone);
        let shape = ReportShape::new(
            &report,
            &tables.tables,
            &ColumnChoices { merchant, time, amount, currency, ..Default::default() },
        );
        let shape = shape.map_err(|reason| CommandFailure::failed(format!("{}: {reason}", self.sql.display())))?;
        if shape.seller.value.is_none() && !self.keys.is_empty() {
            return Err(usage("--key names a seller, and the query has none"));
        }
        let (server, calendar, now_us) =
            (database.zone().await?, loaded.catalog.calendar(), Clock::System.now_ms() * 1_000);
        let notes = server.difference(calendar, now_us).into_iter().chain(server.inaccuracy(calendar, now_us));
        notes.chain(shape.left_out()).for_each(|note| eprintln!("note: {}", output::visible(&note)));
        let session =
            ReportSession { database: usual, zone: &server.setting(calendar, now_us), timeout: DATABASE_TIMEOUT };
        let (mut comparison, mut nowhere) = (CellComparison::default(), None);
        let mut choice = CellChoice { sellers: self.keys.clone(), from: self.from, to: self.to };
        let mut spellings = GroupSpellings::new(loaded.catalog.collation());
        for _ in 0..MOST_ROUNDS {
            let rows = database.report(&session, &shape.database_query(&choice)).await?;
            if rows.len() > MOST_CELLS {
                return Err(usage(format!(
                    "the query gives more than {MOST_CELLS} sellers' days; choose some with --from, --to or --key"
                )));
            }
            let cells = spellings.unified(shape.cells(rows));
            let (left_out, expected): (Cells, Cells) = cells.into_iter().partition(|(cell, _)| shape.is_nowhere(cell));
            // Later rounds read only a part.
            nowhere.get_or_insert(left_out);
            let found = of_holdfast(&client, &shape, &choice.pages(&expected)).await?;
            comparison.add_round(&expected, &spellings.unified(found));
            let Some(narrowed) = comparison.narrowed(&choice) else { break };
            choice = narrowed;
        }
        self.tell(&shape, &comparison, &nowhere.unwrap_or_default())
    }

    fn tell(&self, shape: &ReportShape<'_>, comparison: &CellComparison, nowhere: &Cells) -> Outcome {
        let (differing, changing) = (comparison.differences.len(), comparison.open().count());
        let all = output::grouped((comparison.agreed + differing + changing) as u64);
        let unit = if shape.seller.value.is_some() { "sellers' days" } else { "days" };
        let mut text = match differing + changing {
            0 if comparison.agreed == 0 => {
                return Err(CommandFailure::failed("neither side has a sale there, so nothing was compared"));
            }
            0 => format!("all {all} {unit} agree with the database in {}\n", shape.value_names()),
            _ if differing == 0 => {
                format!("{} of {all} {unit} agree with the database\n", output::grouped(comparison.agreed as u64))
            }
            _ => format!(
                "{} of {all} {unit} differ:\n{}",
                output::grouped(differing as u64),
                self.differences(shape, comparison)
            ),
        };
        if let Some(CellName { day, seller, .. }) = comparison.open().next() {
            text += &format!(
                "{changing} changed during each of {MOST_ROUNDS} comparisons, such as {seller} {day}; --to leaves today out\n"
            );
        }
        if !nowhere.is_empty() {
            text += "the query also gives sales without a seller or a day, which no dashboard shows:\n";
            text += &self.left_out(shape, nowhere);
        }
        output::print_data(&text)?;
        match (differing, changing) {
            (0, 0) => Ok(()),
            (0, _) => Err(CommandFailure::failed("")),
            _ => Err(CommandFailure::new(Exit::Unhealthy, "")),
        }
    }

    fn left_out(&self, shape: &ReportShape<'_>, cells: &Cells) -> String {
        let names = shape.seller.value.into_iter().chain(shape.groups());
        let mut headings: Vec<_> = names.map(|at| (shape.columns[at].written.clone(), Align::Left)).collect();
        headings.push((shape.value_names(), Align::Right));
        let rows = cells.iter().map(|(cell, values)| {
            let names = shape.seller.value.map(|_| &cell.seller).into_iter().chain(&cell.groups);
            names.cloned().chain([values.join(", ")]).collect()
        });
        self.table(&headings, rows)
    }

    fn table(&self, headings: &[(String, Align)], all: impl ExactSizeIterator<Item = Vec<String>>) -> String {
        let is_cut = !self.all && all.len() > SHOWN;
        let rows: Vec<Vec<String>> = all.take(if is_cut { SHOWN } else { usize::MAX }).collect();
        render(headings, &rows) + if is_cut { "…; --all lists all\n" } else { "" }
    }

    fn differences(&self, shape: &ReportShape<'_>, comparison: &CellComparison) -> String {
        let names = [shape.time.value].into_iter().chain(shape.seller.value).chain(shape.groups());
        let mut headings: Vec<_> = names.map(|at| (shape.columns[at].written.clone(), Align::Left)).collect();
        headings[0].0 = "day".into();
        let values = shape.value_names();
        headings.extend(["the database", "holdfast"].map(|side| (format!("{values} in {side}"), Align::Right)));
        let shown = |values: &Option<CellValues>| values.as_ref().map_or("no rows".into(), |values| values.join(", "));
        let rows = comparison.differences.iter().map(|(cell, sides)| {
            let names = [&cell.day].into_iter().chain(shape.seller.value.map(|_| &cell.seller)).chain(&cell.groups);
            names.cloned().chain([shown(&sides.database), shown(&sides.holdfast)]).collect()
        });
        self.table(&headings, rows)
    }
}

/// Complete, and as of a time after this call began. Only ages are compared, so no clock needs to be right.
async fn of_holdfast(client: &Client, shape: &ReportShape<'_>, pages: &[CellChoice]) -> Result<Cells, CommandFailure> {
    let (began, mut cells, mut has_told) = (instant(), Cells::new(), false);
    for page in pages {
        let mut body = json!({ "sql": shape.holdfast_query(page) });
        if !page.sellers.is_empty() {
            body["keys"] = json!(page.sellers);
        }
        let deadline = instant() + CATCH_UP_TIMEOUT;
        let rows = loop {
            let waited = instant() - began;
            let response = client.send(client.post("/api/v1/query").json(&body)).await?;
            let MeasuresAnswer { rows, quality } = response.json().await.map_err(|error| client.unreachable(&error))?;
            if quality.obstacle().is_none()
                && quality.age_ms.is_some_and(|age_ms| Duration::from_millis(age_ms) < waited)
            {
                break rows;
            }
            let reason = quality.obstacle().map(|reason| format!("not exact: {reason}"));
            let reason = format!("holdfast's numbers are {}", reason.as_deref().unwrap_or("older than the database's"));
            if instant() >= deadline {
                return Err(CommandFailure::failed(format!("{reason}. `holdfast status` says more")));
            }
            if waited > SILENCE && !std::mem::replace(&mut has_told, true) {
                eprintln!("waiting up to {} s: {}", CATCH_UP_TIMEOUT.as_secs(), output::visible(&reason));
            }
            tokio::time::sleep(POLL).await;
        };
        let text = |value: Value| match value {
            Value::Null => String::new(),
            Value::String(text) => text,
            other => other.to_string(),
        };
        cells.extend(shape.cells(rows.into_iter().map(|row| row.into_iter().map(text).collect()).collect()));
    }
    Ok(cells)
}
