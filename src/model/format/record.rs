//! The stored form of a quality record. Pure.
//!
//! Invariant: whatever makes an answer not exact is in a required section.

use std::borrow::Cow;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::former::{self, RecordEntry};
use super::lead::Lead;
use super::sections::SectionTag;
use crate::codec::CodecError;
use crate::commit::SourceCommits;
use crate::doubt::Doubt;
use crate::id::Tip;
use crate::omitted_days::OmittedTable;
use crate::quality::{Record, Unavailable};
use crate::row_choice::RowChoices;
use crate::staged_copy::StagedCopy;
use crate::view_batch::ViewProgress;

const DOUBTS: SectionTag<Vec<Doubt>> = SectionTag::required(1);
const OMITTED: SectionTag<Vec<OmittedTable>> = SectionTag::required(2);
const ZONE_RULES: SectionTag<Option<u64>> = SectionTag::required(3);
const COMMITS: SectionTag<Vec<SourceCommits>> = SectionTag::ignorable(4);
const IS_ROLLED_BACK: SectionTag<bool> = SectionTag::ignorable(5);
const ROW_CHOICES: SectionTag<RowChoices> = SectionTag::required(20);
const DELETED_KEYS: SectionTag<u32> = SectionTag::ignorable(21);
const STAGED_COPIES: SectionTag<Vec<StagedCopy>> = SectionTag::ignorable(22);
const VIEWS: SectionTag<Vec<ViewProgress>> = SectionTag::required(23);
const RESTORED: SectionTag<Option<i64>> = SectionTag::ignorable(40);

#[derive(Serialize, Deserialize)]
struct StoredRecord<'a> {
    /// With the epoch of the record's version.
    lead: Lead,
    number: u64,
    base: Tip,
    as_of_ms: i64,
    /// Empty if there are sections.
    entries: Vec<RecordEntry>,
    missing_more: u64,
    unavailable: Cow<'a, [Unavailable]>,
}

impl<'a> StoredRecord<'a> {
    fn of(record: &'a Record) -> Self {
        let mut lead = Lead::new(record.cluster_version, record.version.epoch);
        let mut entries = Vec::new();
        if lead.version.has_sections() {
            lead.sections.put(DOUBTS, &record.missing);
            lead.sections.put(OMITTED, &record.omitted);
            lead.sections.put(ZONE_RULES, &record.zone_rules);
            lead.sections.put(ROW_CHOICES, &record.row_choices);
            lead.sections.put(DELETED_KEYS, &record.deleted_keys);
            lead.sections.put(COMMITS, &record.commits);
            lead.sections.put(VIEWS, &record.views);
            lead.sections.put(STAGED_COPIES, &record.staged_copies);
            lead.sections.put(IS_ROLLED_BACK, &record.is_rolled_back);
            lead.sections.put(RESTORED, &record.restored_ms);
        } else {
            entries = former::entries_of(record);
        }
        Self {
            lead,
            number: record.version.number,
            base: record.base,
            as_of_ms: record.as_of_ms,
            entries,
            missing_more: record.missing_more,
            unavailable: Cow::Borrowed(&record.unavailable),
        }
    }

    fn into_record(self) -> Result<Record, CodecError> {
        let Lead { version: cluster_version, mut sections, first: epoch } = self.lead;
        let mut record = Record {
            version: Tip::new(epoch, self.number),
            base: self.base,
            as_of_ms: self.as_of_ms,
            missing: sections.take(DOUBTS)?,
            missing_more: self.missing_more,
            restored_ms: sections.take(RESTORED)?,
            unavailable: self.unavailable.into_owned(),
            omitted: sections.take(OMITTED)?,
            zone_rules: sections.take(ZONE_RULES)?,
            row_choices: sections.take(ROW_CHOICES)?,
            deleted_keys: sections.take(DELETED_KEYS)?,
            commits: sections.take(COMMITS)?,
            views: sections.take(VIEWS)?,
            staged_copies: sections.take(STAGED_COPIES)?,
            is_rolled_back: sections.take(IS_ROLLED_BACK)?,
            cluster_version,
        };
        sections.finish()?;
        self.entries.into_iter().for_each(|entry| entry.add_to(&mut record));
        Ok(record)
    }
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        StoredRecord::of(self).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        StoredRecord::deserialize(deserializer)?.into_record().map_err(D::Error::custom)
    }
}
