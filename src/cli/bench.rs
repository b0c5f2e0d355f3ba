//! `holdfast bench NAME`: its arguments. The program `holdfast-bench` does the work, so that the server has no load generators in it.
//!
//! Invariant: both programs parse these same definitions.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use clap::{Args, Subcommand, ValueEnum};
use holdfast_model::mode::Tier;

use super::Outcome;
use super::failure::CommandFailure;

pub const COLD_DAYS: u32 = 30;
/// Names the program to measure. Without it, that is the `holdfast` beside `holdfast-bench`.
pub const SERVER_VARIABLE: &str = "BENCH_HOLDFAST";

/// Measure this machine.
#[derive(Debug, Args)]
pub struct Bench {
    #[command(subcommand)]
    pub name: Benchmark,
}

#[derive(Debug, Subcommand)]
pub enum Benchmark {
    /// From a CSV file to exact, queryable results, with a real process on durable tiers.
    Pipeline {
        /// Into a table whose rows replace no others.
        #[arg(long)]
        without_key: bool,
        #[arg(long, default_value_t = 5_000_000)]
        rows: u64,
        #[arg(long, default_value_t = 3)]
        runs: u32,
    },
    /// Each step of the pipeline alone, on one core.
    Stages {
        #[arg(long, default_value_t = 2_000_000)]
        rows: u64,
        #[arg(long, default_value_t = 3)]
        runs: u32,
        /// Use the services in this configuration for mq, kv and hot; what is written stays there.
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// From the bytes of a binary log to batches for mq, on one core.
    Capture {
        #[arg(long, default_value_t = 2_000_000)]
        rows: u64,
        #[arg(long, default_value_t = 5)]
        runs: u32,
    },
    /// The query engine alone: filter, group and order 1,000 rows, with a cached plan.
    Engine {
        #[arg(long, default_value_t = 5)]
        runs: u32,
    },
    /// Queries over all merchants, from 1,600 to 102,400 of them: four times the merchants should take about four times
    /// as long.
    Merchants {
        #[arg(long, default_value_t = 9)]
        runs: u32,
    },
    /// Queries per second over HTTP, compared with a handler that returns a constant.
    Http {
        #[arg(long, default_value_t = 5)]
        rounds: u32,
    },
    /// Queries per second over MySQL's protocol, compared with the same over HTTP.
    Mysql {
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
    },
    /// Queries with signed tokens and parameters, compared with plain ones; and beside a tenant that floods.
    Tenants {
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
        rounds: u32,
    },
    /// The time from a sale to the event in its merchant's subscription, and the processor time of idle subscriptions.
    Subscriptions {
        /// Subscriptions, each of another merchant.
        #[arg(long, default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        count: u32,
        /// Sales per second.
        #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u32).range(1..))]
        rate: u32,
        /// Length of each of the three measurements.
        #[arg(long, default_value_t = 36, value_parser = clap::value_parser!(u64).range(1..=3_600))]
        seconds: u64,
    },
    /// Queries without the cache and without hot, compared with normal ones; and the cost of a refused query.
    Answers {
        #[arg(long, default_value_t = 5)]
        rounds: u32,
        /// Use the services in this configuration for hot and cache; what is written stays there.
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// A month of 10,000 merchants in cold: written, and asked with no file in memory; beside it DuckDB on the same files.
    Cold {
        #[arg(long, default_value_t = COLD_DAYS, value_parser = clap::value_parser!(u32).range(1..=i64::from(COLD_DAYS)))]
        days: u32,
        /// Use cold as in this configuration; what is written stays there.
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// A Python that has DuckDB. This one is made by scripts/sample-flights.
        #[arg(long, value_name = "PYTHON", default_value = "target/flights/python/bin/python")]
        duckdb: PathBuf,
    },
    /// The active master's planning for a large cluster: 4,096 partitions on 200 nodes.
    Placement {
        #[arg(long, default_value_t = 9)]
        runs: u32,
    },
    /// Several processes: the gain of a second slave, the cost of eight, and how soon a new one has its share.
    Scale {
        #[arg(long, default_value_t = 3_000_000)]
        rows: u64,
        #[arg(long, default_value_t = 3)]
        runs: u32,
    },
    /// How long a cluster takes to replace a killed or stopped master, slave, gate or query node.
    Failover {
        /// Failures of each kind.
        #[arg(long, default_value_t = 100)]
        kills: u32,
        /// Rows counted before, whose state the other slaves have to take over.
        #[arg(long, default_value_t = 1_000_000)]
        rows: u64,
        /// Seconds from these rows to the first failure. Meanwhile days that are over leave the slaves' memory.
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        settle: u64,
        /// Seconds from a complete cluster to each failure. Standbys need a few to warm up.
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        pause: u64,
        /// Only these kinds [default: all].
        #[arg(long, value_delimiter = ',')]
        kinds: Vec<FailureKind>,
        /// Keep the processes' logs in this folder, with a list of all failures and how long each took.
        #[arg(long, value_name = "FOLDER")]
        logs: Option<PathBuf>,
    },
    /// How soon every node notices that a tier was killed or hangs, and that it is back.
    Detect(ServiceFaults),
    /// How old answers get when the bypass of kv begins, when a slave fails or joins then, and when kv
    /// is back.
    Bypass {
        #[arg(long, default_value_t = 5)]
        rounds: u32,
        /// Rows counted before, whose state standbys have to take over.
        #[arg(long, default_value_t = 1_000_000)]
        rows: u64,
    },
    /// From commits in a MariaDB to answers, on real services; `scripts/bench-on-services` starts them.
    Platform(ServiceUrls),
    /// The direct path to kv while mq refuses all rows, with five times as many rows as it accepts.
    Direct {
        /// Rows per second that the direct path accepts.
        #[arg(long, default_value_t = 20_000)]
        rate: u64,
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// Memory of the bypass buffer, with as many batches as it can hold, and with ten times as many.
    Hours,
    /// Resident memory after one and two days of the same load.
    Memory {
        #[arg(long, default_value_t = 5_000_000)]
        rows: u64,
    },
}

/// Which process fails, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum FailureKind {
    MasterKilled,
    MasterStopped,
    SlaveKilled,
    SlaveStopped,
    GateKilled,
    QueryKilled,
}

#[derive(Debug, Args)]
pub struct ServiceFaults {
    /// Faults of each kind.
    #[arg(long, default_value_t = 20)]
    pub times: u32,
    /// A configuration with services [default: embedded tiers in a process of their own].
    #[arg(long, value_name = "FILE", requires = "service", requires = "revive")]
    pub config: Option<PathBuf>,
    /// The service of a tier, by its PID file.
    #[arg(long, value_name = "TIER=FILE", value_parser = service)]
    pub service: Vec<(Tier, PathBuf)>,
    /// A command that starts the killed service again, such as: scripts/services start redis
    #[arg(long, value_name = "COMMAND")]
    pub revive: Option<String>,
}

fn service(text: &str) -> Result<(Tier, PathBuf), String> {
    let (name, file) = text.split_once('=').ok_or("write it like kv=redis.pid")?;
    let tier = Tier::named(name);
    Ok((tier.ok_or_else(|| format!("there is no tier '{name}'"))?, file.into()))
}

/// The services to use.
#[derive(Debug, Args)]
pub struct ServiceUrls {
    /// A configuration with tiers and the source `shop.orders`, whose table must not exist yet.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// The source with a user who may create the table and change its rows: mysql://root@127.0.0.1:3306/shop
    #[arg(long, value_name = "URL")]
    pub writer: String,
    /// A service's process, whose CPU time and memory are shown, too.
    #[arg(long, value_name = "NAME=PID", value_parser = beside)]
    pub beside: Vec<(String, u32)>,
    /// How long throughput is measured.
    #[arg(long, default_value_t = 300)]
    pub seconds: u64,
    /// Changes per second while latency is measured.
    #[arg(long, default_value_t = 10_000)]
    pub rate: u64,
    /// Commits whose latency is measured, one after another.
    #[arg(long, default_value_t = 500)]
    pub probes: u32,
}

fn beside(text: &str) -> Result<(String, u32), String> {
    let (name, pid) = text.split_once('=').ok_or("write it like mariadb=4711")?;
    Ok((name.to_owned(), pid.parse().map_err(|_| format!("'{pid}' is not a process id"))?))
}

impl Bench {
    /// Replaces this process, so that signals and the exit code need no forwarding.
    pub(super) fn run() -> Outcome {
        let server = std::env::current_exe()
            .map_err(|error| CommandFailure::failed(format!("cannot find this program's file: {error}")))?;
        let program = server.with_file_name("holdfast-bench");
        let error = Command::new(&program).args(std::env::args_os().skip(2)).env(SERVER_VARIABLE, &server).exec();
        Err(CommandFailure::failed(format!(
            "cannot run {}: {error}. It comes with every package, and `cargo build --release` builds it; put it beside this program",
            program.display()
        )))
    }
}
