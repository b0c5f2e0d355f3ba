//! admin: what people see and use of a cluster, and who may.
//!
//! | folder | job |
//! |---|---|
//! | [`access`] | tokens, the login, and the sites that may send requests |
//! | [`status`] | the operators' view: status page, probes, metrics |
//! | [`control`] | the operators' commands |
//! | [`dashboard`] | the merchants' dashboard, for embedding |
//! | [`explore`] | any metric or view as charts |
//! | [`shell`] | the look and the navigation of all pages |
//!
//! Invariant: no handler runs before `access` has checked its request.

pub mod access;
pub mod assets_http;
pub mod control;
pub mod dashboard;
pub mod explore;
pub mod format;
pub mod ports;
pub mod readiness;
pub mod shell;
pub mod status;
