//! What a node's agent is told, and what it decides. Pure.
//!
//! Invariant: effects are carried out in the order in which they are given.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::clock_standing::ClockVote;
use holdfast_model::report::{NodeReport, TierReport};
use holdfast_model::task::{BootId, NodeName, SourceOrder};
use holdfast_net::control::{Directory, FromMaster, FromNode};

use super::task_run::{ReleaseReason, TaskRun};

/// What happened.
#[derive(Debug, Clone, PartialEq)]
pub enum Input {
    /// A connection to the master at this address is up. It may replace one whose loss was never reported.
    Up {
        address: String,
        peer: NodeName,
        connection: u64,
    },
    Down {
        address: String,
    },
    Heard {
        from: NodeName,
        message: FromMaster,
    },
    /// Once per heartbeat.
    Tick,
    /// A tier was lost, or is back.
    TiersAre(Vec<TierReport>),
    /// The outcome of `MakeReport`; `None`: it failed.
    Reported(Option<Box<NodeReport>>),
    /// `Release` is complete.
    Ended(TaskRun),
    /// The node wants to shut down.
    Leave,
}

/// To be carried out in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    Send {
        to: String,
        message: FromNode,
    },
    MakeReport,
    DirectoryIs(Arc<Directory>),
    Release(TaskRun, ReleaseReason),
    /// Another node got the task while this one was still handing it over. `Ended` comes once all the same.
    Superseded(TaskRun),
    Run(TaskRun),
    /// An operator's command to a source that is captured here.
    Order(TaskRun, SourceOrder),
    /// Keep connections to these masters and to no others.
    Dial(BTreeSet<String>),
    /// The active master's `FromMaster::Fitness`.
    Fitness {
        confirmed_ms: Option<i64>,
        trouble: Option<String>,
    },
    /// The active master's `FromMaster::ClockVote`.
    ClockVote {
        read_ms: i64,
        vote: ClockVote,
    },
    /// This node has no task left, and the masters know that it leaves.
    SafeToExit,
    /// The masters have accepted another process under this node's name.
    Displaced {
        boot: BootId,
    },
}
