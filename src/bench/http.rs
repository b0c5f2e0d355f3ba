//! `holdfast bench http`: queries per second over HTTP, compared with an actix-web handler that returns a constant.
//!
//! Invariant: both servers have the same number of workers, the same client, and answers of the same length.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use actix_web::{App, HttpResponse, HttpServer, web};
use anyhow::Result;

use super::client;
use super::machine;
use super::orders::{self, SplitMix};
use super::process::ServerProcess;
use super::stats::{Runs, short};

pub const CONNECTIONS: usize = 16;
pub const ROUND: Duration = Duration::from_secs(3);
const ROWS: u64 = 400_000;

/// A handler that reads its body and returns `answer`, on its own threads.
fn constant_server(answer: String, workers: usize) -> Result<(SocketAddr, actix_web::dev::ServerHandle)> {
    let answer = bytes::Bytes::from(answer);
    let server = HttpServer::new(move || {
        let answer = answer.clone();
        App::new().route(
            "/constant",
            web::post().to(move |_body: web::Bytes| {
                let answer = answer.clone();
                async move { HttpResponse::Ok().content_type("application/json").body(answer) }
            }),
        )
    })
    .workers(workers)
    .disable_signals()
    .bind("127.0.0.1:0")?;
    let address = server.addrs()[0];
    let running = server.run();
    let handle = running.handle();
    actix_web::rt::spawn(running);
    Ok((address, handle))
}

pub async fn load_orders(server: &ServerProcess, folder: &Path) -> Result<()> {
    let mut text = orders::HEADER.to_owned();
    orders::append_rows(&mut text, &mut SplitMix::new(1), 0, ROWS, ROWS, 0);
    let file = folder.join("orders.csv");
    std::fs::write(&file, text)?;
    server.ingest("orders", &file).await?;
    server.wait_for_orders(ROWS).await
}

pub fn point_query(merchant: u64) -> String {
    format!(
        "select channel, sum(gmv) as gmv from gmv_hour where merchant_id = {merchant} and window_start >= '2026-11-01' group by channel order by gmv desc"
    )
}

/// Alternates rounds of queries for single merchants with rounds against the constant.
pub async fn http(rounds: u32) -> Result<()> {
    let folder = tempfile::tempdir()?;
    println!("{}", machine::describe());
    let server = ServerProcess::start(folder.path(), orders::DEFINITION).await?;
    load_orders(&server, folder.path()).await?;
    let requests: Vec<Vec<u8>> = (1..=1000)
        .map(|merchant| client::post("/api/v1/query", &serde_json::json!({ "sql": point_query(merchant) }).to_string()))
        .collect();
    let answer = server.query(&point_query(1)).await?.to_string();
    let workers = std::thread::available_parallelism().map_or(1, |cores| cores.get());
    let (constant_at, handle) = constant_server(answer, workers)?;
    let constant = vec![client::post("/constant", &serde_json::json!({ "sql": point_query(1) }).to_string())];

    machine::wait_until_idle().await;
    client::load(server.address, &requests, CONNECTIONS, ROUND).await?;
    let (mut ratios, mut rates, mut p99, mut constants, mut constant_p99) = (vec![], vec![], vec![], vec![], vec![]);
    for _ in 0..rounds {
        let base = client::load(constant_at, &constant, CONNECTIONS, ROUND).await?;
        let real = client::load(server.address, &requests, CONNECTIONS, ROUND).await?;
        ratios.push(real.per_second / base.per_second);
        p99.push(real.percentile(0.99));
        constant_p99.push(base.percentile(0.99));
        rates.push(real.per_second);
        constants.push(base.per_second);
    }
    handle.stop(false).await;
    println!("{CONNECTIONS} connections, 1,000 different point queries with group by and order by");
    println!(
        "constant handler, requests/s: {}; p99 {} us",
        Runs::new(constants),
        short(Runs::new(constant_p99).median())
    );
    println!("queries, requests/s:          {}; p99 {} us", Runs::new(rates), short(Runs::new(p99).median()));
    println!("ratio in one run:             {}", Runs::new(ratios));
    Ok(())
}
