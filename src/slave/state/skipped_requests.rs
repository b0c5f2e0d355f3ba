//! Requests that were acknowledged, and skipped because their idempotency key was counted with other rows. Pure.
//!
//! Invariant: each is a gap until the same rows are counted, or an operator confirms. The list is bounded (design I2, I6).

use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::request_rows::RequestRows;
use serde::{Deserialize, Serialize};

const HOUR_MS: i64 = 3_600_000;
/// Each is a doubt in every record.
const MOST_LISTED: usize = 32;

/// Stored in a section of snapshots as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedRequests {
    listed: Vec<RequestRows>,
    /// When the latest of the others was made, Unix milliseconds.
    unlisted_ms: Option<i64>,
}

impl SkippedRequests {
    pub fn is_empty(&self) -> bool {
        self.listed.is_empty() && self.unlisted_ms.is_none()
    }

    pub fn add(&mut self, skipped: RequestRows) {
        let is_same = |known: &&mut RequestRows| known.source == skipped.source && known.digest == skipped.digest;
        if let Some(known) = self.listed.iter_mut().find(is_same) {
            known.created_ms = known.created_ms.max(skipped.created_ms);
        } else if self.listed.len() < MOST_LISTED {
            self.listed.push(skipped);
        } else {
            self.unlisted_ms = self.unlisted_ms.max(Some(skipped.created_ms));
        }
    }

    /// These rows count. They end the gap of one earlier request that had the same.
    pub fn counted(&mut self, counted: &RequestRows) {
        let is_resent = |it: &RequestRows| it.equals(counted) && it.created_ms <= counted.created_ms;
        if let Some(at) = self.listed.iter().position(is_resent) {
            self.listed.remove(at);
        }
    }

    /// By their time, since a replay brings them again.
    pub fn give_up(&mut self, until_ms: i64) {
        self.listed.retain(|skipped| skipped.created_ms > until_ms);
        self.unlisted_ms.take_if(|created_ms| *created_ms <= until_ms);
    }

    pub fn doubts(&self) -> impl Iterator<Item = Doubt> {
        let listed = self.listed.iter().map(|RequestRows { table, hours, rows, .. }| {
            let hours_ms = hours.map(|(first, last)| (i64::from(first) * HOUR_MS, (i64::from(last) + 1) * HOUR_MS));
            Doubt::new(DoubtCode::KeyReused, table).during(hours_ms).lacking(u64::from(*rows))
        });
        listed.chain(self.unlisted_ms.map(|_| Doubt::new(DoubtCode::KeyReused, "")))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_model::id::SourceId;
    use holdfast_model::receipt::RowsDigest;

    use super::*;

    fn request(key: u128, digest: u64, created_ms: i64) -> RequestRows {
        let source = SourceId::Request(key);
        RequestRows {
            source,
            table: "orders".into(),
            hours: None,
            rows: 1,
            digest: RowsDigest(digest),
            body_digest: None,
            created_ms,
        }
    }

    #[test]
    fn i2_only_the_same_rows_of_a_later_request_end_a_gap() {
        let mut skipped = SkippedRequests::default();
        skipped.add(request(1, 7, 10));
        skipped.add(request(1, 7, 10));
        skipped.counted(&request(2, 8, 20));
        skipped.counted(&request(2, 7, 5));
        assert_eq!(skipped.doubts().count(), 1);
        skipped.counted(&request(2, 7, 20));
        assert!(skipped.is_empty());
    }

    #[test]
    fn i6_requests_beyond_the_list_are_one_gap_until_an_operator_confirms() {
        let mut skipped = SkippedRequests::default();
        (0..100).for_each(|digest| skipped.add(request(1, digest, digest.cast_signed())));
        assert_eq!(skipped.doubts().count(), MOST_LISTED + 1);
        skipped.give_up(98);
        assert_eq!(skipped.doubts().count(), 1);
        skipped.give_up(99);
        assert!(skipped.is_empty());
    }
}
