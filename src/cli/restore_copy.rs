//! Keeps a restored cluster from acting in the place of the one whose backup it is. Pure.
//!
//! Invariant: a copy has no webhook of the backup's, and reads no database under the original's name.

use holdfast_capture::source_settings::{SourceKind, SourceSettings};
use holdfast_config::Config;
use holdfast_model::cluster_record::ClusterRecord;
use holdfast_model::definition_set::DefinitionSet;

use super::failure::{CommandFailure, Exit};

/// Takes the webhooks out of a copy's alerts. Gives lines that say what the restored cluster will call.
pub fn separate(record: &mut ClusterRecord, config: &Config, is_copy: bool) -> Result<String, CommandFailure> {
    let known = record.decisions.definitions.as_mut();
    let definitions = known.as_ref().map(|known| serde_json::from_str::<DefinitionSet>(&known.text)).transpose();
    let definitions = definitions.map_err(|error| CommandFailure::failed(error.to_string()))?;
    let calling = definitions.iter().flat_map(|it| &it.alerts).filter(|alert| alert.webhook.is_some());
    let names = calling.map(|alert| format!("'{}'", alert.name.escape_debug())).collect::<Vec<_>>().join(", ");
    if !is_copy {
        let note =
            format!("the backup's alerts {names} will call their webhooks; for staging, restore with --copy instead\n");
        return Ok(if names.is_empty() { String::new() } else { note });
    }
    let edits = needed_edits(&record.name, config);
    if !edits.is_empty() {
        let message =
            format!("a copy must not act as the original; change its configuration:\n  {}", edits.join("\n  "));
        return Err(CommandFailure::new(Exit::InvalidConfig, message));
    }
    let Some((known, mut definitions)) = known.zip(definitions).filter(|_| !names.is_empty()) else {
        return Ok(String::new());
    };
    definitions.alerts.iter_mut().for_each(|alert| alert.webhook = None);
    (known.text, known.fingerprint) = (definitions.to_json().into(), definitions.fingerprint());
    Ok(format!("the alerts {names} are only shown: their webhooks are removed\n"))
}

/// The file is usually a copy of the original's, which is not known here.
fn needed_edits(original: &str, config: &Config) -> Vec<String> {
    let name = &config.cluster.name;
    if name == original {
        return vec![format!("[cluster] name: choose another than '{name}'")];
    }
    let calling = config.alert_rules.iter().filter(|alert| alert.webhook.is_some());
    let alerts = calling.map(|alert| format!("[[alert]] '{}': remove webhook", alert.name));
    let incidents = (!config.alerts.webhook.is_empty()).then(|| "[alerts]: remove webhook".to_owned());
    let sources = config.sources.iter().filter_map(|source| {
        // As if the source had the cluster's name, too.
        let own =
            SourceSettings { name: format!("{name}_{}", source.name), slot: None, server_id: None, ..source.clone() };
        let line = match source.kind {
            SourceKind::Postgres if source.slot() != own.slot() => format!("slot = \"{}\"", own.slot()),
            SourceKind::Mysql if source.server_id() != own.server_id() => format!("server_id = {}", own.server_id()),
            _ => return None,
        };
        Some(format!("[[source]] '{}': set {line}", source.name))
    });
    alerts.chain(incidents).chain(sources).collect()
}
