//! Reads a table in chunks, each in a transaction of its own.
//!
//! Invariant: each chunk has its own place in the log, and the definitions that the server had there.

use std::collections::BTreeSet;

use holdfast_runtime::clock::instant;
use mysql_async::prelude::Queryable;

use super::polite_reader::PoliteReader;
use super::session::ServerSession;
use super::snapshot::{BegunSnapshot, SnapshotUse, check_count, read_rows};
use super::tables::{FoundTable, qualified, quoted};
use crate::binlog::column_mapping::ColumnMapping;
use crate::binlog::source_tables::DefinedTable;
use crate::binlog::unsure_labels::ShownLabel;
use crate::blocking_error::WorkError;
use crate::chunks::key_bound::{KeyPart, chunk_order};
use crate::chunks::seen_changes::SeenCommits;
use crate::interface::{ChunkRange, ChunkStart, SnapshotSink, SourceChunks, Work};
use crate::position::LogPlace;
use crate::rows::captured_table::CapturedTable;
use crate::rows::table_names::TableName;

pub struct MysqlChunks {
    /// `None`: a chunk has failed, and taken the connection with it.
    session: Option<ServerSession>,
    captured: CapturedTable,
    /// That of the last chunk.
    begun: Option<BegunSnapshot>,
    confirmed: BTreeSet<ShownLabel>,
}

fn literal(part: &KeyPart) -> String {
    match part {
        KeyPart::Int(number) => number.to_string(),
        KeyPart::Uuid(text) => format!("x'{}'", text.replace(|letter: char| !letter.is_ascii_hexdigit(), "")),
    }
}

/// What follows `from` in a query. The server uses no index for a comparison of rows, so that is written out.
fn rows_of(table: &FoundTable, mapping: &ColumnMapping, range: &ChunkRange) -> String {
    let name = |at: &usize| quoted(&mapping.definition.columns[mapping.used[*at].index].name);
    let key = Vec::from_iter(range.order.iter().map(name));
    let mut text = qualified(&table.name);
    text.extend((!key.is_empty()).then_some(" force index (primary)"));
    let parts = range.from.iter().flat_map(|from| key.iter().zip(from.values.iter().map(literal)).rev());
    let condition = parts.fold(None, |rest, (column, value)| match rest {
        None => Some(format!("{column} >= {value}")),
        Some(rest) => Some(format!("({column} > {value} or {column} = {value} and {rest})")),
    });
    text.extend(condition.map(|condition| format!(" where {condition}")));
    text.extend(range.limit.map(|limit| format!(" order by {} limit {limit}", key.join(", "))));
    text
}

impl MysqlChunks {
    pub fn new(session: ServerSession, captured: CapturedTable) -> Self {
        Self { session: Some(session), captured, begun: None, confirmed: BTreeSet::new() }
    }

    async fn begin_chunk(&mut self) -> Result<ChunkStart, WorkError> {
        let session = self.session.as_mut().ok_or_else(WorkError::silence)?;
        let begun =
            self.begun.insert(BegunSnapshot::new(session, vec![self.captured.clone()], SnapshotUse::Rows).await?);
        let mut start =
            ChunkStart { seen: SeenCommits::Before(begun.place()), order: Vec::new(), estimated_rows: None };
        if let [table] = begun.found(0) {
            start.order =
                chunk_order(&self.captured.table, &table.mapping(&self.captured)?, &table.created.primary_key, |_| {
                    false
                });
            let query = "select table_rows from information_schema.tables where table_schema = ? and table_name = ?";
            let rows = session.conn.exec_first::<Option<u64>, _, _>(query, (&table.name.database, &table.name.table));
            start.estimated_rows = session.source.client.ask(rows).await?.flatten();
        }
        Ok(start)
    }

    async fn read_chunk(&mut self, range: &ChunkRange, sink: &mut dyn SnapshotSink) -> Result<LogPlace, WorkError> {
        let ServerSession { source, mut conn, facts } = self.session.take().ok_or_else(WorkError::silence)?;
        let Self { captured, begun, confirmed, .. } = self;
        let begun = begun.as_ref().expect("a chunk is begun before it is read");
        let client = &source.client;
        client.ask(conn.query_drop("set character_set_results = binary")).await?;
        let mut reader = PoliteReader::new(client, conn, &begun.names());
        let read = async move |conn: &mut _| {
            for table in begun.found(0) {
                let mapping = table.mapping(captured)?;
                let since = instant();
                let rows = rows_of(table, &mapping, range);
                let sent = read_rows(client, conn, &table.name, &mapping, &rows, sink, confirmed).await?;
                // A result that was cut short would look like the table's end.
                if Some(sent) != range.limit {
                    let all = rows_of(table, &mapping, &ChunkRange { limit: None, ..range.clone() });
                    check_count(conn, &table.name, &all, sent, client.timeout + since.elapsed() * 2).await?;
                }
            }
            Ok(())
        };
        reader.read(read).await?;
        let mut conn = reader.end().await?;
        client.ask(conn.query_drop("set character_set_results = utf8mb4")).await?;
        let place = begun.place();
        self.session = Some(ServerSession { source, conn, facts });
        Ok(place)
    }
}

impl SourceChunks for MysqlChunks {
    fn begin(&mut self) -> Work<'_, ChunkStart> {
        Box::pin(self.begin_chunk())
    }

    fn read<'a>(&'a mut self, range: &'a ChunkRange, sink: &'a mut dyn SnapshotSink) -> Work<'a, LogPlace> {
        Box::pin(self.read_chunk(range, sink))
    }

    fn confirm<'a>(&'a mut self, followed: &'a [DefinedTable]) -> Work<'a, Option<TableName>> {
        Box::pin(async move {
            let (session, begun) = self.session.as_mut().zip(self.begun.as_ref()).ok_or_else(WorkError::silence)?;
            session.source.client.ask(session.conn.ping()).await?;
            begun.differs_from(&session.source, &session.facts, 0, followed).await
        })
    }

    fn take_confirmed_labels(&mut self) -> BTreeSet<ShownLabel> {
        std::mem::take(&mut self.confirmed)
    }
}
