//! Failures of commands, with their exit codes.
//!
//! Invariant: exit codes never change their meaning (docs/interface.md). A message is printed once, on stderr.

use std::process::ExitCode;

use super::output::visible;

/// Exit codes. Scripts rely on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Failed = 1,
    Usage = 2,
    InvalidConfig = 3,
    Unreachable = 4,
    Refused = 5,
    Unhealthy = 10,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// Why a command failed.
#[derive(Debug)]
pub struct CommandFailure {
    pub exit: Exit,
    /// Empty if the output has said everything.
    pub message: String,
    /// Lines of the user's file, shown below the message and never logged.
    pub excerpt: Option<String>,
}

impl CommandFailure {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), excerpt: None }
    }

    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(Exit::Failed, message)
    }

    pub fn show(&self) {
        if !self.message.is_empty() {
            eprintln!("error: {}", visible(self.message.trim_end()));
        }
        if let Some(excerpt) = &self.excerpt {
            eprintln!("{}", visible(excerpt));
        }
    }
}
