//! A table gets another `where` while no slave can count by it.

use serde_json::json;

use crate::cluster::{Cluster, addresses, free_port};
use crate::services::database::Kind;

const CONFIG: &str = r#"
[cluster]
partitions = 2
secret = { file = "secret" }
[[table]]
name = "orders"
key = ["id"]
partition_by = "shop"
time = "at"
columns = { id = "int", shop = "int", at = "timestamp" }
[[metric]]
name = "sales"
table = "orders"
select = ["count(*) as n"]
windows = ["day"]
[[source]]
name = "db"
kind = "mysql"
url = "mysql://holdfast@127.0.0.1:PORT"
password = "holdfast"
tables = ["shop.orders"]
"#;
const COUNT: &str = "select sum(n) from sales_day where shop = 1";

fn wait_exact(cluster: &mut Cluster, count: u64) {
    cluster.wait("the exact count", |cluster| {
        let answer = cluster.client.ask(cluster.http("rest"), COUNT)?;
        let is_right = answer["rows"][0][0].to_string().trim_matches('"') == count.to_string();
        if is_right && answer["quality"]["exact"] == true { Ok(()) } else { Err(answer.to_string()) }
    });
}

#[test]
fn results_of_a_former_where_are_not_exact() {
    let Some(database) = Kind::MariaDb.start_if_installed(&[]) else { return };
    database.sql(
        "create table shop.orders (id int primary key, shop int, at timestamp null); \
         insert into shop.orders values (1, 1, now()), (2, 1, now()), (3, 1, now()), (4, 1, now())",
    );
    let mut cluster = Cluster::empty();
    cluster.write("holdfast.toml", &CONFIG.replace("PORT", &database.port().to_string()));
    cluster.masters = vec![free_port()];
    let master = addresses(&cluster.masters);
    let node = ["node", "--role", "master,store,gate,capture,query", "--name", "rest", "--data", "data-rest"];
    let places = ["--config", "holdfast.toml", "--listen", &master, "--join", &master];
    cluster.add_process("rest", &[&node[..], &places].concat());
    cluster.add("slave", &[]);
    cluster.wait_ready_all();
    wait_exact(&mut cluster, 4);

    cluster.node("slave").kill();
    let port = cluster.http("rest");
    // It waits for the slaves.
    let changing = std::thread::spawn(move || {
        let client = crate::client::Client::new();
        let mut wanted = client.get(port, "/api/v1/definitions")?;
        wanted["table"][0]["where"] = json!("id > 1");
        client.put(port, "/api/v1/definitions", &wanted)
    });
    cluster.wait("the change is in force", |cluster| {
        let found = cluster.client.get(port, "/api/v1/definitions")?.to_string();
        if found.contains("id > 1") { Ok(()) } else { Err(found) }
    });
    let answer = cluster.wait("an answer", |cluster| cluster.client.ask(port, COUNT));
    assert_eq!(answer["quality"]["exact"], false, "{answer}");
    assert!(answer["quality"].to_string().contains("definition-changed"), "{answer}");

    cluster.node("slave").start();
    changing.join().expect("no panic").expect("a `where` may change");
    wait_exact(&mut cluster, 3);
}
