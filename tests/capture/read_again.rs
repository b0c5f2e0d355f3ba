//! What the log does not show is read from the database: after statements of every kind, what is counted equals the
//! database, without anybody's help.

use std::time::Duration;

use holdfast::capture::capture_service::CaptureHandle;

use crate::setup::{ALL_KINDS, CREATE_KINDS, SELECT_KINDS, Setup, UNREADABLE, start_if_installed, until};

async fn following(options: &[&str]) -> Option<(Setup, CaptureHandle)> {
    let server = start_if_installed(options)?;
    let mut setup = Setup::new(server, ALL_KINDS, CREATE_KINDS);
    setup.server.sql("insert into shop.kinds (shop) values (1), (2), (3)");
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    setup.equals(SELECT_KINDS).await;
    Some((setup, capture))
}

#[actix_rt::test]
async fn after_statements_that_rewrite_rows_unseen_all_rows_are_right() {
    let Some((mut setup, capture)) = following(&["--binlog-row-metadata=NO_LOG"]).await else { return };
    let more = "insert into shop.kinds (shop, name) values (7, 'new'), (8, 'newer')";
    let create = CREATE_KINDS;
    for (index, change) in [
        "truncate shop.kinds".to_owned(),
        "alter table shop.kinds modify column shop int not null".to_owned(),
        "alter table shop.kinds modify column amount decimal(12,1)".to_owned(),
        "rename table shop.kinds to shop.elsewhere; create table shop.kinds like shop.elsewhere".to_owned(),
        format!("drop table shop.kinds; {create}"),
        "set session binlog_format = STATEMENT; use shop; update kinds set shop = 8 where id = 1".to_owned(),
        "set session binlog_row_image = MINIMAL; update shop.kinds set name = 'x' where id = 1".to_owned(),
        "create or replace table shop.copy as select * from shop.kinds; drop table shop.kinds; rename table shop.copy to shop.kinds".to_owned(),
        "set session sql_log_bin = 0; alter table shop.kinds add column unseen int first; set session sql_log_bin = 1".to_owned(),
    ]
    .into_iter()
    .enumerate()
    {
        setup.server.sql(&format!("{more}; {change}; {more}"));
        setup.equals(SELECT_KINDS).await;
        if index % 3 == 2 {
            // Another owner finds it so, too.
            capture_again(&mut setup).await;
        }
    }
    capture.stop().await;
}

#[actix_rt::test]
async fn a_column_that_is_captured_later_is_read_from_the_rows_that_are_there() {
    let Some(server) = start_if_installed(&[]) else { return };
    let table = |columns: &str| {
        format!(
            "name = 'items'\nkey = ['id']\npartition_by = 'shop'\ntime = 'at'\n\
             columns = {{ id = 'int', shop = 'int', at = 'timestamp'{columns} }}"
        )
    };
    let create =
        "create table shop.items (id int primary key, shop int not null, label varchar(20), at timestamp(6), size int)";
    let mut setup = Setup::new(server, &table(""), create);
    setup.server.sql("insert into shop.items values (1, 1, 'one', '2026-01-01', 5), (2, 2, 'two', '2026-01-02', null)");
    let select = |more: &str| {
        format!(
            "set time_zone = '+00:00'; select concat_ws('|', id, shop, \
             cast(unix_timestamp(at) * 1000000 as unsigned){more}) from shop.items"
        )
    };
    let capture = setup.start();
    setup.equals(&select("")).await;
    capture.stop().await;
    setup.redefine(&table(", size = { type = 'int', added = true }, label = { type = 'text', added = true }"));
    let capture = setup.start();
    let all = select(", ifnull(size, '-'), ifnull(label, '-')");
    setup.equals(&all).await;
    setup
        .server
        .sql("insert into shop.items values (3, 1, 'three', '2026-01-03', 7); delete from shop.items where id = 1");
    setup.equals(&all).await;
    capture.stop().await;
}

async fn capture_again(setup: &mut Setup) {
    let capture = setup.start();
    setup.server.sql("insert into shop.kinds (shop) values (9)");
    setup.equals(SELECT_KINDS).await;
    // It goes on until a newer owner replaces it.
    std::mem::forget(capture);
}

#[actix_rt::test]
async fn a_purged_log_costs_nothing_but_the_time_to_read_the_tables() {
    let Some((mut setup, capture)) = following(&[]).await else { return };
    capture.stop().await;
    setup.server.sql("delete from shop.kinds where id = 1; insert into shop.kinds (shop) values (5); flush binary logs; flush binary logs");
    crate::services::eventually("purged", std::time::Duration::from_secs(10), || {
        setup.server.sql("purge binary logs to 'binlog.000003'");
        !setup.server.sql("show binary logs").contains("binlog.000001")
    });
    setup.server.sql("insert into shop.kinds (shop) values (6)");
    let capture = setup.start();
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn a_crash_within_a_large_transaction_leaves_no_part_of_it() {
    let Some(server) = start_if_installed(&["--binlog-checksum=NONE"]) else { return };
    let mut setup = Setup::new(server, ALL_KINDS, CREATE_KINDS);
    setup.settings.batch_rows = 3;
    let capture = setup.start();
    until(&capture, "following", |report| report.state == "following").await;
    setup.crash_within_four_rows().await;
    setup.server.sql("insert into shop.kinds (shop) values (5)");
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn prepared_transactions_count_when_they_are_committed() {
    let Some((mut setup, capture)) = following(&[]).await else { return };
    setup.server.sql("xa start 'a'; insert into shop.kinds (shop) values (4), (5); xa end 'a'; xa prepare 'a'");
    setup.server.sql("xa start 'b'; insert into shop.kinds (shop) values (6); xa end 'b'; xa prepare 'b'");
    setup.server.sql("insert into shop.kinds (shop) values (7)");
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
    let capture = setup.start();
    setup.server.sql("xa commit 'a'; xa rollback 'b'");
    setup.server.sql("xa start 'c'; insert into shop.kinds (shop) values (8); xa end 'c'; xa commit 'c' one phase");
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn a_transaction_that_was_prepared_before_the_snapshot_counts() {
    let Some(server) = start_if_installed(&[]) else { return };
    let mut setup = Setup::new(server, ALL_KINDS, CREATE_KINDS);
    setup.server.sql("xa start 'a'; insert into shop.kinds (shop) values (4), (5); xa end 'a'; xa prepare 'a'");
    let capture = setup.start();
    let looked = async {
        while setup.server.sql("show global status like 'com_xa_recover'").trim_end().ends_with("\t0") {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), looked).await.expect("the capture looks for it");
    setup.server.sql("xa commit 'a'");
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn a_row_with_an_unreadable_value_holds_up_no_other_and_counts_once_it_is_mended() {
    let Some((setup, capture)) = following(&[]).await else { return };
    setup.server.sql("insert into shop.kinds (shop, big) values (1, 18446744073709551615), (2, 5)");
    let report = until(&capture, "told", |report| report.unreadable.is_some()).await;
    let row = report.unreadable.expect("a row");
    assert!(
        row.contains("shop.kinds") && row.contains("id=4") && row.contains("big") && row.contains("out of range"),
        "{row}"
    );
    let (counted, _) = setup.counted().await;
    assert_eq!((counted.get(UNREADABLE), counted.len()), (Some(&1), 5), "{counted:?}");
    assert_eq!(capture.report().state, "following");
    setup.server.sql("update shop.kinds set big = 7 where big > 7");
    setup.equals(SELECT_KINDS).await;
    capture.stop().await;
}

#[actix_rt::test]
async fn only_current_rows_of_tables_with_a_history_count() {
    for period in [
        "",
        ", started timestamp(6) generated always as row start, ended timestamp(6) generated always as row end, period for system_time (started, ended)",
    ] {
        let Some(server) = start_if_installed(&[]) else { return };
        let create = format!(
            "{} with system versioning",
            CREATE_KINDS.replace("more mediumtext)", &format!("more mediumtext{period})"))
        );
        let mut setup = Setup::new(server, ALL_KINDS, &create);
        setup
            .server
            .sql("insert into shop.kinds (shop) values (1), (2), (3); update shop.kinds set shop = 9 where id = 1");
        let capture = setup.start();
        until(&capture, "following", |report| report.state == "following").await;
        setup.server.sql("update shop.kinds set shop = 8 where id = 2; delete from shop.kinds where id = 3; insert into shop.kinds (shop) values (4)");
        setup.equals(SELECT_KINDS).await;
        capture.stop().await;
    }
}
