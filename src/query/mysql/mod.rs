//! MySQL's protocol: the way in for BI tools and drivers.
//!
//! ```text
//! bytes ─▶ packet ─▶ login, then session ─▶ lexer ─▶ tree ─▶ translation ─▶ the query service ─▶ results ─▶ bytes
//!                                                     ╰─▶ set, show: answered by the session itself
//! ```
//!
//! Invariant: a query goes through the same service as over HTTP, with the same caller and limits. Only the two services do IO.

mod calls;
mod clauses;
mod connection_service;
mod doubtful_times;
mod error;
mod lexer;
pub mod login;
mod operators;
pub mod packet;
mod prepared;
mod reading;
mod results;
pub mod server_service;
mod session;
mod set;
pub mod settings;
mod show;
mod statement;
mod translation;
mod tree;
mod variables;

// A session can be driven without a socket.
pub use results::UnsentRows;
pub use session::{CommandContext, Effect, MysqlSession, QUERY, TranslationCache};
pub use variables::ConnectionFacts;

#[cfg(test)]
mod tests;
pub use translation::translated;
