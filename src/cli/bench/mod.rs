//! `holdfast bench NAME`: takes the measurements in docs/performance.md.
//!
//! Invariant: every figure in docs/performance.md is printed by one of these commands, or by a script that runs them.

mod answers;
mod bypass;
mod capture;
mod ceiling;
mod client;
mod cluster;
mod cold;
mod detect;
mod direct;
mod engine;
mod failover;
mod fleet;
mod hours;
mod http;
mod join;
mod machine;
mod merchants;
mod mysql;
mod orders;
mod pipeline;
mod placement;
mod platform;
mod process;
mod scale;
mod shop;
mod stages;
mod stats;
mod tenants;
mod traffic;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, Subcommand};

use super::Outcome;
use super::failure::CommandFailure;

/// Measure this machine.
#[derive(Debug, Args)]
pub struct Bench {
    #[command(subcommand)]
    name: Name,
}

#[derive(Debug, Subcommand)]
enum Name {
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
        #[arg(long, default_value_t = cold::DAYS, value_parser = clap::value_parser!(u32).range(1..=i64::from(cold::DAYS)))]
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
        kinds: Vec<failover::FailureKind>,
        /// Keep the processes' logs in this folder, with a list of all failures and how long each took.
        #[arg(long, value_name = "FOLDER")]
        logs: Option<PathBuf>,
    },
    /// How soon every node notices that a tier was killed or hangs, and that it is back.
    Detect(detect::ServiceFaults),
    /// How old answers get when slaves' memory begins to stand in for kv, when a slave fails or joins then, and when kv
    /// is back.
    Bypass {
        #[arg(long, default_value_t = 5)]
        rounds: u32,
        /// Rows counted before, whose state standbys have to take over.
        #[arg(long, default_value_t = 1_000_000)]
        rows: u64,
    },
    /// From commits in a MariaDB to answers, on real services; `scripts/bench-on-services` starts them.
    Platform(platform::ServiceUrls),
    /// The direct path to kv while mq refuses all rows, with five times as many rows as it accepts.
    Direct {
        /// Rows per second that the direct path accepts.
        #[arg(long, default_value_t = 20_000)]
        rate: u64,
        #[arg(long, default_value_t = 30)]
        seconds: u64,
    },
    /// Memory of the store that stands in for kv, with as many batches as it can hold, and with ten times as many.
    Hours,
    /// Resident memory after one and two days of the same load.
    Memory {
        #[arg(long, default_value_t = 5_000_000)]
        rows: u64,
    },
}

impl Bench {
    pub fn run(self) -> Outcome {
        actix_web::rt::System::new()
            .block_on(self.measure())
            .map_err(|error| CommandFailure::failed(format!("{error:#}")))
    }

    async fn measure(self) -> Result<()> {
        match self.name {
            Name::Pipeline { rows, runs, without_key } => pipeline::pipeline(rows, runs, without_key).await,
            Name::Stages { rows, runs, config } => stages::stages(rows, runs, config).await,
            Name::Capture { rows, runs } => capture::capture(rows, runs).await,
            Name::Engine { runs } => engine::engine(runs).await,
            Name::Merchants { runs } => merchants::merchants(runs).await,
            Name::Http { rounds } => http::http(rounds).await,
            Name::Mysql { rounds } => mysql::mysql(rounds).await,
            Name::Tenants { rounds } => tenants::tenants(rounds).await,
            Name::Answers { rounds, config } => answers::answers_without(rounds, config).await,
            Name::Cold { days, config, duckdb } => cold::cold(days, config, &duckdb).await,
            Name::Placement { runs } => {
                placement::placement(runs.max(1)).await;
                Ok(())
            }
            Name::Scale { rows, runs } => {
                println!("{}", machine::describe());
                scale::second_slave(rows, runs.max(1)).await?;
                scale::eight_slaves_heavily(rows, runs.max(1)).await?;
                scale::eight_slaves(rows, runs.max(1)).await?;
                join::join(rows, runs.max(1)).await
            }
            Name::Failover { kills, rows, settle, pause, kinds, logs } => {
                failover::failover(
                    (kills, Duration::from_secs(pause)),
                    (rows, Duration::from_secs(settle)),
                    kinds,
                    logs,
                )
                .await
            }
            Name::Detect(faults) => detect::detect(faults).await,
            Name::Bypass { rounds, rows } => bypass::bypass(rounds, rows).await,
            Name::Platform(services) => platform::platform(services).await,
            Name::Direct { rate, seconds } => direct::direct(rate.max(1), seconds.max(1)).await,
            Name::Hours => hours::hours().await,
            Name::Memory { rows } => pipeline::memory(rows).await,
        }
    }
}
