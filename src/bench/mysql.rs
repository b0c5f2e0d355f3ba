//! `holdfast bench mysql`: point queries over MySQL's protocol, compared with the same over HTTP.
//!
//! Invariant: both sides ask one process, in alternating rounds, by the same client.

use std::net::TcpListener;

use anyhow::Result;

use super::http::{CONNECTIONS, ROUND, load_orders, point_query};
use super::process::ServerProcess;
use super::stats::{Runs, short};
use super::{client, machine, orders};

pub async fn mysql(rounds: u32) -> Result<()> {
    let folder = tempfile::tempdir()?;
    println!("{}", machine::describe());
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let server =
        ServerProcess::start_as(folder.path(), orders::DEFINITION, &["up", "--mysql", &address.to_string()]).await?;
    load_orders(&server, folder.path()).await?;
    let queries = || (1..=1000).map(point_query);
    let posts: Vec<_> =
        queries().map(|sql| client::post("/api/v1/query", &serde_json::json!({ "sql": sql }).to_string())).collect();
    let commands: Vec<_> = queries().map(|sql| client::mysql_query(&sql)).collect();

    machine::wait_until_idle().await;
    let mut loads = Vec::new();
    for _ in 0..=rounds {
        let http = client::load(server.address, &posts, CONNECTIONS, ROUND).await?;
        loads.push([http, client::mysql_load(address, &commands, CONNECTIONS, ROUND).await?]);
    }
    // The first round fills the caches.
    let over = |figure: &dyn Fn(&[client::Load; 2]) -> f64| Runs::new(loads[1..].iter().map(figure).collect());
    println!("{CONNECTIONS} connections, 1,000 different point queries with group by and order by");
    for (side, name) in ["HTTP, queries/s: ", "MySQL, queries/s:"].into_iter().enumerate() {
        let p99 = short(over(&|both| both[side].percentile(0.99)).median());
        println!("{name} {}; p99 {p99} us", over(&|both| both[side].per_second));
    }
    println!("ratio in one run: {}", over(&|[http, mysql]| mysql.per_second / http.per_second));
    Ok(())
}
