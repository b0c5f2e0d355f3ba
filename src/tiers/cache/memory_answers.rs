//! Precomputed answers in the embedded cache tier.
//!
//! Invariant: bounded in bytes. A write above the limit is refused, and nothing is evicted.

use std::collections::BTreeMap;
use std::sync::RwLock;

use futures::FutureExt;
use futures::future::ready;
use holdfast_model::id::PartitionId;
use holdfast_runtime::locks::{read, write};

use super::{AnswerCache, AnswerChanges, AnswerId, EncodedAnswers};
use crate::{TierError, TierFuture};

#[derive(Debug)]
pub struct MemoryAnswers {
    limit_bytes: usize,
    stored: RwLock<Stored>,
}

#[derive(Debug, Default)]
struct Stored {
    answers: BTreeMap<(PartitionId, AnswerId), EncodedAnswers>,
    bytes: usize,
}

impl MemoryAnswers {
    pub fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, stored: RwLock::default() }
    }

    pub fn bytes(&self) -> usize {
        read(&self.stored).bytes
    }

    fn change_now(&self, partition: PartitionId, changes: AnswerChanges) -> Result<(), TierError> {
        let mut stored = write(&self.stored);
        for (id, answers) in changes {
            let before = stored.answers.get(&(partition, id)).map_or(0, |before| before.0.len());
            let bytes = stored.bytes - before + answers.as_ref().map_or(0, |answers| answers.0.len());
            if bytes > self.limit_bytes {
                let reason = "precomputed answers exceed [query] ahead_memory of the node with the role store".into();
                return Err(TierError::Full { tier: "cache", reason });
            }
            stored.bytes = bytes;
            match answers {
                Some(answers) => stored.answers.insert((partition, id), answers),
                None => stored.answers.remove(&(partition, id)),
            };
        }
        Ok(())
    }
}

impl AnswerCache for MemoryAnswers {
    fn answers(&self, partition: PartitionId, id: AnswerId) -> TierFuture<'_, Option<EncodedAnswers>> {
        ready(Ok(read(&self.stored).answers.get(&(partition, id)).cloned())).boxed()
    }

    fn answer_ids(&self, partition: PartitionId) -> TierFuture<'_, Vec<AnswerId>> {
        let all = (partition, AnswerId([0; 16]))..=(partition, AnswerId([u8::MAX; 16]));
        ready(Ok(read(&self.stored).answers.range(all).map(|((_, id), _)| *id).collect())).boxed()
    }

    fn change_answers(&self, partition: PartitionId, changes: AnswerChanges) -> TierFuture<'_, ()> {
        ready(self.change_now(partition, changes)).boxed()
    }
}
