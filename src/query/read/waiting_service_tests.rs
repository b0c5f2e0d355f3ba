//! Queries that must show a request's rows, whatever the tiers still hold.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow::array::{Int64Array, RecordBatch, TimestampMicrosecondArray, new_null_array};
use holdfast_model::block::StoredBlock;
use holdfast_model::id::{PartitionId, SourceId, Tip, partition_of_int};
use holdfast_model::position::Position;
use holdfast_model::quality::{EMISSION_BITS, Record};
use holdfast_model::rows::{Compression, encode_rows};
use holdfast_model::token::{IngestToken, RowPlace};
use holdfast_model::units::Millis;
use holdfast_runtime::locks::lock;
use holdfast_tiers::archive::ArchivedRows;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::{OwnerReads, STATE, Sink, SinkQuery, SinkRead, SinkWrite, TierError, TierFuture};
use tokio::time::sleep;

use super::{ReadPatience, Repetition, Settings, instant};
use crate::QueryError;
use crate::fixture::{
    DAY_START_US, DEFINITIONS, HOUR_US, NOW_MS, PARTITIONS, Row, World, blocks, record, request, row,
};
use crate::quality::ServedBy;
use crate::serve::query_service::{QueryRequest, QueryResult};

const MERCHANT: i64 = 42;
const SQL: &str = "select orders from gmv_hour where merchant_id = 42";

/// The partition's owner: counts the awaited rows when it is told to.
#[derive(Default)]
struct Owner {
    /// The version of a record with the rows, once they are counted.
    counted: Mutex<Option<Tip>>,
    /// The rows that it answers with; none: it gives no blocks.
    rows: Mutex<Vec<Row>>,
}

impl OwnerReads for Owner {
    fn read(&self, _: PartitionId, query: SinkQuery, after: Option<RowPlace>) -> TierFuture<'_, SinkRead> {
        let refused = |reason: &str| Err(TierError::Unavailable { tier: STATE, reason: reason.into() });
        let rows = lock(&self.rows).clone();
        let answer = match *lock(&self.counted) {
            None if after.is_some() => refused("not counted yet"),
            _ if query.keys.as_ref().is_none_or(|keys| !keys.is_empty()) && rows.is_empty() => refused("too much"),
            version => {
                let record = Record { version: version.unwrap_or_default(), base: Tip::default(), ..record(1, NOW_MS) };
                let blocks = if query.keys.is_some_and(|keys| keys.is_empty()) { Vec::new() } else { stored(&rows) };
                Ok(SinkRead { record: Some(record.into()), blocks, ..SinkRead::default() })
            }
        };
        Box::pin(std::future::ready(answer))
    }

    /// Orders of today, of 7 and 8 days ago, and without a time; and one more, once it is counted.
    fn archive(&self, _: PartitionId, table: Arc<str>) -> TierFuture<'_, ArchivedRows> {
        let counted = *lock(&self.counted);
        let ago = [Some(0), Some(7), Some(8), None].into_iter().chain(counted.map(|_| Some(0)));
        let times: TimestampMicrosecondArray = ago.map(|ago| Some(DAY_START_US - ago? * 24 * HOUR_US)).collect();
        let table = crate::fixture::catalog().table(&table).expect("it is defined").clone();
        let fields = table.schema.fields().iter();
        let mut columns: Vec<_> = fields.map(|field| new_null_array(field.data_type(), times.len())).collect();
        columns[0] = Arc::new(Int64Array::from_iter_values(0..times.len() as i64));
        columns[1] = Arc::new(Int64Array::from_value(MERCHANT, times.len()));
        columns[table.time] = Arc::new(times);
        let rows = RecordBatch::try_new(table.schema.clone(), columns).expect("its columns");
        let record = Record { version: counted.unwrap_or(version(1, 1)), ..record(1, NOW_MS) }.into();
        let waiting = vec![EncodedRows::encode(&table, &rows)];
        Box::pin(std::future::ready(Ok(ArchivedRows {
            record,
            files: Vec::new(),
            waiting,
            deleted_keys: Arc::default(),
        })))
    }
}

fn stored(rows: &[Row]) -> Vec<(holdfast_model::block::BlockKey, StoredBlock)> {
    let table = crate::fixture::catalog().metric_table("gmv_hour").expect("it is defined").clone();
    let encode = |(key, rows)| (key, encode_rows(&rows, Compression::Plain).into());
    let blocks = blocks(&table, rows).into_iter().map(encode);
    blocks.map(|(key, rows)| (key, StoredBlock { version: Tip::default(), rows })).collect()
}

fn version(epoch: u64, state: u64) -> Tip {
    Tip::new(epoch, (state << EMISSION_BITS) + 1)
}

/// Both sinks show one order. The owner can be told of a second one.
struct Stage {
    world: World,
    owner: Arc<Owner>,
    token: IngestToken,
}

impl Stage {
    async fn new(deadline_ms: u64) -> Self {
        let owner = Arc::new(Owner::default());
        let world = World::with_owners(owner.clone(), |settings| {
            settings.deadline = Millis(deadline_ms);
            settings.local_max_age = Millis(60_000);
        });
        let mut token = IngestToken::default();
        token.add(home(), RowPlace { source: SourceId::push("orders", 1), position: Position(2) });
        let stage = Self { world, owner, token };
        stage.publish(&*stage.world.cache, (Tip::default(), version(1, 1)), 1).await;
        stage.publish(&*stage.world.hot, (Tip::default(), version(1, 1)), 1).await;
        stage
    }

    async fn publish(&self, sink: &dyn Sink, (expect, tip): (Tip, Tip), orders: i64) {
        let blocks = stored(&[row(1, MERCHANT, "app", orders, 100)]);
        let blocks = blocks.into_iter().map(|(key, block)| (key, StoredBlock { version: tip, ..block })).collect();
        let record = Record { version: tip, base: version(1, 1), ..record(1, NOW_MS) };
        let write = SinkWrite { expect, tip, blocks, record: Some(record), ..SinkWrite::default() };
        sink.write(home(), write).await.expect("the chain is right");
    }

    async fn ask(&self) -> Result<(String, Vec<ServedBy>), QueryError> {
        let answer = self.world.service.answer(QueryRequest { after: Some(&self.token), ..request(SQL) }).await;
        answer.map(shown)
    }
}

fn shown(answer: QueryResult) -> (String, Vec<ServedBy>) {
    (
        String::from_utf8(crate::answer::csv(&answer.rows, crate::answer::CsvTexts::Raw)).expect("text"),
        answer.quality.served_by,
    )
}

fn home() -> PartitionId {
    partition_of_int(MERCHANT, PARTITIONS)
}

fn orders(count: u32) -> String {
    format!("orders\r\n{count}\r\n")
}

#[actix_web::test]
async fn neither_memory_nor_cache_nor_hot_answers_before_it_has_the_rows() {
    let stage = Stage::new(5_000).await;
    // This node remembers the older answer from now on.
    let older = stage.world.service.answer(request(SQL)).await.expect("an answer");
    assert_eq!(shown(older).0, orders(1));
    *lock(&stage.owner.rows) = vec![row(1, MERCHANT, "app", 2, 100)];
    *lock(&stage.owner.counted) = Some(version(1, 2));
    assert_eq!(stage.ask().await, Ok((orders(2), vec![ServedBy::State])));
    stage.publish(&*stage.world.hot, (version(1, 1), version(1, 2)), 2).await;
    lock(&stage.owner.rows).clear();
    let (answer, _) = stage.ask().await.expect("hot has it");
    assert_eq!(answer, orders(2));
}

#[actix_web::test]
async fn a_query_waits_until_the_rows_are_counted_and_shown() {
    let stage = Stage::new(5_000).await;
    let rows_come = async {
        sleep(Duration::from_millis(30)).await;
        *lock(&stage.owner.counted) = Some(version(1, 2));
        sleep(Duration::from_millis(30)).await;
        stage.publish(&*stage.world.cache, (version(1, 1), version(1, 3)), 2).await;
    };
    let (answer, ()) = futures::join!(stage.ask(), rows_come);
    assert_eq!(answer, Ok((orders(2), vec![ServedBy::Cache])));
}

#[actix_web::test]
async fn the_numbers_of_an_earlier_owner_say_nothing_about_a_later_one() {
    let after_a_takeover = async |deadline_ms| {
        let stage = Stage::new(deadline_ms).await;
        stage.publish(&*stage.world.cache, (version(1, 1), version(1, 9)), 1).await;
        *lock(&stage.owner.counted) = Some(version(2, 1));
        stage
    };
    assert!(matches!(after_a_takeover(300).await.ask().await, Err(QueryError::NotVisibleYet { .. })));
    let stage = after_a_takeover(30_000).await;
    stage.publish(&*stage.world.cache, (version(1, 9), version(2, 1)), 2).await;
    assert_eq!(stage.ask().await, Ok((orders(2), vec![ServedBy::Cache])));
}

#[actix_web::test]
async fn rows_that_do_not_come_in_time_are_an_error_and_other_partitions_do_not_wait() {
    let stage = Stage::new(300).await;
    let error = stage.ask().await.expect_err("nobody has counted them");
    assert!(
        matches!(&error, QueryError::NotVisibleYet { reason, .. } if reason.shown().contains("not counted")),
        "{error}"
    );
    // Nobody counts them here either, so a wait would end in an error.
    let stage = Stage::new(30_000).await;
    let elsewhere = (0..).find(|key| partition_of_int(*key, PARTITIONS) != home()).expect("there are several");
    let sql = format!("select orders from gmv_hour where merchant_id = {elsewhere}");
    let answer = stage.world.service.answer(QueryRequest { after: Some(&stage.token), ..request(&sql) }).await;
    assert!(answer.is_ok());
}

#[test]
fn an_owner_that_was_just_there_is_awaited_briefly_and_longer_if_the_query_would_fail_without_it() {
    let waited = |is_of_document, sinks_as_of_ms, is_too_old| {
        let deadline = instant() + Duration::from_secs(5);
        let patience = ReadPatience::new(deadline, &Settings::for_tests(), is_of_document);
        let end = patience.end(true, Repetition::MayBeNewer { sinks_as_of_ms, is_too_old }, 1_000);
        end.map(|end| (end + Duration::from_secs(1) - patience.until, end == patience.busy_until))
    };
    assert_eq!(waited(false, 1_000, false), Some((Duration::from_millis(750), false)));
    assert_eq!(waited(true, 1_000, false), Some((Duration::ZERO, false)));
    assert!(waited(true, 1_000, true).is_some_and(|(_, is_long)| is_long));
    assert_eq!(waited(false, 999, true), None);
}

const ROWS_SQL: &str = "select count(*) as orders from orders where merchant_id = 42";

#[actix_web::test]
async fn a_query_of_rows_waits_for_those_of_the_request_too() {
    let stage = Stage::new(300).await;
    let asked = QueryRequest { after: Some(&stage.token), ..request(ROWS_SQL) };
    assert!(matches!(stage.world.service.answer(asked).await, Err(QueryError::NotVisibleYet { .. })));
    let stage = Stage::new(30_000).await;
    let rows_come = async {
        sleep(Duration::from_millis(30)).await;
        *lock(&stage.owner.counted) = Some(version(1, 2));
    };
    let (answer, ()) = futures::join!(stage.world.service.answer(asked), rows_come);
    assert_eq!(answer.map(shown), Ok((orders(5), vec![ServedBy::Archive])));
}

#[actix_web::test]
async fn i1_rows_end_at_the_first_day_that_their_table_keeps_whatever_the_archive_has() {
    let definitions = DEFINITIONS.replace("time = \"paid_at\"", "time = \"paid_at\"\nkeep_days = 7");
    let world = World::defined(&definitions, Arc::new(Owner::default()), |_| {});
    for (rest, count, is_exact) in
        [("", 3, true), ("and date(paid_at) >= current_date - 7", 2, true), ("and paid_at < current_date", 1, false)]
    {
        let sql = format!("{ROWS_SQL} {rest}");
        let answer = world.service.answer(request(&sql)).await.expect("an answer");
        assert_eq!((answer.quality.exact, shown(answer).0), (is_exact, orders(count)), "{rest}");
    }
}
