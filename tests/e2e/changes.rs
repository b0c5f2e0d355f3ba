//! A history of orders, delivered in any order, each batch one to three times, several in parallel.
//!
//! Invariant: the results always match the final rows.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::expected::assert_tables;
use crate::history::{Change, History};
use crate::random::{Random, seeds};
use crate::sandbox::Sandbox;
use crate::{delivery, shop};

#[test]
fn a_history_delivered_in_any_order_and_repeatedly_ends_in_the_final_rows() {
    for seed in seeds(&[1, 2, 3, 4]) {
        let mut random = Random::new(seed);
        let history = History::generate(seed, 6_000);
        let batches = history.batches(&mut random, 120);
        let sandbox = Sandbox::new(&shop::adding_config());
        let running = sandbox.start();
        let started = Instant::now();
        running.client.block_on(delivery::shuffled(&running.client.http, &batches, "batch", &mut random, 8));
        let delivered = started.elapsed();
        assert_tables(&running.client, &history.state, &format!("seed {seed}"));

        let status = running.terminate(Duration::from_secs(20));
        assert!(status.success(), "seed {seed}: {status}");
        let running = sandbox.start();
        assert_tables(&running.client, &history.state, &format!("seed {seed}, after a restart"));
        println!(
            "seed {seed}: {} changes in {} batches, each one to three times, in {delivered:?}; {} orders remain; equal",
            history.changes.len(),
            batches.len(),
            history.state.len()
        );
    }
}

#[test]
fn so_does_one_of_rows_with_keys_among_exports_and_restarts() {
    for seed in seeds(&[6]) {
        let mut random = Random::new(seed);
        let history = History::generate(seed, 4_000).without_returning_rows();
        let export =
            History { changes: history.state.values().cloned().map(Change::Insert).collect(), state: BTreeMap::new() };
        let mut batches: Vec<_> =
            [&history, &export, &export].iter().flat_map(|it| it.batches(&mut random, 60)).collect();
        random.shuffle(&mut batches);
        // Small files, so that change logs are read from them.
        let sandbox = Sandbox::new(&shop::config_with("[slave]\narchive_memory = \"64KiB\"\n"));
        let (first, second) = batches.split_at(batches.len() / 2);
        let running = sandbox.start();
        running.client.block_on(delivery::shuffled(&running.client.http, first, "first", &mut random, 8));
        assert!(running.terminate(Duration::from_secs(20)).success(), "seed {seed}");
        let running = sandbox.start();
        running.client.block_on(delivery::shuffled(&running.client.http, second, "second", &mut random, 8));
        assert_tables(&running.client, &history.state, &format!("seed {seed}"));
    }
}

#[test]
fn a_history_undone_by_negative_rows_leaves_nothing() {
    let sandbox = Sandbox::new(&shop::adding_config());
    let running = sandbox.start();
    let mut random = Random::new(5);
    let history = History::generate(5, 1_500);
    let batches = history.batches(&mut random, 100);
    running.client.block_on(delivery::shuffled(&running.client.http, &batches, "there", &mut random, 4));
    let mut back = History { changes: Vec::new(), state: Default::default() };
    back.changes.extend(history.state.values().cloned().map(Change::Delete));
    let batches = back.batches(&mut random, 100);
    running.client.block_on(delivery::shuffled(&running.client.http, &batches, "back", &mut random, 4));
    assert_tables(&running.client, &back.state, "everything deleted");
}
