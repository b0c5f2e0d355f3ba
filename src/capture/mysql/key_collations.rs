//! Asks the server by which collations it compares keys, and lets it compare texts by them.
//!
//! Invariant: it asks nothing about keys that are numbers.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use mysql_async::prelude::Queryable;

use super::session::ServerSession;
use super::tables::{FoundTable, quoted};
use crate::blocking_error::WorkError;
use crate::chunks::key_bound::{DeclaredOrder, KeyCollation, OrderedColumn, chunk_order};
use crate::join::key_match::{KeyMatch, TextKey, text_keys};
use crate::rows::captured_table::CapturedTable;
use crate::rows::column_conversion::DeclaredColumn;
use crate::rows::table_names::TableName;

const QUERY: &str = "select column_name, collation_name from information_schema.columns where table_schema = ? and \
    table_name = ? and collation_name is not null";

/// Others have letters with two codes, so a converted text may not come back as it was.
const REVERSIBLE_CHARSETS: [&str; 5] = ["utf8mb4", "utf8mb3", "utf8", "ascii", "latin1"];

/// By column.
async fn collations(session: &mut ServerSession, name: &TableName) -> Result<BTreeMap<String, String>, WorkError> {
    let asking = session.conn.exec::<(String, String), _, _>(QUERY, (&name.database, &name.table));
    Ok(session.source.client.ask(asking).await?.into_iter().collect())
}

/// Of a child's key and its parent's.
pub async fn find(session: &mut ServerSession, child: &CapturedTable) -> Result<KeyMatch, WorkError> {
    let mut matches = Vec::new();
    for TextKey { captured, column } in text_keys(child) {
        for table in session.tables_of(captured, false).await? {
            // The log reports a table whose columns do not fit any more.
            let Ok(mapping) = table.mapping(captured) else { continue };
            let Some(key) = mapping.definition.columns.get(mapping.used[column].index) else { continue };
            let collation = collations(session, &table.name).await?.remove(&key.name);
            matches.push(collation.as_deref().map_or(KeyMatch::Spelling, KeyMatch::of_collation));
        }
    }
    Ok(KeyMatch::of_all(matches))
}

/// As `chunk_order`. The session's transaction has locked the table, so its collations stay.
pub async fn order_of(
    session: &mut ServerSession,
    captured: &CapturedTable,
    table: &FoundTable,
) -> Result<Vec<OrderedColumn>, WorkError> {
    let (mapping, key) = (table.mapping(captured)?, &table.created.primary_key);
    let is_text = |column: &DeclaredColumn| {
        matches!(column.base(), "char" | "varchar")
            && column.charset.as_deref().is_some_and(|it| REVERSIBLE_CHARSETS.contains(&it))
    };
    let has_text = mapping.read_columns().any(|column| key.contains(&column.name) && is_text(column));
    let collations = if has_text { collations(session, &table.name).await? } else { BTreeMap::new() };
    let declared_order = |column: &DeclaredColumn| {
        let name = collations.get(&column.name).filter(|_| is_text(column))?.clone();
        Some(DeclaredOrder::Collated(KeyCollation { name, charset: column.charset.clone() }))
    };
    Ok(chunk_order(&captured.table, &mapping, key, declared_order))
}

/// In hexadecimal digits, so that no setting of the session changes its meaning.
pub fn text_literal(text: &str, collation: &KeyCollation) -> String {
    let digits = Vec::from_iter(text.bytes().map(|byte| format!("{byte:02x}"))).concat();
    let charset = quoted(collation.charset.as_deref().unwrap_or("utf8mb4"));
    format!("convert(_utf8mb4 x'{digits}' using {charset}) collate {}", quoted(&collation.name))
}

pub async fn compare_texts(
    session: &mut ServerSession,
    collation: &KeyCollation,
    bound: &str,
    texts: &[String],
) -> Result<Vec<Ordering>, WorkError> {
    let digits = texts.iter().map(|text| format!("strcmp(bound, {}) + 1", text_literal(text, collation)));
    let digits = Vec::from_iter(digits).join(", ");
    let query = format!("select concat({digits}) from (select {} as bound) bounds", text_literal(bound, collation));
    let answer = session.source.client.ask(session.conn.query_first::<Option<String>, _>(query)).await?;
    Ok(answer.flatten().unwrap_or_default().bytes().map(|digit| digit.cmp(&b'1')).collect())
}
