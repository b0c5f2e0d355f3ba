//! Who may do what: tokens and their scopes, the login, and the sites that may send requests.
//!
//! Invariant: a request gets no more than its token grants.

pub mod auth_http;
pub mod clients;
pub mod login_http;
pub mod other_sites;
pub mod read_lists;
pub mod scopes;
pub mod signed_tokens;
mod token_stream_http;
pub mod tokens;
