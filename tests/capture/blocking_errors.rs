//! Errors that stop a source, their messages, and operators' orders.

use std::time::{Duration, Instant};

use holdfast::capture::blocking_error::BlockingErrorKind;
use holdfast::capture::capture_service::CaptureHandle;
use holdfast::model::applied::Applied;
use holdfast::model::task::SourceOrder;

use crate::services::eventually;
use crate::setup::{ALL_KINDS, CREATE_KINDS, LONG, SELECT_KINDS, Setup, start_if_installed, until};

/// Only changes after the start count, so that tables cannot be read again: three rows.
async fn following_without_snapshot(options: &[&str]) -> Option<(Setup, CaptureHandle)> {
    let server = start_if_installed(options)?;
    let mut setup = Setup::new(server, ALL_KINDS, CREATE_KINDS);
    setup.source.snapshot = false;
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    setup.server.sql("insert into shop.kinds (shop) values (1), (2), (3)");
    setup.equals(SELECT_KINDS).await;
    Some((setup, capture))
}

/// Waits until `rows` rows are counted, and every partition has the gap.
async fn assert_continues_with_a_gap(setup: &Setup, capture: &CaptureHandle, rows: usize) {
    let begun = Instant::now();
    loop {
        let (counted, applied) = setup.counted().await;
        // A gap becomes visible with the partition's next batch.
        if counted.len() == rows && applied.iter().all(|applied| !applied.is_gapless()) {
            return;
        }
        assert!(begun.elapsed() < LONG, "{counted:?} {applied:?} {:?}", capture.report());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[actix_rt::test]
async fn without_a_snapshot_a_truncated_table_stops_the_source_and_passing_it_leaves_a_gap() {
    let Some((setup, capture)) = following_without_snapshot(&[]).await else { return };
    setup.server.sql("truncate shop.kinds");
    let report = until(&capture, "stopped", |report| report.state == "stopped").await;
    assert_eq!(report.blocked_by.expect("a reason").kind, BlockingErrorKind::Loss);
    let (before, applied) = setup.counted().await;
    assert!(before.len() == 3 && applied.iter().all(Applied::is_gapless));
    setup.server.sql("insert into shop.kinds (shop) values (9)");
    assert!(capture.order(SourceOrder::Pass));
    until(&capture, "following", |report| report.state == "following").await;
    assert_continues_with_a_gap(&setup, &capture, 4).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn a_stopped_source_shows_without_mq_and_an_order_waits_for_mq() {
    let Some((setup, capture)) = following_without_snapshot(&[]).await else { return };
    setup.mq.set_up(false);
    setup
        .server
        .sql("insert into shop.kinds (shop) values (4); truncate shop.kinds; insert into shop.kinds (shop) values (9)");
    until(&capture, "stopped", |report| report.state == "stopped").await;
    assert!(capture.order(SourceOrder::Pass));
    until(&capture, "passing", |report| report.state == "passing").await;
    setup.mq.set_up(true);
    until(&capture, "following", |report| report.state == "following").await;
    assert_continues_with_a_gap(&setup, &capture, 5).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn without_a_snapshot_a_purged_log_stops_the_source_and_names_the_gap() {
    let Some((mut setup, capture)) = following_without_snapshot(&[]).await else { return };
    capture.stop().await;
    setup.server.sql("insert into shop.kinds (shop) values (5); flush binary logs; flush binary logs");
    // The server keeps a file that a client or its own recovery may still need, and all later ones.
    eventually("purged", Duration::from_secs(10), || {
        setup.server.sql("purge binary logs to 'binlog.000003'");
        !setup.server.sql("show binary logs").contains("binlog.000002")
    });
    setup.server.sql("insert into shop.kinds (shop) values (6)");
    let capture = setup.start();
    let report = until(&capture, "stopped", |report| report.state == "stopped").await;
    let stop = report.blocked_by.expect("a reason");
    assert!(matches!(stop.kind, BlockingErrorKind::Purged { first } if first.file == 3), "{stop:?}");
    assert!(stop.reason.contains("binlog.000001") && stop.reason.contains("binlog.000003"), "{stop}");
    assert!(capture.order(SourceOrder::Pass));
    assert_continues_with_a_gap(&setup, &capture, 4).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn a_server_with_wrong_settings_is_refused_with_what_to_change() {
    let options = ["--binlog-row-image=MINIMAL", "--expire-logs-days=0.01"];
    let Some(server) = start_if_installed(&options) else { return };
    let mut setup = Setup::new(server, ALL_KINDS, CREATE_KINDS);
    let capture = setup.start();
    let report = until(&capture, "stopped", |report| report.state == "stopped").await;
    let reason = report.reason.expect("a reason");
    assert!(
        reason.contains("binlog_row_image='FULL'") && reason.contains("binlog_expire_logs_seconds=86400"),
        "{reason}"
    );
    setup.server.sql(
        "set global binlog_row_image = FULL, global expire_logs_days = 0; insert into shop.kinds (shop) values (1)",
    );
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn a_user_without_privileges_is_told_which_to_grant() {
    let Some(server) = start_if_installed(&[]) else { return };
    server.sql("create user reader@'127.0.0.1'; grant select on shop.* to reader@'127.0.0.1'");
    let mut setup = Setup::new(server, ALL_KINDS, CREATE_KINDS);
    let url = setup.server.url_of("reader", "shop");
    let capture = setup.start_at(url);
    let report = until(&capture, "stopped", |report| report.state == "stopped").await;
    let reason = report.reason.expect("a reason");
    assert!(reason.contains("replication slave"), "{reason}");
    setup.server.sql("grant replication slave, binlog monitor on *.* to reader@'127.0.0.1'; insert into shop.kinds (shop) values (1)");
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn a_time_limit_for_statements_does_not_end_a_snapshot() {
    let Some(server) = start_if_installed(&[]) else { return };
    let mut setup = Setup::new(server, ALL_KINDS, CREATE_KINDS);
    setup.server.sql("use shop; insert into shop.kinds (shop) select seq % 17 from seq_1_to_30000");
    setup.server.sql("set global max_statement_time = 0.02");
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    setup.server.sql("set global max_statement_time = 0");
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn without_a_snapshot_a_log_that_was_reset_is_noticed_though_it_is_longer_and_can_be_passed() {
    let Some((mut setup, capture)) = following_without_snapshot(&[]).await else { return };
    capture.stop().await;
    let (end, second) = (setup.server.log_end(), setup.server.sql("select now()"));
    eventually("the next second", LONG, || setup.server.sql("select now()") != second);
    eventually("it is reset", LONG, || setup.server.try_sql("reset master").is_ok());
    while setup.server.log_end() <= end {
        setup.server.sql("insert into shop.kinds (shop) values (5); delete from shop.kinds where shop = 5");
    }
    let capture = setup.start();
    let reason = until(&capture, "stopped", |report| report.state == "stopped").await.reason.expect("a reason");
    assert!(reason.contains("another file") && reason.contains("`pass`"), "{reason}");
    assert!(capture.order(SourceOrder::Pass));
    until(&capture, "following", |report| report.state == "following").await;
    setup.server.sql("insert into shop.kinds (shop) values (6)");
    assert_continues_with_a_gap(&setup, &capture, 4).await;
    capture.stop().await;
}
