//! Reads the existing rows of tables, while other clients go on writing.
//!
//! Invariant: rows and definitions are of one place in the log. Texts come as stored, and are decoded as the log's are.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use holdfast_runtime::clock::instant;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row, Value};

use super::polite_reader::PoliteReader;
use super::server::Facts;
use super::session::{ServerSession, resume_at};
use super::snapshot_start::{self, SnapshotStart};
use super::source::MysqlSource;
use super::tables::{self, FoundTable, qualified};
use super::{SourceClient, key_actions};
use crate::binlog::cell::decimal_text;
use crate::binlog::column_mapping::ColumnMapping;
use crate::binlog::source_tables::DefinedTable;
use crate::binlog::unsure_labels::{ShownLabel, UnsureLabels};
use crate::blocking_error::{BlockingError, BlockingErrorKind, WorkError};
use crate::checkpoint::resume::{Resume, other_definition};
use crate::interface::{SnapshotSink, SourceSnapshot, Work};
use crate::position::LogPlace;
use crate::rows::captured_table::CapturedTable;
use crate::rows::cell::{Civil, SourceCell};
use crate::rows::column_conversion::{ColumnConversion, DeclaredColumn, UsedColumn};
use crate::rows::table_names::TableName;

/// A transaction that sees some `[[table]]`s at one place in the log.
pub struct BegunSnapshot {
    start: SnapshotStart,
    tables: Vec<(CapturedTable, Vec<FoundTable>)>,
    used_for: SnapshotUse,
}

pub struct MysqlSnapshot {
    source: MysqlSource,
    facts: Facts,
    reader: PoliteReader,
    begun: BegunSnapshot,
    /// By table.
    confirmed: Vec<BTreeSet<ShownLabel>>,
}

/// What a snapshot is for decides which migrations it can overlook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotUse {
    /// The binlog is decoded with its table definitions, so the position of each column matters.
    RowsAndDefinitions,
    /// Columns are selected by name, so only the captured ones matter.
    Rows,
}

impl SnapshotUse {
    /// Are the tables still as they were found? Fails if they differ in a way that matters.
    async fn is_unchanged(
        self,
        session: &mut ServerSession,
        (captured, found): &(CapturedTable, Vec<FoundTable>),
    ) -> Result<bool, WorkError> {
        let now = session.tables_of(captured, false).await?;
        let are_selected_alike =
            now.len() == found.len() && (0..now.len()).all(|at| now[at].is_selected_like(&found[at], captured));
        if now == *found || self == Self::Rows && are_selected_alike {
            return Ok(now == *found);
        }
        Err(WorkError::Failed("tables were made, altered or dropped while the snapshot began".into()))
    }
}

impl BegunSnapshot {
    pub async fn new(
        session: &mut ServerSession,
        captured: Vec<CapturedTable>,
        used_for: SnapshotUse,
    ) -> Result<Self, WorkError> {
        let (mut tables, mut locked) = (Vec::new(), BTreeSet::new());
        for captured in captured {
            let found = session.tables_of(&captured, false).await?;
            if session.facts.cascades_pass_locks() {
                locked.extend(key_actions::cascading_tables(session, &captured, &found).await?);
            }
            locked.extend(found.iter().map(|it| it.name.clone()));
            tables.push((captured, found));
        }
        let ServerSession { source, conn, facts } = session;
        let start =
            snapshot_start::begin(&source.client, conn, facts, &Vec::from_iter(locked), &source.settings).await?;
        for table in &tables {
            used_for.is_unchanged(session, table).await?;
        }
        Ok(Self { start, tables, used_for })
    }

    pub fn place(&self) -> LogPlace {
        self.start.end.place
    }

    pub fn found(&self, table: usize) -> &[FoundTable] {
        &self.tables[table].1
    }

    pub fn names(&self) -> Vec<TableName> {
        self.tables.iter().flat_map(|(_, found)| found).map(|it| it.name.clone()).collect()
    }

    /// As `SourceSnapshot::differs_from`.
    pub async fn differs_from(
        &self,
        source: &MysqlSource,
        facts: &Facts,
        table: usize,
        followed: &[DefinedTable],
    ) -> Result<Option<TableName>, WorkError> {
        let ((captured, found), position) = (&self.tables[table], self.place().position());
        let followed: Vec<_> = followed.iter().filter(|it| it.since <= position).cloned().collect();
        let own = tables::defined(captured, found, position)?;
        let other = other_definition(&captured.table, [&own, &followed], facts.name_case()).cloned();
        // The follower is further, and may know of a later migration.
        if other.is_some() && !self.used_for.is_unchanged(&mut source.session().await?, &self.tables[table]).await? {
            return Ok(None);
        }
        Ok(other)
    }
}

impl MysqlSnapshot {
    pub async fn begin(
        mut session: ServerSession,
        captured: Vec<CapturedTable>,
        yields: bool,
    ) -> Result<Self, WorkError> {
        let confirmed = vec![BTreeSet::new(); captured.len()];
        let begun = BegunSnapshot::new(&mut session, captured, SnapshotUse::RowsAndDefinitions).await?;
        let ServerSession { source, mut conn, facts } = session;
        source.client.ask(conn.query_drop("set character_set_results = binary")).await?;
        let reader = PoliteReader::new(&source.client, conn, &if yields { begun.names() } else { Vec::new() });
        Ok(Self { source, facts, reader, begun, confirmed })
    }
}

impl SourceSnapshot for MysqlSnapshot {
    fn place(&self) -> LogPlace {
        self.begun.place()
    }

    fn resume(&mut self) -> Work<'_, Resume> {
        Box::pin(async move {
            let mut all = Vec::new();
            for (captured, found) in &self.begun.tables {
                all.extend(tables::defined(captured, found, self.place().position())?);
            }
            Ok(Resume {
                tables: Arc::new(all),
                ..resume_at(&self.source, &self.facts, &self.begun.start.resume, self.place()).await?
            })
        })
    }

    fn read<'a>(&'a mut self, table: usize, sink: &'a mut dyn SnapshotSink, must_count: bool) -> Work<'a, ()> {
        let client = &self.source.client;
        let (captured, found) = &self.begun.tables[table];
        let confirmed = &mut self.confirmed[table];
        Box::pin(self.reader.read(async move |conn| {
            for table in found {
                let begun = instant();
                let all = qualified(&table.name);
                let rows =
                    read_rows(client, conn, &table.name, &table.mapping(captured)?, &all, sink, confirmed).await?;
                if must_count {
                    check_count(conn, &table.name, &all, rows, client.timeout + begun.elapsed() * 2).await?;
                }
            }
            Ok(())
        }))
    }

    fn differs_from<'a>(&'a mut self, table: usize, followed: &'a [DefinedTable]) -> Work<'a, Option<TableName>> {
        Box::pin(self.begun.differs_from(&self.source, &self.facts, table, followed))
    }

    fn confirmed_labels(&self, table: usize) -> BTreeSet<ShownLabel> {
        self.confirmed[table].clone()
    }

    fn end(self: Box<Self>) -> Work<'static, ()> {
        Box::pin(async { self.reader.end().await.map(drop) })
    }
}

/// `from`: what follows that word in the query.
pub async fn read_rows(
    client: &SourceClient,
    conn: &mut Conn,
    name: &TableName,
    mapping: &ColumnMapping,
    from: &str,
    sink: &mut dyn SnapshotSink,
    confirmed: &mut BTreeSet<ShownLabel>,
) -> Result<u64, WorkError> {
    let column = |(used, column): (&UsedColumn, &DeclaredColumn)| match used.conversion {
        // A definition may show labels damaged.
        ColumnConversion::Enum(_) | ColumnConversion::Set(_) => {
            format!("convert({} using utf8mb4)", tables::quoted(&column.name))
        }
        _ => tables::quoted(&column.name),
    };
    let columns: Vec<String> = mapping.used.iter().zip(mapping.read_columns()).map(column).collect();
    let query = format!("select {} from {from}", columns.join(", "));
    let (mut rows, mut count) = (client.ask(conn.exec_stream::<Row, _, _>(query, ())).await?, 0);
    let labels = UnsureLabels::new(name, mapping);
    while let Some(row) = client.ask(async { rows.next().await.transpose() }).await? {
        count += 1;
        let cells = cells(&row, mapping);
        labels.note_read(&cells, confirmed);
        if sink.push(name, &mapping.used, &cells) {
            sink.flush().await?;
        }
    }
    sink.flush().await.map(|()| count)
}

pub async fn check_count(
    conn: &mut Conn,
    name: &TableName,
    from: &str,
    sent: u64,
    most: Duration,
) -> Result<(), WorkError> {
    let query = format!("select count(*) from {from}");
    match super::with_timeout(most, conn.query_first::<u64, _>(query)).await?.unwrap_or(0) {
        counted if counted == sent => Ok(()),
        counted => {
            let reason = format!("the server counts {counted} rows in {name}, and has sent {sent}");
            Err(BlockingError::new(
                BlockingErrorKind::Server,
                reason,
                "run `check table`, and connect without a proxy that limits results",
            )
            .into())
        }
    }
}

/// The cells of a row, in the order of the `[[table]]`'s columns. A value of an unexpected form is one that cannot be read.
fn cells<'r>(row: &'r Row, mapping: &ColumnMapping) -> Vec<SourceCell<'r>> {
    let cell = |(index, used): (usize, &UsedColumn)| {
        cell(row.as_ref(index).unwrap_or(&Value::NULL), &used.conversion).unwrap_or(SourceCell::Unreadable)
    };
    mapping.used.iter().enumerate().map(cell).collect()
}

fn cell<'r>(value: &'r Value, conversion: &ColumnConversion) -> Option<SourceCell<'r>> {
    Some(match value {
        Value::NULL => SourceCell::Null,
        Value::Int(value) => SourceCell::Int(*value),
        Value::UInt(value) => SourceCell::Uint(*value),
        Value::Float(value) => SourceCell::Float(*value),
        Value::Double(value) => SourceCell::Double(*value),
        Value::Date(year, month, day, hour, minute, second, micros) => {
            let (year, month, day, hour, minute, second, micros) =
                (*year, *month, *day, *hour, *minute, *second, *micros);
            let civil = Civil { year, month, day, hour, minute, second, micros };
            if *conversion == ColumnConversion::Date { SourceCell::Date(civil) } else { SourceCell::DateTime(civil) }
        }
        Value::Time(negative, days, hours, minutes, seconds, micros) => SourceCell::Time {
            negative: *negative,
            hours: days * 24 + u32::from(*hours),
            minutes: *minutes,
            seconds: *seconds,
            micros: *micros,
        },
        Value::Bytes(bytes) => match conversion {
            ColumnConversion::Decimal => decimal_text(bytes)?.ok()?,
            ColumnConversion::Bit => {
                SourceCell::Bits(bytes.iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
            }

            ColumnConversion::Utf8
            | ColumnConversion::Latin1
            | ColumnConversion::Encoded(_)
            | ColumnConversion::Binary { .. } => SourceCell::Bytes(bytes),
            ColumnConversion::Enum(_) | ColumnConversion::Set(_) => SourceCell::Text(std::str::from_utf8(bytes).ok()?),
            _ => return None,
        },
    })
}
