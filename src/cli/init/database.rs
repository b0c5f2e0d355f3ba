//! Proposes tables of a database, and checks whether capture can start there.
//!
//! Invariant: it reads only the first and last rows of the tables that it proposes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_capture::blocking_error::WorkError;
use holdfast_capture::capture_service::open_source;
use holdfast_capture::rows::table_names::TableName;
use holdfast_capture::source_settings::{SourceKind, SourceSettings, captured_tables};
use holdfast_config::{Loaded, Secret};
use holdfast_runtime::clock::Clock;

use super::address::DatabaseAddress;
use super::evidence::EvidenceReader;
use super::proposal::{ColumnChoices, TableProposal, means};
use super::sales_query::SalesQuery;
use super::schema::ShopSchema;
use super::server_zone::ServerZone;
use super::shop::{ShopProposal, likely_tables};
use super::survey::TableSurvey;
use super::{cancelled, meaning, spare};
use crate::failure::{CommandFailure, Exit};

pub const PASSWORD_VARIABLE: &str = "HOLDFAST_DB_PASSWORD";

/// How the server is reached, now and by the configuration.
pub struct CaptureAccess {
    pub settings: SourceSettings,
    /// Where the configuration finds the password.
    pub secret: Option<Secret>,
    pub password: Option<String>,
    is_in_address: bool,
    pub database: Option<String>,
}

impl CaptureAccess {
    pub fn new(
        address: DatabaseAddress,
        password_file: Option<PathBuf>,
        tls: bool,
        tls_roots: Option<PathBuf>,
    ) -> Result<Self, CommandFailure> {
        let DatabaseAddress { url, password, database } = address;
        let (variable, is_in_address) = (Secret::Variable(PASSWORD_VARIABLE.into()), password.is_some());
        let (secret, password) = match password_file.map(Secret::File) {
            Some(_) if is_in_address => {
                return Err(super::usage(
                    "the address has a password, and --password-file names one; give one of them",
                ));
            }
            Some(file) => {
                let password = file.reveal(Path::new("")).map_err(|error| CommandFailure::failed(error.to_string()))?;
                (Some(file), Some(password))
            }
            None => {
                let password = password.or_else(|| variable.reveal(Path::new("")).ok());
                (password.is_some().then_some(variable), password)
            }
        };
        let kind = url.split(':').next();
        let settings = serde_json::json!({ "name": "init", "kind": kind, "url": url, "tables": [] });
        let settings = serde_json::from_value(settings).expect("it has all keys without a default");
        let settings = SourceSettings { tls, tls_roots, ..settings };
        Ok(Self { settings, secret, password, is_in_address, database })
    }

    /// Of a configuration in this folder.
    pub fn of_source(source: &SourceSettings, folder: &Path) -> Result<Self, CommandFailure> {
        let password = source.password.as_ref().map(|password| password.reveal(folder)).transpose();
        let password =
            password.map_err(|error| CommandFailure::failed(format!("source '{}': password: {error}", source.name)))?;
        Ok(Self {
            settings: source.clone().in_folder(folder),
            secret: None,
            password,
            is_in_address: false,
            database: None,
        })
    }

    pub fn not_connected(&self, error: WorkError) -> CommandFailure {
        let url = &self.settings.url;
        match error {
            WorkError::Blocked(stop) => CommandFailure::new(
                Exit::Refused,
                format!(
                    "{url}: {}; the password is read from {PASSWORD_VARIABLE}, or from --password-file",
                    stop.reason
                ),
            ),
            other => CommandFailure::new(
                Exit::Unreachable,
                format!("cannot reach {url}: {}; check the address, and whether the server is running", reason(other)),
            ),
        }
    }

    /// The command that gives `up` the password, if it would not have it.
    pub fn export(&self) -> Option<String> {
        self.is_in_address
            .then(|| format!("read -rs {PASSWORD_VARIABLE} && export {PASSWORD_VARIABLE}    # type the password"))
    }

    pub fn remark(&self) -> Option<String> {
        self.is_in_address.then(|| {
            format!(
                "the password is not in the configuration, which reads it from {PASSWORD_VARIABLE}. On a command line others may see \
                 it: init reads that variable, too"
            )
        })
    }

    /// Doctor's checks, but for the one that locks tables. Returns its advice, or what is wrong.
    pub async fn check(&self, loaded: &Loaded) -> Result<Vec<String>, String> {
        let (mut advice, mut wrong) = (Vec::new(), Vec::new());
        for source in &loaded.config.sources {
            let tables = captured_tables(source, &loaded.catalog).map_err(|(_, reason)| reason)?;
            let source = open_source(source, self.password.as_deref(), &loaded.config.capture, Clock::System);
            match source.map_err(|error| error.reason)?.check(&tables, false).await {
                Ok((_, found)) => {
                    advice.extend(found.into_iter().filter(|it| !advice.contains(it)).collect::<Vec<_>>())
                }
                // Its remedies have statements that the grants do not cover.
                Err(error) if self.settings.kind == SourceKind::Postgres => wrong.push(error.to_text()),
                Err(error) => wrong.push(reason(error)),
            }
        }
        wrong.dedup();
        if wrong.is_empty() { Ok(advice) } else { Err(wrong.join("\n")) }
    }
}

fn reason(error: WorkError) -> String {
    match error {
        WorkError::Failed(reason) | WorkError::ServerIdConflict(reason) => reason,
        WorkError::Blocked(stop) | WorkError::TruncatedLog(stop) => stop.reason,
        other => format!("{other:?}"),
    }
}

/// As that of the report's author.
pub struct ReportSession<'a> {
    /// Of tables that are named without one.
    pub database: &'a str,
    pub zone: &'a str,
    pub timeout: Duration,
}

pub struct ShopGuess {
    pub schema: ShopSchema,
    /// Or why tables with inherited columns cannot give the sales.
    pub shop: Result<ShopProposal, String>,
    pub query: Option<SalesQuery>,
}

/// A server of some kind. What is called a database here is a schema in PostgreSQL.
pub trait SourceDatabase: Sized {
    const KIND: SourceKind;

    fn quoted(name: &str) -> String;

    /// The rows of a query. Null is empty.
    async fn texts(&mut self, sql: &str) -> Result<Vec<Vec<String>>, CommandFailure>;

    /// The same for a query that has the user's text. It can only read.
    async fn report(&mut self, session: &ReportSession<'_>, sql: &str) -> Result<Vec<Vec<String>>, CommandFailure>;

    async fn zone(&mut self) -> Result<ServerZone, CommandFailure>;

    /// Empty if the column has none.
    async fn comment(&mut self, table: &TableName, column: &str) -> Result<String, CommandFailure>;

    /// The database that has the tables. `named`: those of `--table`.
    async fn name(&mut self, named: &[String]) -> Result<String, CommandFailure>;

    async fn schema(&mut self, database: &str) -> Result<ShopSchema, CommandFailure>;

    /// The statements that let the user capture these tables.
    fn grants(&self, tables: &[TableName]) -> Vec<String>;

    /// The columns that have one of MySQL's collations, each with its name.
    async fn collations(&mut self, _: &TableName) -> Result<Vec<(String, String)>, CommandFailure> {
        Ok(Vec::new())
    }

    /// The different texts in the first rows. `order`: a column and a direction.
    async fn values(
        &mut self,
        table: &TableName,
        column: &str,
        order: Option<(&String, &str)>,
    ) -> Result<Vec<String>, CommandFailure>;

    /// The beginnings of the values in the first 1,000 rows, without nulls. `order`: a column and a direction.
    async fn cells(
        &mut self,
        table: &TableName,
        column: &str,
        order: Option<(&String, &str)>,
    ) -> Result<Vec<String>, CommandFailure>;

    /// Of the first rows.
    async fn greatest(&mut self, table: &TableName, column: &str) -> Result<Option<i64>, CommandFailure>;

    /// Proposes the tables that are named, or else the one that looks most like sales and what its dashboard needs.
    async fn propose(
        &mut self,
        database: &str,
        named: &[String],
        choices: &ColumnChoices,
    ) -> Result<ShopGuess, CommandFailure> {
        let mut schema = self.schema(database).await?;
        let named = named.iter().map(|name| schema.find(database, name)).collect::<Result<Vec<_>, _>>();
        let (named, mut sampled) = (named.map_err(CommandFailure::failed)?, BTreeSet::new());
        for table in likely_tables(&schema).into_iter().filter(|_| named.is_empty()) {
            // The user may lack the right to read it.
            let is_empty = EvidenceReader { database: self, name: database }.is_empty(schema.name(table)).await;
            schema.tables[table].is_empty = is_empty.unwrap_or(false);
        }
        // What the rows show may change the choice of tables. Each is sampled once, so this ends.
        let (shop, mut query) = loop {
            let shop = ShopProposal::new(&schema, &named, choices);
            let query = SalesQuery::new(&schema, &named, choices, shop.is_ok());
            let tables = shop
                .iter()
                .flat_map(|shop| &shop.tables)
                .map(|(at, _)| *at)
                .chain(query.iter().flat_map(SalesQuery::tables));
            let new: Vec<usize> = tables.filter(|at| sampled.insert(*at)).collect();
            if new.is_empty() {
                break (shop, query);
            }
            for table in new {
                self.sample(database, &mut schema.tables[table], choices).await?;
                EvidenceReader { database: self, name: database }.add_to(&mut schema, table).await?;
            }
        };
        for (table, proposal) in shop.iter().flat_map(|shop| &shop.tables) {
            self.screen(database, &mut schema, *table, proposal).await?;
        }
        if let Some(query) = &mut query {
            let mut evidence = EvidenceReader { database: self, name: database };
            query.lines = evidence.of_lines(&schema, query).await;
            query.lacks_amounts = evidence.lacks_amounts(&schema, query).await?;
        }
        Ok(ShopGuess { shop: ShopProposal::new(&schema, &named, choices), schema, query })
    }

    /// Looks at the values of the columns that would be taken though nothing needs them.
    async fn screen(
        &mut self,
        database: &str,
        schema: &mut ShopSchema,
        table: usize,
        proposal: &TableProposal,
    ) -> Result<(), CommandFailure> {
        let name = TableName::new(database, schema.name(table));
        for at in 0..schema.tables[table].columns.len() {
            let survey = &schema.tables[table];
            let mut values = Vec::new();
            let column = &survey.columns[at];
            let is_extra = proposal.columns.iter().any(|it| !it.is_needed && it.from == column.name);
            if is_extra && spare::needs_values(column) && !schema.is_reference(table, at) {
                for direction in ["asc", "desc"] {
                    values.extend(self.cells(&name, &column.name, survey.key().first().zip(Some(direction))).await?);
                }
                schema.tables[table].columns[at].is_spare = spare::by_values(column, &values);
            }
        }
        Ok(())
    }

    /// Adds what only rows can show.
    async fn sample(
        &mut self,
        database: &str,
        survey: &mut TableSurvey,
        choices: &ColumnChoices,
    ) -> Result<(), CommandFailure> {
        let name = &TableName::new(database, &survey.name);
        check_nameable(name)?;
        let time = choices.time.as_deref();
        let is_time = |column: &str| {
            meaning::is_time(column) || means(time, column) || means(time.and_then(|it| it.rsplit('.').next()), column)
        };
        for column in survey.columns.iter_mut().filter(|column| column.may_be_time) {
            let greatest =
                if is_time(&column.name) { Some(self.greatest(name, &column.name).await?.unwrap_or(0)) } else { None };
            let ticks = greatest.and_then(ticks_in_second);
            (column.may_be_time, column.ticks_in_second) = (ticks.is_some(), ticks.unwrap_or(1));
        }
        for at in 0..survey.columns.len() {
            let column = &survey.columns[at];
            if !column.has_all_values && cancelled::needs_values(survey, column) {
                let mut values = BTreeSet::new();
                for direction in ["asc", "desc"] {
                    values.extend(self.values(name, &column.name, survey.key().first().zip(Some(direction))).await?);
                }
                survey.columns[at].values = values.into_iter().collect();
            }
        }
        Ok(())
    }
}

pub fn check_nameable(name: &TableName) -> Result<(), CommandFailure> {
    if name.to_string().contains(['`', '%']) {
        return Err(CommandFailure::failed(format!(
            "{name} cannot be named in `tables`, where ` and % have a meaning; rename it"
        )));
    }
    Ok(())
}

/// If it is a time of these decades, or none. `20261122` would be a day in 1970.
fn ticks_in_second(number: i64) -> Option<i64> {
    /// The years 2000 to 2100.
    const SECONDS: std::ops::Range<i64> = 946_684_800..4_102_444_800;
    [1, 1_000, 1_000_000].into_iter().find(|unit| number == 0 || SECONDS.contains(&(number / unit)))
}

pub fn failed(error: WorkError) -> CommandFailure {
    CommandFailure::failed(reason(error))
}
