//! Large queries, loads and results at once, under limits that add up to much more than the memory budget.

use serde_json::json;

use crate::client::{CSV, Client};
use crate::sandbox::Sandbox;

const BUDGET_MIB: u64 = 512;
const QUERIES: usize = 12;
const LOADS: usize = 5;
const ROWS: usize = 2_000;
/// Sorts 40 MB of text, and takes long enough for all to run at once.
const LARGE: &str = "select count(*), max(n) from (select row_number() over (order by x desc) as n, t \
                     from (select x, concat(x, repeat('x', 2000)) as t from generate_series(1, 20000) a(x)) b) c \
                     where octet_length(t) > 0";

#[test]
fn i6_large_queries_beside_a_load_stay_within_the_memory_budget_and_nothing_is_refused() {
    let sandbox = Sandbox::new(&format!(
        "[cluster]\npartitions = 2\n[node]\nmemory = '{BUDGET_MIB}MiB'\n\
         [query]\ndeadline = '5m'\nwork_memory = '160MiB'\nwork_in_flight = {QUERIES}\n"
    ));
    let running = sandbox.start();
    std::thread::scope(|scope| {
        let ask = || Client::new(sandbox.url()).query(LARGE).answer().rows;
        let queries = [(); QUERIES].map(|()| scope.spawn(ask));
        for load in 0..LOADS {
            let row = |n| format!("{n},{},paid,channel {n},1.00,{n},2026-11-22T10:00:00Z\n", n % 50);
            let rows: String = (load * ROWS..(load + 1) * ROWS).map(row).collect();
            let csv = format!("order_id,merchant_id,status,channel,amount,buyer_id,paid_at\n{rows}");
            running.client.ingest("orders", CSV, None, csv).receipt();
        }
        for query in queries {
            assert_eq!(query.join().expect("it is answered"), [[json!(20_000), json!(20_000)]]);
        }
    });
    assert_eq!(running.client.settled_number("select sum(orders) from gmv_day"), (LOADS * ROWS) as i64);
    let peak_mib = running.peak_bytes() >> 20;
    println!("the peak is {peak_mib} MiB");
    assert!(peak_mib < BUDGET_MIB, "{peak_mib} MiB");
}
