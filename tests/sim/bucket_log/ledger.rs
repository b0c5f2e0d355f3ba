//! What the log's callers were told, and the rules that it must agree with.
//!
//! Invariant: it knows only calls and their results, and nothing of the log's objects.

use std::collections::BTreeMap;

use holdfast::model::id::{Epoch, PartitionId};
use holdfast::tiers::mq::{MqRead, Offset};

pub const PARTITIONS: u16 = 3;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogTally {
    pub acknowledged: usize,
    pub refused: usize,
    pub confirmed: usize,
    pub read: usize,
    pub stores: usize,
    pub calls_to_replaced: usize,
}

impl LogTally {
    pub fn add(&mut self, other: &Self) {
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.confirmed += other.confirmed;
        self.read += other.read;
        self.stores += other.stores;
        self.calls_to_replaced += other.calls_to_replaced;
    }
}

/// When a call began, and at which store.
#[derive(Debug, Clone, Copy)]
pub struct LogCall {
    /// Calls are numbered in their order. A batch has its call's number.
    pub number: u128,
    epoch: Epoch,
    is_to_replaced: bool,
}

#[derive(Default)]
struct PartitionLedger {
    /// The batch at each offset that was acknowledged or read.
    batches: BTreeMap<Offset, u128>,
    offsets: BTreeMap<u128, Offset>,
    may_trim_before: Offset,
}

#[derive(Default)]
pub struct Ledger {
    pub tally: LogTally,
    /// The first one.
    pub violation: Option<String>,
    partitions: [PartitionLedger; PARTITIONS as usize],
    calls: u128,
    newest_epoch: Epoch,
}

impl Ledger {
    pub fn require(&mut self, holds: bool, rule: impl FnOnce() -> String) {
        if !holds {
            self.violation.get_or_insert_with(rule);
        }
    }

    pub fn took_over(&mut self, epoch: Epoch) {
        self.newest_epoch = self.newest_epoch.max(epoch);
        self.tally.stores += 1;
    }

    pub fn begin_call(&mut self, epoch: Epoch) -> LogCall {
        self.calls += 1;
        let is_to_replaced = epoch < self.newest_epoch;
        self.tally.calls_to_replaced += usize::from(is_to_replaced);
        LogCall { number: self.calls, epoch, is_to_replaced }
    }

    pub fn acknowledged(&mut self, call: LogCall, partition: PartitionId, offset: Offset) {
        self.tally.acknowledged += 1;
        self.require(!call.is_to_replaced, || format!("I5: the replaced store {} acknowledges a batch", call.epoch));
        self.saw(partition, offset, call.number);
    }

    pub fn confirmed(&mut self, call: LogCall) {
        self.tally.confirmed += 1;
        self.require(!call.is_to_replaced, || format!("I5: the replaced store {} confirms", call.epoch));
    }

    /// Behind the last batch that anybody has seen.
    pub fn end(&self, partition: PartitionId) -> Offset {
        self.partitions[usize::from(partition.0)].batches.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    pub fn allow_trim(&mut self, partition: PartitionId, before: Offset) {
        let allowed = &mut self.partitions[usize::from(partition.0)].may_trim_before;
        *allowed = before.max(*allowed);
    }

    pub fn read(&mut self, partition: PartitionId, from: Offset, found: &MqRead) {
        let allowed = self.partitions[usize::from(partition.0)].may_trim_before;
        self.require(found.low <= allowed, || format!("I2: the log begins at {}, not by {allowed}", found.low));
        for (expected, (offset, batch)) in (from.max(found.low)..).zip(&found.batches) {
            self.require(*offset == expected, || format!("I2: a read skips from {expected} to {offset}"));
            self.saw(partition, *offset, batch.header.span.to.0);
            self.tally.read += 1;
        }
    }

    fn saw(&mut self, partition: PartitionId, offset: Offset, batch: u128) {
        let known = &mut self.partitions[usize::from(partition.0)];
        let other_batch = known.batches.insert(offset, batch).filter(|other| *other != batch);
        let other_offset = known.offsets.insert(batch, offset).filter(|other| *other != offset);
        self.require(other_batch.is_none(), || {
            format!("I2: offset {offset} has batch {batch}, and had {other_batch:?}")
        });
        self.require(other_offset.is_none(), || format!("I3: batch {batch} is at {offset} and at {other_offset:?}"));
    }
}
