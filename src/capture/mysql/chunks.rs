//! Reads a table in chunks, each in a transaction of its own.
//!
//! Invariant: each chunk has its own place in the log, and the definitions that the server had there.

use std::collections::BTreeSet;

use holdfast_runtime::clock::instant;
use mysql_async::prelude::Queryable;

use super::chunk_range::{RangedTable, SharedRange};
use super::key_collations::order_of;
use super::polite_reader::PoliteReader;
use super::session::ServerSession;
use super::snapshot::{BegunSnapshot, SnapshotUse, check_count, read_rows};
use super::tables::FoundTable;
use crate::binlog::source_tables::DefinedTable;
use crate::binlog::unsure_labels::ShownLabel;
use crate::blocking_error::WorkError;
use crate::chunks::key_bound::{KeyBound, shared_order};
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
    chosen_end: Option<KeyBound>,
    /// That of several tables is asked for once.
    estimated_rows: Option<u64>,
    /// The tables that have had rows in the last chunk.
    recent: BTreeSet<TableName>,
    confirmed: BTreeSet<ShownLabel>,
}

/// Of one `[[table]]`. Each chunk locks them all and asks for their definitions, so more are read in one transaction.
const MOST_TABLES: usize = 512;

impl MysqlChunks {
    pub fn new(session: ServerSession, captured: CapturedTable) -> Self {
        Self {
            session: Some(session),
            captured,
            begun: None,
            chosen_end: None,
            estimated_rows: None,
            recent: BTreeSet::new(),
            confirmed: BTreeSet::new(),
        }
    }

    async fn begin_chunk(&mut self) -> Result<ChunkStart, WorkError> {
        let session = self.session.as_mut().ok_or_else(WorkError::silence)?;
        let begun =
            self.begun.insert(BegunSnapshot::new(session, vec![self.captured.clone()], SnapshotUse::Rows).await?);
        let (tables, mut orders) = (begun.found(0), Vec::new());
        let mut start =
            ChunkStart { seen: SeenCommits::Before(begun.place()), order: Vec::new(), estimated_rows: None };
        if tables.is_empty() || tables.len() > MOST_TABLES {
            return Ok(start);
        }
        for table in tables {
            orders.push(order_of(session, &self.captured, table).await?);
        }
        start.order = shared_order(orders.into_iter());
        if tables.len() == 1 || self.estimated_rows.is_none() {
            let query = "select table_rows from information_schema.tables where table_schema = ? and table_name = ?";
            let mut all = None;
            for TableName { database, table } in tables.iter().map(|it| &it.name) {
                let rows = session.conn.exec_first::<Option<u64>, _, _>(query, (database, table));
                all = session.source.client.ask(rows).await?.flatten().map(|rows| rows + all.unwrap_or(0)).or(all);
            }
            self.estimated_rows = all;
        }
        Ok(ChunkStart { estimated_rows: self.estimated_rows, ..start })
    }

    async fn read_chunk<'a>(
        &'a mut self,
        range: &'a ChunkRange,
        sink: &mut dyn SnapshotSink,
    ) -> Result<LogPlace, WorkError> {
        let ServerSession { source, mut conn, facts } = self.session.take().ok_or_else(WorkError::silence)?;
        let Self { captured, begun, chosen_end, recent, confirmed, .. } = self;
        let begun = begun.as_ref().expect("a chunk is begun before it is read");
        let client = &source.client;
        client.ask(conn.query_drop("set character_set_results = binary")).await?;
        let mut reader = PoliteReader::new(client, conn, &begun.names());
        let ranged =
            |table: &'a FoundTable| Ok(RangedTable { name: &table.name, mapping: table.mapping(captured)?, range });
        let tables = begun.found(0).iter().map(ranged).collect::<Result<Vec<_>, WorkError>>()?;
        let read = async move |conn: &mut _| {
            // One table ends its chunk by itself, with the row at the limit.
            let own_limit = range.limit.filter(|_| tables.len() == 1);
            let SharedRange { until, tables: with_rows } = match range.limit.filter(|_| tables.len() > 1) {
                Some(limit) => SharedRange::choose(client, conn, &tables, limit, recent).await?,
                None => SharedRange { until: None, tables: (0..tables.len()).collect() },
            };
            recent.clear();
            for table @ RangedTable { name, mapping, .. } in with_rows.iter().map(|at| &tables[*at]) {
                let since = instant();
                let all = table.rows(until.as_ref());
                let rows = own_limit.map_or_else(|| all.clone(), |limit| table.first_rows(limit));
                let sent = read_rows(client, conn, name, mapping, &rows, sink, confirmed).await?;
                // A result that was cut short would look like the table's end.
                if Some(sent) != own_limit {
                    check_count(conn, name, &all, sent, client.timeout + since.elapsed() * 2).await?;
                }
                recent.extend((sent > 0).then(|| TableName::clone(name)));
            }
            *chosen_end = until;
            sink.flush().await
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

    fn chosen_end(&self) -> Option<KeyBound> {
        self.chosen_end.clone()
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
