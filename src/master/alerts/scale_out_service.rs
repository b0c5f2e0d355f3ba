//! Runs the operator's command that starts more slaves when kv fails, once for each incident.
//!
//! Invariant: one command runs at a time, and not longer than its timeout. The master does not wait for it.

use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use holdfast_model::incident::{Incident, IncidentKind};
use holdfast_model::mode::Tier;
use holdfast_model::units::Millis;
use holdfast_runtime::clock::instant;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tracing::{info, warn};

use crate::catalog::ClusterCatalog;

const POLL: Duration = Duration::from_millis(100);

/// `[tiers.kv] scale_out`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScaleOutSettings {
    /// The program and its arguments; empty: none.
    pub command: Vec<String>,
    /// How many times as many slaves there should be.
    pub factor: u32,
    /// After this time the command is killed.
    pub timeout: Millis,
}

pub struct ScaleOut {
    settings: ScaleOutSettings,
    permit: Arc<Semaphore>,
}

impl ScaleOut {
    pub fn new(settings: ScaleOutSettings) -> Self {
        Self { settings, permit: Arc::new(Semaphore::new(1)) }
    }

    /// To be called by the active master for every incident that opens or closes.
    pub fn notify(&self, incident: &Incident, catalog: &ClusterCatalog) {
        let is_it = incident.kind == IncidentKind::TierDegraded && incident.subject == Tier::Kv.name();
        let ScaleOutSettings { command, factor, timeout } = &self.settings;
        let Some((program, arguments)) = command.split_first() else { return };
        if !is_it || incident.closed_ms.is_some() {
            return;
        }
        let Ok(permit) = self.permit.clone().try_acquire_owned() else {
            return warn!("not starting more slaves: the command of an earlier incident still runs");
        };
        let slaves = catalog.slaves().count();
        let wanted = slaves * *factor as usize;
        let started = Command::new(program)
            .args(arguments)
            .env("HOLDFAST_SLAVES", slaves.to_string())
            .env("HOLDFAST_SLAVES_WANTED", wanted.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn();
        match started {
            Err(error) => warn!(program, %error, "cannot run the command that starts more slaves; start them by hand"),
            Ok(child) => {
                info!(program, slaves, wanted, "running the command that starts more slaves");
                let timeout = timeout.duration();
                tokio::spawn(async move {
                    match wait(child, timeout).await {
                        Some(status) if status.success() => {}
                        outcome => warn!(?outcome, "the command that starts more slaves failed, or took too long"),
                    }
                    drop(permit);
                });
            }
        }
    }
}

/// `None`: it took too long, and was killed.
async fn wait(mut child: Child, limit: Duration) -> Option<ExitStatus> {
    let started = instant();
    while started.elapsed() < limit {
        if let Ok(Some(status)) = child.try_wait() {
            return Some(status);
        }
        tokio::time::sleep(POLL).await;
    }
    // Fails if the command has just ended.
    let _ = child.kill();
    let _ = child.wait();
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incident(subject: &str, closed_ms: Option<i64>) -> Incident {
        let text = "it is away".to_owned();
        Incident { id: 1, kind: IncidentKind::TierDegraded, subject: subject.into(), text, opened_ms: 1, closed_ms }
    }

    #[tokio::test]
    async fn the_command_runs_once_when_kv_goes_away_and_hears_how_many_slaves_are_wanted() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("asked");
        let script = format!("echo \"$HOLDFAST_SLAVES $HOLDFAST_SLAVES_WANTED\" >> {}", file.display());
        let command = ["sh", "-c", &script].map(str::to_owned).to_vec();
        let scale_out = ScaleOut::new(ScaleOutSettings { command, factor: 2, timeout: Millis(10_000) });
        let catalog = ClusterCatalog::default();
        for incident in [incident("hot", None), incident("kv", None), incident("kv", Some(2))] {
            scale_out.notify(&incident, &catalog);
        }
        while scale_out.permit.available_permits() == 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(std::fs::read_to_string(file).expect("it ran"), "0 0\n");
    }

    #[tokio::test]
    async fn i6_a_command_that_does_not_end_is_killed() {
        let child = Command::new("sleep").arg("60").spawn().expect("there is a sleep");
        assert_eq!(wait(child, Duration::from_millis(150)).await, None);
    }
}
