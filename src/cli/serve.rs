//! Runs a node until a signal stops it.
//!
//! Invariant: the first signal stops the node cleanly, the second one at once. A process that hangs ends on the first.
//! SIGHUP never ends it.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use holdfast_config::Loaded;
use holdfast_node::{NodeError, NodeIdentity, RunningNode};
use holdfast_runtime::audit_service::{AUDIT_TARGET, AuditEntry};
use holdfast_runtime::{clock, watchdog_service};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::{error, info, warn};

use super::Outcome;
use super::failure::{CommandFailure, Exit};

/// A node that is not ready after this time says why.
const PATIENCE: Duration = Duration::from_secs(5);

/// So many steps of a stop may take `stop_timeout` each.
const STOP_STEPS: u32 = 4;

/// Reads the configuration again.
type Load<'a> = &'a dyn Fn() -> Result<Loaded, CommandFailure>;

/// Calls `ready` once the node is ready, with the seconds that it took.
pub fn run(
    loaded: (Loaded, Load<'_>),
    identity: NodeIdentity,
    data: &Path,
    ready: impl FnOnce(&RunningNode, f64) -> Outcome,
) -> Outcome {
    actix_web::rt::System::new().block_on(serve(loaded, identity, data, ready))
}

async fn serve(
    (loaded, load): (Loaded, Load<'_>),
    identity: NodeIdentity,
    data: &Path,
    ready: impl FnOnce(&RunningNode, f64) -> Outcome,
) -> Outcome {
    let cannot = |error| CommandFailure::failed(format!("cannot listen for signals: {error}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(cannot)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(cannot)?;
    let mut hangup = signal(SignalKind::hangup()).map_err(cannot)?;
    let first = without_credentials(&loaded);
    let settings = &loaded.config.node;
    let longest_stop = settings.stop_timeout.duration() * STOP_STEPS + loaded.config.http.shutdown_timeout.duration();
    watchdog_service::start(settings.hang_timeout.duration(), longest_stop).map_err(cannot)?;
    actix_web::rt::spawn(watchdog_service::watch_thread("the main thread".to_owned()));
    let started = clock::instant();
    let name = identity.name.clone();
    let node = RunningNode::start(loaded, identity, data).await.map_err(failure)?;
    tokio::select! {
        () = node.ready() => {
            ready(&node, started.elapsed().as_secs_f64())?;
            node.changes().iter().for_each(|change| eprintln!("note: {change}"));
            node.waits_for().iter().for_each(|reason| eprintln!("note: {reason}"));
        }
        () = say_why_not_ready(&node) => {}
        () = reload_on(&mut hangup, &node, load, &first) => {}
        reason = node.refused() => return Err(CommandFailure::new(Exit::InvalidConfig, reason)),
        () = node.master_failed() => return Err(master_failed()),
        () = node.ahead_of_clock() => return Err(restart(node).await),
        code = either(&mut terminate, &mut interrupt) => return end(node, code).await,
    }
    tokio::select! {
        code = either(&mut terminate, &mut interrupt) => end(node, code).await,
        reason = node.refused() => Err(CommandFailure::new(Exit::InvalidConfig, reason)),
        () = reload_on(&mut hangup, &node, load, &first) => unreachable!("it never resolves"),
        () = node.ahead_of_clock() => Err(restart(node).await),
        () = node.displaced() => {
            let reason = format!("another process joined the cluster as '{name}'; every node needs a name of its own");
            Err(CommandFailure::failed(reason))
        }
        () = node.master_failed() => {
            // Stops the whole node, so that other nodes take over its tasks at once.
            node.stop().await;
            Err(master_failed())
        }
    }
}

/// Never resolves.
async fn reload_on(hangup: &mut Signal, node: &RunningNode, load: Load<'_>, first: &toml::Table) {
    while hangup.recv().await.is_some() {
        let mut entry = AuditEntry::begin("SIGHUP", None, "reload");
        let reloaded = load().and_then(|loaded| node.reload(&loaded).map(|()| loaded).map_err(failure));
        match &reloaded {
            Ok(loaded) => {
                let names: Vec<&str> = loaded.config.http.tokens.iter().map(|token| token.name.as_str()).collect();
                entry.describe(&format!("{} tokens: {}", names.len(), names.join(", ")));
                entry.done();
            }
            Err(_) => entry.failed("nothing has changed"),
        }
        match reloaded.map(|loaded| without_credentials(&loaded)) {
            Err(failure) => {
                error!(reason = failure.message, "cannot reload; the tokens, keys and certificates in use stay")
            }
            Ok(now) => {
                info!("reloaded tokens, keys and certificates");
                let changed: Vec<&str> =
                    now.keys().filter(|it| now.get(*it) != first.get(*it)).map(String::as_str).collect();
                if !changed.is_empty() {
                    let way_out =
                        "tables and metrics change with `holdfast definitions apply`, all else with a restart";
                    warn!(
                        sections = changed.join(", "),
                        "other changes of the configuration are not reloaded: {way_out}"
                    );
                }
            }
        }
    }
    std::future::pending().await
}

/// What a reload does not change.
fn without_credentials(loaded: &Loaded) -> toml::Table {
    let mut all = toml::Table::try_from(&loaded.config).unwrap_or_default();
    for (section, keys) in
        [("http", &["tokens", "roles", "jwt", "tls", "cors_origins", "trusted_proxies"][..]), ("net", &["tls"])]
    {
        if let Some(section) = all.get_mut(section).and_then(toml::Value::as_table_mut) {
            section.retain(|key, _| !keys.contains(&key));
        }
    }
    all
}

/// Says why the node waits, once for each reason. Never resolves.
async fn say_why_not_ready(node: &RunningNode) {
    let mut said = None;
    loop {
        tokio::time::sleep(PATIENCE).await;
        let reason = node.waits_for();
        if let Some(reason) = reason.as_ref().filter(|_| reason != said) {
            eprintln!("not ready: {reason}");
        }
        said = reason.or(said);
    }
}

/// Under the same process id, so that it needs no supervisor. Returns only if that fails.
async fn restart(node: RunningNode) -> CommandFailure {
    warn!("this node started with a wrong clock, which is right now; restarting");
    node.stop().await;
    let (Ok(error) | Err(error)) = env::current_exe().map(|it| Command::new(it).args(env::args_os().skip(1)).exec());
    CommandFailure::failed(format!("cannot restart after the clock was corrected: {error}. Start the process again"))
}

fn master_failed() -> CommandFailure {
    CommandFailure::failed("the master in this process has failed; the log says why. Start the process again")
}

/// Stops the node cleanly. The watchdog hears a second signal.
async fn end(node: RunningNode, code: i32) -> Outcome {
    info!(code, "signal received, stopping; a second signal ends the process at once");
    node.stop().await;
    Ok(())
}

/// Waits for a signal, and returns its usual exit code.
async fn either(terminate: &mut Signal, interrupt: &mut Signal) -> i32 {
    tokio::select! {
        _ = terminate.recv() => 143,
        _ = interrupt.recv() => 130,
    }
}

fn failure(error: NodeError) -> CommandFailure {
    let exit = if error.is_config() { Exit::InvalidConfig } else { Exit::Failed };
    CommandFailure::new(exit, error.to_string())
}

/// `actix_http::h1` logs each malformed request as an error of ours.
const DEFAULT_LOG: &str = "info,actix_server=warn,actix_http::h1=off,holdfast_slave::serve::partition_actor=warn";

pub fn start_logs() {
    let wanted = std::env::var("HOLDFAST_LOG").ok().filter(|wanted| !wanted.is_empty());
    // Filters may name a role as a module, as in `holdfast::slave=debug`.
    start_logs_of(&wanted.as_deref().unwrap_or(DEFAULT_LOG).replace("holdfast::", "holdfast_"));
}

/// Logs go to stderr, with colours only on a terminal and without NO_COLOR. The audit log is left out only if `filter` names it.
pub fn start_logs_of(filter: &str) {
    use std::io::IsTerminal;
    use tracing_subscriber::EnvFilter;
    let wanted = format!("{AUDIT_TARGET}=info,{filter}");
    let colours = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(wanted))
        .with_writer(std::io::stderr)
        .with_ansi(colours)
        .init();
}
