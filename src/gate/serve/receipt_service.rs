//! Asks the owners of partitions for the receipts of the requests that a token names.
//!
//! Invariant: outcomes are given only if all are known. Every wait ends in time.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use holdfast_model::id::PartitionId;
use holdfast_model::position::Position;
use holdfast_model::receipt::{Receipt, RowOutcomes, RowsDigest};
use holdfast_model::request_rows::RequestRows;
use holdfast_model::schema::Table;
use holdfast_model::token::{IngestToken, RowPlace};
use holdfast_runtime::clock::instant;
use holdfast_tiers::mq::Mq;
use holdfast_tiers::{OwnerReads, TierError};
use tokio::time::{sleep, timeout};

use super::ingest_report::OutcomeReport;
use super::visibility_service::{MAX_PARALLEL, PAUSES};
use super::warnings;
use crate::partition::IngestError;

/// For owners that have counted the rows, and only have to answer.
pub const ANSWER_TIME: Duration = Duration::from_secs(1);
/// For an owner that may be starting, or catching up.
const CHECK_TIME: Duration = Duration::from_secs(5);

/// Fails unless the owner has counted the request, and with no other rows than these. `schema`: as in its batch's header.
pub async fn check_duplicate(
    owners: &dyn OwnerReads,
    mq: &dyn Mq,
    partition: PartitionId,
    sent: RequestRows,
    schema: u64,
) -> Result<(), IngestError> {
    let mut token = IngestToken::default();
    token.add(partition, RowPlace { source: sent.source.clone(), position: Position::ZERO.plus(sent.rows.into()) });
    let receipts = TokenReceipts::ask(owners, &token, CHECK_TIME).await;
    let Some(receipt) = receipts.found.into_values().flatten().next() else {
        let reason =
            format!("the owner of partition {partition} has not said which rows the Idempotency-Key was used for");
        return Err(IngestError::Unavailable(TierError::Unavailable { tier: "slave", reason }));
    };
    match receipt.digest.filter(|counted| counted.is_comparable(sent.digest)) {
        Some(counted) if counted == sent.digest => Ok(()),
        Some(_) => Err(IngestError::KeyReused),
        // The owner compares the requests' bodies instead, and reports a difference.
        None => mq.publish(partition, sent.into_note(schema)).await.map(drop).map_err(IngestError::Unavailable),
    }
}

pub struct TokenReceipts {
    /// Of the partitions whose owners have counted the rows.
    found: BTreeMap<PartitionId, Vec<Receipt>>,
    /// These are all.
    is_counted: bool,
}

impl TokenReceipts {
    /// Each owner is asked once at least, and again for this long.
    pub async fn ask(owners: &dyn OwnerReads, token: &IngestToken, within: Duration) -> Self {
        let mut wanted: BTreeMap<PartitionId, Vec<RowPlace>> = BTreeMap::new();
        token.places().for_each(|(partition, place)| wanted.entry(partition).or_default().push(place));
        let (until, partitions) = (instant() + within, wanted.len());
        let ask = |(partition, last_rows): (PartitionId, Vec<RowPlace>)| async move {
            let mut looks = 0;
            loop {
                if let Ok(receipts) = owners.receipts(partition, last_rows.clone()).await {
                    return Some((partition, receipts));
                }
                looks += 1;
                let pause = PAUSES.delay(looks).duration();
                if instant() + pause >= until {
                    return None;
                }
                sleep(pause).await;
            }
        };
        let mut found = BTreeMap::new();
        let all = stream::iter(wanted).map(ask).buffer_unordered(MAX_PARALLEL).for_each(|answer| {
            found.extend(answer);
            std::future::ready(())
        });
        // What has come by then is used.
        let _ = timeout(within + ANSWER_TIME, all).await;
        Self { is_counted: found.len() == partitions, found }
    }

    /// Has the partition counted other rows than these under the request's key?
    pub fn contradict(&self, partition: PartitionId, sent: RowsDigest) -> bool {
        let mut digests = self.found.get(&partition).into_iter().flatten().filter_map(|receipt| receipt.digest);
        digests.any(|counted| counted.contradicts(sent))
    }

    /// What is known of a part of the rows is still worth its warnings.
    pub fn report(self, table: &Table) -> OutcomeReport {
        let (mut sum, mut is_known) = (RowOutcomes::default(), true);
        for receipt in self.found.into_values().flatten() {
            is_known &= receipt.outcomes.is_some();
            sum.add(receipt.outcomes.unwrap_or_default());
        }
        let mut warnings = warnings::of_outcomes(table, &sum);
        warnings.extend((self.is_counted && !is_known).then(|| warnings::OUTCOMES_UNKNOWN.to_owned()));
        OutcomeReport { counted: self.is_counted, rows: (self.is_counted && is_known).then_some(sum), warnings }
    }
}
