//! Many shards in many databases are one `[[table]]`: new ones are taken up, and online schema changes go through them
//! under load.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::services::database::Kind;
use crate::setup::{Setup, until};

const TABLE: &str = "name = 'orders'\nkey = ['order_id']\npartition_by = 'merchant_id'\ntime = 'paid_at'\n\
    columns = { order_id = 'int', merchant_id = 'int', amount = 'decimal(12,2)', paid_at = 'timestamp' }";
const DATABASES: usize = 8;
const SHARDS: usize = 64;

fn name(shard: usize) -> String {
    format!("shop_{}.orders_{shard:02}", shard % DATABASES)
}

const COLUMNS: &str = "(order_id int primary key, merchant_id int not null, amount decimal(12,2), paid_at datetime)";

/// What gh-ost does at its end, with rows that change meanwhile.
fn online_change(shard: usize) -> String {
    let (database, table) = (format!("shop_{}", shard % DATABASES), format!("orders_{shard:02}"));
    format!(
        "use {database}; create table _{table}_gho like {table}; alter table _{table}_gho add column extra_{shard} int first; \
         insert into _{table}_gho (order_id, merchant_id, amount, paid_at) select order_id, merchant_id, amount, paid_at from {table}; \
         rename table {table} to _{table}_del, _{table}_gho to {table}; drop table _{table}_del"
    )
}

#[actix_rt::test]
async fn sixty_four_shards_under_load_with_schema_changes_equal_the_database() {
    let Some(server) = Kind::MariaDb.start_if_installed(&[]) else { return };
    let databases = (0..DATABASES).map(|index| format!("create database shop_{index}")).collect::<Vec<_>>().join("; ");
    let create = |shard: usize| format!("create table {} {COLUMNS}", name(shard));
    let all = (0..SHARDS - 4).map(create).collect::<Vec<_>>().join("; ");
    let mut setup =
        Setup::new(server, TABLE, &format!("{databases}; {all}; create table shop_1.orders_backup (a int)"));
    (setup.source.tables, setup.source.into) =
        (vec!["shop_%.orders_%".into(), "!shop_%.%_backup".into()], Some("orders".into()));
    let insert = |shard: usize, from: usize| {
        format!(
            "insert into {} (order_id, merchant_id, amount, paid_at) select {from} + seq, seq % 50, seq / 4, '2026-11-22 10:00:00' from shop.seq_1_to_20",
            name(shard)
        )
    };
    (0..SHARDS - 4).for_each(|shard| drop(setup.server.sql(&insert(shard, shard * 100_000))));
    let capture = setup.start();
    let select = |shards: usize| {
        let one = |shard: usize| {
            format!(
                "select concat_ws('|', order_id, merchant_id, amount, timestampdiff(microsecond,'1970-01-01',paid_at)) from {}",
                name(shard)
            )
        };
        (0..shards).map(one).collect::<Vec<_>>().join(" union all ")
    };
    for round in 1..=6usize {
        for shard in 0..SHARDS - 4 {
            let from = shard * 100_000 + round * 100;
            let mut work = format!(
                "{}; update {} set amount = amount + 1 where order_id % 7 = {round}",
                insert(shard, from),
                name(shard)
            );
            if shard % 9 == round {
                work += &format!("; {}", online_change(shard));
            }
            setup.server.sql(&work);
        }
    }
    setup.equals(&select(SHARDS - 4)).await;
    for shard in SHARDS - 4..SHARDS {
        setup.server.sql(&format!("{}; {}", create(shard), insert(shard, shard * 100_000)));
    }
    setup.equals(&select(SHARDS)).await;
    assert_eq!(until(&capture, "following", |report| report.state == "following").await.reason, None);
    capture.stop().await;
}

#[actix_rt::test]
async fn shards_are_read_in_chunks_while_they_change_whether_their_ids_repeat_or_not() {
    let Some(server) = Kind::MariaDb.start_if_installed(&[]) else { return };
    // The first three share their ids, and the others have a range each, in no order.
    let shards = [(0, 700), (0, 40), (300, 700), (90_000, 1_500), (20_000, 1_500), (50_000, 0)];
    let create = |(shard, (first, rows)): (usize, (usize, usize))| {
        format!(
            "create table shop.orders_{shard} {COLUMNS}; insert into shop.orders_{shard} \
             select {first} + seq, {shard}, seq / 4, '2026-11-22 10:00:00' from shop.seq_0_to_2000 where seq < {rows}"
        )
    };
    let mut setup = Setup::new(server, TABLE, &Vec::from_iter(shards.into_iter().enumerate().map(create)).join("; "));
    (setup.source.tables, setup.source.into) = (vec!["shop.orders_%".into()], Some("orders".into()));
    setup.settings.batch_rows = 8;
    let mut capture = setup.start();
    let mut progress = BTreeSet::new();
    for round in 0.. {
        let report = capture.report();
        if report.state == "following" && !progress.is_empty() || round == 2_000 {
            break;
        }
        let is_new = report.readings.values().any(|reading| progress.insert(reading.rows));
        if is_new && progress.len() == 3 {
            capture.kill();
            capture = setup.start();
        }
        let (table, some) =
            (format!("shop.orders_{}", round % shards.len()), format!("order_id % 97 = {}", round % 97));
        setup.server.sql(&format!(
            "update {table} set amount = amount + 1 where {some}; \
             update ignore {table} set order_id = 95000 - order_id where {some} limit 2; delete from {table} where {some} limit 1"
        ));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let of_shard = |shard: usize| {
        format!(
            "select concat_ws('|', order_id, merchant_id, amount, timestampdiff(microsecond,'1970-01-01',paid_at)) from shop.orders_{shard}"
        )
    };
    setup.equals(&Vec::from_iter((0..shards.len()).map(of_shard)).join(" union all ")).await;
    let transactions = setup
        .server
        .sql("select variable_value from information_schema.global_status where variable_name = 'com_begin'");
    assert!(
        transactions.trim().parse::<usize>().is_ok_and(|count| count > 15),
        "{transactions} transactions: {progress:?}"
    );
    capture.stop().await;
}

async fn text_keys_are_read_in_chunks(kind: Kind, key: &str, shards: usize) {
    let Some(server) = kind.start_if_installed(&[]) else { return };
    let table = TABLE.replace("order_id = 'int'", "order_id = 'text'");
    let code =
        |number: usize| format!("{}{:x}", ["a", "B", "Ä", "z", "é", "_", "ch", "''"][number % 8], number * 7_919);
    let create = |shard: usize| {
        let rows = Vec::from_iter((0..1_500).map(|number| format!("('{}', {shard}, 1, '2026-11-22')", code(number))));
        let columns = COLUMNS.replace("order_id int", &format!("order_id {key}"));
        format!(
            "create table shop.orders_{shard} {columns}; insert into shop.orders_{shard} values {};",
            rows.join(", ")
        )
    };
    let mut setup =
        Setup::new(server, &table, &format!("set names utf8mb4; {}", String::from_iter((0..shards).map(create))));
    (setup.source.tables, setup.source.into) = (vec!["shop.orders_%".into()], Some("orders".into()));
    setup.settings.batch_rows = 2;
    let mut capture = setup.start();
    let mut progress = BTreeSet::new();
    for round in 0..2_000 {
        let report = capture.report();
        if report.state == "following" && !progress.is_empty() {
            break;
        }
        if report.readings.values().any(|reading| progress.insert(reading.rows)) && progress.len() == 4 {
            capture.kill();
            capture = setup.start();
        }
        let (table, some) =
            (format!("shop.orders_{}", round % shards), format!("crc32(order_id) % 31 = {}", round % 31));
        // The capture shares this thread, so it cannot end a pause of MySQL's writers meanwhile.
        let written = setup.server.try_sql(&format!(
            "set lock_wait_timeout = 1; update {table} set amount = amount + 1 where {some}; \
             update ignore {table} set order_id = reverse(upper(order_id)) where {some} limit 2"
        ));
        assert!(written.as_ref().err().is_none_or(|error| error.contains("Lock wait timeout")), "{written:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let of_shard = |shard: usize| {
        format!(
            "select concat_ws('|', order_id, merchant_id, amount, timestampdiff(microsecond,'1970-01-01',paid_at)) from shop.orders_{shard}"
        )
    };
    setup.equals(&Vec::from_iter((0..shards).map(of_shard)).join(" union all ")).await;
    let transactions = setup.server.sql("show global status like 'com_begin'");
    let count = transactions.split_whitespace().last().and_then(|count| count.parse::<usize>().ok());
    assert!(count > Some(15), "{key}: {transactions}: {progress:?}");
    capture.stop().await;
}

#[actix_rt::test]
async fn keys_that_are_texts_are_read_in_chunks_in_the_order_of_their_collation() {
    text_keys_are_read_in_chunks(Kind::MariaDb, "varchar(20) collate utf8mb4_czech_ci", 1).await;
    text_keys_are_read_in_chunks(Kind::MariaDb, "char(20) character set latin1", 2).await;
    text_keys_are_read_in_chunks(Kind::Mysql8, "char(20) collate utf8mb4_0900_ai_ci", 1).await;
}
