//! cli: the command line. One file per command: reads the arguments, calls the library, prints the result.
//!
//! Invariant: results go to stdout, everything else to stderr. The exit code tells the kind of failure.

mod alerts;
mod backup;
mod backup_store;
pub mod bench;
mod client;
mod completions;
mod config;
mod confirm_rows;
mod cut;
mod declare_lost;
mod definitions;
mod delete_key;
mod demo;
mod demo_details;
mod demo_history;
mod doctor;
mod doubts;
mod failure;
mod figures;
mod first_rows;
mod ingest;
mod ingest_as_of;
mod ingest_check;
mod ingest_file;
mod ingest_journal;
mod ingest_outcome;
mod ingest_progress;
mod ingest_rejects;
mod ingest_requests;
mod ingest_source;
mod ingest_totals;
mod ingest_wait;
mod init;
mod measure;
mod node;
mod operate;
mod output;
mod queries;
mod queries_ahead;
mod query;
mod restore;
mod restore_copy;
mod restore_gap;
mod serve;
mod shop;
mod status;
mod status_table;
mod table;
mod token;
mod up;
mod verify;
mod why;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use failure::CommandFailure;

/// Turns row changes into per-merchant metrics within a second. Every answer states its quality.
#[derive(Debug, Parser)]
#[command(name = "holdfast", version, max_term_width = 100, after_help = EXIT_CODES)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

const EXIT_CODES: &str = "Exit codes: 0 ok, 1 failure, 2 usage, 3 invalid config, 4 unreachable, \
    5 refused (token, limit, required quality), 10 unhealthy (status, verify), 130 interrupted\n\
    (up, node: 0 after a clean stop).\n\
    Logs: HOLDFAST_LOG=info|debug|warn|…, on stderr.";

#[derive(Debug, Subcommand)]
enum Command {
    Init(init::Init),
    Up(up::Up),
    Node(node::NodeArgs),
    Ingest(ingest::Ingest),
    Query(query::QueryArgs),
    Queries(queries::QueriesArgs),
    Alerts(alerts::AlertsArgs),
    Measure(measure::MeasureArgs),
    Why(why::WhyArgs),
    Token(token::TokenArgs),
    Status(status::Status),
    Doubts(doubts::DoubtsArgs),
    Tier(operate::TierArgs),
    Drill(operate::Drill),
    NodeDrain(operate::NodeDrain),
    NodeForget(operate::NodeForget),
    DeclareLost(declare_lost::DeclareLostArgs),
    DeleteKey(delete_key::DeleteKeyArgs),
    #[command(subcommand)]
    Definitions(definitions::DefinitionsArgs),
    Backup(backup::BackupArgs),
    Restore(restore::RestoreArgs),
    ConfirmRows(confirm_rows::ConfirmRowsArgs),
    Source(operate::SourceArgs),
    Verify(verify::VerifyArgs),
    Prove(init::prove::ProveArgs),
    Master(operate::MasterArgs),
    #[command(subcommand)]
    Config(config::ConfigArgs),
    Doctor(doctor::Doctor),
    Bench(bench::Bench),
    Completions(completions::Completions),
}

/// Runs the command in this process's arguments. `build`: the program's version and commit.
pub fn run(build: &'static str) -> ExitCode {
    if let Some(code) = ingest_source::trial::FileTrial::run_if_asked() {
        return code;
    }
    holdfast_model::zone::ZoneDatabase::take_from(holdfast_config::zone_files::newest);
    let matches = Arguments::command().version(build).get_matches();
    let arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let outcome = match arguments.command {
        Command::Init(init) => client::block_on(init.run()),
        Command::Up(up) => up.run(build),
        Command::Node(node) => node.run(build),
        Command::Ingest(ingest) => client::block_on(ingest.run()),
        Command::Query(query) => client::block_on(query.run()),
        Command::Queries(queries) => client::block_on(queries.run()),
        Command::Alerts(alerts) => client::block_on(alerts.run()),
        Command::Measure(measure) => client::block_on(measure.run()),
        Command::Why(why) => client::block_on(why.run()),
        Command::Token(token) => token.run(),
        Command::Status(status) => client::block_on(status.run()),
        Command::Doubts(doubts) => doubts.run(),
        Command::Tier(tier) => client::block_on(tier.run()),
        Command::Drill(drill) => client::block_on(drill.run()),
        Command::NodeDrain(drain) => client::block_on(drain.run()),
        Command::DeclareLost(declare) => client::block_on(declare.run()),
        Command::NodeForget(forget) => client::block_on(forget.run()),
        Command::Definitions(definitions) => client::block_on(definitions.run()),
        Command::DeleteKey(delete) => client::block_on(delete.run()),
        Command::Backup(backup) => client::block_on(backup.run()),
        Command::Restore(restore) => client::block_on(restore.run()),
        Command::ConfirmRows(confirm) => client::block_on(confirm.run()),
        Command::Master(master) => client::block_on(master.run()),
        Command::Source(source) => client::block_on(source.run()),
        Command::Verify(verify) => client::block_on(verify.run()),
        Command::Prove(prove) => client::block_on(prove.run()),
        Command::Config(config) => config.run(),
        Command::Doctor(doctor) => client::block_on(doctor.run()),
        Command::Bench(_) => bench::Bench::run(),
        Command::Completions(completions) => completions.run(),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            failure.show();
            failure.exit.into()
        }
    }
}

/// The result of a command.
type Outcome = Result<(), CommandFailure>;
