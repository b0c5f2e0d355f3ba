//! `holdfast bench tenants`: what signed tokens and parameters cost, and what one tenant's flood does to the others.
//!
//! Invariant: both sides of a ratio have the same files, queries and client, and take turns.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use holdfast::runtime::clock::Clock;
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

use super::client::{self, Load};
use super::machine;
use super::orders::{self, SplitMix};
use super::process::ServerProcess;
use super::stats::{Runs, short};

const CONNECTIONS: usize = 16;
const FLOOD_CONNECTIONS: usize = 64;
/// Of each connection of the others, beside a flood: people do not ask as fast as the node answers.
const PAUSE: Duration = Duration::from_millis(4);
const ROUND: Duration = Duration::from_secs(3);
/// Of the two servers in turn. Short, since the machine's speed changes from second to second.
const TURN: Duration = Duration::from_millis(250);
const TURNS_OF_A_ROUND: u32 = 12;
const SETTLE: Duration = Duration::from_secs(30);
const ROWS: u64 = 400_000;
/// One merchant has as many rows again, in all hours of these days.
const LARGE_MERCHANT: u64 = 0;
const LARGE_DAYS: u64 = 28;
const SECRET: &str = "only for this measurement, on loopback";
const POINT: &str = "select channel, sum(gmv) as gmv from gmv_hour where merchant_id = ? and window_start >= '2026-11-01' \
                     group by channel order by gmv desc";

fn token(subject: &str, scope: &str, keys: &Value) -> Result<String> {
    let claims =
        json!({ "sub": subject, "scope": scope, "keys": keys, "exp": Clock::System.now_ms() / 1_000 + 86_400 });
    Ok(jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(SECRET.as_bytes())?)?)
}

/// Leaves a data folder with the rows.
async fn load_rows(folder: &Path) -> Result<()> {
    let server = ServerProcess::start(folder, orders::DEFINITION).await?;
    let (mut text, mut random) = (orders::HEADER.to_owned(), SplitMix::new(1));
    orders::append_rows(&mut text, &mut random, 0, ROWS, ROWS, 0);
    for order in ROWS..2 * ROWS {
        let (channel, day, hour) =
            (orders::CHANNELS[random.below(4) as usize], 1 + random.below(LARGE_DAYS), random.below(24));
        writeln!(
            text,
            "{order},{LARGE_MERCHANT},{channel},{}.50,2026-10-{day:02}T{hour:02}:00:00Z",
            random.below(500)
        )?;
    }
    let file = folder.join("orders.csv");
    std::fs::write(&file, text)?;
    server.ingest("orders", &file).await?;
    server.wait_for_orders(2 * ROWS).await?;
    Ok(std::fs::remove_file(file)?)
}

fn copy_folder(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => copy_folder(&entry.path(), &to.join(entry.file_name()))?,
            false => drop(std::fs::copy(entry.path(), to.join(entry.file_name()))?),
        }
    }
    Ok(())
}

pub async fn tenants(rounds: u32) -> Result<()> {
    println!("{}", machine::describe());
    let folders = [tempfile::tempdir()?, tempfile::tempdir()?];
    load_rows(folders[0].path()).await?;
    copy_folder(folders[0].path(), folders[1].path())?;
    let open = ServerProcess::start(folders[0].path(), orders::DEFINITION).await?;
    let with_tokens = format!("{}\n[http.jwt]\nsecret = \"{SECRET}\"", orders::DEFINITION);
    let guarded = ServerProcess::start(folders[1].path(), &with_tokens).await?;
    let (mut plain, mut signed) = (Vec::new(), Vec::new());
    for merchant in 1..=1_000 {
        plain.push(client::post(
            "/api/v1/query",
            &json!({ "sql": POINT.replace('?', &merchant.to_string()) }).to_string(),
        ));
        let token = token(&format!("merchant-{merchant}"), "query", &json!([merchant]))?;
        signed.push(client::post_with(
            &token,
            "/api/v1/query",
            &json!({ "sql": POINT, "params": [merchant] }).to_string(),
        ));
    }
    // Until then, both write the files of the days that they have loaded.
    tokio::time::sleep(SETTLE).await;
    machine::wait_until_idle().await;
    let mut rates = Vec::new();
    for _ in 0..=rounds {
        let (mut without, mut with) = (0.0, 0.0);
        for _ in 0..TURNS_OF_A_ROUND {
            without += client::load(open.address, &plain, CONNECTIONS, TURN).await?.per_second;
            with += client::load(guarded.address, &signed, CONNECTIONS, TURN).await?.per_second;
        }
        rates.push((without / f64::from(TURNS_OF_A_ROUND), with / f64::from(TURNS_OF_A_ROUND)));
    }
    drop(open);
    // The first round fills the caches.
    let runs = |of: fn(&(f64, f64)) -> f64| Runs::new(rates[1..].iter().map(of).collect());
    println!("point queries of 1,000 merchants, requests/s: {}", runs(|(without, _)| *without));
    println!("with a signed token each, and parameters:     {}", runs(|(_, with)| *with));
    println!("ratio in one run:                             {}", runs(|(without, with)| with / without));
    let own = json!([LARGE_MERCHANT]);
    for (what, keys, sql) in [
        ("all its hours", &own, "select * from gmv_hour order by gmv desc"),
        ("all its rows", &own, "select count(distinct amount), sum(amount) from orders"),
        (
            "all merchants",
            &json!("*"),
            "select merchant_id, sum(gmv) from gmv_hour group by 1 order by 2 desc limit 10",
        ),
    ] {
        let flood =
            client::post_with(&token("flood", "rows", keys)?, "/api/v1/query", &json!({ "sql": sql }).to_string());
        println!("one tenant asks for {what}, on {FLOOD_CONNECTIONS} connections");
        beside_flood(guarded.address, &signed, &[flood], rounds).await?;
    }
    Ok(())
}

async fn beside_flood(at: SocketAddr, others: &[Vec<u8>], flood: &[Vec<u8>], rounds: u32) -> Result<()> {
    let p99 = |load: &Load| load.percentile(0.99);
    let (mut alone, mut ratios, mut answered) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let before = client::paced_load(at, others, CONNECTIONS, ROUND, PAUSE).await?;
        let flood = flood.to_vec();
        // On a thread of its own: to read its answers must not hold up the others' client.
        let flooding = std::thread::spawn(move || {
            actix_web::rt::System::new().block_on(client::load(at, &flood, FLOOD_CONNECTIONS, ROUND))
        });
        let beside = client::paced_load(at, others, CONNECTIONS, ROUND, PAUSE).await?;
        answered.push(flooding.join().map_err(|_| anyhow::anyhow!("the flood's thread has panicked"))??.per_second);
        ratios.push(p99(&beside) / p99(&before));
        alone.push(p99(&before));
    }
    println!(
        "  it gets {} answers/s; the others' p99, {} us alone, grows by the factor {}",
        short(Runs::new(answered).median()),
        short(Runs::new(alone).median()),
        Runs::new(ratios)
    );
    Ok(())
}
