//! DuckDB reads the archive of a running server, by the statements in the manual.
//!
//! Invariant: it finds the totals of the metrics, though rows have changed and replaced files are still there.

use std::process::Command;
use std::time::Duration;

use crate::client::{now_ms, number};
use crate::flights::prepared;
use crate::history::History;
use crate::random::Random;
use crate::sandbox::{Sandbox, run_bounded};
use crate::services::eventually;
use crate::{delivery, shop};

const SLAVE: &str = "[slave]\narchive_memory = \"4KiB\"\ncold_interval = \"300ms\"\nsnapshot_interval = \"300ms\"\nsnapshot_pause_most = \"1s\"\n";

/// Exact over any days and groups, since each buyer has rows of their own.
const BUYERS: &str = r#"
[[metric]]
name = "buyers"
table = "orders"
group_by = ["channel", "buyer_id"]
select = ["count(*) as orders"]
windows = ["day"]
"#;

#[test]
fn duckdb_finds_the_totals_of_the_metrics_in_the_archive() {
    let sandbox = Sandbox::new(&format!("{SLAVE}{}{BUYERS}", shop::adding_config()));
    let (python, running) = (format!("{}/python/bin/python", prepared()), sandbox.start());
    let mut random = Random::new(5);
    let batches = History::generate(5, 6_000).batches(&mut random, 100);
    running.client.block_on(delivery::shuffled(&running.client.http, &batches, "batch", &mut random, 4));
    let (_, example) = include_str!("../../docs/history.md").split_once("-- DuckDB: the rows").expect("an example");
    let example = example.split("```").next().expect("it ends").replace("holdfast-data", "data");
    let duckdb = |more: &str| {
        let mut command = Command::new(&python);
        let program = "import duckdb, sys; print(*duckdb.execute(sys.argv[1]).fetchone())";
        command.current_dir(sandbox.path("")).args(["-c", program, &format!("{example}{more}")]);
        let finished = run_bounded(command, Duration::from_secs(60));
        eprint!("{}", finished.stderr());
        String::from_utf8_lossy(&finished.output.stdout).trim_end().to_owned()
    };
    let totals = running.client.settled("select sum(orders), sum(gmv) from gmv_day", now_ms()).rows.remove(0);
    let totals = format!("{} {}", number(&totals[0]), totals[1].as_str().expect("a decimal"));
    let buyers = "select count(distinct buyer_id) from buyers_day where merchant_id < 9";
    let buyers = running.client.settled_number(buyers);
    assert!(buyers > 1);
    let of_rows = "select count(distinct buyer_id) from orders where merchant_id < 9 and paid_at is not null";
    eventually("DuckDB finds the same", Duration::from_secs(60), || {
        duckdb("") == totals && duckdb(of_rows) == buyers.to_string()
    });
}
