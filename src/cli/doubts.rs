//! `holdfast doubts`: what the code of a doubt means, and the way out.
//!
//! Invariant: it needs no server, and says what the manual does.

use clap::Args;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::suggestions::advice;

use super::failure::{CommandFailure, Exit};
use super::{Outcome, output};

/// Explain why an answer is not exact, and what to do about it.
#[derive(Debug, Args)]
pub struct DoubtsArgs {
    /// From an answer or from `holdfast status`; default: all.
    code: Option<String>,
}

fn explained(code: DoubtCode) -> String {
    format!("{code}\n  cause:   {}\n  way out: {}\n", code.cause(), code.way_out())
}

impl DoubtsArgs {
    pub fn run(self) -> Outcome {
        let all = DoubtCode::ALL.iter().copied();
        let Some(name) = self.code else { return output::print(all.map(explained).collect::<Vec<_>>().join("\n")) };
        let unknown =
            || format!("there is no code '{}'{}", name.escape_debug(), advice(&name, all.map(DoubtCode::as_str)));
        let code = DoubtCode::named(&name).ok_or_else(|| CommandFailure::new(Exit::Usage, unknown()))?;
        output::print(explained(code))
    }
}
