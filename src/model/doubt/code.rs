//! The kinds of doubt, each with its code, its sentence and the way out. `docs/doubts.md` is made from this table. Pure.
//!
//! Invariant: a code never changes, since it is stored and programs act on it. The other texts may.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

macro_rules! codes {
    ($($name:ident $code:literal: $sentence:literal, $way_out:literal;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum DoubtCode {
            $($name,)*
        }

        impl DoubtCode {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            pub fn named(code: &str) -> Option<Self> {
                match code {
                    $($code => Some(Self::$name),)*
                    _ => None,
                }
            }

            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $code,)*
                }
            }

            /// With `{}` for each detail.
            pub(super) fn sentence(self) -> &'static str {
                match self {
                    $(Self::$name => $sentence,)*
                }
            }

            pub fn way_out(self) -> &'static str {
                match self {
                    $(Self::$name => $way_out,)*
                }
            }
        }
    };
}

codes! {
    // Changes on their way to the slave.
    NotReceived "not-received":
        "not received",
        "Wait: later changes have overtaken these. If it lasts, look at mq and the source in `holdfast status`.";
    Shed "shed":
        "shed while mq was degraded",
        "Bring mq back. Capture then publishes the changes again.";
    LostByMq "lost-by-mq":
        "mq forgot it before kv had it",
        "Give mq a longer retention. Nobody knows which rows are lost, so restore a backup, and resend later rows.";
    LostByKv "lost-by-kv":
        "kv has lost rows that mq did not have",
        "Wait until mq and kv are both back. If it lasts, the rows of mq's outage are lost: resend them with their \
         `Idempotency-Key`.";
    TrimmedByKv "trimmed-by-kv":
        "kv had let go of it before it was counted",
        "Wait: gates refill kv from mq. If it lasts, restore a backup, and resend later rows.";
    TiersEmptied "tiers-emptied":
        "the tiers lack all earlier rows: check the addresses in [tiers], or restore a backup",
        "Point `[tiers]` at the cluster's own services, or run `holdfast restore`. Otherwise resend all rows, and run \
         `holdfast confirm-rows`.";
    PushedRowsLost "pushed-rows-lost":
        "rows that were pushed and acknowledged are in no tier any more",
        "Resend the rows since the last backup or snapshot copy. Then run `holdfast confirm-rows`.";
    KeyReused "key-reused":
        "their request has the Idempotency-Key of one with other rows, so they were skipped",
        "Resend the same rows with a new key. To give them up, run `holdfast confirm-rows`.";

    // Databases.
    SourceNotRead "source-not-read":
        "its source has not read it yet",
        "Wait. If it lasts, `holdfast status` says why the source does not start.";
    TableBeingRead "table-being-read":
        "the table is being read from its database, or waits for that",
        "Wait. `holdfast status` shows the progress, or what the table waits for.";
    DefinitionChanged "definition-changed":
        "its table's `where` or inheritance has changed, and these results follow another definition",
        "Wait. If it lasts, `holdfast status` names the partitions that have no owner, or whose results are old.";
    BeforeDeletion "before-deletion":
        "these results are from before a partition key was deleted, and may still have its rows",
        "Wait. If it lasts, `holdfast status` names the partitions that have no owner, or whose results are old.";
    RowsDiffer "rows-differ":
        "counted rows differ from the database's, and are read again",
        "Wait: it ends by itself.";
    TableSwapped "table-swapped":
        "a copy has taken the table's place in its database, and is not verified yet",
        "Wait: it is verified at once. If it lasts, `holdfast verify` says why.";
    DatabaseRestored "database-restored":
        "its database may have been restored without its last commits, and is not verified yet",
        "Wait: it is verified at once. If it lasts, `holdfast verify` says why.";
    OldRowInserted "old-row-inserted":
        "a row was inserted that may count as archived already, and the table is not verified yet",
        "Wait, or query later days. If it lasts, `holdfast verify` says why.";
    OldRowAmbiguous "old-row-ambiguous":
        "an old row may have been inserted in place of an archived one with another time or merchant, and both count; or a partition was changed just before or after it was detached; or an old row may have been written and purged while its table's columns changed, or while holdfast could not follow its log; or an unreadable row was purged",
        "Give such rows their archived key, time and merchant, run `holdfast verify`, and change them back. \
         Then, or if there are none, pause the purge and run `holdfast source NAME reread`.";
    LabelUnknown "label-unknown":
        "a changed row has a label of an enum or set that its database may show damaged, and is not verified yet",
        "Wait: it is verified at once. If the label has an emoji, make the column a `varchar`.";
    PartitionPassed "partition-passed":
        "the log has changes of a table that may have been one of its partitions for a while",
        "Wait: it ends once the log is read up to now.";
    InvalidValues "invalid-values":
        "its values cannot be read; mend them in the source, whose log names row and column",
        "Correct or delete the rows that the capture node's log names.";

    // Kafka topics.
    TopicBeingRead "topic-being-read":
        "the table is being read from its topic",
        "Wait: it ends by itself.";
    TopicStopped "topic-stopped":
        "its topic cannot be followed; `holdfast status` says why",
        "Correct what `holdfast status` names.";
    TopicLostMessages "topic-lost-messages":
        "its topic has lost messages that were not read; `holdfast status` names them",
        "Have the producer send a new snapshot, and run `holdfast source NAME reread`.";
    TopicInvalidMessages "topic-invalid-messages":
        "messages of its topic cannot be counted; `holdfast status` names them",
        "Correct the rows or the table's definition, and follow `holdfast status`.";
    TopicNewSnapshot "topic-new-snapshot":
        "its topic has another snapshot, which omits deleted rows; see `holdfast status`",
        "Run `holdfast source NAME reread` if the snapshot has the whole table, and `holdfast source NAME pass` if \
         not.";
    TopicRepeats "topic-repeats":
        "its connector repeats earlier changes, so rows may be outdated or count twice",
        "Wait until the connector has caught up. If it will not repeat the rest, run `holdfast source NAME pass`.";

    // Rows and files of a partition.
    UpdatesWait "updates-wait":
        "updates wait for the earlier versions of their rows, which cannot be read from the cold tier now",
        "Bring cold back. It then ends by itself.";
    LateChangesWait "late-changes-wait":
        "changes of these days wait for earlier results, which are in the cold tier's store",
        "Wait, and bring cold back if it is unavailable.";
    ExtremesWait "extremes-wait":
        "a min or max was taken back, and waits for the other rows of its group, which are in the cold tier's \
         store",
        "Wait, and bring cold back if it is unavailable.";
    DeletionWaits "deletion-waits":
        "a deletion is not complete: results of earlier days stay until cold's store can be read",
        "Bring cold back. It then ends by itself.";
    AmbiguousChanges "ambiguous-changes":
        "the changes of some rows came out of order, and do not fit together; send those that are missing, or the \
         rows as they are now",
        "Send the missing changes, or upsert the rows. If it lasts, upsert them again.";
    UnmatchedRetraction "unmatched-retraction":
        "a change has taken back a row that was not sent; send that row, exactly as the change has it",
        "Send the row that was taken back. If the change was a mistake, that undoes it.";
    UncheckedRetraction "unchecked-retraction":
        "changes have taken back rows that are still being looked up in the cold tier's store",
        "Wait, and bring cold back if it is unavailable.";
    KeyIndexLost "key-index-lost":
        "part of the key index is lost, so updated rows may count twice: {}",
        "Restore a backup from before the loss, and resend later rows.";
    ResultsFileLost "results-file-lost":
        "earlier results are in {}, which cold's store cannot give ({}): copy the folder 'archive' there from \
         where cold was before, or from a backup",
        "Put the file back. If it is gone permanently, run `holdfast declare-lost`.";
    RowsNotArchived "rows-not-archived":
        "the archive does not have all of these rows: they have expired, were declared lost, or came when it kept \
         none",
        "Query later days, or a metric that has these days.";

    // Metrics.
    Backfilling "backfilling":
        "it is new: {} % of the rows from before are counted",
        "Wait: it ends by itself.";
    MetricLacksHistory "metric-lacks-history":
        "it is newer than these rows, and the archive does not have all of them",
        "Query later days.";
    MetricStopped "metric-stopped":
        "the metric is stopped: it needs more memory than its slave has for results",
        "Give the slaves more memory, start more slaves, or give the metric fewer groups.";
    UncomputableRows "uncomputable-rows":
        "the metric cannot be computed over some rows; the slave's log says why. Mend them, or the metric",
        "Correct the rows that the slave's log names, or change the metric.";
    UncomputableHistory "uncomputable-history":
        "it cannot be computed over some rows from before: {}",
        "Correct the cause. Then drop the metric and define it again.";
    RejectedRows "rejected-rows":
        "an earlier release left it out: a metric could not be computed over it",
        "For a captured table, run `holdfast source NAME reread`.";
    ExtremesLost "extremes-lost":
        "a min or max was taken back, and the archive lacks rows to find the next one. Drop the metric and define \
         it again, to go on with the rows that it has",
        "Drop the metric and define it again, to go on with the rows that it has.";
    Expired "expired":
        "they were older than the metric's keep_days, and were removed",
        "Leave these days out in `where`. A higher `keep_days` keeps later days longer.";
    RemovedEarlier "removed-earlier":
        "the metric's keep_days was lower, and they were removed",
        "Drop the metric and define it again, to go on with the rows that it has.";

    // Maintained views.
    ViewBeingComputed "view-being-computed":
        "the view is new, or has changed much, and not all of its rows are there yet",
        "Wait: it ends by itself. If it lasts, `holdfast status` says what the view waits for.";
    ViewUncomputable "view-uncomputable":
        "the view cannot be computed over some rows; `holdfast status` says why",
        "Correct those rows, or the view's SQL.";
    ViewRowsWithoutOwner "view-rows-without-owner":
        "the view has rows without an owner, which no total over all merchants includes",
        "Give them an owner in the view's SQL, with `coalesce`, or leave them out with `is not null`. Each merchant's answers are exact.";
    ViewRowsWithoutTime "view-rows-without-time":
        "the view has rows without a time, which no metric includes",
        "Query a span of days. Or give them a time in the view's SQL, with `coalesce`, or leave them out with `is not null`.";

    // Time zones and clocks.
    ZoneRecount "zone-recount":
        "the rules of time zones have changed: {} % of the rows from before are counted",
        "Wait: it ends by itself.";
    ZoneDaysDiffer "zone-days-differ":
        "they were counted by other rules of time zones, and the archive does not have all rows to count them \
         again. Drop the metric and define it again, to go on with the rows that it has",
        "Drop the metric and define it again, to go on with the rows that it has.";
    ZoneTimesDiffer "zone-times-differ":
        "the rules of {} have changed for these days, so times that were sent without a zone are off. Replace such \
         rows, if there are any. Then drop the metric and define it again",
        "Replace the rows of these days that were sent without a zone. Then drop the metric and define it again.";
    ZoneRowsDiffer "zone-rows-differ":
        "the rules of {} have changed for these days, so times that were sent without a zone are off. Replace such \
         rows, if there are any. Then define a metric over the table, and drop it",
        "Replace the rows of these days that were sent without a zone. Then define a metric over the table, and drop it.";
    ZoneRulesOutdated "zone-rules-outdated":
        "the slave has the rules of time zones {}, and an earlier one had {}: update its tzdata, and restart it",
        "Update tzdata on all nodes, and restart them.";
    ZoneRulesDiffer "zone-rules-differ":
        "its days are cut by other rules of the time zone than this node has. If that lasts, update tzdata on all \
         nodes, and restart them",
        "Update tzdata on all nodes, and restart them.";
    WrongClock "wrong-clock":
        "they are from the future: a clock is wrong",
        "Correct the clock of the node that `holdfast status` names.";
    ClockDisputed "clock-disputed":
        "its clock differs from other nodes' clocks, so now() and the age of results may be wrong",
        "Use another node. `holdfast status` names a clock that differs: compare it with the true time, and correct \
         the wrong one.";

    // Reading and answering.
    Unreadable "unreadable":
        "no tier can give all of it now",
        "Retry. `holdfast status` names the tier or the node that is unavailable.";
    Withheld "withheld":
        "the partition lacks so much that it publishes nothing",
        "Follow `holdfast status`: it says what the partition lacks.";
    OnlyInCold "only-in-cold":
        "only the cold tier has these days",
        "Retry, and bring cold back if it is unavailable.";
    PrecomputedEarlier "precomputed-earlier":
        "the cold tier is unavailable; in this result now() is {}",
        "Bring cold back. It then ends by itself.";
    NodeCutOff "node-cut-off":
        "it has not heard from the masters since a partition got another owner",
        "Use another node, and check this one's connection to the masters.";
    NoExchangeRate "no-exchange-rate":
        "a measure is unknown for a group that lacks an exchange rate, and the answer may not show that",
        "Add the rate to the table in `[money] rates`.";
    AddedCurrencies "added-currencies":
        "a measure adds up or compares amounts in different currencies",
        "Group by the currency, or choose one in `where`. If the measure is over a view, let the view select the amount as it is.";
    AmbiguousMeasure "ambiguous-measure":
        "a measure's definition can be read in two ways",
        "`holdfast config check` names its line, and what to add.";
    Unconfirmed "unconfirmed":
        "its view is marked `unconfirmed`: the figures may differ from the query that they were made from",
        "Compare them with `holdfast prove`. If the difference that `init` has named cannot affect your rows, remove that line from the configuration.";
    SummedMeasure "summed-measure":
        "the query sums values of a measure that does not add up, such as a ratio or a distinct count",
        "Select `measure(…)` from the table of measures itself, grouped as the answer is.";
    SeveralCurrencies "several-currencies":
        "a measure is unknown for a group with several currencies, and the answer may not show that",
        "Group by the currency, choose one in `where`, or set `[money] rates`.";

    // A later release may have codes that this one does not know.
    Other "other":
        "a node of another release has reported it",
        "Read its reason, and upgrade all nodes.";
}

impl DoubtCode {
    /// Its sentence without details. It names nothing of the cluster or its data.
    pub fn cause(self) -> String {
        super::filled(self.sentence(), &[])
    }

    /// Ends a message, and leads to the way out.
    pub fn link(self) -> String {
        format!("see `holdfast doubts {self}`")
    }

    /// Has the owner taken the changes, and cannot show them yet?
    pub fn is_waiting(self) -> bool {
        matches!(self, Self::UpdatesWait | Self::LateChangesWait | Self::ExtremesWait)
    }
}

impl fmt::Display for DoubtCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for DoubtCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// An unknown code is a doubt all the same, so a new one needs no new cluster version.
impl<'de> Deserialize<'de> for DoubtCode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self::named(&String::deserialize(deserializer)?).unwrap_or(Self::Other))
    }
}
