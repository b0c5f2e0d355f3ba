//! The sentences by which releases up to 0.3.0 tell one doubt from another. Pure.
//!
//! Invariant: they are stored data, and never change, however today's messages are worded. Any other sentence is a doubt all the same.

use crate::doubt::{Doubt, DoubtCode, filled};

pub(super) const EXPIRED: &str = "they were older than the metric's keep_days, and were removed";

/// With `{}` for each detail.
const SENTENCES: &[(DoubtCode, &str)] = &[
    (DoubtCode::NotReceived, "not received"),
    (DoubtCode::Shed, "shed while mq was degraded"),
    (DoubtCode::LostByMq, "mq forgot it before kv had it"),
    (DoubtCode::LostByKv, "kv has lost rows that mq did not have"),
    (DoubtCode::TrimmedByKv, "kv had let go of it before it was counted"),
    (DoubtCode::TiersEmptied, "the tiers lack all earlier rows: check the addresses in [tiers], or restore a backup"),
    (DoubtCode::SourceNotRead, "its source has not read it yet"),
    (DoubtCode::TableBeingRead, "the table is being read from its database, or waits for that"),
    (DoubtCode::RowsDiffer, "counted rows differ from the database's, and are read again"),
    (DoubtCode::InvalidValues, "its values cannot be read; mend them in the source, whose log names row and column"),
    (DoubtCode::TopicBeingRead, "the table is being read from its topic"),
    (DoubtCode::TopicStopped, "its topic cannot be followed; `holdfast status` says why"),
    (DoubtCode::TopicLostMessages, "its topic has lost messages that were not read; `holdfast status` names them"),
    (DoubtCode::TopicInvalidMessages, "messages of its topic cannot be counted; `holdfast status` names them"),
    (DoubtCode::TopicNewSnapshot, "its topic has another snapshot, which omits deleted rows; see `holdfast status`"),
    (
        DoubtCode::UpdatesWait,
        "updates wait for the earlier versions of their rows, which cannot be read from the cold tier now",
    ),
    (DoubtCode::LateChangesWait, "changes of these days wait for earlier results, which are in the cold tier's store"),
    (
        DoubtCode::ExtremesWait,
        "a min or max was taken back, and waits for the other rows of its group, which are in the cold tier's \
         store",
    ),
    (
        DoubtCode::DeletionWaits,
        "a deletion is not complete: results of earlier days stay until cold's store can be read",
    ),
    (
        DoubtCode::AmbiguousChanges,
        "the changes of some rows came out of order, and do not fit together; send those that are missing, or the \
         rows as they are now",
    ),
    (DoubtCode::KeyIndexLost, "part of the key index is lost, so updated rows may count twice: {}"),
    (
        DoubtCode::ResultsFileLost,
        "earlier results are in {}, which cold's store cannot give ({}): copy the folder 'archive' there from \
         where cold was before, or from a backup",
    ),
    (
        DoubtCode::RowsNotArchived,
        "the archive does not have all of these rows: they have expired, were declared lost, or came when it kept \
         none",
    ),
    (DoubtCode::Backfilling, "it is new: {} % of the rows from before are counted"),
    (DoubtCode::MetricLacksHistory, "it is newer than these rows, and the archive does not have all of them"),
    (DoubtCode::MetricStopped, "the metric is stopped: it needs more memory than its slave has for results"),
    (
        DoubtCode::UncomputableRows,
        "the metric cannot be computed over some rows; the slave's log says why. Mend them, or the metric",
    ),
    (DoubtCode::UncomputableHistory, "it cannot be computed over some rows from before: {}"),
    (DoubtCode::RejectedRows, "an earlier release left it out: a metric could not be computed over it"),
    (
        DoubtCode::ExtremesLost,
        "a min or max was taken back, and the archive lacks rows to find the next one. Drop the metric and define \
         it again, to go on with the rows that it has",
    ),
    (DoubtCode::Expired, EXPIRED),
    (DoubtCode::RemovedEarlier, "the metric's keep_days was lower, and they were removed"),
    (DoubtCode::ZoneRecount, "the rules of time zones have changed: {} % of the rows from before are counted"),
    (
        DoubtCode::ZoneDaysDiffer,
        "they were counted by other rules of time zones, and the archive does not have all rows to count them \
         again. Drop the metric and define it again, to go on with the rows that it has",
    ),
    (
        DoubtCode::ZoneTimesDiffer,
        "the rules of {} have changed for these days, so times that were sent without a zone are off. Replace such \
         rows, if there are any. Then drop the metric and define it again",
    ),
    (
        DoubtCode::ZoneRulesOutdated,
        "the slave has the rules of time zones {}, and an earlier one had {}: update its tzdata, and restart it",
    ),
];

pub(super) fn write_reason(doubt: &Doubt) -> String {
    let known = SENTENCES.iter().find(|(code, _)| *code == doubt.code);
    known.map_or_else(|| doubt.reason(), |(_, sentence)| filled(sentence, &doubt.details))
}

/// The code and the details.
pub fn read_reason(reason: &str) -> (DoubtCode, Vec<String>) {
    let known = SENTENCES.iter().find_map(|(code, sentence)| Some((*code, details(sentence, reason)?)));
    known.unwrap_or_else(|| (DoubtCode::Other, vec![reason.to_owned()]))
}

/// The inverse of `filled`.
fn details(sentence: &str, reason: &str) -> Option<Vec<String>> {
    let Some((start, places)) = sentence.split_once("{}") else { return (sentence == reason).then(Vec::new) };
    let mut rest = reason.strip_prefix(start)?;
    let mut separators: Vec<&str> = places.split("{}").collect();
    rest = rest.strip_suffix(separators.pop()?)?;
    let mut details = Vec::new();
    for separator in separators {
        let (detail, later) = rest.split_once(separator)?;
        details.push(detail.to_owned());
        rest = later;
    }
    details.push(rest.to_owned());
    Some(details)
}
