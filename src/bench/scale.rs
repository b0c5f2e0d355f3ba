//! `holdfast bench scale`, first parts: the gain of a second slave, and the cost of eight slaves instead of one.
//!
//! Two cores that share caches and memory are each slower than one alone (`ceiling` measures by how much). So eight
//! slaves are compared with one that uses all cores: what remains is the cost of more processes.
//!
//! Invariant: both sides of a comparison count the same rows, in fresh folders, until an exact answer counts them all.

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use holdfast::admin::status::view::{ClusterView, TaskKind};
use holdfast::runtime::clock;

use super::fleet::{Cpu, Fleet};
use super::orders::{self, SplitMix};
use super::stats::{Runs, short};
use super::{ceiling, machine, pipeline, stages};

/// With eight aggregates each, folding is about ten times the work of everything around it.
const METRICS: u32 = 192;
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(20);
/// Pause between queries while CPU time is measured, because queries cost CPU time, too.
const SELDOM: Duration = Duration::from_millis(500);
/// The same, if elapsed time is measured, too.
const STORED: Duration = Duration::from_millis(100);
/// Nodes report once a second; this covers two reports.
const REPORTED: Duration = Duration::from_millis(2_500);

/// Few merchants, so that the work is in folding and not in writing results. The same number for every partition, so
/// that both slaves have the same work.
const MERCHANTS_OF_EACH: usize = 1;
/// The default.
const PARTITIONS: u16 = 64;

/// The usual table with many metrics of many aggregates, which are slaves' work. The first metric counts every row.
fn heavy() -> String {
    let table = orders::DEFINITION.split("[[metric]]").next().unwrap_or_default();
    let mut definition = table.to_owned();
    for number in 0..METRICS {
        let _ = write!(
            definition,
            "\n[[metric]]\nname = \"m{number}\"\ntable = \"orders\"\nwhere = \"amount > {number}\"\ngroup_by = []\n\
             select = [\"count(*) as orders\", \"sum(amount) as gmv\", \"avg(amount) as basket\", \
             \"count(amount) as amounts\", \"sum(order_id) as ids\", \"avg(order_id) as id\", \"count(order_id) as known\", \
             \"count(channel) as told\"]\nwindows = [\"day\"]\n"
        );
    }
    definition
}

pub fn compute_owners(view: &ClusterView) -> impl Iterator<Item = &str> {
    let computes = view.tasks.iter().filter(|task| task.kind == TaskKind::Compute);
    computes.filter_map(|task| task.owner.as_deref())
}

/// Waits until every compute task has an owner, and all `slaves` slaves have tasks.
pub async fn wait_for_slaves(fleet: &Fleet, slaves: usize) -> Result<()> {
    wait_until(fleet, "slaves have not all got tasks", |view| {
        let owners: std::collections::BTreeSet<&str> = compute_owners(view).collect();
        owners.len() == slaves && compute_owners(view).count() == usize::from(view.partitions)
    })
    .await
}

async fn wait_until(fleet: &Fleet, otherwise: &str, is_so: impl Fn(&ClusterView) -> bool) -> Result<()> {
    let start = clock::instant();
    while start.elapsed() < PATIENCE {
        if is_so(&fleet.base.cluster().await?) {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
    bail!("{otherwise} within {PATIENCE:?}");
}

const MANY: usize = 8;

/// The number of slaves, and of threads in each.
type Side = (usize, usize);

/// The default: a thread for each core.
const ALL_CORES: usize = 0;
const ONE: Side = (1, ALL_CORES);
const EIGHT: Side = (MANY, 1);

fn name((slaves, threads): Side) -> String {
    let threads = if threads == ALL_CORES { "a thread for each core".into() } else { format!("{threads} thread each") };
    format!("{slaves} slave{}, {threads}", if slaves == 1 { "" } else { "s" })
}

/// Compares one slave with two, for the same stored rows.
pub async fn second_slave(rows: u64, runs: u32) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let merchants = orders::even_merchants(MERCHANTS_OF_EACH, PARTITIONS);
    let (file, _) = pipeline::write_file_of(&merchants, folder.path(), rows, 0)?;
    println!("\n{} rows, stored before slaves start; {METRICS} metrics over each row", short(rows as f64));
    machine::wait_until_idle().await;
    let (mut ratios, mut ceilings, mut rates) = (vec![], vec![], [vec![], vec![]]);
    for run in 0..runs {
        let mut taken = [0.0; 2];
        for (index, side) in [(1, 1), (2, 1)].into_iter().enumerate() {
            let run_folder = folder.path().join(format!("{run}-{index}"));
            let (seconds, cpu) = count_stored(&run_folder, &file, rows, side).await?;
            std::fs::remove_dir_all(run_folder)?;
            taken[index] = seconds;
            rates[index].push(rows as f64 / seconds);
            println!(
                "  {}: {seconds:.2} s; processor seconds: slaves {:.2}, store and all others {:.2}",
                name(side),
                cpu.slaves,
                cpu.base
            );
        }
        ceilings.push(ceiling::second_core(&stages::catalog(&heavy())?, &merchants, PARTITIONS, rows)?);
        ratios.push(taken[0] / taken[1]);
    }
    let [one, two] = rates;
    println!("one slave with one thread, rows/s:         {}", Runs::new(one));
    println!("two of them, rows/s:                       {}", Runs::new(two));
    println!("two, times as fast (goal 1.7 or more):     {}", Runs::new(ratios));
    println!("the fold alone on a second core:           {}", Runs::new(ceilings));
    Ok(())
}

/// Pairs for each run: load from other virtual machines varies more than the difference that is measured.
const PAIRS: u32 = 3;

/// Compares one slave with eight at full speed, with much work for each row.
pub async fn eight_slaves_heavily(rows: u64, runs: u32) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let merchants = orders::even_merchants(MERCHANTS_OF_EACH, PARTITIONS);
    let (file, _) = pipeline::write_file_of(&merchants, folder.path(), rows, 0)?;
    println!("\n{} rows at once to slaves that wait for them; {METRICS} metrics over each row", short(rows as f64));
    machine::wait_until_idle().await;
    let (mut more, mut costs) = (vec![], [vec![], vec![]]);
    for pair in 0..runs * PAIRS {
        let mut sides = [(0, ONE), (1, EIGHT)];
        // Alternates the order, in case the first or second run is at an advantage.
        if pair % 2 == 1 {
            sides.reverse();
        }
        let mut cost = [0.0; 2];
        for (index, side) in sides {
            let run_folder = folder.path().join(format!("{pair}-{index}"));
            cost[index] = count_at_once(&run_folder, &file, rows, side).await?.all();
            std::fs::remove_dir_all(run_folder)?;
            costs[index].push(cost[index] * 1e9 / rows as f64);
        }
        println!("  processor seconds: {}: {:.2}; {}: {:.2}", name(ONE), cost[0], name(EIGHT), cost[1]);
        more.push((cost[1] / cost[0] - 1.0) * 100.0);
    }
    let [one, many] = costs;
    println!("processor time with one slave, ns a row:     {}", Runs::new(one));
    println!("processor time with {MANY} slaves, ns a row:      {}", Runs::new(many));
    println!("more, percent (goal 15 or less):             {}", Runs::new(more));
    Ok(())
}

/// CPU time of all processes, from the first row to an exact answer over all rows.
async fn count_at_once(folder: &Path, file: &Path, rows: u64, (slaves, threads): Side) -> Result<Cpu> {
    let mut fleet = Fleet::start(folder, &heavy(), threads, FIXED_PACE).await?;
    for _ in 0..slaves {
        fleet.add_slave()?;
    }
    wait_for_slaves(&fleet, slaves).await?;
    fleet.base.wait_for("m0_day", 0, STORED).await?;
    // Until the work of starting is over.
    tokio::time::sleep(REPORTED).await;
    let before = fleet.cpu();
    fleet.base.ingest("orders", file).await?;
    fleet.base.wait_for("m0_day", rows, SELDOM).await?;
    Ok(fleet.cpu().since(before))
}

/// Seconds and CPU time from a slave's first task to an exact answer over all rows. Starting the processes is not
/// included: it does not depend on the rows.
async fn count_stored(folder: &Path, file: &Path, rows: u64, (slaves, threads): Side) -> Result<(f64, Cpu)> {
    let mut fleet = Fleet::start(folder, &heavy(), threads, "").await?;
    fleet.base.ingest("orders", file).await?;
    tokio::time::sleep(REPORTED).await;
    wait_until(&fleet, "gates did not bring all rows to kv", |view| view.freshness.lag == 0).await?;
    for _ in 0..slaves {
        fleet.add_slave()?;
    }
    wait_until(&fleet, "no slave has got a task", |view| compute_owners(view).next().is_some()).await?;
    let (before, start) = (fleet.cpu(), clock::instant());
    fleet.base.wait_for("m0_day", rows, STORED).await?;
    Ok((start.elapsed().as_secs_f64(), fleet.cpu().since(before)))
}

/// Rows per second when one slave is compared with eight. One slave can process them in time. At full speed one slave
/// would fall behind, write results less often than eight, and so save CPU time.
const RATE: u64 = 250_000;
const ROWS_A_REQUEST: u64 = 10_000;

/// Slaves write results as often as counting leaves them time, and eight threads have more time left than one for each
/// core. At a fixed pace, both do the same work.
const PACES: [(&str, &str); 2] =
    [("results once a second, with eight slaves as with one", FIXED_PACE), ("as shipped", "")];
const FIXED_PACE: &str =
    "emit_interval = \"1s\"\nhot_interval = \"1s\"\nemit_pause_most = \"1s\"\nsink_pause_most = \"1s\"\n";

/// Compares the CPU time of one slave and eight, for rows that arrive at a fixed rate with little work for each.
pub async fn eight_slaves(rows: u64, runs: u32) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let rate = short(RATE as f64);
    println!("\n{} rows, {rate} a second by HTTP while slaves count; the usual metric", short(rows as f64));
    machine::wait_until_idle().await;
    for (pace, settings) in PACES {
        println!("{pace}");
        let (mut more, mut costs) = (vec![], [vec![], vec![]]);
        for run in 0..runs {
            for (index, side) in [ONE, EIGHT].into_iter().enumerate() {
                let run_folder = folder.path().join(format!("{run}-{index}"));
                let (cpu, fresh) = count_live(&run_folder, rows, side, settings).await?;
                std::fs::remove_dir_all(run_folder)?;
                costs[index].push(cpu.all() * 1e9 / rows as f64);
                println!(
                    "  {}: processor seconds: slaves {:.2}, all others {:.2}; half of the changes in hot within {} ms",
                    name(side),
                    cpu.slaves,
                    cpu.base,
                    fresh.map_or("–".to_owned(), |fresh| short(fresh.median()))
                );
            }
            let last = |index: usize| costs[index].last().copied().unwrap_or_default();
            more.push((last(1) / last(0) - 1.0) * 100.0);
        }
        let [one, many] = costs;
        println!("processor time with one slave, ns a row:     {}", Runs::new(one));
        println!("processor time with {MANY} slaves, ns a row:      {}", Runs::new(many));
        println!("more, percent:                               {}", Runs::new(more));
    }
    Ok(())
}

/// CPU time, and the freshness in milliseconds that nodes reported meanwhile.
async fn count_live(folder: &Path, rows: u64, (slaves, threads): Side, settings: &str) -> Result<(Cpu, Option<Runs>)> {
    let mut fleet = Fleet::start(folder, orders::DEFINITION, threads, settings).await?;
    for _ in 0..slaves {
        fleet.add_slave()?;
    }
    wait_for_slaves(&fleet, slaves).await?;
    fleet.base.wait_for_orders(0).await?;
    // Until the work of starting is over.
    tokio::time::sleep(REPORTED).await;
    let (before, begun, mut random) = (fleet.cpu(), clock::instant(), SplitMix::new(1));
    let mut fresh = vec![];
    for first in (0..rows).step_by(ROWS_A_REQUEST as usize) {
        let mut text = orders::HEADER.to_owned();
        orders::append_rows(&mut text, &mut random, first, ROWS_A_REQUEST.min(rows - first), rows, 0);
        let due = Duration::from_secs_f64(first as f64 / RATE as f64);
        tokio::time::sleep(due.saturating_sub(begun.elapsed())).await;
        fleet.base.post_rows("orders", text).await?;
        // Nodes report it once a second.
        if first > 0 && first % RATE < ROWS_A_REQUEST {
            fresh.extend(fleet.base.cluster().await?.freshness.p50_ms);
        }
    }
    fleet.base.wait_for("gmv_hour", rows, SELDOM).await?;
    Ok((fleet.cpu().since(before), (!fresh.is_empty()).then(|| Runs::new(fresh))))
}

/// CSV with `count` orders from number `first` on.
pub fn some_rows(random: &mut SplitMix, first: u64, count: u64) -> String {
    let mut text = orders::HEADER.to_owned();
    orders::append_rows(&mut text, random, first, count, 1_000_000, 0);
    text
}
