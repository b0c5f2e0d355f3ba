//! The errors that keep a node from starting.
//!
//! Invariant: each error names the cause and the way out.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use holdfast_config::SecretError;
use holdfast_master::master_service::MasterError;
use holdfast_net::link::NetError;
use holdfast_tiers::TierError;
use thiserror::Error;

use super::data_dir::DataDirError;
use super::external::ExternalError;

#[derive(Debug, Error)]
pub enum NodeError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("cannot listen on {address}: {source}{}", advice(source, option))]
    Listen { address: SocketAddr, source: io::Error, option: &'static str },
    #[error("token '{name}': {source}")]
    Token { name: String, source: SecretError },
    #[error("{key}: {reason}")]
    Credential { key: &'static str, reason: String },
    #[error("{0} needs a restart")]
    NeedsRestart(&'static str),
    #[error("[cluster] secret: {0}")]
    Secret(SecretError),
    #[error("[[source]] '{name}': password: {source}")]
    Source { name: String, source: SecretError },
    #[error("the definitions that were in force cannot be used: {0}")]
    Definitions(String),
    #[error(transparent)]
    Net(#[from] NetError),
    #[error(transparent)]
    Master(#[from] MasterError),
    #[error(transparent)]
    Tier(#[from] TierError),
    #[error(transparent)]
    External(#[from] ExternalError),
    #[error("cannot use the slave's folders 'spool' and 'key-cache' in {}: {source}", folder.display())]
    Spool { folder: PathBuf, source: io::Error },
    #[error("cannot empty and use {}, which holds only copies of cold's files: {source}", folder.display())]
    ColdCopies { folder: PathBuf, source: io::Error },
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    #[error("the system has no source of randomness: {0}")]
    Random(getrandom::Error),
}

fn advice(error: &io::Error, option: &str) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => format!("; is another holdfast running? choose another port with {option}"),
        io::ErrorKind::PermissionDenied => {
            "; ports below 1024 need special permissions, so choose a higher one".to_owned()
        }
        _ => String::new(),
    }
}

impl NodeError {
    /// Does the configuration have to change?
    pub fn is_config(&self) -> bool {
        let of_net = |error: &NetError| {
            matches!(error, NetError::Insecure { .. } | NetError::Name { .. } | NetError::Tls { .. })
        };
        match self {
            Self::Token { .. } | Self::Credential { .. } | Self::Secret(_) | Self::Source { .. } => true,
            Self::Net(error) => of_net(error),
            Self::External(error) => error.is_config(),
            _ => false,
        }
    }
}
