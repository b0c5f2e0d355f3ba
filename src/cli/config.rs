//! `holdfast config check|show`: checks a configuration, or prints the values in effect.
//!
//! Invariant: both read the same layers as `up` and `node`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use holdfast_config::{Loaded, Override};

use super::failure::{CommandFailure, Exit};
use super::{Outcome, output};

/// Check or show the configuration.
#[derive(Debug, Subcommand)]
pub enum ConfigArgs {
    /// Check the configuration; if it is invalid, show what is wrong and where, and exit with 3.
    Check(File),
    /// Print the values of all keys in effect, as TOML; secrets stay hidden.
    Show(File),
}

/// The configuration to use.
#[derive(Debug, Args)]
pub struct File {
    /// Your configuration file [default: none, only the shipped defaults and the environment].
    #[arg(long = "config", env = "HOLDFAST_CONFIG", value_name = "FILE")]
    pub file: Option<PathBuf>,
}

impl File {
    pub fn load(&self) -> Result<Loaded, CommandFailure> {
        self.load_with(Vec::new())
    }

    pub fn load_with(&self, overrides: Vec<Override>) -> Result<Loaded, CommandFailure> {
        Loaded::from_process(self.file.as_deref(), overrides).map_err(|mut error| {
            let excerpt = error.take_drawing();
            CommandFailure { excerpt, ..CommandFailure::new(Exit::InvalidConfig, error.to_string()) }
        })
    }
}

impl ConfigArgs {
    pub fn run(self) -> Outcome {
        match self {
            Self::Check(file) => {
                let loaded = file.load()?;
                for warning in loaded.warnings() {
                    eprintln!("warning: {warning}");
                }
                let config = loaded.config;
                let count = |n: usize, noun: &str| format!("{n} {noun}{}", if n == 1 { "" } else { "s" });
                let tables = count(config.tables.len(), "table");
                let metrics = count(config.metrics.len(), "metric");
                output::print(format!("ok: {tables}, {metrics}, {} partitions\n", config.cluster.partitions))
            }
            Self::Show(file) => {
                let config = file.load()?.config;
                let text = toml::to_string(&config).map_err(|error| CommandFailure::failed(error.to_string()))?;
                output::print(text)
            }
        }
    }
}
