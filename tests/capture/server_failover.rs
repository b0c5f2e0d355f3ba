//! The source's server fails, and its url leads to a replica: nothing is lost and nothing counts twice.

use std::time::{Duration, Instant};

use holdfast::capture::checkpoint::{Checkpoint, CheckpointStore, LogCheckpoint, Stage};
use holdfast::capture::position::LogPlace;
use holdfast::model::id::PartitionId;
use holdfast::model::position::Position;
use holdfast::model::units::Millis;
use holdfast::runtime::clock::Clock;
use holdfast::tiers::mq::Mq;

use crate::services::mariadb::MariaDb;
use crate::setup::{ALL_KINDS, CREATE_KINDS, LONG, PARTITIONS, SELECT_KINDS, Setup, start_if_installed, until};

const CHANGE: &str = "use shop; insert into shop.kinds (shop, name, at) select seq % 17, concat('n', seq), '2026-01-01' + interval seq minute \
    from seq_1_to_200; update shop.kinds set shop = shop + 1, at = at + interval 1 hour where id % 3 = 0; \
    delete from shop.kinds where id % 7 = 0";

/// A captured server, and its replica, whose log has other files and offsets.
fn replicated() -> Option<(Setup, MariaDb)> {
    let server = start_if_installed(&[])?;
    let replica = start_if_installed(&["--server-id=2", "--log-slave-updates=ON", "--binlog-checksum=NONE"])?;
    replica.sql("drop database shop; drop database holdfast; flush binary logs; reset master");
    replica.sql(&format!(
        "change master to master_host='127.0.0.1', master_port={}, master_user='root', master_use_gtid=slave_pos, \
         master_connect_retry=1; start slave",
        server.port()
    ));
    let setup = Setup::new(server, ALL_KINDS, CREATE_KINDS);
    Some((setup, replica))
}

/// Waits until the replica has everything that the server has.
fn catch_up(server: &MariaDb, replica: &MariaDb) {
    let position = server.sql("select @@gtid_binlog_pos");
    let waited = replica.sql(&format!("select master_gtid_wait('{}', 90)", position.trim()));
    assert_eq!(waited.trim(), "0", "{}", replica.sql("show slave status"));
}

/// The checkpoint's incarnation and position, once the snapshot is over.
async fn log(setup: &Setup) -> (u64, LogCheckpoint) {
    let begun = Instant::now();
    loop {
        let kept = setup.checkpoints.load("db", setup.epoch()).await.expect("it is kept").expect("there is one");
        match kept.stage {
            Stage::Log(log) => return (kept.incarnation, log),
            stage => assert!(begun.elapsed() < LONG, "{stage:?}"),
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn position(setup: &Setup) -> Position {
    log(setup).await.1.position
}

fn promote(replica: &MariaDb) {
    replica.sql("stop slave; reset slave all; flush binary logs");
}

#[actix_rt::test]
async fn a_complete_replica_is_read_on_from_the_same_transaction() {
    let Some((mut setup, replica)) = replicated() else { return };
    setup.server.sql(CHANGE);
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    setup.server.sql(CHANGE);
    setup.equals(SELECT_KINDS).await;
    setup.server.sql(CHANGE);
    catch_up(&setup.server, &replica);
    setup.server.kill();
    until(&capture, "pausing", |report| report.state == "pausing").await;
    capture.stop().await;
    promote(&replica);
    replica.sql(CHANGE);
    setup.server = replica;
    let capture = setup.start();
    setup.equals(SELECT_KINDS).await;
    setup.server.sql(CHANGE);
    setup.equals(SELECT_KINDS).await;
    assert_eq!(capture.report().state, "following", "{:?}", capture.report());
    capture.stop().await;
}

#[actix_rt::test]
async fn changes_counted_after_the_checkpoint_are_undone_and_read_again() {
    let Some((mut setup, replica)) = replicated() else { return };
    setup.server.sql(CHANGE);
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    setup.server.sql(CHANGE);
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
    // No checkpoint is saved from here on.
    setup.settings.save = Millis(3_600_000);
    let capture = setup.start();
    for _ in 0..3 {
        setup.server.sql(CHANGE);
        setup.equals(SELECT_KINDS).await;
    }
    capture.kill();
    setup.server.sql(CHANGE);
    catch_up(&setup.server, &replica);
    setup.server.kill();
    promote(&replica);
    replica.sql(CHANGE);
    setup.server = replica;
    // The first attempts are interrupted.
    for round in 0..4u64 {
        let capture = setup.start();
        tokio::time::sleep(Duration::from_millis(40 * round)).await;
        capture.kill();
        setup.server.sql(CHANGE);
    }
    setup.settings.save = Millis(30);
    let capture = setup.start();
    setup.equals(SELECT_KINDS).await;
    setup.server.sql(CHANGE);
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn changes_of_an_earlier_owner_that_had_read_further_are_undone_too() {
    let Some((mut setup, replica)) = replicated() else { return };
    setup.settings.batch_rows = 20;
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    capture.stop().await;
    // This owner reads everything, but saves no checkpoint.
    let quick = std::mem::replace(&mut setup.settings.save, Millis(3_600_000));
    let capture = setup.start();
    // When it first tries to save, shortly after it begins to read, it must not have read any of this.
    let now_ms = Clock::System.now_ms();
    until(&capture, "reading", |report| report.at_ms > now_ms + 100).await;
    for _ in 0..6 {
        setup.server.sql(CHANGE);
    }
    setup.equals(SELECT_KINDS).await;
    capture.kill();
    // This owner saves a checkpoint, and ends before it has read as far.
    let first = position(&setup).await;
    setup.settings.save = Millis(1);
    let capture = setup.start();
    let begun = Instant::now();
    let saved = loop {
        tokio::time::sleep(Duration::from_millis(1)).await;
        match position(&setup).await {
            position if position > first => break position,
            _ => assert!(begun.elapsed() < LONG, "{:?}", capture.report()),
        }
    };
    capture.kill();
    let status = setup.server.sql("show master status");
    let end: u64 = status.split('\t').nth(1).and_then(|offset| offset.parse().ok()).expect("an offset");
    assert!(LogPlace::of(saved).offset < end, "it has read all: {saved:?} of {status}");
    setup.settings.save = quick;
    catch_up(&setup.server, &replica);
    setup.server.kill();
    promote(&replica);
    setup.server = replica;
    let capture = setup.start();
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn a_promoted_replica_without_counted_transactions_is_read_again() {
    let Some((mut setup, replica)) = replicated() else { return };
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    setup.server.sql(CHANGE);
    catch_up(&setup.server, &replica);
    replica.sql("stop slave");
    setup.server.sql("insert into shop.kinds (shop) values (1); insert into shop.kinds (shop) values (2)");
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
    setup.server.kill();
    promote(&replica);
    setup.server = replica;
    let capture = setup.start();
    setup.equals(SELECT_KINDS).await;
    setup.server.sql(CHANGE);
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn a_replica_that_was_altered_without_its_log_is_decoded_by_its_own_definition() {
    let Some((mut setup, replica)) = replicated() else { return };
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    catch_up(&setup.server, &replica);
    capture.stop().await;
    promote(&replica);
    replica.sql("set sql_log_bin = 0; alter table shop.kinds modify shop smallint unsigned not null");
    replica.sql("insert into shop.kinds (shop) values (60000)");
    setup.server = replica;
    let capture = setup.start();
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn the_time_of_a_stopped_replica_stands_still_until_it_is_started_or_reset() {
    let Some((mut setup, replica)) = replicated() else { return };
    catch_up(&setup.server, &replica);
    let capture = setup.start_at(replica.url());
    until(&capture, "following", |report| report.at_ms > 0).await;
    for way_out in ["start slave", "reset slave all"] {
        replica.sql("stop slave");
        let stopped_ms = Clock::System.now_ms();
        let report = until(&capture, "told", |report| report.parked.is_some()).await;
        assert!(report.at_ms <= stopped_ms && setup.as_of_ms().await <= stopped_ms, "{report:?}");
        replica.sql(way_out);
        until(&capture, "current", |report| report.at_ms > stopped_ms && report.parked.is_none()).await;
    }
    capture.stop().await;
}

#[actix_rt::test]
async fn an_idle_source_can_move_after_mq_has_trimmed_its_batches() {
    let Some((mut setup, replica)) = replicated() else { return };
    let capture = setup.start();
    setup.server.sql(CHANGE);
    setup.equals(SELECT_KINDS).await;
    catch_up(&setup.server, &replica);
    let mut ends = Vec::new();
    for partition in (0..PARTITIONS).map(PartitionId) {
        ends.push(setup.mq.read(partition, 0, 1).await.expect("mq is up").end);
    }
    let names_later = |log: &LogCheckpoint| log.mq_from.iter().zip(&ends).all(|(from, end)| from >= end);
    let begun = Instant::now();
    while !names_later(&log(&setup).await.1) {
        assert!(begun.elapsed() < LONG, "{:?}", capture.report());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    capture.stop().await;
    for (partition, end) in (0..PARTITIONS).map(PartitionId).zip(&ends) {
        setup.mq.trim(partition, *end).await.expect("mq is up");
    }
    setup.server.kill();
    promote(&replica);
    setup.server = replica;
    let capture = setup.start();
    let begun = Instant::now();
    while log(&setup).await.0 == 1 {
        assert!(begun.elapsed() < LONG && capture.report().state != "stopped", "{:?}", capture.report());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    capture.stop().await;
}

#[actix_rt::test]
async fn an_interrupted_snapshot_is_taken_again_though_mq_has_trimmed_it() {
    let Some(server) = start_if_installed(&[]) else { return };
    let mut setup = Setup::new(server, ALL_KINDS, CREATE_KINDS);
    let capture = setup.start();
    setup.server.sql(CHANGE);
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
    let kept = setup.checkpoints.load("db", setup.epoch()).await.expect("it is kept").expect("there is one");
    let begun = Checkpoint { stage: Stage::Snapshot, ..kept };
    setup.checkpoints.save("db", setup.epoch(), begun).await.expect("it is kept");
    for partition in (0..PARTITIONS).map(PartitionId) {
        setup.mq.trim(partition, 2).await.expect("mq is up");
    }
    let capture = setup.start();
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}
