//! The folder `cold` is enough: whatever else a server kept for its rows may be lost.
//!
//! Invariant: nothing that was counted is lost, and what comes again counts once.

use std::time::Duration;

use crate::expected::assert_tables;
use crate::history::History;
use crate::random::Random;
use crate::sandbox::Sandbox;
use crate::{delivery, shop};

#[test]
fn i4_without_the_queue_the_chunks_and_the_results_a_server_goes_on_from_its_cold_files() {
    let mut random = Random::new(3);
    let history = History::generate(3, 3_000);
    let batches = history.batches(&mut random, 100);
    let sandbox = Sandbox::new(&shop::adding_config());
    let running = sandbox.start();
    running.client.block_on(delivery::shuffled(&running.client.http, &batches, "batch", &mut random, 4));
    assert_tables(&running.client, &history.state, "before");
    assert!(running.terminate(Duration::from_secs(20)).success());

    for lost in ["mq", "kv", "hot"] {
        std::fs::remove_dir_all(sandbox.path("data").join(lost)).expect("it is there");
    }
    let running = sandbox.start();
    assert_tables(&running.client, &history.state, "after the loss");
    // Its clients do not know what has arrived.
    running.client.block_on(delivery::shuffled(&running.client.http, &batches, "batch", &mut random, 4));
    assert_tables(&running.client, &history.state, "after everything was sent again");
}
