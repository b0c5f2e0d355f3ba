//! The scripts that run a cluster on one machine, called as a new user would.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use tempfile::TempDir;

use crate::cluster::{Cluster, free_port};
use crate::services::scripted::Scripted;

const HOLDFAST: &str = env!("CARGO_BIN_EXE_holdfast");

struct Scripts {
    folder: TempDir,
    port: u16,
}

impl Scripts {
    fn call(&self, script: &str, arguments: &[&str]) -> Output {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts").join(script);
        let environment = [
            ("HOLDFAST", HOLDFAST),
            ("HOLDFAST_CLUSTER", self.folder.path().to_str().expect("a path")),
            ("HOLDFAST_CLUSTER_PORT", &self.port.to_string()),
            ("HOLDFAST_CLUSTER_SLAVES", "1"),
        ];
        Command::new(path).args(arguments).envs(environment).output().expect("the script runs")
    }

    /// The script's output. Panics if the script fails.
    fn says(&self, script: &str, arguments: &[&str]) -> String {
        let done = self.call(script, arguments);
        let (said, wrong) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
        assert!(done.status.success(), "{script} {arguments:?}: {said}{wrong}");
        said.into_owned()
    }
}

impl Drop for Scripts {
    fn drop(&mut self) {
        self.call("local-cluster", &["stop"]);
    }
}

#[test]
fn a_local_cluster_can_be_started_scaled_and_watched() {
    // Only one cluster at a time.
    let mut alone = Cluster::empty();
    let scripts = Scripts { folder: tempfile::tempdir().expect("a temporary folder"), port: free_port() };
    let said = scripts.says("local-cluster", &["start", "--background"]);
    let page = said.lines().find_map(|line| line.trim().strip_prefix("page ")).expect("it says where the page is");
    let server = page.trim().trim_end_matches('/');
    // A gate answers no queries, and names the nodes that do.
    let asked = Command::new(HOLDFAST).args(["query", "select orders from gmv_hour", "--server", server]).status();
    assert!(asked.expect("holdfast runs").success());
    let watch = ["status", "--watch", "--server", server];
    let mut watching = Command::new(HOLDFAST).args(watch).stdout(Stdio::piped()).spawn().expect("holdfast runs");
    assert!(scripts.says("scale-slaves", &["3"]).contains("started slave-2 slave-3"));
    let shown = BufReader::new(watching.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    let seen = shown.take(10_000).any(|line| line.starts_with("slave-3 ") && line.contains("alive"));
    watching.kill().expect("it is ours");
    watching.wait().expect("it is ours");
    assert!(seen, "the new slave is shown");
    assert!(scripts.says("scale-slaves", &["1"]).contains("drained and stopped slave-3 slave-2"));
    alone.wait("all is well", |_| {
        // Nodes report only once a second.
        let status = scripts.call("local-cluster", &["status"]);
        let said = String::from_utf8_lossy(&status.stdout).into_owned();
        if status.status.success() && said.contains("partitions: all 64 run") { Ok(()) } else { Err(said) }
    });
    assert!(scripts.says("local-cluster", &["stop"]).contains("Stopped 9 processes"));
    assert!(!scripts.call("scale-slaves", &["2"]).status.success(), "there is no cluster any more");
}

#[test]
fn the_cost_of_a_lost_master_can_be_measured() {
    let _alone = Cluster::empty();
    let few = ["--kinds", "master-killed", "--kills", "1", "--rows", "1000"];
    let measured = Command::new(HOLDFAST).args(["bench", "failover"]).args(few).output().expect("holdfast runs");
    let (said, wrong) = (String::from_utf8_lossy(&measured.stdout), String::from_utf8_lossy(&measured.stderr));
    // The command fails, too, if recovery takes longer than its goal, which can happen beside other tests.
    assert!(said.contains("the next one commits"), "{said}{wrong}");
}

#[test]
fn three_nodes_and_a_bucket_can_be_started_for_a_trial() {
    if !Scripted::is_installed("s3") {
        return;
    }
    let _alone = Cluster::empty();
    let scripts = Scripts { folder: tempfile::tempdir().expect("a temporary folder"), port: free_port() };
    assert!(scripts.says("local-cluster", &["three", "--background"]).contains("3 processes"));
    assert!(scripts.says("local-cluster", &["stop"]).contains("Stopped 3 processes"));
}
