//! What operators see of a source's tables, and their orders to verify or read them.
//!
//! Invariant: an order that cannot be carried out is refused with the reason, not noted.

use std::collections::BTreeMap;

use holdfast_model::report::RowsWithoutOwner;
use holdfast_model::table_history::day_text;
use holdfast_rpc::source_table::{SourceTableState, TableActivity};
use holdfast_rpc::sources_service::{SourceCall, SourceCallError, SourceReply, SourceTableStates};

use super::known_tables::{KnownTable, ReadingProgress};
use super::parts_service::{CaptureParts, CaptureReport};
use crate::rows::captured_table::CapturedTable;

/// A difference is reported for so long, so that its incident opens and reaches the webhook.
const REPORTED_MS: i64 = 60_000;

pub fn call(parts: &CaptureParts, report: &CaptureReport, call: &SourceCall) -> SourceReply {
    if *call == SourceCall::HiddenLag {
        let unknown = || SourceCallError::Unavailable(format!("{} has not looked at its server yet", report.source));
        if !report.is_lag_hidden.ok_or_else(unknown)? {
            return Ok(SourceTableStates::default());
        }
    }
    if let SourceCall::Verify(table) | SourceCall::Reread(table) = call {
        let verifies = matches!(call, SourceCall::Verify(_));
        for captured in ordered(parts, table.as_deref(), verifies).map_err(SourceCallError::Refused)? {
            parts.known.change(&captured.table.name, |table| match verifies {
                true => {
                    table.wants_verification = true;
                    table.verification_ordered_ms = parts.clock.now_ms();
                }
                false => {
                    table.wants_reading = Some("an operator has ordered it".into());
                    table.is_reading_ordered = true;
                }
            });
        }
    }
    Ok(SourceTableStates(parts.tables.iter().map(|captured| state(parts, report, captured)).collect()))
}

fn ordered<'a>(parts: &'a CaptureParts, table: Option<&str>, verifies: bool) -> Result<Vec<&'a CapturedTable>, String> {
    let source = &parts.source.name;
    let is_topic = parts.source.kafka.is_some();
    if is_topic && verifies {
        return Err(format!("{source} reads topics, so there is no database to compare its tables with"));
    }
    if !is_topic && !parts.source.snapshot {
        return Err(format!(
            "{source} has snapshot = false: its tables have rows that never counted, so they cannot be compared"
        ));
    }
    let meant: Vec<_> = parts.tables.iter().filter(|it| table.is_none_or(|table| it.table.is_named(table))).collect();
    if meant.is_empty() {
        let names: Vec<&str> = parts.tables.iter().map(|captured| &*captured.table.present_name).collect();
        return Err(format!("{source} captures no such [[table]]; it has {}", names.join(", ")));
    }
    Ok(meant)
}

fn state(parts: &CaptureParts, report: &CaptureReport, captured: &CapturedTable) -> SourceTableState {
    let KnownTable {
        reading,
        trouble,
        reading_failure,
        tenant_trouble,
        gap,
        stopped_connector,
        wants_reading,
        wants_verification,
        is_verifying,
        verification,
        ..
    } = parts.known.get(&captured.table.name);
    let reading = reading.unwrap_or_default();
    let reason = trouble.or(reading_failure).or(tenant_trouble).or_else(|| report.reason.clone());
    let activity = match () {
        () if reason.is_some() => TableActivity::Stopped,
        () if wants_reading.is_some() => TableActivity::Waiting,
        () if reading.rules.is_none() => TableActivity::Reading,
        () if wants_verification || is_verifying => TableActivity::Verifying,
        () => TableActivity::Following,
    };
    let (table, captured_from) = (captured.table.present_name.to_string(), reading.captured_from.map(day_text));
    SourceTableState {
        table,
        activity,
        reason: reason.or(gap).or(stopped_connector),
        agreed_ms: reading.agreed_ms,
        verification,
        captured_from,
    }
}

pub fn rows_without_owner(parts: &CaptureParts) -> RowsWithoutOwner {
    let counts = parts.known.each(|table| table.rows_without_owner.filter(|_| table.trouble.is_none()));
    let named =
        |captured: &CapturedTable| Some((captured.table.present_name.to_string(), *counts.get(&*captured.table.name)?));
    parts.tables.iter().filter_map(named).collect()
}

pub fn readings(parts: &CaptureParts) -> BTreeMap<String, ReadingProgress> {
    let all = parts.known.each(|table| table.is_being_read().then(|| table.progress.unwrap_or_default()));
    let named =
        |captured: &CapturedTable| Some((captured.table.present_name.to_string(), *all.get(&*captured.table.name)?));
    parts.tables.iter().filter_map(named).collect()
}

pub fn parked(parts: &CaptureParts) -> Option<String> {
    let parked = parts.known.each(|table| table.trouble.clone());
    let failing = parts.known.each(|table| table.reading_failure.clone());
    let tenants = parts.known.each(|table| table.tenant_trouble.clone());
    let mut said = Vec::from_iter(parked.iter().map(|(table, why)| format!("'{table}' is not captured: {why}")));
    said.extend(failing.iter().map(|(table, why)| format!("the reading of '{table}' is retried: {why}")));
    said.extend(tenants.iter().map(|(table, why)| format!("'{table}' goes on without some tenants: {why}")));
    (!said.is_empty()).then(|| format!("{}. The other tables continue", said.join("; ")))
}

pub fn differed(parts: &CaptureParts) -> Option<String> {
    let since_ms = parts.clock.now_ms() - REPORTED_MS;
    let found = parts.known.each(|table| table.difference.clone().filter(|(found_ms, _)| *found_ms > since_ms));
    let said: Vec<String> = found.iter().map(|(table, (_, what))| format!("'{table}' {what}")).collect();
    (!said.is_empty()).then(|| said.join("; "))
}
