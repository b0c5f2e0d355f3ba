//! What the owner remembers of pushed batches, for their senders: which rows came under each idempotency key, and what became of the
//! latest ones. Pure.
//!
//! Invariant: digests last as long as `Applied` has their keys, and are in snapshots. Outcomes are of the latest batches that this owner has
//! counted, and of no others (design I6).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::BuildHasher;
use std::sync::Arc;

use holdfast_model::arrival;
use holdfast_model::batch::Batch;
use holdfast_model::footer::Footer;
use holdfast_model::id::SourceId;
use holdfast_model::position::Position;
use holdfast_model::receipt::{BodyDigest, Receipt, RowOutcomes, RowsDigest};
use holdfast_model::request_rows::RequestRows;
use holdfast_model::token::RowPlace;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3DefaultBuilder;

/// Batches whose outcomes are remembered, about 100 bytes each.
const MOST_OUTCOMES: usize = if cfg!(test) { 4 } else { 2_048 };

pub type BodyDigests = BTreeMap<u64, BodyDigest>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Receipts {
    /// By the lower half of the request's id.
    digests: BTreeMap<u64, RowsDigest>,
    /// By the same. Stored in a section.
    #[serde(skip)]
    pub bodies: BodyDigests,
    /// The tables that have pushed rows. Their rows do not show that.
    pub pushed_tables: BTreeSet<Arc<str>>,
    /// By a hash of the place of the batch's last row; the oldest first.
    #[serde(skip)]
    outcomes: VecDeque<(u64, Option<RowOutcomes>)>,
}

fn request_id(source: &SourceId) -> Option<u64> {
    match source {
        SourceId::Request(id) => Some(*id as u64),
        SourceId::Stream { .. } => None,
    }
}

fn place_id(source: &SourceId, position: Position) -> u64 {
    Xxh3DefaultBuilder::new().hash_one((source, position))
}

impl Receipts {
    /// This batch was counted. `replaces`: its rows replace others.
    pub fn note(&mut self, batch: &Batch, replaces: bool, outcomes: Option<RowOutcomes>) {
        let source = &batch.header.source;
        self.pushed_tables.insert(batch.header.table.clone());
        if let Some(id) = request_id(source) {
            let rows = arrival::split(&batch.body).filter(|_| replaces).map(|(rows, _)| rows);
            let (_, footer) = Footer::split(rows.as_ref().unwrap_or(&batch.body));
            match footer.body_digest {
                Some(digest) => self.bodies.insert(id, digest),
                None => self.bodies.remove(&id),
            };
            match footer.digest {
                Some(digest) => self.digests.insert(id, digest),
                None => self.digests.remove(&id),
            };
        }
        if self.outcomes.len() == MOST_OUTCOMES {
            self.outcomes.pop_front();
        }
        self.outcomes.push_back((place_id(source, batch.header.span.to), outcomes));
    }

    /// Of the batch that ends here.
    pub fn of(&self, last: &RowPlace) -> Receipt {
        let place = place_id(&last.source, last.position);
        Receipt {
            digest: request_id(&last.source).and_then(|id| self.digests.get(&id).copied()),
            outcomes: self.outcomes.iter().rfind(|(known, _)| *known == place).and_then(|(_, it)| it.clone()),
        }
    }

    /// Is it certain that other rows were counted under the request's key? `top`: where those end.
    pub fn contradict(&self, sent: &RequestRows, top: Position) -> bool {
        let Some(id) = request_id(&sent.source) else { return false };
        if let Some(counted) = self.digests.get(&id).filter(|counted| counted.is_comparable(sent.digest)) {
            return *counted != sent.digest;
        }
        match self.bodies.get(&id).zip(sent.body_digest) {
            Some((counted, sent)) => *counted != sent,
            None => ![Position::ZERO.plus(sent.rows.into()), Position::ANY_ROWS].contains(&top),
        }
    }

    /// The partition is split: a retry brings each new one only a part of the rows.
    pub fn forget_rows(&mut self) {
        self.digests.clear();
    }

    pub fn forget(&mut self, requests: &[SourceId]) {
        for id in requests.iter().filter_map(request_id) {
            self.digests.remove(&id);
            self.bodies.remove(&id);
        }
    }

    /// Some partition keys are deleted: no key of a row may stay.
    pub fn erase(&mut self) {
        self.outcomes.iter_mut().flat_map(|(_, outcomes)| outcomes).for_each(|it| it.repeated_key = None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{self, Change};
    use holdfast_model::codec;

    #[test]
    fn i6_outcomes_of_the_latest_batches_are_known_and_digests_as_long_as_their_keys() {
        let (catalog, mut receipts) = (sample::catalog(), Receipts::default());
        let last = |number: u64| RowPlace::in_request("orders", &number.to_string(), 1);
        for number in 1..=5 {
            let mut batch = sample::batch(&catalog, &last(number).source, 0, &[Change::simple(1, 5)]);
            let mut body = batch.body.to_vec();
            Footer { digest: Some(RowsDigest(number)), ..Footer::default() }.append_to(&mut body);
            batch.body = body.into();
            receipts.note(&batch, false, Some(RowOutcomes { new: number, ..RowOutcomes::default() }));
        }
        let known = |receipts: &Receipts, number| {
            let Receipt { digest, outcomes } = receipts.of(&last(number));
            (digest.map(|digest| digest.0), outcomes.map(|outcomes| outcomes.new))
        };
        assert_eq!([1, 2, 6].map(|it| known(&receipts, it)), [(Some(1), None), (Some(2), Some(2)), (None, None)]);
        receipts.forget(&[last(1).source]);
        let saved: Receipts = codec::from_bytes("receipts", &codec::to_bytes(&receipts)).expect("it is whole");
        assert_eq!([1, 2].map(|it| known(&saved, it)), [(None, None), (Some(2), None)]);
    }
}
