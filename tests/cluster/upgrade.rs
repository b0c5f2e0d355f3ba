//! Nodes get another release one at a time, while rows and queries go on.
//!
//! `HOLDFAST_EARLIER_RELEASE` names the binary to begin with. `scripts/check --all` sets it to the last release. Without
//! it, this is only a rolling restart.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::client::Client;
use crate::cluster::{Cluster, TIME_LIMIT};

const QUERIES: [&str; 2] = ["query-0", "query-1"];
/// Any order will do.
const ORDER: [&str; 10] =
    ["slave-0", "query-0", "master-0", "gate-0", "master-1", "store", "master-2", "gate-1", "slave-1", "query-1"];

fn upgrade(cluster: &mut Cluster, name: &str) {
    cluster.node(name).signal("TERM");
    assert!(cluster.node(name).wait(TIME_LIMIT).success(), "{name}");
    cluster.node(name).release = None;
    cluster.node(name).start();
    cluster.wait_balanced();
}

/// kv may take rows before mq is back, and be replaced by the slaves just afterwards. They lack these rows until mq has them.
fn lacks_rows_of_kv(quality: &serde_json::Value) -> bool {
    let gaps = quality["missing"].as_array().expect("a list");
    quality["unavailable"] == serde_json::json!([])
        && !gaps.is_empty()
        && gaps
            .iter()
            .all(|gap| gap["code"] == "lost-by-kv" || gap["reason"] == "kv has lost rows that mq did not have")
}

fn version(program: &Path) -> String {
    let said = Command::new(program).arg("--version").output();
    let said = said.unwrap_or_else(|error| panic!("{}: {error}", program.display()));
    String::from_utf8_lossy(&said.stdout).trim().to_owned()
}

/// An upgrade of a build to itself would find no incompatibility.
fn earlier_release() -> Option<PathBuf> {
    let earlier = PathBuf::from(std::env::var_os("HOLDFAST_EARLIER_RELEASE")?);
    let this_build = Path::new(env!("CARGO_BIN_EXE_holdfast"));
    assert_ne!(version(&earlier), version(this_build), "HOLDFAST_EARLIER_RELEASE names this very build");
    Some(earlier)
}

#[test]
fn i7_every_query_has_an_exact_answer_during_a_rolling_upgrade() {
    let earlier = earlier_release();
    let mut cluster =
        Cluster::full_with("archive_memory = \"4KiB\"\ncold_interval = \"1s\"\nopen_days = 36500", earlier);
    cluster.ingest("gate-0", 100);
    cluster.assert_truth(&QUERIES);
    for name in ORDER {
        let flow = cluster.flow(&["gate-0", "gate-1"], &QUERIES);
        let port = cluster.http(QUERIES[usize::from(name == "query-0")]);
        let is_done = std::sync::Arc::new(AtomicBool::new(false));
        let asking = std::thread::spawn({
            let (client, is_done) = (Client::new(), is_done.clone());
            move || {
                while !is_done.load(Ordering::Relaxed) {
                    let answer = client.ask(port, "select sum(orders) from gmv_hour").expect("an answer");
                    let quality = &answer["quality"];
                    assert!(
                        quality["exact"] == true || name == "store" && lacks_rows_of_kv(quality),
                        "{name}: {answer}"
                    );
                }
            }
        });
        upgrade(&mut cluster, name);
        cluster.next = flow.end().next;
        cluster.assert_truth(&QUERIES);
        is_done.store(true, Ordering::Relaxed);
        asking.join().expect("all answers were exact");
    }
}
