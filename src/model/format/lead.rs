//! Puts sections before a positional struct, also within other structs. Pure.
//!
//! ```text
//!  without sections:                           first field, other fields
//!  with sections:    MARK, version, sections,  first field, other fields
//! ```
//!
//! Invariant: the first field is an epoch, an index or a time of eight bytes, and so is never `MARK`.

use std::borrow::Cow;
use std::fmt;

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::sections::Sections;
use super::version::ClusterVersion;
use crate::codec::CodecError;

const MARK: u64 = u64::MAX;

/// Stands in the place of a struct's first field.
#[derive(Debug, Default)]
pub struct Lead {
    pub version: ClusterVersion,
    /// Written only if `version` has sections.
    pub sections: Sections,
    pub first: u64,
}

impl Lead {
    pub fn new(version: ClusterVersion, first: u64) -> Self {
        Self { version, sections: Sections::default(), first }
    }
}

impl Serialize for Lead {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.version.has_sections() {
            true => (MARK, (self.version, &self.sections, self.first)).serialize(serializer),
            false => (self.first,).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Lead {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(2, LeadVisitor)
    }
}

struct LeadVisitor;

impl<'de> Visitor<'de> for LeadVisitor {
    type Value = Lead;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number, perhaps with sections before it")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Lead, A::Error> {
        let first = parts.next_element()?.ok_or_else(|| de::Error::invalid_length(0, &self))?;
        if first != MARK {
            return Ok(Lead::new(ClusterVersion::POSITIONAL, first));
        }
        let (version, sections, first) = parts.next_element()?.ok_or_else(|| de::Error::invalid_length(1, &self))?;
        if version > ClusterVersion::NEWEST {
            return Err(de::Error::custom(format!("it is of cluster version {version}; upgrade this node")));
        }
        Ok(Lead { version, sections, first })
    }
}

/// A struct that is stored behind a `Lead`. It derives serde's traits with `#[serde(remote = "Self")]`, skips the fields that its lead
/// has, and is named in `serde_with_lead!`.
pub trait WithLead: Clone {
    /// The lead, and what to store behind it.
    fn split(&self) -> (Lead, Cow<'_, Self>);

    /// Fills the skipped fields, and takes the sections that it knows.
    fn join(&mut self, lead: &mut Lead) -> Result<(), CodecError>;
}

#[macro_export]
macro_rules! serde_with_lead {
    ($name:ident) => {
        const _: () = {
            use serde::de::Error;
            use serde::{Deserialize, Deserializer, Serialize, Serializer};
            use $crate::format::lead::{Lead, WithLead};

            type Positional = $name;

            #[derive(Serialize)]
            struct Written<'a>(Lead, #[serde(with = "Positional")] &'a Positional);

            #[derive(Deserialize)]
            struct Read(Lead, #[serde(with = "Positional")] Positional);

            impl Serialize for $name {
                fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                    let (lead, rest) = self.split();
                    Written(lead, &rest).serialize(serializer)
                }
            }

            impl<'de> Deserialize<'de> for $name {
                fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                    let Read(mut lead, mut value) = Read::deserialize(deserializer)?;
                    value.join(&mut lead).map_err(D::Error::custom)?;
                    lead.sections.finish().map_err(D::Error::custom)?;
                    Ok(value)
                }
            }
        };
    };
}
