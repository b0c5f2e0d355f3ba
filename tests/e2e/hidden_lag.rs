//! Answers from a replica whose lag holdfast may not see.
//!
//! Invariant: the replica is held back on purpose, so the primary has a row that no answer has.

use crate::captured_shop::{CapturedShop, LONG, TOTAL};
use crate::client::now_ms;
use crate::services::database::Kind;
use crate::services::eventually;

#[test]
fn i1_answers_behind_a_hidden_lag_stay_exact_and_say_that_it_is_hidden() {
    let Some(mut shop) = CapturedShop::start(Kind::MariaDb, "", |it| it) else { return };
    let primary = Kind::MariaDb.start(&["--server-id=2"]);
    primary.sql("create table shop.orders (id int primary key, shop int, amount int, net int, at timestamp null)");
    let status = primary.sql("show master status");
    let place: Vec<&str> = status.split_whitespace().collect();
    shop.database.kill();
    shop.database.start_again_with(&["--log-slave-updates=ON"]);
    let written_ms = now_ms();
    primary.sql("insert into shop.orders values (5000, 1, 5, 0, now())");
    shop.database.sql(&format!(
        "change master to master_host = '127.0.0.1', master_port = {}, master_user = 'root', master_log_file = '{}', \
         master_log_pos = {}, master_delay = 3600; start slave",
        primary.port(),
        place[0],
        place[1]
    ));
    eventually("the status says it", LONG, || shop.run(&["status"]).1.contains("slave monitor"));
    let seen_ms = now_ms();
    let answer = || shop.server.client.query(TOTAL).answer();
    eventually("answers go on, and say what is hidden", LONG, || {
        let answer = answer();
        answer.as_of_ms > Some(seen_ms) && answer.quality["exact"] == true && answer.quality["lag_hidden"] == true
    });
    assert_eq!(shop.get("/api/v1/sources")["sources"][0]["lag_hidden"], true);

    shop.database.sql("stop slave; change master to master_delay = 0; start slave");
    shop.database.sql("grant slave monitor on *.* to holdfast@'127.0.0.1'; kill user holdfast");
    eventually("the grant shows the lag again", LONG, || {
        let answer = answer();
        answer.quality.get("lag_hidden").is_none() && answer.as_of_ms > Some(written_ms)
    });
    assert_eq!(shop.total(), 10_005);
}
