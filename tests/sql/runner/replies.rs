//! Asks a query in either dialect, and reads the answer as a client would get it.

use std::sync::Arc;

use arrow::array::RecordBatch;
use holdfast_model::expr::type_name;
use holdfast_model::work_limit::Unlimited;
use holdfast_query::QueryError;
use holdfast_query::admission::ClientId;
use holdfast_query::answer::{CsvTexts, csv};
use holdfast_query::mysql::packet::PayloadReader;
use holdfast_query::mysql::{CommandContext, Effect, MysqlSession, QUERY, TranslationCache, UnsentRows};
use holdfast_query::serve::query_service::{QueryRequest, QueryResult, QueryService};
use holdfast_rpc::caller::Caller;

use super::cluster::NOW_MS;

#[derive(Clone, Copy, PartialEq)]
pub enum Executor {
    /// The single-table one, if it can plan the query.
    Chosen,
    Relational,
}

#[derive(Debug, Default, PartialEq)]
pub struct Reply {
    pub names: Vec<String>,
    pub types: Vec<String>,
    pub rows: Vec<Vec<String>>,
    pub notes: Vec<String>,
}

impl Reply {
    fn without_rows(result: &QueryResult) -> Self {
        let fields = result.rows.schema_ref().fields().iter();
        let (names, types) = fields.map(|field| (field.name().clone(), type_name(field.data_type()))).unzip();
        Self {
            names,
            types,
            rows: Vec::new(),
            notes: result.quality.notes.iter().map(|note| note.text.clone()).collect(),
        }
    }
}

async fn answer(
    service: &QueryService,
    caller: &Arc<Caller>,
    sql: &str,
    executor: Executor,
) -> Result<QueryResult, QueryError> {
    // A leading comment may name the dialect.
    let (comment, query) = sql.split_at(sql.find("*/").filter(|_| sql.starts_with("/*")).map_or(0, |at| at + 2));
    let ask = async |sql: &str| service.answer_for(QueryRequest::plain(sql, ClientId(1)), caller).await;
    if executor == Executor::Relational && query.trim_start().to_lowercase().starts_with("select") {
        // The single-table planner takes no query in parentheses.
        return ask(&format!("{comment} ({}\n)", query.trim_end_matches(';'))).await;
    }
    ask(sql).await
}

fn shown(value: &str) -> String {
    match value {
        "" => "(empty)".into(),
        _ if value.trim_matches(' ') != value || value == "NULL" => format!("'{value}'"),
        _ => value.replace('\n', "\\n").replace('\t', "\\t"),
    }
}

fn csv_cell(rows: &RecordBatch, row: usize, column: usize) -> String {
    let one = RecordBatch::try_from_iter([("c", rows.column(column).slice(row, 1))]).unwrap();
    let text = String::from_utf8(csv(&one, CsvTexts::Raw)).unwrap();
    match &text["c\r\n".len()..text.len() - "\r\n".len()] {
        "" => "NULL".into(),
        quoted if quoted.starts_with('"') => shown(&quoted[1..quoted.len() - 1].replace("\"\"", "\"")),
        plain => shown(plain),
    }
}

pub async fn of_holdfast(
    service: &QueryService,
    caller: &Arc<Caller>,
    sql: &str,
    executor: Executor,
) -> Result<Reply, String> {
    let result = answer(service, caller, sql, executor).await.map_err(|error| error.to_string())?;
    let row = |row| (0..result.rows.num_columns()).map(|column| csv_cell(&result.rows, row, column)).collect();
    Ok(Reply { rows: (0..result.rows.num_rows()).map(row).collect(), ..Reply::without_rows(&result) })
}

pub async fn of_mysql(
    service: &QueryService,
    caller: &Arc<Caller>,
    session: &mut MysqlSession,
    sql: &str,
    executor: Executor,
) -> Result<Reply, String> {
    let (catalog, translations, mut reply) = (&service.catalog(), &TranslationCache::new(1 << 20), Reply::default());
    let context = CommandContext { catalog, caller, translations, now_ms: NOW_MS };
    let effect = session.command(&[&[QUERY], sql.as_bytes()].concat(), &context).map_err(|error| error.message)?;
    let effect = match effect {
        Effect::Read(statement) => {
            let read = statement.read(catalog, caller, NOW_MS, &Unlimited);
            read.and_then(|read| session.understood(read, &context)).map_err(|error| error.message)?
        }
        other => other,
    };
    if let Effect::Answer(query) = effect {
        let result = answer(service, caller, &query.sql, executor).await.map_err(|error| query.error(error).message)?;
        reply = Reply::without_rows(&result);
        session.answered(&query, UnsentRows::new(result.rows, None), result.quality, NOW_MS);
    }
    assert!(!session.has_more(), "the answer is too long to be recorded: {sql}");
    let bytes = std::mem::take(&mut session.out.bytes);
    let (mut rest, mut packets) = (PayloadReader(&bytes), Vec::new());
    while let Ok(header) = rest.int(4) {
        packets.push(rest.take(header as usize & 0xff_ffff).unwrap());
    }
    // The number of columns, their definitions, an end mark, the rows, and another.
    if let [[count], packets @ .., _] = packets.as_slice() {
        let count = usize::from(*count);
        reply.names = packets[..count].iter().map(|column| wire_cells(column, 5).remove(4)).collect();
        reply.rows = packets[count + 1..].iter().map(|row| wire_cells(row, count)).collect();
    }
    Ok(reply)
}

fn wire_cells(packet: &[u8], count: usize) -> Vec<String> {
    let mut rest = PayloadReader(packet);
    let cell = |_| match rest.0[0] {
        0xfb => rest.take(1).map(|_| "NULL".into()),
        _ => rest.counted().map(|value| shown(&String::from_utf8_lossy(value))),
    };
    (0..count).map(cell).collect::<Result<_, _>>().unwrap()
}
