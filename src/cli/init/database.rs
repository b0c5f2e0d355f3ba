//! Looks at the tables of a MySQL or MariaDB server, and says which rights capture needs there.
//!
//! Invariant: it takes no lock, and reads no more than a few rows of a table. Types are those that capture converts to.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use holdfast_capture::blocking_error::WorkError;
use holdfast_capture::capture_service::open_source;
use holdfast_capture::mysql::SourceClient;
use holdfast_capture::mysql::tables::{describe, quoted};
use holdfast_capture::rows::column_conversion::{ColumnConversion, DeclaredColumn};
use holdfast_capture::rows::table_names::TableName;
use holdfast_capture::source_settings::{SourceSettings, captured_tables};
use holdfast_config::{Layers, Loaded, Secret};
use holdfast_model::schema::{ColumnType, MAX_COLUMN_PRECISION};
use holdfast_runtime::clock::Clock;
use mysql_async::Conn;
use mysql_async::prelude::{FromRow, Queryable};

use super::address::DatabaseAddress;
use super::meaning;
use super::proposal::{ColumnChoices, TableProposal, means};
use super::related::TableRelations;
use super::survey::{SurveyedColumn, TableSurvey};
use crate::failure::{CommandFailure, Exit};
use crate::ingest_file::listed;

const PASSWORD_VARIABLE: &str = "HOLDFAST_DB_PASSWORD";
const SYSTEM_DATABASES: &str = "('mysql', 'sys', 'information_schema', 'performance_schema')";

/// How the server is reached, now and by the configuration.
pub struct CaptureAccess {
    pub settings: SourceSettings,
    /// Where the configuration finds the password.
    pub secret: Option<Secret>,
    password: Option<String>,
    is_in_address: bool,
    database: Option<String>,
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
        let settings = serde_json::json!({ "name": "init", "kind": "mysql", "url": url, "tables": [] });
        let settings = serde_json::from_value(settings).expect("it has all keys without a default");
        let settings = SourceSettings { tls, tls_roots, ..settings };
        Ok(Self { settings, secret, password, is_in_address, database })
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

pub struct SourceDatabase {
    client: SourceClient,
    conn: Conn,
    database: Option<String>,
    is_maria: bool,
    /// `'user'@'host'`, as the server knows it.
    account: String,
    /// Known after `survey`.
    pub relations: TableRelations,
}

impl SourceDatabase {
    pub async fn connect(access: &CaptureAccess) -> Result<Self, CommandFailure> {
        let defaults = Loaded::new(Layers::new(None, [])).map_err(|error| CommandFailure::failed(error.to_string()))?;
        let client = SourceClient::new(&access.settings, access.password.as_deref(), &defaults.config.capture);
        let client = client.map_err(|error| super::usage(error.to_string()))?;
        let url = &access.settings.url;
        let mut conn = client.connect().await.map_err(|error| match error {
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
        })?;
        let known: Option<(String, String)> =
            client.ask(conn.query_first("select version(), current_user()")).await.map_err(failed)?;
        let (version, account) = known.unwrap_or_default();
        let (user, host) = account.rsplit_once('@').unwrap_or((&account, "%"));
        let account = format!("'{}'@'{}'", user.replace('\'', "''"), host.replace('\'', "''"));
        let is_maria = version.to_lowercase().contains("mariadb");
        Ok(Self {
            client,
            conn,
            database: access.database.clone(),
            is_maria,
            account,
            relations: TableRelations::default(),
        })
    }

    async fn rows<T: FromRow + Send + 'static>(
        &mut self,
        query: &str,
        values: &[&str],
    ) -> Result<Vec<T>, CommandFailure> {
        self.client.ask(self.conn.exec(query, values.to_vec())).await.map_err(failed)
    }

    /// The statements that let the user capture these tables.
    pub fn grants(&self, tables: &[TableName]) -> Vec<String> {
        let account = &self.account;
        let select = |name: &TableName| {
            format!("grant select on {}.{} to {account};", quoted(&name.database), quoted(&name.table))
        };
        let mut grants: Vec<String> = tables.iter().map(select).collect();
        if !self.is_maria {
            // Here `_` and `%` would stand for any letters.
            let database = tables[0].database.replace('_', "\\_").replace('%', "\\%");
            grants.push(format!("grant lock tables on {}.* to {account};", quoted(&database)));
        }
        // MariaDB takes this name for its `binlog monitor`.
        grants.push(format!("grant replication slave, replication client on *.* to {account};"));
        grants
    }

    /// The tables that are named, or else the one that looks most like sales and those around it.
    pub async fn survey(
        &mut self,
        named: &[String],
        choices: &ColumnChoices,
        remarks: &mut Vec<String>,
    ) -> Result<Vec<(TableName, TableSurvey)>, CommandFailure> {
        let database = self.database().await?;
        let mut tables = self.tables(&database).await?;
        let mut chosen = Vec::new();
        for name in named {
            let name = name.strip_prefix(&format!("{database}.")).unwrap_or(name);
            let found =
                tables.keys().filter(|known| known.eq_ignore_ascii_case(name)).max_by_key(|known| *known == name);
            let Some(found) = found else {
                let known = listed(&tables.keys().collect::<Vec<_>>());
                let reason = format!(
                    "{database} has no table '{name}' that the user may see; a view cannot be captured. It has {known}"
                );
                return Err(CommandFailure::failed(reason));
            };
            if !chosen.contains(found) {
                chosen.push(found.clone());
            }
        }
        for table in tables.keys().filter(|table| named.is_empty() || chosen.contains(table)) {
            let name = TableName::new(&database, table);
            // The user may have a right to some of its columns only. Then it is not proposed.
            if let Ok(created) = describe(&self.client, &mut self.conn, &name, None).await {
                self.relations.0.insert(name, created.foreign_keys);
            }
        }
        if named.is_empty() {
            chosen.extend(
                tables.iter().min_by_key(|(name, columns)| rank(name, columns, choices)).map(|(name, _)| name.clone()),
            );
            let around = self.relations.around(&TableName::new(&database, &chosen[0]));
            chosen.extend(around.into_iter().map(|name| name.table).filter(|name| !name.contains(['`', '%'])));
            let others: Vec<&String> = tables.keys().filter(|name| !chosen.contains(name)).collect();
            if !others.is_empty() {
                remarks.push(format!(
                    "'{}' looks most like sales; --table takes others: {}",
                    chosen[0],
                    listed(&others)
                ));
            }
        }
        let mut surveys = Vec::new();
        for table in chosen {
            let columns = tables.remove(&table).unwrap_or_default();
            let name = TableName::new(database.clone(), table);
            let survey = self.survey_table(&name, &columns, choices).await?;
            surveys.push((name, survey));
        }
        Ok(surveys)
    }

    /// The one in the address, or the only one.
    async fn database(&mut self) -> Result<String, CommandFailure> {
        let query = format!(
            "select distinct table_schema from information_schema.tables where table_schema not in {SYSTEM_DATABASES}"
        );
        let mut all: Vec<String> = self.rows(&query, &[]).await?;
        all.sort();
        let grant = format!("grant select on DATABASE.TABLE to {};", self.account);
        let reason = match (&self.database, all.as_slice()) {
            (Some(name), _) if all.contains(name) => return Ok(name.clone()),
            (None, [only]) => return Ok(only.clone()),
            (_, []) => format!("the user sees no table; an administrator can change that: {grant}"),
            (Some(name), _) => {
                format!("the user sees no table in '{name}', only in {}; if it has one: {grant}", listed(&all))
            }
            (None, _) => format!("end the address with /DATABASE: one of {}", listed(&all)),
        };
        Err(CommandFailure::failed(reason))
    }

    /// The columns of each table, and whether they may be null.
    async fn tables(
        &mut self,
        database: &str,
    ) -> Result<BTreeMap<String, Vec<(DeclaredColumn, bool)>>, CommandFailure> {
        let query = "select table_schema, table_name from information_schema.tables where table_schema = ? and table_type not like '%VIEW'";
        let names: Vec<(String, String)> = self.rows(query, &[database]).await?;
        // The server may compare these names by another collation.
        let names = names.into_iter().filter(|(known, _)| known == database);
        let mut tables: BTreeMap<_, _> = names.map(|(_, name)| (name, Vec::new())).collect();
        let query = "select table_schema, table_name, column_name, column_type, character_set_name, is_nullable \
            from information_schema.columns where table_schema = ? order by ordinal_position";
        let columns: Vec<(String, String, String, String, Option<String>, String)> =
            self.rows(query, &[database]).await?;
        for (_, table, name, sql_type, charset, nullable) in columns.into_iter().filter(|row| row.0 == database) {
            if let Some(columns) = tables.get_mut(&table) {
                columns.push((DeclaredColumn { name, sql_type, charset, rules: None }, nullable == "YES"));
            }
        }
        match tables.is_empty() {
            true => Err(CommandFailure::failed(format!(
                "the user sees only views in '{database}', which cannot be captured"
            ))),
            false => Ok(tables),
        }
    }

    async fn survey_table(
        &mut self,
        name: &TableName,
        columns: &[(DeclaredColumn, bool)],
        choices: &ColumnChoices,
    ) -> Result<TableSurvey, CommandFailure> {
        if name.to_string().contains(['`', '%']) {
            return Err(CommandFailure::failed(format!(
                "{name} cannot be named in `tables`, where ` and % have a meaning; rename it"
            )));
        }
        let mut survey = declared(&name.table, columns);
        let query = "select column_name from information_schema.statistics where table_schema = ? and table_name = ? and \
            index_name = 'PRIMARY' order by seq_in_index";
        let key: Vec<String> = self.rows(query, &[&name.database, &name.table]).await?;
        // That of a table with a history of its rows has a hidden column, too.
        survey.declared_key =
            Some(key.into_iter().filter(|name| columns.iter().any(|(it, _)| it.name == *name)).collect());
        for column in survey.columns.iter_mut().filter(|column| column.may_be_time) {
            column.may_be_time = (meaning::is_time(&column.name) || means(choices.time.as_deref(), &column.name))
                && self.has_unix_times(name, &column.name).await?;
        }
        Ok(survey)
    }

    /// Whether the first rows have times of these decades, or none. `20261122` would be a day in 1970.
    async fn has_unix_times(&mut self, table: &TableName, column: &str) -> Result<bool, CommandFailure> {
        /// The years 2000 to 2100.
        const SECONDS: std::ops::Range<i64> = 946_684_800..4_102_444_800;
        let (column, table) = (quoted(column), format!("{}.{}", quoted(&table.database), quoted(&table.table)));
        let query =
            format!("select cast(max(n) as signed) from (select {column} as n from {table} limit 1000) as first_rows");
        let latest: Vec<Option<i64>> = self.rows(&query, &[]).await?;
        let is_time =
            |number: i64| number == 0 || [1, 1_000, 1_000_000].iter().any(|unit| SECONDS.contains(&(number / unit)));
        Ok(latest.into_iter().flatten().all(is_time))
    }
}

fn failed(error: WorkError) -> CommandFailure {
    CommandFailure::failed(reason(error))
}

/// How unlike sales a table looks.
fn rank(name: &str, columns: &[(DeclaredColumn, bool)], choices: &ColumnChoices) -> impl Ord + use<> {
    let proposal = TableProposal::new(declared(name, columns), choices, &[]).ok();
    let has_sum = proposal.as_ref().is_some_and(|proposal| proposal.select.value.len() > 1);
    let has_merchant = columns.iter().any(|(column, _)| meaning::merchant(&column.name).is_some());
    (meaning::sales_table(name).unwrap_or(usize::MAX), proposal.is_none(), !has_sum, !has_merchant)
}

/// What the declarations alone show.
fn declared(table: &str, columns: &[(DeclaredColumn, bool)]) -> TableSurvey {
    let column = |(declared, may_be_null): &(DeclaredColumn, bool)| {
        let (kind, remark) = column_type(declared);
        let is_unwanted = match declared.base() {
            _ if meaning::is_secret(&declared.name) => Some("it may hold secrets"),
            "text" | "mediumtext" | "longtext" => Some("it holds long texts"),
            _ => None,
        };
        let may_be_time = ["int", "bigint"].contains(&declared.base());
        let kind = kind.map_err(|reason| format!("{}: {reason}", declared.base()));
        SurveyedColumn {
            may_be_null: *may_be_null,
            may_be_time,
            is_unwanted,
            remark,
            ..SurveyedColumn::new(declared.name.clone(), kind)
        }
    };
    let columns = columns.iter().map(column).collect();
    TableSurvey { name: table.to_owned(), columns, declared_key: Some(Vec::new()), remarks: Vec::new() }
}

/// The type that holds a column's values, and a remark if it may not hold all.
fn column_type(declared: &DeclaredColumn) -> (Result<ColumnType, String>, Option<String>) {
    let mut digits = declared.arguments().unwrap_or("").split(',').map(|part| part.trim().parse::<u8>().ok());
    let (precision, scale) = (digits.next().flatten().unwrap_or(10), digits.next().flatten().unwrap_or(0));
    // Of more digits than a column has, ten stay before the point, as far as there were as many.
    let fitting_scale = scale.min(MAX_COLUMN_PRECISION - precision.saturating_sub(scale).min(10));
    let decimal = ColumnType::Decimal { precision: precision.min(MAX_COLUMN_PRECISION), scale: fitting_scale };
    let conversion = ColumnConversion::of(declared);
    let kinds =
        [ColumnType::Int, decimal, ColumnType::Double, ColumnType::Text, ColumnType::Timestamp, ColumnType::Date];
    let kind = kinds.into_iter().find(|kind| conversion.check_type(*kind).is_ok());
    let remark = (kind == Some(decimal) && precision > MAX_COLUMN_PRECISION).then(|| {
        format!("is {}, and read as {decimal}; answers state a row with more digits as missing", declared.sql_type)
    });
    (kind.ok_or_else(|| conversion.check_type(ColumnType::Text).err().unwrap_or_default()), remark)
}
