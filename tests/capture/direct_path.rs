//! While mq refuses batches, a database's changes go to gates directly. When mq is back, it gets all of them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use holdfast::capture::checkpoint::{CheckpointStore, Stage};
use holdfast::model::units::ByteSize;

use crate::gates::MemoryGates;
use crate::setup::{ALL_KINDS, CREATE_KINDS, LONG, SELECT_KINDS, Setup, start_if_installed, until};

const CHANGE: &str = "use shop; insert into shop.kinds (shop, name, at) select seq % 17, concat('n', seq), '2026-01-01' + interval seq minute \
    from seq_1_to_200; update shop.kinds set shop = shop + 1, at = at + interval 1 hour where id % 3 = 0; \
    delete from shop.kinds where id % 7 = 0";

fn setup() -> Option<(Setup, Arc<MemoryGates>)> {
    let mut setup = Setup::new(start_if_installed(&[])?, ALL_KINDS, CREATE_KINDS);
    let gates = Arc::<MemoryGates>::default();
    setup.gates = Some(gates.clone());
    Some((setup, gates))
}

/// Waits until mq alone has everything.
async fn mq_has_all(setup: &mut Setup) {
    let gates = setup.gates.take();
    setup.equals(SELECT_KINDS).await;
    setup.gates = gates;
}

async fn may_be_past(setup: &Setup) -> bool {
    let checkpoint = setup.checkpoints.load("db", setup.epoch()).await.expect("it is kept").expect("there is one");
    matches!(checkpoint.stage, Stage::Log(log) if log.direct_path_used)
}

#[actix_rt::test]
async fn i7_without_mq_changes_count_and_mq_gets_them_later() {
    let Some((mut setup, gates)) = setup() else { return };
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    setup.server.sql(CHANGE);
    mq_has_all(&mut setup).await;
    assert_eq!(gates.rows(), 0, "nothing goes past an mq that is well");
    for _ in 0..2 {
        let before = gates.rows();
        setup.mq.set_up(false);
        setup.server.sql(CHANGE);
        let begun = Instant::now();
        while gates.rows() < before + 200 {
            assert!(begun.elapsed() < LONG, "{:?}", capture.report());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert!(may_be_past(&setup).await, "the next owner must know");
        setup.mq.set_up(true);
        mq_has_all(&mut setup).await;
        setup.equals(SELECT_KINDS).await;
    }
    // The next change causes a checkpoint.
    let begun = Instant::now();
    while may_be_past(&setup).await {
        assert!(begun.elapsed() < LONG, "{:?}", capture.report());
        setup.server.sql("insert into shop.kinds (shop) values (3)");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    capture.stop().await;
}

#[actix_rt::test]
async fn i2_i6_changes_that_were_not_kept_or_were_shed_are_read_again_for_mq() {
    let Some((mut setup, gates)) = setup() else { return };
    setup.settings.in_flight_bytes = ByteSize(16 << 10);
    gates.shed_every.store(3, Ordering::Relaxed);
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    setup.mq.set_up(false);
    for _ in 0..20 {
        setup.server.sql(CHANGE);
    }
    let begun = Instant::now();
    while gates.rows() < 3_000 || gates.shed.load(Ordering::Relaxed) == 0 {
        assert!(begun.elapsed() < LONG, "{:?}", capture.report());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    setup.mq.set_up(true);
    setup.server.sql(CHANGE);
    mq_has_all(&mut setup).await;
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn i3_a_new_capture_goes_on_after_a_crash_without_mq() {
    let Some((mut setup, gates)) = setup() else { return };
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    setup.mq.set_up(false);
    let mut capture = Some(capture);
    for round in 1..4 {
        setup.server.sql(CHANGE);
        let begun = Instant::now();
        while gates.rows() < 200 * round {
            assert!(begun.elapsed() < LONG);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        if let Some(killed) = capture.replace(setup.start()) {
            killed.kill();
        }
    }
    setup.mq.set_up(true);
    mq_has_all(&mut setup).await;
    setup.equals(SELECT_KINDS).await;
    if let Some(capture) = capture {
        capture.stop().await;
    }
}

/// Batches that went to gates directly cannot be undone on a server with other positions.
#[actix_rt::test]
async fn i1_a_source_that_moves_while_mq_lacks_counted_changes_is_read_again() {
    let Some((mut setup, gates)) = setup() else { return };
    let Some(other) = start_if_installed(&["--server-id=2"]) else { return };
    other.sql(CREATE_KINDS);
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    setup.mq.set_up(false);
    setup.server.sql(CHANGE);
    let begun = Instant::now();
    while gates.rows() < 200 {
        assert!(begun.elapsed() < LONG);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    capture.kill();
    other.sql("insert into shop.kinds (shop) values (1)");
    setup.server = other;
    let moved = setup.start();
    until(&moved, "waiting for mq", |report| report.state == "pausing").await;
    setup.mq.set_up(true);
    setup.equals(SELECT_KINDS).await;
    moved.stop().await;
}
