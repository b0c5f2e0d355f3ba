//! The quality of an answer, merged from the quality records of all partitions that it touched.
//!
//! Invariant: an answer is exact only if every partition has a record that covers all blocks read, and that lists no
//! gap in the windows asked for (design I1). Whatever is unknown counts against exactness.

use std::sync::Arc;

use holdfast_model::block::Day;
use holdfast_model::days::Days;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::format::version::ClusterVersion;
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::mode::Modes;
use holdfast_model::omitted_days::OmittedTable;
use holdfast_model::quality::Record;
use holdfast_model::report::CLOCK_OFF_MAX_MS;
use serde::Serialize;

use super::QueryError;
use super::text::{day, rfc3339_ms};
use super::unavailable_parts::UnavailableParts;
use crate::consistency::Consistency;
use crate::failure_reason::FailureReason;
use crate::named_data::NamedData;
use crate::note::{AnswerNote, NoteKind};
use crate::sql::plan::QueryPlan;

/// The most gaps that an answer lists. The others are counted.
const MAX_LISTED: usize = 256;

/// Where blocks were read. Later ones cost more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ServedBy {
    Local,
    Cache,
    Hot,
    /// The partition owner's memory, if no sink had everything.
    State,
    /// The cold tier, with what the partition's owner has counted since.
    Cold,
    /// A precomputed answer, because the cold tier is unavailable.
    Precomputed,
    /// The rows themselves.
    Archive,
}

impl ServedBy {
    /// In order: `served_by as usize` is the index.
    pub const ALL: [Self; 7] =
        [Self::Local, Self::Cache, Self::Hot, Self::State, Self::Cold, Self::Precomputed, Self::Archive];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Cache => "cache",
            Self::Hot => "hot",
            Self::State => "state",
            Self::Cold => "cold",
            Self::Precomputed => "precomputed",
            Self::Archive => "archive",
        }
    }
}

/// What a query knows of one partition that it touched.
#[derive(Debug, Clone, PartialEq)]
pub struct PartitionEvidence {
    pub partition: PartitionId,
    /// `None`: nothing could be read.
    pub served_by: Option<ServedBy>,
    pub record: Option<Arc<Record>>,
    /// Why the blocks read may differ from what the record says; `None` if the record covers all of them.
    pub caveat: Option<Caveat>,
}

/// Why an answer may lack something.
#[derive(Debug, Clone, PartialEq)]
pub struct Caveat {
    pub reason: FailureReason,
    /// The days that may be incomplete. Empty: any.
    pub days: Days,
    /// Cold would have all of it, but could not be read.
    pub cold_trouble: Option<ColdTrouble>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ColdTrouble {
    pub reason: FailureReason,
    /// From this day on, hot has all days. It may be after the query's last.
    pub first_day: Day,
}

impl From<FailureReason> for Caveat {
    fn from(reason: FailureReason) -> Self {
        Self { reason, days: Days::default(), cold_trouble: None }
    }
}

impl From<&'static str> for Caveat {
    fn from(reason: &'static str) -> Self {
        FailureReason::from(reason).into()
    }
}

impl Caveat {
    /// One part for each range of days.
    fn affected(&self, table: &str) -> Vec<UnavailablePart> {
        let stretch = |stretch| match stretch {
            (Day::MIN, Day::MAX) => String::new(),
            (Day::MIN, to) => format!(" until {}", day(to)),
            (from, Day::MAX) => format!(" from {} on", day(from)),
            (from, to) if from == to => format!(" {}", day(from)),
            (from, to) => format!(" {} to {}", day(from), day(to)),
        };
        let part = |days: DayRange| {
            let what = format!("{table}{}", stretch(days));
            UnavailablePart::new(DoubtCode::Unreadable, what, self.reason.clone(), NamedData::table(table)).during(days)
        };
        match self.days.is_empty() {
            true => vec![part(ALL_DAYS)],
            false => self.days.ranges().map(part).collect(),
        }
    }
}

/// What a query asked for.
#[derive(Debug, Clone, Copy)]
pub struct QueryScope<'a> {
    pub metric_table: &'a str,
    /// The source table. Gaps of other tables do not matter.
    pub table: &'a str,
    /// The one source that it is captured from.
    pub source: Option<&'a str>,
    /// The partition keys asked for; `None`: all.
    pub keys: Option<&'a [Key]>,
    /// Says which columns of the source table are used. `None`: any.
    pub plan: Option<&'a QueryPlan>,
    /// Its rows are used key by key, so nobody misses those of no key.
    pub is_by_key: bool,
    /// It reads a metric or a measure without a bound in time, so the rows that are in no window are missed.
    pub is_of_all_windows: bool,
    /// The source table is marked so.
    pub is_unconfirmed: bool,
    /// The time range of the windows asked for (Unix milliseconds, end exclusive); `i64::MIN` and `MAX` if open.
    pub from_ms: i64,
    pub to_ms: i64,
    /// So far the times of rows may be from their windows.
    pub beside_ms: i64,
}

/// Changes that an answer lacks.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct MissingChanges {
    /// Stable, unlike `reason`. `holdfast doubts` explains each.
    #[schema(value_type = String, example = "not-received")]
    pub code: DoubtCode,
    pub table: String,
    pub partition: u16,
    /// The hours to which the missing changes belong; null if unknown.
    #[schema(example = "2026-11-22T10:00:00.000Z")]
    pub from: Option<String>,
    pub to: Option<String>,
    /// The number of changes; null if unknown.
    pub changes: Option<u64>,
    pub reason: String,
}

/// Something that could not be read.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct UnavailablePart {
    /// Stable, unlike `reason`. `holdfast doubts` explains each.
    #[schema(value_type = String, example = "unreadable")]
    pub code: DoubtCode,
    #[schema(example = "gmv_day 2026-11-22, partition 7")]
    pub what: String,
    /// Only operators are told what a service has answered.
    #[schema(value_type = String)]
    pub reason: FailureReason,
    /// Present only if earlier days are not affected.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(example = "2026-11-22")]
    pub first_day: Option<String>,
    /// Present only if later days are not affected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_day: Option<String>,
    /// In `what` and `reason`.
    #[serde(skip)]
    pub names: NamedData,
}

/// First and last day. `Day::MIN` and `Day::MAX` are open ends.
pub type DayRange = (Day, Day);
pub const ALL_DAYS: DayRange = (Day::MIN, Day::MAX);

impl UnavailablePart {
    /// About all days.
    pub fn new(code: DoubtCode, what: impl Into<String>, reason: FailureReason, names: NamedData) -> Self {
        Self { code, what: what.into(), reason, first_day: None, last_day: None, names }
    }

    pub fn during(self, (first, last): DayRange) -> Self {
        Self {
            first_day: (first > Day::MIN).then(|| day(first)),
            last_day: (last < Day::MAX).then(|| day(last)),
            ..self
        }
    }
}

/// The quality of an answer.
// `answer` serializes it by hand, for bodies and for a header.
#[derive(Debug, Clone, PartialEq, utoipa::ToSchema)]
pub struct Quality {
    /// The answer is the metric over exactly the changes that the sources had up to `as_of`.
    pub exact: bool,
    /// The answer is exact, and equals the database at one commit: it has no part of a transaction. Only for tables that are
    /// captured from one source.
    #[schema(rename = "consistent", value_type = bool)]
    pub consistency: Consistency,
    /// The oldest of the touched partitions; null if one is unknown.
    #[schema(rename = "as_of", value_type = Option<String>, example = "2026-11-22T10:03:04.120Z")]
    pub as_of_ms: Option<i64>,
    /// The newest, if it differs.
    #[schema(rename = "as_of_newest", value_type = Option<String>)]
    pub as_of_newest_ms: Option<i64>,
    pub age_ms: Option<i64>,
    /// When the rows of a captured table were last known to equal the database's. Present only if that is known.
    #[schema(rename = "verified_at", value_type = Option<String>)]
    pub verified_ms: Option<i64>,
    /// The cluster went back to a backup or to cold storage of this time, so rows that were pushed since may be missing. Present until
    /// an operator confirms the rows.
    #[schema(rename = "restored_to", value_type = Option<String>)]
    pub restored_ms: Option<i64>,
    /// `topic`, if a table is from Kafka: exact then means equal to the topic, and nothing is verified against a database.
    #[schema(rename = "equal_to", value_type = Option<String>, example = "topic")]
    pub is_of_topic: bool,
    /// Present if a table is read from a replica whose lag the source's user may not see. Then `as_of` and `age_ms` are about the
    /// replica's changes, and the primary may be further.
    #[schema(rename = "lag_hidden", required = false)]
    pub is_lag_hidden: bool,
    /// Rows that its tables leave out, since their inherited owner or key is null: of all days, as of a few seconds ago. The answer
    /// is exact without them, as an inner join's is. Present only in answers over all merchants, and only if there are any.
    #[schema(required = false)]
    pub rows_without_owner: u64,
    /// `local`: memory of the node that answers; `cache`, `hot`: the tiers; `state`: memory of the partitions' owners, if no tier has
    /// everything; `cold`: long spans of days, from the tier of that name; `precomputed`: a precomputed answer, because cold is
    /// unavailable; `archive`: rows of a table.
    #[schema(value_type = Vec<String>, example = json!(["local", "cache"]))]
    pub served_by: Vec<ServedBy>,
    /// Changes known to be missing. Gaps of unknown size are listed with `changes` null.
    pub missing_changes: u64,
    pub missing: Vec<MissingChanges>,
    /// The number of gaps that are not listed.
    #[schema(required = false)]
    pub missing_more: u64,
    pub unavailable: Vec<UnavailablePart>,
    #[schema(required = false)]
    pub unavailable_more: u64,
    /// Notes on numbers that are easily misread, with a better query. Absent if there are none.
    #[schema(required = false, value_type = Vec<String>)]
    pub notes: Vec<AnswerNote>,
    #[schema(value_type = Object)]
    pub modes: Modes,
    /// Is there a gap or an unavailable part of unknown size?
    #[schema(ignore)]
    pub missing_unknown: bool,
    /// Some doubt is about rows whose times need not be the answer's, as a buyer's first order decides who is new today.
    #[schema(ignore)]
    pub affects_all_times: bool,
    /// The newest of its records. Decides the form in which it may be stored.
    #[schema(ignore, value_type = u32)]
    pub cluster_version: ClusterVersion,
}

/// The lowest quality that the caller accepts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QualityRequirement {
    pub exact: bool,
    pub consistent: bool,
    pub max_age_ms: Option<u64>,
    pub max_missing: Option<u64>,
}

impl Quality {
    pub fn of<'a>(
        evidence: impl IntoIterator<Item = &'a PartitionEvidence>,
        scope: QueryScope<'_>,
        modes: Modes,
        now_ms: i64,
    ) -> Self {
        let mut quality = Self::complete(modes);
        let (mut oldest, mut newest, mut known) = (i64::MAX, i64::MIN, true);
        let mut served = [false; ServedBy::ALL.len()];
        let mut unavailable = UnavailableParts::default();
        for one in evidence {
            quality.consistency = quality.consistency.and(Consistency::of(one, scope.source, scope.table));
            if let Some(served_by) = one.served_by {
                served[served_by as usize] = true;
            }
            if let Some(caveat) = &one.caveat {
                for part in caveat.affected(scope.metric_table) {
                    unavailable.add(part, Some(one.partition));
                }
            }
            let Some(record) = &one.record else {
                (known, quality.missing_unknown) = (false, true);
                continue;
            };
            let as_of_ms = record.table_as_of_ms(scope.table);
            (oldest, newest) = (oldest.min(as_of_ms), newest.max(as_of_ms));
            if as_of_ms.saturating_sub(now_ms) > CLOCK_OFF_MAX_MS {
                known = false;
                let code = DoubtCode::WrongClock;
                let reason = FailureReason::own(code.cause());
                unavailable.add(UnavailablePart::new(code, "the age of results", reason, NamedData::Nothing), None);
            }
            quality.add_record(one.partition, record, scope);
            for part in &record.unavailable {
                let reason = FailureReason::own(&part.reason);
                unavailable.add(
                    UnavailablePart::new(DoubtCode::Withheld, "", reason, NamedData::Unknown),
                    Some(one.partition),
                );
            }
        }
        if scope.is_unconfirmed {
            let code = DoubtCode::Unconfirmed;
            let table = scope.metric_table;
            let reason = FailureReason::own(code.cause());
            unavailable.add(UnavailablePart::new(code, table, reason, NamedData::table(table)), None);
        }
        if !unavailable.is_empty() {
            // An unavailable part may lack any number of changes.
            (quality.exact, quality.missing_unknown) = (false, true);
            (quality.unavailable, quality.unavailable_more) = unavailable.finish();
        }
        quality.served_by = ServedBy::ALL.into_iter().filter(|by| served[*by as usize]).collect();
        if !known {
            quality.exact = false;
            return quality;
        }
        if oldest > newest {
            // No partition can have a matching row, so the empty answer is current.
            (oldest, newest) = (now_ms, now_ms);
        }
        quality.as_of_ms = Some(oldest);
        quality.age_ms = Some(now_ms.saturating_sub(oldest).max(0));
        quality.as_of_newest_ms = (newest > oldest).then_some(newest);
        quality
    }

    /// Adds another read of the same answer. What both report counts once.
    pub fn merge(&mut self, other: Self) {
        let newest =
            [self.as_of_ms, self.as_of_newest_ms, other.as_of_ms, other.as_of_newest_ms].into_iter().max().flatten();
        // An unknown time is the least.
        self.as_of_ms = self.as_of_ms.min(other.as_of_ms);
        self.as_of_newest_ms = newest.filter(|newest| self.as_of_ms.is_some_and(|oldest| *newest > oldest));
        self.age_ms = self.age_ms.zip(other.age_ms).map(|(own, more)| own.max(more));
        self.exact &= other.exact;
        self.is_lag_hidden |= other.is_lag_hidden;
        self.restored_ms = self.restored_ms.or(other.restored_ms);
        self.affects_all_times |= other.affects_all_times;
        self.cluster_version = self.cluster_version.max(other.cluster_version);
        self.consistency = self.consistency.and(other.consistency);
        // Of gaps that are not listed, nobody can tell whether they are the same.
        self.missing_unknown |= other.missing_unknown || other.missing_more > 0;
        let new: Vec<_> = other.missing.into_iter().filter(|gap| !self.missing.contains(gap)).collect();
        self.missing_changes = new.iter().filter_map(|gap| gap.changes).fold(self.missing_changes, u64::saturating_add);
        self.missing.extend(new);
        self.missing_more = self.missing_more.max(other.missing_more) + cut_off(&mut self.missing);
        add_new(&mut self.unavailable, other.unavailable);
        self.unavailable_more = self.unavailable_more.max(other.unavailable_more) + cut_off(&mut self.unavailable);
        add_new(&mut self.served_by, other.served_by);
        self.served_by.sort_unstable();
        self.add_notes(other.notes);
    }

    pub fn add_notes(&mut self, notes: impl IntoIterator<Item = AnswerNote>) {
        add_new(&mut self.notes, notes);
    }

    pub fn currency_note(&self) -> Option<&AnswerNote> {
        self.notes.iter().find(|note| note.kind.is_about_currencies())
    }

    /// For an answer over measures, which must never add one currency to another.
    pub fn doubt_added_currencies(&mut self) {
        if self.notes.iter().any(|note| note.kind == NoteKind::AddedCurrencies) {
            self.add_doubt(DoubtCode::AddedCurrencies, "some groups", NamedData::Nothing);
        }
    }

    /// A doubt about all days, for the cause that its code names.
    pub fn add_doubt(&mut self, code: DoubtCode, what: &str, names: NamedData) {
        self.add_unavailable(UnavailablePart::new(code, what, FailureReason::own(code.cause()), names));
    }

    pub fn add_unavailable(&mut self, part: UnavailablePart) {
        (self.exact, self.missing_unknown) = (false, true);
        self.unavailable.push(part);
    }

    /// Of the gaps, then of the unavailable parts.
    pub fn codes(&self) -> impl Iterator<Item = DoubtCode> {
        self.missing.iter().map(|gap| gap.code).chain(self.unavailable.iter().map(|part| part.code))
    }

    /// For an answer from what every node knows.
    pub fn current(modes: Modes, now_ms: i64) -> Self {
        Self { as_of_ms: Some(now_ms), age_ms: Some(0), ..Self::complete(modes) }
    }

    /// For callers who may see some partition keys only: gaps of a partition are of all its keys, and how many changes
    /// others lack is not theirs to know.
    pub fn hide_counts(&mut self) {
        self.missing_unknown |= self.missing_changes > 0;
        self.missing_changes = 0;
        self.rows_without_owner = 0;
        self.missing.iter_mut().for_each(|gap| gap.changes = None);
    }

    /// For operators: adds what services and other nodes have said.
    pub fn reveal(&mut self) {
        self.unavailable.iter_mut().for_each(|part| part.reason = part.reason.revealed());
    }

    fn complete(modes: Modes) -> Self {
        Self {
            exact: true,
            consistency: Consistency::NothingRead,
            as_of_ms: None,
            as_of_newest_ms: None,
            age_ms: None,
            verified_ms: None,
            restored_ms: None,
            is_of_topic: false,
            is_lag_hidden: false,
            rows_without_owner: 0,
            served_by: Vec::new(),
            missing_changes: 0,
            missing: Vec::new(),
            missing_more: 0,
            unavailable: Vec::new(),
            unavailable_more: 0,
            notes: Vec::new(),
            modes,
            missing_unknown: false,
            affects_all_times: false,
            cluster_version: ClusterVersion::default(),
        }
    }

    fn add_record(&mut self, partition: PartitionId, record: &Record, scope: QueryScope<'_>) {
        self.cluster_version = self.cluster_version.max(record.cluster_version);
        self.restored_ms = self.restored_ms.or(record.restored_ms.filter(|_| scope.source.is_none()));
        let omitted: Vec<Doubt> = record.omitted.iter().map(OmittedTable::doubt).collect();
        for gap in record.missing.iter().chain(&omitted).filter(|gap| is_relevant(gap, scope)) {
            self.exact = false;
            self.missing_changes = self.missing_changes.saturating_add(gap.changes.unwrap_or(0));
            self.missing_unknown |= gap.changes.is_none();
            if self.missing.len() < MAX_LISTED {
                self.missing.push(MissingChanges {
                    code: gap.code,
                    table: gap.table.clone(),
                    partition: partition.0,
                    from: gap.hours_ms.map(|(from, _)| rfc3339_ms(from)),
                    to: gap.hours_ms.map(|(_, to)| rfc3339_ms(to)),
                    changes: gap.changes,
                    reason: gap.reason(),
                });
            } else {
                self.missing_more += 1;
            }
        }
        if record.missing_more > 0 {
            self.exact = false;
            self.missing_unknown = true;
            self.missing_more = self.missing_more.saturating_add(record.missing_more);
        }
    }

    /// Fails if the answer is worse than the caller accepts, and says why.
    pub fn check(&self, requirement: QualityRequirement) -> Result<(), QueryError> {
        let fail = |reason: String| Err(QueryError::QualityNotMet(reason));
        if let Some(limit) = requirement.max_age_ms {
            match self.age_ms {
                None => return fail(format!("the age of the answer is not known: {}", self.first_reason())),
                Some(age_ms) if u64::try_from(age_ms).unwrap_or(0) > limit => {
                    return fail(format!("the answer is {age_ms} ms old, and may be at most {limit} ms old"));
                }
                Some(_) => {}
            }
        }
        if let Some(limit) = requirement.max_missing {
            if self.missing_unknown {
                return fail(format!("an unknown number of changes is missing: {}", self.first_reason()));
            }
            if self.missing_changes > limit {
                let reason = self.first_reason();
                return fail(format!("{} changes are missing, max_missing is {limit}: {reason}", self.missing_changes));
            }
        }
        if (requirement.exact || requirement.consistent) && !self.exact {
            return fail(format!("the answer is not exact: {}", self.first_reason()));
        }
        let obstacle = self.consistency.obstacle().filter(|_| requirement.consistent);
        obstacle.map_or(Ok(()), |reason| fail(format!("the answer is not consistent: {reason}")))
    }

    pub fn is_consistent(&self) -> bool {
        self.exact && self.consistency.obstacle().is_none()
    }

    /// Why it is not exact.
    pub fn first_reason(&self) -> String {
        let gap = || {
            self.missing.first().map(|gap| format!("partition {}: {} ({})", gap.partition, gap.reason, gap.code.link()))
        };
        let part =
            self.unavailable.first().map(|part| format!("{}: {} ({})", part.what, part.reason, part.code.link()));
        part.or_else(gap).unwrap_or_else(|| "gaps are known that are not listed".to_owned())
    }
}

pub fn add_new<T: PartialEq>(all: &mut Vec<T>, more: impl IntoIterator<Item = T>) {
    for one in more {
        if !all.contains(&one) {
            all.push(one);
        }
    }
}

/// Gives how many are not listed any more.
fn cut_off<T>(listed: &mut Vec<T>) -> u64 {
    listed.drain(listed.len().min(MAX_LISTED)..).count() as u64
}

/// Does the gap affect what was asked for?
fn is_relevant(gap: &Doubt, scope: QueryScope<'_>) -> bool {
    if !gap.concerns(scope.keys) || scope.is_by_key && gap.is_only_of_totals() {
        return false;
    }
    if gap.code == DoubtCode::ViewRowsWithoutTime && !scope.is_of_all_windows {
        return false;
    }
    // The table of missing changes may be unknown.
    if !gap.table.is_empty() && ![scope.table, scope.metric_table].contains(&&*gap.table) {
        return false;
    }
    if gap.column.zip(scope.plan).is_some_and(|(column, plan)| !plan.depends_on_column(column.into())) {
        return false;
    }
    match gap.hours_ms {
        Some((from, to)) => {
            // Days expire by their windows. Zero stands for the beginning of time.
            let beside_ms = if gap.is_expired() { 0 } else { scope.beside_ms };
            (from == 0 || from < scope.to_ms.saturating_add(beside_ms)) && to > scope.from_ms.saturating_sub(beside_ms)
        }
        None => true,
    }
}

#[cfg(test)]
#[path = "quality_tests.rs"]
mod tests;
