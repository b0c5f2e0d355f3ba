//! Writes the records of many idle partitions in one statement, where each would take a transaction of four.
//!
//! Invariant: the statement compares each partition's tip on its own, so one that is refused changes nothing for the others. No lock
//! outlasts the statement: a process that pauses keeps no new owner waiting.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use holdfast_model::codec;
use holdfast_model::id::{PartitionId, Tip};
use holdfast_runtime::locks::lock;
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use tokio::sync::oneshot;

use super::mysql_error::MysqlFailure;
use super::mysql_value::{write_bytes, write_int};
use crate::{SinkWrite, TierError};

/// So long a record waits for others.
pub const LINGER: Duration = Duration::from_millis(5);
/// With these two limits, a statement fits the smallest `max_allowed_packet` that is accepted.
const MOST_RECORDS: usize = 128;
const MOST_RECORD_BYTES: usize = 2_048;

/// A write of a record alone, within one epoch.
pub struct RecordWrite {
    pub expect: Tip,
    pub tip: Tip,
    pub base: Tip,
    encoded: Vec<u8>,
}

impl RecordWrite {
    /// `None`: it needs a transaction of its own.
    pub fn of(write: &SinkWrite) -> Option<Self> {
        let SinkWrite { expect, tip, .. } = *write;
        let record =
            write.record.as_ref().filter(|_| write.is_record_only() && expect.epoch == tip.epoch && expect < tip)?;
        let encoded = codec::encode(record);
        (encoded.len() <= MOST_RECORD_BYTES).then_some(Self { expect, tip, base: record.base, encoded })
    }
}

pub type RecordWrites = BTreeMap<PartitionId, RecordWrite>;

/// Is told whether its record was written.
pub type RecordCaller = oneshot::Sender<Result<bool, TierError>>;

/// The records of one statement, and their callers.
pub type RecordGroup = (RecordWrites, Vec<(PartitionId, RecordCaller)>);

/// The groups that wait for their statements, oldest first.
#[derive(Default)]
pub struct WaitingRecords(Mutex<Vec<RecordGroup>>);

impl WaitingRecords {
    /// True: it begins a group, so `take` must be called once more.
    pub fn add(&self, partition: PartitionId, record: RecordWrite, caller: RecordCaller) -> bool {
        let mut groups = lock(&self.0);
        let is_first = groups.last().is_none_or(|(all, _)| all.len() >= MOST_RECORDS || all.contains_key(&partition));
        groups.extend(is_first.then(RecordGroup::default));
        let (records, callers) = groups.last_mut().expect("a group is open");
        records.insert(partition, record);
        callers.push((partition, caller));
        is_first
    }

    pub fn take(&self) -> RecordGroup {
        lock(&self.0).remove(0)
    }
}

/// Gives the partitions whose records were written.
pub async fn write(conn: &mut Conn, records: &RecordWrites) -> Result<Vec<PartitionId>, MysqlFailure> {
    let list = records.keys().map(ToString::to_string).collect::<Vec<_>>().join(",");
    // A scan would meet the locks of other partitions.
    let mut text = b"update holdfast_place force index (primary)".to_vec();
    let mut add = |head: &str, value: fn(&mut Vec<u8>, &RecordWrite)| {
        text.extend_from_slice(format!(" {head}=case holdfast_partition").as_bytes());
        for (partition, record) in records {
            text.extend_from_slice(b" when ");
            write_int(&mut text, partition.0);
            text.extend_from_slice(b" then ");
            value(&mut text, record);
        }
        text.extend_from_slice(b" end");
    };
    add("set holdfast_number", |text, it| write_int(text, it.tip.number));
    add(",record", |text, it| write_bytes(text, &it.encoded));
    add(&format!("where holdfast_partition in ({list}) and holdfast_epoch"), |text, it| {
        write_int(text, it.expect.epoch)
    });
    add("and holdfast_number", |text, it| write_int(text, it.expect.number));
    conn.query_drop(text.as_slice()).await?;
    match conn.affected_rows() {
        0 => return Ok(Vec::new()),
        rows if rows == records.len() as u64 => return Ok(records.keys().copied().collect()),
        _ => {}
    }
    let columns = "holdfast_partition, holdfast_epoch, holdfast_number, record";
    let found: Vec<(u16, u64, u64, Option<Vec<u8>>)> =
        conn.query(format!("select {columns} from holdfast_place where holdfast_partition in ({list})")).await?;
    let written = found.into_iter().filter_map(|(partition, epoch, number, record)| {
        let (partition, ours) = records.get_key_value(&PartitionId(partition))?;
        (ours.tip == Tip::new(epoch, number) && ours.encoded == record?).then_some(*partition)
    });
    Ok(written.collect())
}
