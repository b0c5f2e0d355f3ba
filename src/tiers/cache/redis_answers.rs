//! Precomputed answers in Redis: the hash `PREFIX:{partition}:answers`, by id.
//!
//! Invariant: the hash has no expiry, so `volatile-lru` never evicts it.

use ::redis::cmd;
use futures::FutureExt;
use holdfast_model::id::PartitionId;

use super::redis::RedisCache;
use super::{AnswerCache, AnswerChanges, AnswerId, EncodedAnswers};
use crate::TierFuture;
use crate::redis::reply::{ReplyList, bytes};

const HASH: &str = "answers";

impl AnswerCache for RedisCache {
    fn answers(&self, partition: PartitionId, id: AnswerId) -> TierFuture<'_, Option<EncodedAnswers>> {
        async move {
            let store = self.store();
            let found = store.command(partition, cmd("HGET").arg(store.key(partition, HASH)).arg(&id.0[..]), 0).await?;
            Ok(bytes(found).map_err(|error| store.damaged(partition, HASH, error))?.map(EncodedAnswers))
        }
        .boxed()
    }

    fn answer_ids(&self, partition: PartitionId) -> TierFuture<'_, Vec<AnswerId>> {
        async move {
            let store = self.store();
            let damaged = |error| store.damaged(partition, HASH, error);
            let found = store.command(partition, cmd("HKEYS").arg(store.key(partition, HASH)), 0).await?;
            let (mut fields, mut ids) = (ReplyList::from_value(found).map_err(damaged)?, Vec::new());
            while fields.len() > 0 {
                let field = fields.bytes().map_err(damaged)?.unwrap_or_default();
                ids.extend(<[u8; 16]>::try_from(&field[..]).ok().map(AnswerId));
            }
            Ok(ids)
        }
        .boxed()
    }

    fn change_answers(&self, partition: PartitionId, changes: AnswerChanges) -> TierFuture<'_, ()> {
        async move {
            let store = self.store();
            let [mut remove, mut put] = [cmd("HDEL"), cmd("HSET")];
            remove.arg(store.key(partition, HASH));
            put.arg(store.key(partition, HASH));
            for (id, answers) in &changes {
                match answers {
                    Some(answers) => put.arg(&id.0[..]).arg(&answers.0[..]),
                    None => remove.arg(&id.0[..]),
                };
            }
            let size = changes.iter().flat_map(|(_, answers)| answers).map(|answers| answers.0.len()).sum();
            // The name and the key are the first two arguments.
            for command in [remove, put].iter().filter(|command| command.args_iter().len() > 2) {
                store.command(partition, command, size).await?;
            }
            Ok(())
        }
        .boxed()
    }
}
