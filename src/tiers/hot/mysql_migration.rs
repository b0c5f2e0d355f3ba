//! Creates and extends the tables that the definitions need, and names what an operator must change if that is
//! impossible.
//!
//! Invariant: tables and columns are only ever added. Anything else is refused, with what to do. What is missing and was there before has
//! lost its rows: all records are withdrawn, and the owners write everything again. Only one process does this at a time.
//!
//! | table | content |
//! |---|---|
//! | `holdfast_meta` | format of these tables, the cluster's id and number of partitions, and the definitions that tables were made for |
//! | `holdfast_place` | for each partition: tip, record (encoded by `codec`), and the first day that still has all its rows |
//! | `holdfast_announced` | for each partition and source: what the rows may contain (source and progress, encoded by `codec`) |
//! | `holdfast_blocks` | for each block: its version and the digest of its rows; see `mysql_digests` |
//! | one per metric table | see `mysql_table` |

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Opts, OptsBuilder};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::mysql_digests;
use super::mysql_stamp::{read_stamp, refuse_foreign};
use super::mysql_table::{KEY_BYTES, SqlTable, index_columns, quoted};
use super::mysql_value::write_text;
use crate::mysql_pool::MysqlError;
use crate::mysql_session;
use crate::ownership::Ownership;

/// The version of the tables' format. A program with another version refuses them.
const FORMAT: &str = "1";
/// The smallest usable `max_allowed_packet`.
const MIN_PACKET: u64 = 1 << 20;
/// Limit for each step, except for changes of tables that contain rows. Independent of the deadline of calls.
const STEP_LIMIT: Duration = Duration::from_secs(10);
/// The strictest collation that the server has is used, so that texts which differ only in trailing spaces are two
/// groups.
const COLLATIONS: [&str; 3] = ["utf8mb4_0900_bin", "utf8mb4_nopad_bin", "utf8mb4_bin"];

const RIGHTS: &str = "select, insert, update, delete, create, alter, index";

/// Facts about a suitable server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckedServer {
    /// The longest statement that it accepts.
    pub packet: usize,
    /// Otherwise its tables were only checked: it has a stamp, and this process does not know its own cluster yet.
    pub is_migrated: bool,
}

/// Creates the database, after the server has refused a connection because it is missing.
pub async fn create_database(options: &OptsBuilder) -> Result<(), MysqlError> {
    let opts = Opts::from(options.clone());
    let name = opts.db_name().unwrap_or_default().to_owned();
    with_limit(STEP_LIMIT, async {
        let mut conn = Conn::new(options.clone().db_name(None::<String>)).await?;
        mysql_session::prepare(&mut conn, &[]).await?;
        let statement = format!("create database if not exists {} character set utf8mb4", quoted(&name));
        let made = conn.query_drop(statement).await;
        made.map_err(|error| add_remedy(error.into(), &opts))?;
        Ok(conn.disconnect().await?)
    })
    .await
}

/// Checks the server, and creates or extends the tables. `long`: the limit for changing a table that contains rows.
pub async fn prepare(
    conn: &mut Conn,
    tables: &[&SqlTable],
    partitions: u16,
    long: Duration,
    ownership: &Ownership,
) -> Result<CheckedServer, MysqlError> {
    let opts = conn.opts().clone();
    let prepared = with_limit(STEP_LIMIT, check_server(conn)).await?;
    with_limit(STEP_LIMIT, read_stamp(conn, ownership)).await.map_err(|error| add_remedy(error, &opts))?;
    let is_migrated = ownership.may_change();
    refuse_foreign(ownership)?;
    let name = format!("holdfast.{:x}", xxh3_64(opts.db_name().unwrap_or_default().as_bytes()));
    let locked = conn.exec_first("select get_lock(?, ?)", (&name, STEP_LIMIT.as_secs() / 2));
    let locked: Option<Option<u8>> = with_limit(STEP_LIMIT, async { Ok(locked.await?) }).await?;
    if locked.flatten() != Some(1) {
        // Another process is doing the same migration; the next call checks again.
        return Err(MysqlError::Busy(1));
    }
    let outcome = match is_migrated {
        true => migrate(conn, tables, partitions, long).await,
        false => check_only(conn, tables, partitions).await,
    };
    // If this fails, the connection is closed, which releases the lock, too.
    with_limit(STEP_LIMIT, async { Ok(conn.exec_drop("do release_lock(?)", (&name,)).await?) }).await?;
    outcome.map(|()| CheckedServer { is_migrated, ..prepared }).map_err(|error| add_remedy(error, &opts))
}

/// Refuses what a migration would, and leaves the database as it is.
async fn check_only(conn: &mut Conn, tables: &[&SqlTable], partitions: u16) -> Result<(), MysqlError> {
    with_limit(STEP_LIMIT, compare_meta(conn, partitions)).await?;
    for table in tables {
        check_tables(conn, std::slice::from_ref(*table)).await?;
    }
    with_limit(STEP_LIMIT, check_rights(conn)).await
}

async fn with_limit<T>(limit: Duration, step: impl Future<Output = Result<T, MysqlError>>) -> Result<T, MysqlError> {
    timeout(limit, step).await.unwrap_or(Err(MysqlError::Deadline(limit)))
}

async fn check_server(conn: &mut Conn) -> Result<CheckedServer, MysqlError> {
    let facts: Option<(String, u64, bool)> =
        conn.query_first("select version(), @@global.max_allowed_packet, @@global.log_bin").await?;
    let (version, packet, has_log) =
        facts.ok_or_else(|| MysqlError::unsuitable("the server does not return its version", ""))?;
    if !is_supported(&version, conn.server_version()) {
        let found = format!("the server is {version}");
        return Err(MysqlError::unsuitable(found, "holdfast needs MySQL 5.7 or later, or MariaDB 10.3 or later"));
    }
    if packet < MIN_PACKET {
        let found = format!("max_allowed_packet is {packet} bytes");
        return Err(MysqlError::unsuitable(
            found,
            "set global max_allowed_packet = 16777216, and the same in its configuration",
        ));
    }
    if has_log {
        // Servers that support only row format do not have this variable.
        let format: Option<String> = conn.query_first("select @@binlog_format").await.ok().flatten();
        if format.is_some_and(|format| format.eq_ignore_ascii_case("statement")) {
            return Err(MysqlError::unsuitable(
                "binlog_format is STATEMENT, which refuses the isolation that writes use",
                "set global binlog_format = 'ROW', and the same in its configuration",
            ));
        }
    }
    Ok(CheckedServer { packet: usize::try_from(packet).unwrap_or(usize::MAX), is_migrated: false })
}

fn is_supported(version: &str, (major, minor, _): (u16, u16, u16)) -> bool {
    (major, minor) >= if version.to_ascii_lowercase().contains("mariadb") { (10, 3) } else { (5, 7) }
}

/// Adds the remedy to an error about missing rights.
fn add_remedy(error: MysqlError, opts: &Opts) -> MysqlError {
    let Some(server) = error.server() else { return error };
    let (user, database) = (opts.user().unwrap_or_default(), quoted(opts.db_name().unwrap_or_default()));
    let grant = format!("as an administrator: grant {RIGHTS} on {database}.* to '{user}'@'…'");
    match server.code {
        1044 | 1142 | 1143 | 1227 | 1370 => MysqlError::unsuitable(server.message.clone(), grant),
        _ => error,
    }
}

async fn migrate(conn: &mut Conn, tables: &[&SqlTable], partitions: u16, long: Duration) -> Result<(), MysqlError> {
    let collation = with_limit(STEP_LIMIT, async {
        create_own_tables(conn).await?;
        check_meta(conn, partitions).await?;
        collation(conn).await
    })
    .await?;
    let made = with_limit(STEP_LIMIT, made_definitions(conn)).await?;
    for table in tables {
        let found = with_limit(STEP_LIMIT, columns_of(conn, &table.name)).await?;
        let (statement, limit) = match found.is_empty() {
            true => (Some(create_statement(table, &collation)), STEP_LIMIT),
            false => {
                with_limit(STEP_LIMIT, check_table(conn, table, &found)).await?;
                (add_columns_statement(table, &found, &collation), long)
            }
        };
        if let Some(statement) = statement {
            // Somebody has dropped it. Readers must not take its emptiness for the truth.
            if made.is_empty() || made.contains(&made_for(table)) {
                with_limit(STEP_LIMIT, withdraw_records(conn)).await?;
            }
            with_limit(limit, async { Ok(conn.query_drop(statement).await?) }).await?;
        }
        if !made.contains(&made_for(table)) {
            let note = format!("insert ignore into holdfast_meta values ('{}', '{}')", made_for(table), table.name);
            with_limit(STEP_LIMIT, async { Ok(conn.query_drop(note).await?) }).await?;
        }
    }
    with_limit(STEP_LIMIT, check_rights(conn)).await
}

/// The name under which `holdfast_meta` says that a definition has its table and columns.
fn made_for(table: &SqlTable) -> String {
    format!("made/{:016x}", table.id.0)
}

/// Empty in databases of releases that did not note it.
async fn made_definitions(conn: &mut Conn) -> Result<HashSet<String>, MysqlError> {
    let made: Vec<String> = conn.query("select name from holdfast_meta where name like 'made/%'").await?;
    Ok(made.into_iter().collect())
}

/// Can these tables be made or extended?
pub async fn check_tables(conn: &mut Conn, tables: &[SqlTable]) -> Result<(), MysqlError> {
    for table in tables {
        let found = with_limit(STEP_LIMIT, columns_of(conn, &table.name)).await?;
        if !found.is_empty() {
            with_limit(STEP_LIMIT, check_table(conn, table, &found)).await?;
        }
    }
    Ok(())
}

/// Withdraws all records.
async fn withdraw_records(conn: &mut Conn) -> Result<(), MysqlError> {
    let statement = "update holdfast_place set holdfast_epoch = 0, holdfast_number = 0, record = null";
    Ok(conn.query_drop(statement).await?)
}

async fn create_own_tables(conn: &mut Conn) -> Result<(), MysqlError> {
    let tail = "engine=InnoDB default charset=utf8mb4 row_format=dynamic";
    for statement in [
        format!(
            "create table if not exists holdfast_meta (name varbinary(64) not null primary key, value varbinary(255) \
             not null) {tail} comment='holdfast: about these tables'"
        ),
        format!(
            "create table if not exists holdfast_place (holdfast_partition smallint unsigned not null primary key, \
             holdfast_epoch bigint unsigned not null default 0, holdfast_number bigint unsigned not null default 0, \
             kept_from int null comment 'first day that has its rows', record longblob null comment 'quality record') \
             {tail} comment='holdfast: where each partition stands'"
        ),
        format!(
            "create table if not exists holdfast_announced (holdfast_partition smallint unsigned not null, \
             source_key varbinary({KEY_BYTES}) not null, progress longblob not null, \
             primary key (holdfast_partition, source_key)) {tail} comment='holdfast: what rows may contain'"
        ),
        mysql_digests::create_statement(tail),
    ] {
        // Warnings about existing tables are ignored.
        conn.query_drop(statement).await?;
    }
    Ok(())
}

async fn check_meta(conn: &mut Conn, partitions: u16) -> Result<(), MysqlError> {
    conn.query_drop(format!(
        "insert ignore into holdfast_meta values ('format', '{FORMAT}'), ('partitions', '{partitions}')"
    ))
    .await?;
    compare_meta(conn, partitions).await?;
    insert_partitions(conn, partitions).await
}

/// Refuses tables of another format or of a cluster with another number of partitions.
async fn compare_meta(conn: &mut Conn, partitions: u16) -> Result<(), MysqlError> {
    let found: Vec<(String, String)> = conn.query("select name, value from holdfast_meta").await?;
    let found: HashMap<String, String> = found.into_iter().collect();
    let change = "name another database in the url, or drop this one's tables to start from scratch";
    if found.get("format").is_some_and(|format| format != FORMAT) {
        return Err(MysqlError::unsuitable("the database's tables belong to another version of holdfast", change));
    }
    match found.get("partitions") {
        Some(count) if *count != partitions.to_string() => Err(MysqlError::unsuitable(
            format!("the database was created with {count} partitions, but the cluster has {partitions}"),
            change,
        )),
        _ => Ok(()),
    }
}

async fn insert_partitions(conn: &mut Conn, partitions: u16) -> Result<(), MysqlError> {
    let rows: Vec<String> = (0..partitions).map(|partition| format!("({partition})")).collect();
    if !rows.is_empty() {
        let statement = format!("insert ignore into holdfast_place (holdfast_partition) values {}", rows.join(","));
        conn.query_drop(statement).await?;
    }
    Ok(())
}

async fn collation(conn: &mut Conn) -> Result<String, MysqlError> {
    let names = COLLATIONS.map(|name| format!("'{name}'")).join(",");
    let statement =
        format!("select collation_name from information_schema.collations where collation_name in ({names})");
    let found: Vec<String> = conn.query(statement).await?;
    let best = COLLATIONS.iter().find(|name| found.iter().any(|found| found == *name));
    best.map(|name| (*name).to_owned()).ok_or_else(|| {
        MysqlError::unsuitable("the server does not know utf8mb4_bin", "use a server that supports utf8mb4")
    })
}

/// Lower-case name and type of a table's columns; empty if the table does not exist.
async fn columns_of(conn: &mut Conn, table: &str) -> Result<HashMap<String, String>, MysqlError> {
    let found: Vec<(String, String)> = conn
        .exec(
            "select column_name, column_type from information_schema.columns \
             where table_schema = database() and table_name = ?",
            (table,),
        )
        .await?;
    Ok(found.into_iter().map(|(name, kind)| (name.to_ascii_lowercase(), plain_type(&kind))).collect())
}

/// Removes the display widths that some servers add to integer types, and MariaDB's comment on old time formats.
fn plain_type(kind: &str) -> String {
    let kind = kind.split(" /*").next().unwrap_or(kind).to_ascii_lowercase();
    match (kind.find("int("), kind.find(')')) {
        (Some(open), Some(close)) => format!("{}{}", &kind[..open + 3], &kind[close + 1..]),
        _ => kind,
    }
}

fn definition(column: &super::mysql_table::SqlColumn, collation: &str) -> String {
    let mut text = format!("{} {}", quoted(&column.name), column.kind);
    if column.kind.starts_with("varchar") {
        text.push_str(&format!(" character set utf8mb4 collate {collation}"));
    }
    text.push_str(if column.nullable { " null" } else { " not null" });
    let mut comment = Vec::new();
    write_text(&mut comment, &column.comment);
    text.push_str(&format!(" comment {}", String::from_utf8_lossy(&comment)));
    text
}

fn create_statement(table: &SqlTable, collation: &str) -> String {
    let columns: Vec<String> = table.columns.iter().map(|column| definition(column, collation)).collect();
    let key: Vec<String> = table.primary_key.iter().map(|name| quoted(name)).collect();
    let mut comment = Vec::new();
    write_text(&mut comment, &table.comment);
    format!(
        "create table {} ({}, primary key ({}), key holdfast_by_key ({})) engine=InnoDB default charset=utf8mb4 \
         collate={collation} row_format=dynamic comment={}",
        quoted(&table.name),
        columns.join(", "),
        key.join(","),
        index_columns(table).join(","),
        String::from_utf8_lossy(&comment)
    )
}

fn add_columns_statement(table: &SqlTable, found: &HashMap<String, String>, collation: &str) -> Option<String> {
    let missing: Vec<String> = (table.columns.iter())
        .filter(|column| !found.contains_key(&column.name.to_ascii_lowercase()))
        .map(|column| format!("add column {}", definition(column, collation)))
        .collect();
    (!missing.is_empty()).then(|| format!("alter table {} {}", quoted(&table.name), missing.join(", ")))
}

/// Checks that the columns of an existing table fit the metric.
async fn check_table(conn: &mut Conn, table: &SqlTable, found: &HashMap<String, String>) -> Result<(), MysqlError> {
    let name = &table.name;
    let is_there = |column: &str| found.contains_key(&column.to_ascii_lowercase());
    if let Some(column) = table.columns.iter().find(|column| !column.nullable && !is_there(&column.name)) {
        return Err(MysqlError::unsuitable(
            format!("table {name}: it has no column {}, so it is not holdfast's", column.name),
            format!("rename the metric, or the table: rename table {0} to {0}_old", quoted(name)),
        ));
    }
    for column in &table.columns {
        let Some(kind) = found.get(&column.name.to_ascii_lowercase()).filter(|kind| **kind != column.kind) else {
            continue;
        };
        let (column_name, new) = (&column.name, &column.kind);
        let own = table.primary_key.contains(&column.name) || column.name.starts_with(super::mysql_table::OWN_PREFIX);
        let change = match own {
            false => format!(
                "rename the new column, or drop the old one, which the next emission fills again: alter table {} drop \
                 column {}",
                quoted(name),
                quoted(column_name)
            ),
            true => format!(
                "rename the metric, or drop the table, which is then created again: drop table {}",
                quoted(name)
            ),
        };
        let found = format!("table {name}: column {column_name} is {kind}, but the definitions need {new}");
        return Err(MysqlError::unsuitable(found, change));
    }
    let key: Vec<String> = conn
        .exec(
            "select column_name from information_schema.statistics where table_schema = database() and table_name = ? \
             and index_name = 'PRIMARY' order by seq_in_index",
            (name,),
        )
        .await?;
    if !key
        .iter()
        .map(|column| column.to_ascii_lowercase())
        .eq(table.primary_key.iter().map(|it| it.to_ascii_lowercase()))
    {
        return Err(MysqlError::unsuitable(
            format!("table {name}: its primary key is ({}), not ({})", key.join(", "), table.primary_key.join(", ")),
            format!("rename the metric, or drop the table, which is then created again: drop table {}", quoted(name)),
        ));
    }
    Ok(())
}

/// Checks the user's rights by the same statements that writes use; leaves no row.
async fn check_rights(conn: &mut Conn) -> Result<(), MysqlError> {
    for statement in [
        "insert into holdfast_meta values ('rights', '0') on duplicate key update value = values(value)",
        "update holdfast_meta set value = '1' where name = 'rights'",
        "delete from holdfast_meta where name = 'rights'",
    ] {
        conn.query_drop(statement).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_compared_without_the_widths_that_some_servers_show() {
        for (shown, plain) in [
            ("bigint(20)", "bigint"),
            ("smallint(5) unsigned", "smallint unsigned"),
            ("BIGINT UNSIGNED", "bigint unsigned"),
            ("tinyint(1)", "tinyint"),
            ("decimal(38,2)", "decimal(38,2)"),
            ("datetime(6)", "datetime(6)"),
            ("datetime(6) /* mariadb-5.3 */", "datetime(6)"),
            ("varchar(255)", "varchar(255)"),
        ] {
            assert_eq!(plain_type(shown), plain);
        }
    }

    #[test]
    fn old_servers_are_told_apart_from_new_ones() {
        for (version, numbers, known) in [
            ("10.11.6-MariaDB-0+deb12u1-log", (10, 11, 6), true),
            ("11.4.2-MariaDB", (11, 4, 2), true),
            ("10.2.44-MariaDB", (10, 2, 44), false),
            ("8.0.36", (8, 0, 36), true),
            ("5.7.44-log", (5, 7, 44), true),
            ("5.6.51", (5, 6, 51), false),
        ] {
            assert_eq!(is_supported(version, numbers), known, "{version}");
        }
    }
}
