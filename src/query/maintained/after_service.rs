//! Tells whether an answer over maintained views has the rows of an ingest request.
//!
//! Invariant: it compares watermarks with watermarks, never with this node's clock. A view whose `as_of` is later than any at which an
//! owner had the rows has read its inputs since (design V10).

use futures::future::join_all;
use holdfast_model::block::MetricTableId;
use holdfast_model::doubt::DoubtCode;
use holdfast_model::id::PartitionId;
use holdfast_model::token::IngestToken;
use holdfast_tiers::{OwnerReads, SinkQuery};

use crate::QueryError;
use crate::quality::Quality;

/// For one query.
#[derive(Debug, Default)]
pub struct ViewsAfter {
    /// The latest `as_of` of an owner that had the request's rows, with its partition.
    counted: Option<(i64, PartitionId)>,
}

impl ViewsAfter {
    /// An error says why the query must run again. `quality`: of its answer.
    pub async fn check(
        &mut self,
        owners: &dyn OwnerReads,
        token: &IngestToken,
        quality: &Quality,
    ) -> Result<(), QueryError> {
        if self.counted.is_none() {
            let ask = async |(partition, place)| {
                // All tables share the record.
                let read = owners.read(partition, SinkQuery::record_only(MetricTableId(0)), Some(place)).await;
                let read = read.map_err(|error| QueryError::NotVisibleYet { partition, reason: error.into() })?;
                Ok((read.record.map_or(i64::MAX, |record| record.as_of_ms), partition))
            };
            let answers = join_all(token.places().map(ask)).await;
            self.counted = answers.into_iter().collect::<Result<Vec<_>, QueryError>>()?.into_iter().max();
        }
        // The view's partitions have the doubts of the request's, whose rows may wait for a file.
        let may_wait = quality.codes().any(|code| code.is_waiting() || code == DoubtCode::ViewBeingComputed);
        match self.counted {
            Some((counted_ms, partition)) if may_wait || quality.as_of_ms <= Some(counted_ms) => {
                Err(QueryError::NotVisibleYet { partition, reason: "a maintained view has not read them yet".into() })
            }
            _ => Ok(()),
        }
    }
}
