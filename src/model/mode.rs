//! Modes of tiers: in use, out of use, or recovering.
//!
//! Invariant: answers and the status page use the same names.

use serde::{Deserialize, Serialize};

/// How a tier is used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    #[default]
    Normal,
    Degraded,
    Recovering,
}

impl Mode {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Degraded => "degraded",
            Self::Recovering => "recovering",
        }
    }

    /// The mode as a metric's value.
    pub fn number(self) -> i64 {
        match self {
            Self::Normal => 0,
            Self::Degraded => 1,
            Self::Recovering => 2,
        }
    }
}

/// The mode of every tier.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Modes {
    pub mq: Mode,
    pub kv: Mode,
    pub hot: Mode,
    pub cache: Mode,
    pub cold: Mode,
}

/// The storage between the roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Tier {
    Mq,
    Kv,
    Hot,
    Cache,
    Cold,
}

impl Tier {
    /// In the order of the flow.
    pub const ALL: [Self; 5] = [Self::Mq, Self::Kv, Self::Hot, Self::Cache, Self::Cold];

    pub fn name(self) -> &'static str {
        match self {
            Self::Mq => "mq",
            Self::Kv => "kv",
            Self::Hot => "hot",
            Self::Cache => "cache",
            Self::Cold => "cold",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|tier| tier.name() == name)
    }

    /// What still works while the tier is out of use, and what does not. Operators read it in the incident.
    pub fn without(self, is_bucket: bool) -> &'static str {
        match self {
            Self::Mq if is_bucket => "Pushed rows are refused, and answers grow old.",
            Self::Mq => {
                "Rows go directly to kv, up to [gate] direct_rate. Above that rate whole partitions are shed, and answers say what is \
                 missing until mq is back."
            }
            Self::Kv => {
                "Slaves' memory replaces it: answers continue and stay exact. Rows that mq refuses are refused."
            }
            Self::Hot => "Queries are answered from the cache. What it does not hold, slaves answer from their memory.",
            Self::Cache => {
                "Queries are answered from hot, up to its limit. Others are refused, with the time to try again."
            }
            Self::Cold => {
                "Days that hot keeps are answered as usual. Queries over older days, or over all partition keys and \
                 many days, are refused."
            }
        }
    }
}

/// Who decides a tier's mode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Policy {
    /// The nodes' circuit breakers, from their reports.
    #[default]
    Auto,
    /// An operator, until the operator releases it.
    Hold(Mode),
    /// Degraded on purpose until then (Unix milliseconds), then `Auto`.
    DrillUntil(i64),
    /// Normal until then (Unix milliseconds), whatever nodes report; then `Auto`.
    NormalUntil(i64),
}

impl Policy {
    /// When it ends by itself, Unix milliseconds.
    pub fn until_ms(self) -> Option<i64> {
        match self {
            Self::DrillUntil(until_ms) | Self::NormalUntil(until_ms) => Some(until_ms),
            Self::Auto | Self::Hold(_) => None,
        }
    }
}

/// A tier's mode, and why it is in it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TierStanding {
    pub mode: Mode,
    pub policy: Policy,
    /// Unix milliseconds; zero before the first change.
    pub since_ms: i64,
    pub reason: String,
}

/// A tier that an operator has taken out of use: no node uses it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub tier: Tier,
    pub reason: String,
    /// When it ends by itself, Unix milliseconds.
    pub until_ms: Option<i64>,
}

impl TierStanding {
    /// The operator's order that keeps the tier out of use, if there is one.
    pub fn hold(&self, tier: Tier) -> Option<Hold> {
        let is_held = matches!(self.policy, Policy::Hold(Mode::Degraded) | Policy::DrillUntil(_));
        is_held.then(|| Hold { tier, reason: self.reason.clone(), until_ms: self.policy.until_ms() })
    }
}
