//! Looks at the tables of a MySQL or MariaDB server, and says which rights capture needs there.
//!
//! Invariant: it takes no lock.

use std::collections::BTreeMap;

use holdfast_capture::mysql::SourceClient;
use holdfast_capture::mysql::tables::{describe, qualified, quoted};
use holdfast_capture::rows::column_conversion::DeclaredColumn;
use holdfast_capture::rows::table_names::TableName;
use holdfast_capture::settings::Settings;
use holdfast_capture::source_settings::SourceKind;
use mysql_async::prelude::{FromRow, Queryable};
use mysql_async::{Conn, Row, Value};

use super::database::{CaptureAccess, ReportSession, SourceDatabase, failed};
use super::declared::declared;
use super::schema::{DeclaredReference, ShopSchema};
use super::server_zone::{COMPARED_WEEKS, ServerZone};
use crate::failure::CommandFailure;
use crate::ingest_file::listed;

const SYSTEM_DATABASES: &str = "('mysql', 'sys', 'information_schema', 'performance_schema')";

pub struct MysqlDatabase {
    client: SourceClient,
    conn: Conn,
    database: Option<String>,
    is_maria: bool,
    /// `'user'@'host'`, as the server knows it.
    account: String,
}

impl MysqlDatabase {
    pub async fn connect(access: &CaptureAccess) -> Result<Self, CommandFailure> {
        let client = SourceClient::new(&access.settings, access.password.as_deref(), &Settings::defaults());
        let client = client.map_err(|error| super::usage(error.to_string()))?;
        let mut conn = client.connect().await.map_err(|error| access.not_connected(error))?;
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
}

fn order_by(order: Option<(&String, &str)>) -> String {
    order.map(|(key, direction)| format!("order by {} {direction}", quoted(key))).unwrap_or_default()
}

fn as_texts(rows: Vec<Row>) -> Vec<Vec<String>> {
    let text = |value| {
        if let Value::Bytes(bytes) = value { String::from_utf8_lossy(&bytes).into_owned() } else { String::new() }
    };
    rows.into_iter().map(|row| row.unwrap_raw().into_iter().flatten().map(text).collect()).collect()
}

impl SourceDatabase for MysqlDatabase {
    const KIND: SourceKind = SourceKind::Mysql;

    fn quoted(name: &str) -> String {
        quoted(name)
    }

    async fn texts(&mut self, sql: &str) -> Result<Vec<Vec<String>>, CommandFailure> {
        self.client.ask(self.conn.query(sql)).await.map(as_texts).map_err(failed)
    }

    async fn report(&mut self, session: &ReportSession<'_>, sql: &str) -> Result<Vec<Vec<String>>, CommandFailure> {
        let mut conn = self.client.connect().await.map_err(failed)?;
        let timeout = match self.is_maria {
            true => format!("max_statement_time = {}", session.timeout.as_secs()),
            false => format!("max_execution_time = {}", session.timeout.as_millis()),
        };
        for statement in [
            format!("use {}", quoted(session.database)),
            format!("set {timeout}, time_zone = '{}'", session.zone),
            "start transaction read only".into(),
        ] {
            self.client.ask(conn.query_drop(statement)).await.map_err(failed)?;
        }
        let rows = tokio::time::timeout(session.timeout * 2, conn.query(sql)).await;
        let rows = rows.map_err(|_| CommandFailure::failed("the database does not answer"))?;
        rows.map(as_texts).map_err(|error| CommandFailure::failed(error.to_string()))
    }

    async fn zone(&mut self) -> Result<ServerZone, CommandFailure> {
        let offset = |weeks_ago| {
            let at = format!("utc_timestamp() - interval {weeks_ago} week");
            format!("timestampdiff(minute, {at}, convert_tz({at}, '+00:00', @@global.time_zone))")
        };
        let offsets = Vec::from_iter((0..COMPARED_WEEKS).map(offset)).join(", ");
        let query = format!("select convert_tz(utc_timestamp(), '+00:00', 'Asia/Tokyo'), {offsets}");
        let row = self.texts(&query).await?.concat();
        let weekly_offsets = row[1..].iter().map(|minutes| minutes.parse().unwrap_or(0)).collect();
        Ok(ServerZone { weekly_offsets, knows_names: !row[0].is_empty() })
    }

    async fn comment(&mut self, table: &TableName, column: &str) -> Result<String, CommandFailure> {
        let query = "select column_comment from information_schema.columns where table_schema = ? and table_name = ? and column_name = ?";
        Ok(self.rows::<String>(query, &[&table.database, &table.table, column]).await?.concat())
    }

    /// The one in the address, or the only one.
    async fn name(&mut self, _: &[String]) -> Result<String, CommandFailure> {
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

    fn grants(&self, tables: &[TableName]) -> Vec<String> {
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

    async fn collations(&mut self, table: &TableName) -> Result<Vec<(String, String)>, CommandFailure> {
        let query = "select column_name, collation_name from information_schema.columns \
            where table_schema = ? and table_name = ? and collation_name is not null order by ordinal_position";
        self.rows(query, &[&table.database, &table.table]).await
    }

    async fn values(
        &mut self,
        table: &TableName,
        column: &str,
        order: Option<(&String, &str)>,
    ) -> Result<Vec<String>, CommandFailure> {
        let column = quoted(column);
        let table = qualified(table);
        let order = order_by(order);
        // As bytes, since holdfast tells apart what a collation may not.
        let query = format!(
            "select distinct cast(convert(v using utf8mb4) as binary) from (select {column} as v from {table} {order} limit 10000) \
                 as some_rows where char_length(v) <= 100 limit 100"
        );
        let found: Vec<Option<Vec<u8>>> = self.rows(&query, &[]).await?;
        Ok(found.into_iter().flatten().filter_map(|bytes| String::from_utf8(bytes).ok()).collect())
    }

    async fn cells(
        &mut self,
        table: &TableName,
        column: &str,
        order: Option<(&String, &str)>,
    ) -> Result<Vec<String>, CommandFailure> {
        let column = quoted(column);
        let table = qualified(table);
        let order = order_by(order);
        let query = format!(
            "select left(convert(v using utf8mb4), 200) from (select {column} as v from {table} {order} limit 1000) as some_rows \
             where v is not null"
        );
        let found: Vec<Option<Vec<u8>>> = self.rows(&query, &[]).await?;
        Ok(found.iter().flatten().map(|bytes| String::from_utf8_lossy(bytes).into_owned()).collect())
    }

    async fn greatest(&mut self, table: &TableName, column: &str) -> Result<Option<i64>, CommandFailure> {
        let (column, table) = (quoted(column), qualified(table));
        let query =
            format!("select cast(max(n) as signed) from (select {column} as n from {table} limit 1000) as first_rows");
        Ok(self.rows::<Option<i64>>(&query, &[]).await?.pop().flatten())
    }
}
