//! The suite of caches for precomputed answers.

use std::path::Path;
use std::sync::Arc;

use holdfast::runtime::clock::Clock;
use holdfast::tiers::TierError;
use holdfast::tiers::cache::memory_answers::MemoryAnswers;
use holdfast::tiers::cache::redis::RedisCache;
use holdfast::tiers::cache::{AnswerCache, AnswerId, EncodedAnswers};
use holdfast::tiers::remote::sink::RemoteSink;

use crate::redis_faults::patient;
use crate::remote_nodes::{RemoteStoreNodes, in_memory};
use crate::services::redis::{Redis, RedisCluster};
use crate::{P0, P1, PARTITIONS, wait};

pub fn in_redis(urls: &[String]) -> Arc<RedisCache> {
    Arc::new(wait(RedisCache::connect(&patient(urls), 30, PARTITIONS, (Path::new("."), Clock::manual(0)))).unwrap())
}

fn answers(byte: u8, length: usize) -> Option<EncodedAnswers> {
    Some(EncodedAnswers(vec![byte; length].into()))
}

fn suite(cache: &dyn AnswerCache) {
    let [low, high] = [0, u8::MAX].map(|byte| AnswerId([byte; 16]));
    let ids =
        |partition| wait(cache.answer_ids(partition)).unwrap().into_iter().collect::<std::collections::BTreeSet<_>>();
    assert_eq!((wait(cache.answers(P0, low)).unwrap(), ids(P0).len()), (None, 0));
    wait(cache.change_answers(P0, vec![(low, answers(1, 10)), (high, answers(0xff, 1 << 20))])).unwrap();
    assert_eq!((ids(P0), ids(P1).len()), ([low, high].into(), 0));
    assert_eq!(wait(cache.answers(P0, high)).unwrap(), answers(0xff, 1 << 20));
    wait(cache.change_answers(P0, vec![(low, answers(2, 5)), (high, None)])).unwrap();
    wait(cache.change_answers(P1, vec![(low, None)])).unwrap();
    assert_eq!((wait(cache.answers(P0, low)).unwrap(), ids(P0)), (answers(2, 5), [low].into()));
}

#[test]
fn the_embedded_cache_keeps_answers_also_for_other_nodes() {
    suite(&MemoryAnswers::new(2 << 20));
    suite(&RemoteSink::cache(&RemoteStoreNodes::of(in_memory(PARTITIONS)).store()));
    let refused = wait(MemoryAnswers::new(9).change_answers(P0, vec![(AnswerId([0; 16]), answers(1, 10))]));
    assert!(matches!(refused, Err(TierError::Full { .. })));
}

#[test]
fn redis_keeps_answers_and_never_evicts_them() {
    let Some(server) = Redis::start_if_installed() else { return };
    let cache = in_redis(&[server.url()]);
    suite(&*cache);
    assert_eq!(server.cli(&["ttl", &cache.store().key(P0, "answers")]).trim(), "-1");
    let cluster = RedisCluster::start();
    suite(&*in_redis(&cluster.urls()));
}
