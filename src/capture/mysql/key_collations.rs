//! Asks the server by which collations it compares a child's key with its parent's.
//!
//! Invariant: it asks nothing about keys that are numbers.

use mysql_async::prelude::Queryable;

use super::session::ServerSession;
use crate::blocking_error::WorkError;
use crate::join::key_match::{KeyMatch, TextKey, text_keys};
use crate::rows::captured_table::CapturedTable;

const QUERY: &str = "select column_name, collation_name from information_schema.columns where table_schema = ? and \
    table_name = ?";

pub async fn find(session: &mut ServerSession, child: &CapturedTable) -> Result<KeyMatch, WorkError> {
    let mut matches = Vec::new();
    for TextKey { captured, column } in text_keys(child) {
        for table in session.tables_of(captured, false).await? {
            // The log reports a table whose columns do not fit any more.
            let Ok(mapping) = table.mapping(captured) else { continue };
            let Some(key) = mapping.definition.columns.get(mapping.used[column].index) else { continue };
            let asking = session.conn.exec(QUERY, (&table.name.database, &table.name.table));
            let columns: Vec<(String, Option<String>)> = session.source.client.ask(asking).await?;
            let collation = columns.iter().find(|(name, _)| *name == key.name).and_then(|(_, it)| it.as_deref());
            matches.push(collation.map_or(KeyMatch::Spelling, KeyMatch::of_collation));
        }
    }
    Ok(KeyMatch::of_all(matches))
}
