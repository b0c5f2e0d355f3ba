//! The stored form of a precomputed answer's quality. Pure.
//!
//! Invariant: whether an answer is exact is in the positional part. Sections only say more about why.

use holdfast_model::codec::CodecError;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::format::former::read_reason;
use holdfast_model::format::sections::{SectionTag, Sections};
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::mode::Modes;
use serde::{Deserialize, Serialize};

use crate::consistency::Consistency;
use crate::failure_reason::FailureReason;
use crate::named_data::NamedData;
use crate::note::{AnswerNote, NoteKind};
use crate::quality::{MissingChanges, Quality, UnavailablePart};

const CLUSTER_VERSION: SectionTag<ClusterVersion> = SectionTag::ignorable(1);
/// Of the gaps, then of the unavailable parts.
const CODES: SectionTag<Vec<DoubtCode>> = SectionTag::ignorable(2);
/// For each note.
const MIXES_CURRENCIES: SectionTag<Vec<bool>> = SectionTag::ignorable(3);
const RESTORED: SectionTag<Option<i64>> = SectionTag::ignorable(40);

#[derive(Serialize, Deserialize)]
pub struct StoredQuality {
    exact: bool,
    as_of_ms: Option<i64>,
    as_of_newest_ms: Option<i64>,
    missing: Vec<StoredGap>,
    missing_more: u64,
    missing_changes: u64,
    missing_unknown: bool,
    unavailable: Vec<StoredPart>,
    unavailable_more: u64,
    notes: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct StoredGap {
    table: String,
    partition: u16,
    from: Option<String>,
    to: Option<String>,
    changes: Option<u64>,
    reason: String,
}

#[derive(Serialize, Deserialize)]
struct StoredPart {
    what: String,
    reason: String,
    first_day: Option<String>,
    last_day: Option<String>,
}

pub fn sections_of(quality: &Quality) -> Sections {
    let mut sections = Sections::default();
    sections.put(CLUSTER_VERSION, &quality.cluster_version);
    sections.put(RESTORED, &quality.restored_ms);
    sections.put(CODES, &quality.codes().collect());
    sections.put(MIXES_CURRENCIES, &quality.notes.iter().map(|note| note.kind.is_about_currencies()).collect());
    sections
}

impl StoredQuality {
    pub fn of(quality: Quality) -> Self {
        let gap = |gap| {
            let MissingChanges { table, partition, from, to, changes, reason, .. } = gap;
            StoredGap { table, partition, from, to, changes, reason }
        };
        let part = |part| {
            let UnavailablePart { what, reason, first_day, last_day, .. } = part;
            StoredPart { what, reason: reason.to_string(), first_day, last_day }
        };
        Self {
            exact: quality.exact,
            as_of_ms: quality.as_of_ms,
            as_of_newest_ms: quality.as_of_newest_ms,
            missing: quality.missing.into_iter().map(gap).collect(),
            missing_more: quality.missing_more,
            missing_changes: quality.missing_changes,
            missing_unknown: quality.missing_unknown,
            unavailable: quality.unavailable.into_iter().map(part).collect(),
            unavailable_more: quality.unavailable_more,
            notes: quality.notes.into_iter().map(|note| note.text).collect(),
        }
    }

    pub fn into_quality(self, mut sections: Sections) -> Result<Quality, CodecError> {
        let cluster_version = sections.take(CLUSTER_VERSION)?;
        let restored_ms = sections.take(RESTORED)?;
        let mut codes = sections.take(CODES)?.into_iter();
        let mut mixes_currencies = sections.take(MIXES_CURRENCIES)?.into_iter();
        sections.finish()?;
        let mut next_code = |reason: &str| codes.next().unwrap_or_else(|| read_reason(reason).0);
        let gap = |gap| {
            let StoredGap { table, partition, from, to, changes, reason } = gap;
            MissingChanges { code: next_code(&reason), table, partition, from, to, changes, reason }
        };
        let missing = self.missing.into_iter().map(gap).collect();
        let part = |part| {
            let StoredPart { what, reason, first_day, last_day } = part;
            let part = UnavailablePart::new(next_code(&reason), what, FailureReason::own(reason), NamedData::Unknown);
            UnavailablePart { first_day, last_day, ..part }
        };
        let note = |text: String| match mixes_currencies.next() {
            Some(true) => AnswerNote::new(text, NamedData::Nothing).of_kind(NoteKind::MixedCurrencies),
            _ => AnswerNote::new(text, NamedData::Unknown),
        };
        Ok(Quality {
            exact: self.exact,
            consistency: Consistency::Unknown,
            as_of_ms: self.as_of_ms,
            as_of_newest_ms: self.as_of_newest_ms,
            missing,
            missing_more: self.missing_more,
            missing_changes: self.missing_changes,
            missing_unknown: self.missing_unknown,
            unavailable: self.unavailable.into_iter().map(part).collect(),
            unavailable_more: self.unavailable_more,
            notes: self.notes.into_iter().map(note).collect(),
            restored_ms,
            affects_all_times: !self.exact,
            cluster_version,
            ..Quality::current(Modes::default(), 0)
        })
    }
}
