//! The same stories on each database that `scripts/services` installs, with the settings that it has out of the box and a
//! user with exactly the rights that docs/databases.md names.
//!
//! Invariant: each runs alone, since together they need some gigabytes.

use std::time::{Duration, Instant};

use holdfast::capture::capture_service::CaptureHandle;

use crate::services::database::{Kind, PASSWORD};
use crate::setup::{LONG, Setup, until};

const TABLE: &str = "name = 'orders'\nkey = ['order_id']\npartition_by = 'merchant_id'\ntime = 'paid_at'\n\
    columns = { order_id = 'int', merchant_id = 'int', status = 'text', amount = 'decimal(18,4)', paid_at = 'timestamp' }";

const CREATE: &str = "create table shop.parent (id bigint primary key); create table shop.other (id int primary key); \
    create table shop.orders (order_id int not null, merchant_id int not null, status varchar(16) character set utf8mb4, \
    amount decimal(12,2), paid_at datetime not null, note varchar(40), primary key (order_id, paid_at)) \
    partition by range (to_days(paid_at)) (partition p1 values less than (to_days('2026-11-01')), \
    partition p2 values less than (to_days('2026-12-01')))";

/// The columns as the text that the test's sums have, in their order.
const SELECT: &str = "select concat_ws('|', order_id, merchant_id, ifnull(status,'-'), ifnull(cast(amount as decimal(18,4)),'-'), \
    timestampdiff(microsecond,'1970-01-01',paid_at)) from shop.orders";

const STATEMENTS: &str = include_str!("everyday_statements.sql");

async fn following(kind: Kind) -> Option<(Setup, CaptureHandle)> {
    let server = kind.start_if_installed(&[])?;
    let mut setup = Setup::new(server, TABLE, CREATE);
    setup.server.sql("insert into shop.parent values (42), (43); insert into shop.orders values (1, 42, 'paid', 10, '2026-10-22 10:00:00', 'a')");
    let user = setup.server.url_of("holdfast", "shop").replace("holdfast@", &format!("holdfast:{PASSWORD}@"));
    let capture = setup.start_at(user);
    until(&capture, "following", |report| report.state == "following").await;
    setup.equals(SELECT).await;
    Some((setup, capture))
}

#[actix_rt::test]
async fn no_everyday_statement_stops_a_source_or_makes_a_number_wrong() {
    for kind in Kind::ALL {
        let Some((setup, capture)) = following(kind).await else { continue };
        let (begun, mut refused) = (Instant::now(), Vec::new());
        for (index, statement) in STATEMENTS.lines().enumerate() {
            let id = 2 + index;
            if setup.server.try_sql(&format!("use shop; {statement}")).is_err() {
                refused.push(statement);
                continue;
            }
            let row = format!("({id}, 42, 'paid', {id}.25, '2026-11-22 10:00:00')");
            let columns = "order_id, merchant_id, status, amount, paid_at";
            setup.server.sql(&format!(
                "insert into shop.orders ({columns}) values {row}; update shop.orders set amount = amount + 1 where order_id = {}",
                id / 2
            ));
            let report = capture.report();
            assert_ne!(report.state, "stopped", "{kind:?}, after {statement}: {report:?}");
            if index % 10 == 9 {
                setup.equals(SELECT).await;
            }
        }
        setup.equals(SELECT).await;
        println!(
            "{kind:?}: {} statements in {:?}; the server refuses {}",
            STATEMENTS.lines().count() - refused.len(),
            begun.elapsed(),
            refused.len()
        );
        refused.iter().for_each(|statement| println!("    {statement}"));
        capture.stop().await;
    }
}

#[actix_rt::test]
async fn a_transaction_that_its_client_left_prepared_before_the_snapshot_counts() {
    for kind in [Kind::Mysql57, Kind::Mysql8, Kind::MariaDb] {
        let Some(server) = kind.start_if_installed(&[]) else { continue };
        let mut setup = Setup::new(server, TABLE, CREATE);
        let row = "(1, 42, 'paid', 500, '2026-11-22 10:00:00', null)";
        setup.server.sql(&format!("xa start 'a'; insert into shop.orders values {row}; xa end 'a'; xa prepare 'a'"));
        let capture = setup.start();
        // Twice: the first time has not let the snapshot begin.
        let asked = "show global status where variable_name in ('Com_xa_recover', 'Com_lock_tables') and value > 1";
        let begun = Instant::now();
        while setup.server.sql(asked).is_empty() {
            assert!(begun.elapsed() < LONG, "{kind:?} does not wait: {:?}", capture.report());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        setup.server.sql("xa commit 'a'");
        setup.equals(SELECT).await;
        capture.stop().await;
    }
}

#[actix_rt::test]
async fn a_killed_server_and_prepared_transactions_lose_nothing() {
    for kind in Kind::ALL {
        let Some((mut setup, capture)) = following(kind).await else { continue };
        let insert =
            |id: u32| format!("insert into shop.orders values ({id}, 43, 'größe', 1.5, '2026-11-22 10:00:00', null)");
        setup.server.sql(&insert(2));
        setup.server.kill();
        tokio::time::sleep(Duration::from_millis(100)).await;
        setup.server.start_again();
        setup.server.sql(&format!("delete from shop.orders where order_id = 1; {}", insert(3)));
        setup.equals(SELECT).await;
        setup.server.sql(&format!("xa start 'a'; {}; xa end 'a'; xa prepare 'a'; xa commit 'a'", insert(4)));
        setup.server.sql(&format!("xa start 'b'; {}; xa end 'b'; xa prepare 'b'; xa rollback 'b'", insert(5)));
        setup.server.sql(&format!("xa start 'c'; {}; xa end 'c'; xa commit 'c' one phase", insert(6)));
        setup.equals(SELECT).await;
        capture.stop().await;
    }
}
