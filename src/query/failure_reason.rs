//! Why something could not be read: in holdfast's own words, and with what a service or another node has said. Pure.
//!
//! Invariant: foreign text is shown only after `revealed`. It may have addresses, names of buckets and files, and whole error bodies.

use std::fmt;

use holdfast_tiers::archive::FileError;
use holdfast_tiers::{STATE, TierError};
use serde::{Serialize, Serializer};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailureReason {
    plain: String,
    /// The same with foreign text, if there is any.
    quoting: Option<String>,
}

impl FailureReason {
    /// `words` must have nothing that a service or a connection has said. Errors come in by `From`.
    pub fn own(words: impl Into<String>) -> Self {
        Self { plain: words.into(), quoting: None }
    }

    pub fn followed_by(&self, separator: &str, next: &Self) -> Self {
        let has_quote = self.quoting.is_some() || next.quoting.is_some();
        Self {
            plain: format!("{}{separator}{}", self.plain, next.plain),
            quoting: has_quote.then(|| format!("{}{separator}{}", self.for_operators(), next.for_operators())),
        }
    }

    pub fn shown(&self) -> &str {
        &self.plain
    }

    pub fn for_operators(&self) -> &str {
        self.quoting.as_ref().unwrap_or(&self.plain)
    }

    /// From now on it shows its foreign text.
    pub fn revealed(&self) -> Self {
        Self::own(self.for_operators())
    }
}

impl fmt::Display for FailureReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.plain)
    }
}

impl Serialize for FailureReason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.plain)
    }
}

/// A literal is holdfast's own.
impl From<&'static str> for FailureReason {
    fn from(words: &'static str) -> Self {
        Self::own(words)
    }
}

impl From<TierError> for FailureReason {
    fn from(error: TierError) -> Self {
        let (tier, state) = match error {
            // It may also be catching up, or lack the rows that the query waits for.
            TierError::Unavailable { tier: STATE, .. } => (STATE, "cannot give these results now"),
            TierError::Fenced { .. } | TierError::Moved { .. } | TierError::Unpatchable { .. } => {
                return Self::own(error.to_string());
            }
            TierError::Unavailable { tier, .. } => (tier, "is unavailable"),
            TierError::Busy { tier, .. } => (tier, "is busy"),
            TierError::Full { tier, .. } => (tier, "is full"),
            TierError::Damaged { tier, .. } => (tier, "has damaged data"),
        };
        let subject = if tier == STATE { "the partition's owner" } else { tier };
        Self { plain: format!("{subject} {state}"), quoting: Some(error.to_string()) }
    }
}

impl From<FileError> for FailureReason {
    fn from(error: FileError) -> Self {
        match error {
            FileError::Tier(error) => error.into(),
            FileError::Unreadable { .. } => {
                Self { plain: "a file of the archive is missing or damaged".into(), quoting: Some(error.to_string()) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_text_is_shown_only_once_it_is_revealed() {
        let hot = FailureReason::from(TierError::Unavailable { tier: "hot", reason: "db-7:3306 refuses".into() });
        let file = FailureReason::from(FileError::unreadable(&"orders/7.parquet".into(), "it is cut short"));
        let all = FailureReason::from("evicted").followed_by(", and ", &hot).followed_by("; ", &file);
        assert_eq!(all.to_string(), "evicted, and hot is unavailable; a file of the archive is missing or damaged");
        assert_eq!(
            all.revealed().to_string(),
            "evicted, and hot: unavailable: db-7:3306 refuses; orders/7.parquet: it is cut short"
        );
    }
}
