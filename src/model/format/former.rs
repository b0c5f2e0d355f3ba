//! Records and reports as releases up to 0.3.0 have them. These had no room for new facts, and put them into other fields. Pure.
//!
//! | fact | stands as |
//! |---|---|
//! | a doubt's code | its sentence |
//! | a doubt's partition keys | the name of its source |
//! | commits | expired days of the table `/commits` |
//! | omitted days | a gap whose position is a day |
//! | zone rules | a gap whose source's incarnation is their digest |
//! | a failing webhook | a difference of the cache, with a prefix |
//! | the tier that makes a task fail | the start of its detail |
//! | an owner that is busy for a moment | the reason why it is unavailable |
//!
//! Invariant: no other module knows this. Every text here is stored data, and never changes.

use serde::{Deserialize, Serialize};

pub use super::former_reasons::read_reason;
use super::former_reasons::{EXPIRED, write_reason};
use crate::block::MetricTableId;
use crate::commit::{Commit, ShownCommits, SourceCommits, TimelineId};
use crate::doubt::{Doubt, SourceSpan};
use crate::id::SourceId;
use crate::mode::Tier;
use crate::omitted_days::OmittedTable;
use crate::position::{Position, Span};
use crate::quality::Record;
use crate::report::{NodeReport, TaskState};

const KEYS: &str = "/keys/";
const KEY_DIGITS: usize = 8;
const COMMITS: &str = "/commits";
const OMITTED: &str = "/omitted";
const OMITTED_REASON: &str = "only the cold tier has these days, and this node does not know that; upgrade it";
const RULES: &str = "/rules";
const RULES_REASON: &str = "they are cut by newer rules of the time zone than this node has; upgrade it";
const UNDELIVERED: &str = "notices cannot be delivered: ";
pub const BUSY_OWNER: &str = "the partition's owner reads earlier results of a day that has changed";

/// A gap, or another fact in the form of one.
#[derive(Serialize, Deserialize)]
pub(super) struct RecordEntry {
    source: SourceId,
    table: String,
    span: Span,
    hours_ms: Option<(i64, i64)>,
    changes: Option<u64>,
    reason: String,
}

pub(super) fn entries_of(record: &Record) -> Vec<RecordEntry> {
    let doubts = record.missing.iter().map(RecordEntry::of_doubt);
    let rules = record.zone_rules.map(|digest| RecordEntry::new(stream(RULES, digest), RULES, RULES_REASON));
    let commits = record.commits.iter().map(|commits| RecordEntry::of_commits(commits, record.is_rolled_back));
    doubts.chain(rules).chain(commits).chain(record.omitted.iter().map(RecordEntry::of_omitted)).collect()
}

fn stream(name: &str, incarnation: u64) -> SourceId {
    SourceId::Stream { name: name.into(), incarnation }
}

impl RecordEntry {
    fn new(source: SourceId, table: &str, reason: impl Into<String>) -> Self {
        let span = Span::new(Position::ZERO, Position::ZERO);
        Self { source, table: table.to_owned(), span, hours_ms: None, changes: None, reason: reason.into() }
    }

    fn of_doubt(doubt: &Doubt) -> Self {
        let source = match (&doubt.key_hashes, &doubt.positions) {
            (Some(hashes), _) => {
                let digits: String = hashes.iter().map(|hash| format!("{hash:0KEY_DIGITS$x}")).collect();
                stream(&format!("{KEYS}{digits}"), 0)
            }
            (None, Some(positions)) => positions.source.clone(),
            (None, None) => SourceId::push(&doubt.table, 0),
        };
        let entry = Self::new(source, &doubt.table, write_reason(doubt));
        let span = doubt.positions.as_ref().map_or(entry.span, |positions| positions.span);
        Self { span, hours_ms: doubt.hours_ms, changes: doubt.changes, ..entry }
    }

    fn of_commits(SourceCommits { source, shown }: &SourceCommits, is_rolled_back: bool) -> Self {
        let Commit { timeline, as_of_ms, .. } = shown.reached;
        Self {
            span: shown.span(),
            hours_ms: Some((0, as_of_ms)),
            changes: shown.whole_from.map(|_| is_rolled_back.into()),
            ..Self::new(stream(source, timeline.0), COMMITS, EXPIRED)
        }
    }

    fn of_omitted(table: &OmittedTable) -> Self {
        Self {
            span: Span::new(Position::ZERO, Position(table.first_written.cast_unsigned().into())),
            hours_ms: Some((0, table.before_ms)),
            ..Self::new(stream(OMITTED, table.id.0), &table.name, OMITTED_REASON)
        }
    }

    pub(super) fn add_to(self, record: &mut Record) {
        match (&self.source, self.hours_ms) {
            (SourceId::Stream { name, incarnation }, Some((_, as_of_ms))) if self.table == COMMITS => {
                let reached = Commit { timeline: TimelineId(*incarnation), position: self.span.to, as_of_ms };
                let shown = ShownCommits { reached, whole_from: self.changes.map(|_| self.span.from) };
                record.commits.push(SourceCommits { source: name.clone(), shown });
                record.is_rolled_back |= self.changes > Some(0);
            }
            (SourceId::Stream { name, incarnation }, Some((_, before_ms))) if **name == *OMITTED => {
                let first_written = (self.span.to.0 as u32).cast_signed();
                let id = MetricTableId(*incarnation);
                record.omitted.push(OmittedTable { id, name: self.table.into(), first_written, before_ms });
            }
            (SourceId::Stream { incarnation, .. }, _) if self.reason == RULES_REASON => {
                record.zone_rules = Some(*incarnation);
            }
            _ => record.missing.push(self.into_doubt()),
        }
    }

    fn key_hashes(&self) -> Option<Vec<u32>> {
        let SourceId::Stream { name, .. } = &self.source else { return None };
        let hash = |digits| u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        name.strip_prefix(KEYS)?.as_bytes().chunks(KEY_DIGITS).map(hash).collect()
    }

    fn into_doubt(self) -> Doubt {
        let key_hashes = self.key_hashes();
        let Self { source, table, span, hours_ms, changes, reason } = self;
        let (code, details) = read_reason(&reason);
        let positions = (span.from != span.to).then_some(SourceSpan { source, span });
        Doubt { code, details, table, hours_ms, key_hashes, column: None, changes, positions }
    }
}

/// For `#[serde(with)]` on a list of doubts in a message without sections.
pub mod doubts {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{Doubt, RecordEntry};

    pub fn serialize<S: Serializer>(doubts: &[Doubt], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(doubts.iter().map(RecordEntry::of_doubt))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Doubt>, D::Error> {
        Ok(Vec::deserialize(deserializer)?.into_iter().map(RecordEntry::into_doubt).collect())
    }
}

pub(crate) fn write_report(report: &mut NodeReport) {
    report.differences.extend(report.undelivered.take().map(|why| format!("{UNDELIVERED}{why}")));
    for task in &mut report.tasks {
        if let Some(tier) = task.failing_tier.filter(|tier| tier_before(&task.detail) != Some(*tier)) {
            task.detail = format!("{}: {}", tier.name(), task.detail);
        }
    }
}

pub(crate) fn read_report(report: &mut NodeReport) {
    let last = report.differences.pop_if(|text| text.starts_with(UNDELIVERED));
    report.undelivered = last.map(|text| text[UNDELIVERED.len()..].to_owned());
    for task in report.tasks.iter_mut().filter(|task| task.state == TaskState::Failing) {
        task.failing_tier = tier_before(&task.detail);
    }
}

fn tier_before(detail: &str) -> Option<Tier> {
    Tier::named(detail.split_once(": ")?.0)
}
