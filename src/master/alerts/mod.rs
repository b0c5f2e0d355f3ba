//! Incidents and tier modes, and the notifications about them.
//!
//! Invariant: incidents open and close without an operator, once each.

pub mod alarms;
mod cold_warnings;
pub mod history;
pub mod no_master;
pub mod plain_incident;
pub mod scale_out_service;
pub mod tier_health;
pub mod webhook_service;
