//! What one query node has answered from cold, every node answers after all of them were killed.

use serde_json::json;

use crate::cluster::{Cluster, PARTITIONS, config};

const SQL: &str = "select merchant_id, sum(gmv) from gmv_hour group by 1 order by 2 desc limit 5";
const QUERIES: [&str; 2] = ["query-0", "query-1"];

fn restart_query_nodes(cluster: &mut Cluster) {
    QUERIES.iter().for_each(|name| cluster.node(name).kill());
    QUERIES.iter().for_each(|name| cluster.node(name).start());
    cluster.wait_ready_all();
}

#[test]
fn answers_and_pins_outlast_all_query_nodes() {
    let mut cluster = Cluster::full_with("cold_interval = \"1s\"", None);
    cluster.ingest("gate-0", 20);
    cluster.assert_truth(&QUERIES);
    let expected = cluster.wait("cold answers", |cluster| {
        let answer = cluster.client.ask(cluster.http("query-0"), SQL)?;
        if answer["quality"]["served_by"] == json!(["cold"]) {
            Ok(answer["rows"].clone())
        } else {
            Err(answer.to_string())
        }
    });
    let listed = |cluster: &mut Cluster| {
        let list = cluster.client.get(cluster.http("query-1"), "/api/v1/queries")?;
        let found =
            list["ahead"].as_array().into_iter().flatten().find(|it| it["sql"] == SQL && it["as_of"].is_string());
        found.cloned().ok_or_else(|| list.to_string())
    };
    let path = format!("/api/v1/queries/{}", cluster.wait("it is precomputed", listed)["id"]);
    cluster.client.put(cluster.http("query-1"), &path, &json!({ "pinned": true })).expect("it can be pinned");
    cluster.client.put(cluster.http("gate-0"), "/api/v1/tiers/cold", &json!({ "mode": "degraded" })).expect("a drill");
    // Now the other tiers have too much to read.
    cluster.write("holdfast.toml", &format!("[query]\nscan_limit = \"1KiB\"\n{}", config(PARTITIONS, "secret")));
    restart_query_nodes(&mut cluster);
    for name in QUERIES {
        let answer = cluster.wait("it is answered", |cluster| cluster.client.ask(cluster.http(name), SQL));
        let quality = &answer["quality"];
        assert_eq!(
            (&answer["rows"], &quality["served_by"], &quality["exact"]),
            (&expected, &json!(["precomputed"]), &json!(true))
        );
        let other = cluster.client.ask(cluster.http(name), &SQL.replace('5', "6"));
        assert!(other.as_ref().is_err_and(|error| error.contains("cold-unavailable")), "{other:?}");
    }
    cluster.client.put(cluster.http("gate-0"), "/api/v1/tiers/cold", &json!({ "mode": "auto" })).expect("it ends");
    assert_eq!(cluster.wait("the list is back", listed)["pinned"], true);
}
