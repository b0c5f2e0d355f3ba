//! `holdfast doctor`: connects to every tier and source of the configuration, and says what is wrong and what to do.
//!
//! Invariant: uses the same adapters as nodes. Creates only what a node's first start would create: Kafka's topic and
//! tables.

use clap::Args;
use futures::future::join_all;
use holdfast_capture::blocking_error::WorkError;
use holdfast_capture::capture_service::check_source;
use holdfast_capture::source_settings::{SourceSettings, captured_tables};
use holdfast_config::{Loaded, TierKind};
use holdfast_model::zone::ZoneDatabase;
use holdfast_node::external::{AdapterDeps, External, ExternalError, Externals};
use holdfast_runtime::clock::Clock;
use holdfast_tiers::replicas::Replicas;

use super::config::File;
use super::failure::{CommandFailure, Exit};
use super::table::{Align, render};
use super::{Outcome, output};

/// Connect to every tier and source of the configuration, and say what is wrong and what to do.
///
/// Creates what a first start would create: Kafka's topic, with the configured replication, and tables.
#[derive(Debug, Args)]
pub struct Doctor {
    #[command(flatten)]
    file: File,
}

/// The result for one tier or source.
struct Finding {
    name: String,
    kind: String,
    address: String,
    /// An error is what is wrong.
    state: Result<String, String>,
    /// What works, but should be changed.
    advice: Vec<String>,
}

impl Doctor {
    pub async fn run(self) -> Outcome {
        let loaded = self.file.load()?;
        let (tiers, sources) = futures::join!(tiers(&loaded), sources(&loaded));
        let findings: Vec<Finding> = tiers?.into_iter().chain(sources).chain([zone_rules()]).collect();
        show(&findings)?;
        match findings.iter().filter(|finding| finding.state.is_err()).count() {
            0 => Ok(()),
            _ => Err(CommandFailure::new(Exit::Failed, "")),
        }
    }
}

fn zone_rules() -> Finding {
    let ZoneDatabase { version, origin, .. } = ZoneDatabase::in_use();
    let (name, kind) = ("time zones".to_owned(), "tzdata".to_owned());
    Finding { name, kind, address: origin.clone(), state: Ok(format!("ok: {version}")), advice: Vec::new() }
}

async fn tiers(loaded: &Loaded) -> Result<Vec<Finding>, CommandFailure> {
    let Loaded { config, catalog, folder } = loaded;
    let deps = AdapterDeps { config, catalog, secrets: folder, clock: &Clock::System };
    let wrong = |error: ExternalError| {
        let exit = if error.is_config() { Exit::InvalidConfig } else { Exit::Failed };
        CommandFailure::new(exit, error.to_string())
    };
    let services = Externals::open(&deps).map_err(wrong)?;
    let found =
        join_all(services.all.iter().map(|service| async move { (service, examine_service(service).await) })).await;
    let mut findings = Vec::new();
    for (tier, kind) in config.tiers.kinds() {
        let finding = |address: &str, state, advice| Finding {
            name: format!("tier {tier}"),
            kind: kind.name().to_owned(),
            address: address.to_owned(),
            state,
            advice,
        };
        if kind == TierKind::Embedded {
            findings.push(finding("the node with the role store", Ok("needs no service".to_owned()), vec![]));
        }
        for (service, checked) in found.iter().filter(|(service, _)| service.tier.name() == tier) {
            findings.push(match checked {
                Ok(advice) => finding(&service.address, Ok("ok".to_owned()), advice.clone()),
                Err(error) => finding(&service.address, Err(error.to_string()), vec![]),
            });
        }
    }
    if let Some((documents, address)) = &services.documents {
        let (state, advice) = match documents.examine().await {
            Ok(advice) => (Ok("ok".to_owned()), advice),
            Err(error) => (Err(error.to_string()), vec![]),
        };
        let (name, kind) = ("documents".to_owned(), TierKind::Elasticsearch.name().to_owned());
        findings.push(Finding { name, kind, address: address.clone(), state, advice });
    }
    Ok(findings)
}

/// Gives advice.
async fn examine_service(service: &External) -> Result<Vec<String>, ExternalError> {
    let mut advice = service.check().await?;
    if let Some(Replicas::Hidden(reason)) = service.replicas().await {
        advice.push(format!("the status cannot count its replicas: {reason}"));
    }
    Ok(advice)
}

async fn sources(loaded: &Loaded) -> Vec<Finding> {
    let examined = loaded.config.sources.iter().map(|source| async move {
        let (name, address) = (format!("source {}", source.name), source.url.clone());
        let (state, advice) = match examine_source(loaded, source).await {
            Ok((server, advice)) => (Ok(format!("ok: {server}")), advice),
            Err(wrong) => (Err(wrong), vec![]),
        };
        Finding { name, kind: source.kind.name().to_owned(), address, state, advice }
    });
    join_all(examined).await
}

async fn examine_source(loaded: &Loaded, source: &SourceSettings) -> Result<(String, Vec<String>), String> {
    let password = source.password.as_ref().map(|password| password.reveal(&loaded.folder)).transpose();
    let password = password.map_err(|error| format!("password: {error}"))?;
    let tables = captured_tables(source, &loaded.catalog).map_err(|(key, reason)| format!("{key}: {reason}"))?;
    let source = source.clone().in_folder(&loaded.folder);
    match check_source(&source, password.as_deref(), &tables, &loaded.config.capture).await {
        Ok(found) => Ok(found),
        Err(
            WorkError::Failed(reason)
            | WorkError::DiskFailed(reason)
            | WorkError::TierFailed { reason, .. }
            | WorkError::ServerIdConflict(reason),
        ) => Err(format!("{reason}; check the source's url, and whether the server is running")),
        Err(WorkError::Blocked(stop) | WorkError::TruncatedLog(stop)) => Err(stop.to_string()),
        Err(WorkError::Fenced) => Err("another node captures it".to_owned()),
    }
}

fn show(findings: &[Finding]) -> Outcome {
    let headings = ["what", "kind", "where", "state"].map(|heading| (heading.to_owned(), Align::Left));
    let row = |finding: &Finding| {
        let state = finding.state.clone().unwrap_or_else(|_| "WRONG".to_owned());
        vec![finding.name.clone(), finding.kind.clone(), finding.address.clone(), state]
    };
    let mut text = render(&headings, &findings.iter().map(row).collect::<Vec<_>>());
    for Finding { name, state, advice, .. } in findings {
        for finding in state.as_ref().err().into_iter().chain(advice) {
            text.push_str(&format!("\n{name}: {finding}\n"));
        }
    }
    output::print(text)
}
