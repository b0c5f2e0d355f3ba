//! The audit log: who has changed what, and who was refused. Its lines are in the ordinary log, with the target `audit`.
//!
//! Invariant: an entry gives exactly one line, also if its work is given up. Every text is quoted, escaped and cut, so that no caller can
//! forge a line or a field.

use std::net::IpAddr;

use tracing::{info, warn};

use super::log_limit_service::LogLimit;

pub const AUDIT_TARGET: &str = "audit";

const NAME_CHARACTERS: usize = 200;
const DETAIL_CHARACTERS: usize = 2_000;

/// A change that has begun. Its line is written when it is dropped.
pub struct AuditEntry {
    who: String,
    address: Option<IpAddr>,
    action: String,
    detail: Option<String>,
    outcome: String,
}

impl AuditEntry {
    pub fn begin(who: &str, address: Option<IpAddr>, action: &str) -> Self {
        let who = cut(who, NAME_CHARACTERS);
        let action = cut(action, DETAIL_CHARACTERS);
        Self { who, address, action, detail: None, outcome: "unknown: it was interrupted".into() }
    }

    /// What the action alone does not say. Never a secret.
    pub fn describe(&mut self, detail: &str) {
        self.detail = Some(cut(detail, DETAIL_CHARACTERS));
    }

    pub fn done(mut self) {
        self.outcome = "done".into();
    }

    pub fn failed(mut self, reason: &str) {
        self.outcome = format!("failed: {}", cut(reason, DETAIL_CHARACTERS));
    }

    /// It may have been carried out.
    pub fn unconfirmed(mut self, reason: &str) {
        self.outcome = format!("unknown: {}", cut(reason, DETAIL_CHARACTERS));
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        let Self { who, address, action, detail, outcome } = &*self;
        info!(target: AUDIT_TARGET, who, address = address.map(display), action, detail, outcome, "change");
    }
}

/// A login or a request that was refused for its token. It never has the token itself.
pub struct RefusedAccess<'a> {
    /// Known only if the token is valid.
    pub who: Option<&'a str>,
    pub address: Option<IpAddr>,
    pub action: &'a str,
    pub reason: &'a str,
}

/// One for all ports of a node.
pub struct RefusalLog(LogLimit);

impl Default for RefusalLog {
    fn default() -> Self {
        Self(LogLimit::new(|count| warn!(target: AUDIT_TARGET, count, "more refusals were left out")))
    }
}

impl RefusalLog {
    pub fn write(&self, RefusedAccess { who, address, action, reason }: RefusedAccess<'_>) {
        if self.0.admits() {
            let short = |text| cut(text, NAME_CHARACTERS);
            let who = who.map(short);
            let action = short(action);
            let reason = short(reason);
            warn!(target: AUDIT_TARGET, who, address = address.map(display), action, reason, "refused");
        }
    }
}

fn cut(text: &str, most: usize) -> String {
    match text.char_indices().nth(most) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
