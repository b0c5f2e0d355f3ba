//! Prepares a connection to MySQL or MariaDB, for capture and for hot.
//!
//! Invariant: a session inherits nothing that holdfast depends on, whatever the server's globals or `init_connect` say.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error, ServerError};

/// A variable, and its value as the server shows it. One that the server does not have is left out.
pub type SessionVariable = (&'static str, String);

const NO_LIMIT: &str = "18446744073709551615";
const NO_SIGNED_LIMIT: &str = "9223372036854775807";
const EVERY_SESSION: [(&str, &str); 26] = [
    ("character_set_client", "utf8mb4"),
    ("character_set_connection", "utf8mb4"),
    ("character_set_results", "utf8mb4"),
    ("time_zone", "+00:00"),
    // Some errors are told apart by their text.
    ("lc_messages", "en_US"),
    ("autocommit", "ON"),
    ("completion_type", "NO_CHAIN"),
    ("transaction_read_only", "OFF"),
    ("tx_read_only", "OFF"),
    ("sql_select_limit", NO_LIMIT),
    ("sql_big_selects", "ON"),
    ("sql_safe_updates", "OFF"),
    ("sql_auto_is_null", "OFF"),
    ("sql_buffer_result", "OFF"),
    ("sql_quote_show_create", "ON"),
    ("unique_checks", "ON"),
    ("sql_if_exists", "OFF"),
    ("sort_buffer_size", "2097152"),
    ("max_sort_length", "1024"),
    // With less, or without `derived_merge`, a query of MySQL's information_schema can take many seconds.
    ("optimizer_search_depth", "62"),
    ("max_execution_time", "0"),
    ("max_statement_time", "0.000000"),
    ("max_session_mem_used", NO_SIGNED_LIMIT),
    ("idle_transaction_timeout", "0"),
    ("idle_readonly_transaction_timeout", "0"),
    ("idle_write_transaction_timeout", "0"),
];
/// The servers' code for a variable that cannot have a value.
pub const NOT_SET: u16 = 1231;

/// The variables for an isolation level such as `READ-COMMITTED`.
pub fn isolation(level: &str) -> [SessionVariable; 2] {
    ["transaction_isolation", "tx_isolation"].map(|name| (name, level.to_owned()))
}

/// Sets what differs, and checks that it took: a proxy may swallow a `set`.
pub async fn prepare(conn: &mut Conn, own: &[SessionVariable]) -> Result<(), Error> {
    // Without these, the variables cannot be read. `derived_merge` is one flag of many, so it is set unchecked.
    conn.query_drop(format!(
        "set names utf8mb4, sql_select_limit = {NO_LIMIT}, sql_big_selects = 1 \
         /*!80000 , optimizer_switch = 'derived_merge=on' */ \
         /*M!100207 , max_statement_time = 0, tmp_disk_table_size = {NO_LIMIT}, max_session_mem_used = {NO_SIGNED_LIMIT} */"
    ))
    .await?;
    let wanted: Vec<_> = EVERY_SESSION.into_iter().chain(own.iter().map(|(name, value)| (*name, &**value))).collect();
    let assignments = differing(conn, &wanted).await?;
    if assignments.is_empty() {
        return Ok(());
    }
    conn.query_drop(format!("set {assignments}")).await?;
    match differing(conn, &wanted).await? {
        left if left.is_empty() => Ok(()),
        left => {
            let message = format!("the session does not keep {left}; allow that, or connect without a proxy");
            Err(Error::Server(ServerError { code: NOT_SET, message, state: "42000".into() }))
        }
    }
}

async fn differing(conn: &mut Conn, wanted: &[(&str, &str)]) -> Result<String, Error> {
    let names: Vec<&str> = wanted.iter().map(|(name, _)| *name).collect();
    let query = format!("show session variables where variable_name in ('{}')", names.join("', '"));
    let found: Vec<(String, Option<String>)> = conn.query(query).await?;
    let assignment = |(name, shown): &(String, Option<String>)| {
        let (_, value) =
            wanted.iter().find(|(known, value)| known == name && shown.as_deref().unwrap_or("") != *value)?;
        let quote = if value.parse::<f64>().is_ok() || *value == "DEFAULT" { "" } else { "'" };
        Some(format!("{name} = {quote}{value}{quote}"))
    };
    Ok(found.iter().filter_map(assignment).collect::<Vec<_>>().join(", "))
}
