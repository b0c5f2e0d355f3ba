//! Looks at the tables of a MySQL or MariaDB server, and says which rights capture needs there.
//!
//! Invariant: it takes no lock, and reads only the first and last rows of the tables that it proposes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use holdfast_capture::blocking_error::WorkError;
use holdfast_capture::capture_service::open_source;
use holdfast_capture::mysql::SourceClient;
use holdfast_capture::mysql::tables::{describe, quoted};
use holdfast_capture::rows::column_conversion::DeclaredColumn;
use holdfast_capture::rows::table_names::TableName;
use holdfast_capture::source_settings::{SourceSettings, captured_tables};
use holdfast_config::{Layers, Loaded, Secret};
use holdfast_runtime::clock::Clock;
use mysql_async::Conn;
use mysql_async::prelude::{FromRow, Queryable};

use super::address::DatabaseAddress;
use super::declared::declared;
use super::proposal::{ColumnChoices, means};
use super::schema::{DeclaredReference, ShopSchema};
use super::shop::ShopProposal;
use super::survey::TableSurvey;
use super::{cancelled, meaning};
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
        Ok(Self { client, conn, database: access.database.clone(), is_maria, account })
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

    /// Proposes the tables that are named, or else the one that looks most like sales and those around it.
    pub async fn propose(
        &mut self,
        database: &str,
        named: &[String],
        choices: &ColumnChoices,
    ) -> Result<(ShopSchema, ShopProposal), CommandFailure> {
        let mut schema = self.schema(database).await?;
        let find = |name: &String| {
            let name = name.strip_prefix(&format!("{database}.")).unwrap_or(name);
            let found = (0..schema.tables.len()).filter(|at| schema.name(*at).eq_ignore_ascii_case(name));
            found.max_by_key(|at| schema.name(*at) == name).ok_or_else(|| {
                let known = listed(&schema.tables.iter().map(|table| &table.name).collect::<Vec<_>>());
                CommandFailure::failed(format!(
                    "{database} has no table '{name}' that the user may see; a view cannot be captured. It has {known}"
                ))
            })
        };
        let (named, mut sampled) = (named.iter().map(find).collect::<Result<Vec<_>, _>>()?, BTreeSet::new());
        // What the rows show may change the choice of tables. Each is sampled once, so this ends.
        loop {
            let shop = ShopProposal::new(&schema, &named, choices).map_err(CommandFailure::failed)?;
            let new: Vec<usize> = shop.tables.iter().map(|(at, _)| *at).filter(|at| sampled.insert(*at)).collect();
            if new.is_empty() {
                return Ok((schema, shop));
            }
            for table in new {
                self.sample(database, &mut schema.tables[table], choices).await?;
            }
        }
    }

    async fn schema(&mut self, database: &str) -> Result<ShopSchema, CommandFailure> {
        let all = self.tables(database).await?;
        let names: Vec<TableName> = all.keys().map(|table| TableName::new(database, table)).collect();
        let (mut tables, mut references) = (Vec::new(), Vec::new());
        for (child, (name, columns)) in names.iter().zip(all.values()).enumerate() {
            let query = "select column_name from information_schema.statistics where table_schema = ? and table_name = ? and \
                index_name = 'PRIMARY' order by seq_in_index";
            tables.push(declared(&name.table, columns, self.rows(query, &[database, &name.table]).await?));
            // The user may have a right to some of its columns only.
            let created = describe(&self.client, &mut self.conn, name, None).await;
            references.extend(created.into_iter().flat_map(|it| it.foreign_keys).map(|key| DeclaredReference {
                child,
                parent: names.binary_search(&key.parent_of(name)).ok(),
                on_delete: key.on_delete,
                acts: key.acts(),
                name: key.name,
                columns: key.columns.into_iter().zip(key.parent_columns).collect(),
            }));
        }
        Ok(ShopSchema::new(tables, references))
    }

    /// The one in the address, or the only one.
    pub async fn name(&mut self) -> Result<String, CommandFailure> {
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

    /// Adds what only rows can show.
    async fn sample(
        &mut self,
        database: &str,
        survey: &mut TableSurvey,
        choices: &ColumnChoices,
    ) -> Result<(), CommandFailure> {
        let name = &TableName::new(database, &survey.name);
        if name.to_string().contains(['`', '%']) {
            return Err(CommandFailure::failed(format!(
                "{name} cannot be named in `tables`, where ` and % have a meaning; rename it"
            )));
        }
        let time = choices.time.as_deref();
        let is_time = |column: &str| {
            meaning::is_time(column) || means(time, column) || means(time.and_then(|it| it.rsplit('.').next()), column)
        };
        for column in survey.columns.iter_mut().filter(|column| column.may_be_time) {
            column.may_be_time = is_time(&column.name) && self.has_unix_times(name, &column.name).await?;
        }
        for at in 0..survey.columns.len() {
            let column = &survey.columns[at];
            if !column.has_all_values && cancelled::needs_values(survey, column) {
                survey.columns[at].values = self.values(name, &column.name, survey.key().first()).await?;
            }
        }
        Ok(())
    }

    /// The different texts in the first and the last rows.
    async fn values(
        &mut self,
        table: &TableName,
        column: &str,
        key: Option<&String>,
    ) -> Result<Vec<String>, CommandFailure> {
        let (column, table) = (quoted(column), format!("{}.{}", quoted(&table.database), quoted(&table.table)));
        let mut values = BTreeSet::new();
        for direction in ["asc", "desc"] {
            let order = key.map(|key| format!("order by {} {direction}", quoted(key))).unwrap_or_default();
            // As bytes, since holdfast tells apart what a collation may not.
            let query = format!(
                "select distinct cast(convert(v using utf8mb4) as binary) from (select {column} as v from {table} {order} limit 10000) \
                 as some_rows where char_length(v) <= 100 limit 100"
            );
            let found: Vec<Option<Vec<u8>>> = self.rows(&query, &[]).await?;
            values.extend(found.into_iter().flatten().filter_map(|bytes| String::from_utf8(bytes).ok()));
        }
        Ok(values.into_iter().collect())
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
