//! Whether kv's stand-in has everything that kv had. Pure.
//!
//! While kv is bypassed, gates go on from what the partition's owner has counted. Rows that it lacks are read from mq again, except
//! those that were appended directly: only kv has them, and the owner's state does not show that they are missing. Invariant: as long
//! as the stand-in lacks something that kv had, batches carry no watermark, so that answers get older, not wrong (design I1).

use holdfast_model::applied::{Applied, Progress};
use holdfast_model::id::SourceId;

/// What a gate knows about the heads of kv and of its stand-in.
#[derive(Debug, Default)]
pub struct BaselineCoverage {
    is_bypassed: bool,
    /// Was the head read since kv was last switched?
    has_read_head: bool,
    /// What kv had when its stand-in took over; `None`: this gate had not read it.
    kv_had: Option<Applied>,
    /// Which part of that is missing now; `None`: not known.
    missing: Option<Vec<(SourceId, Progress)>>,
}

impl BaselineCoverage {
    pub fn is_bypassed(&self) -> bool {
        self.is_bypassed
    }

    /// Is the known head that of the store in use? If not, nothing may be appended: it would build on the other store's head.
    pub fn has_read_head(&self) -> bool {
        self.has_read_head
    }

    /// Does the store in use have everything that was acknowledged?
    pub fn is_complete(&self) -> bool {
        self.missing.as_ref().is_some_and(Vec::is_empty)
    }

    /// kv is replaced by its stand-in, or in use again. `applied`: what the former store had.
    pub fn kv_switched(&mut self, is_bypassed: bool, applied: &Applied) {
        // If kv was in use too briefly to be read, it has at least what it had before.
        if is_bypassed && self.has_read_head {
            self.kv_had = Some(applied.clone());
        }
        (self.is_bypassed, self.has_read_head, self.missing) = (is_bypassed, false, None);
    }

    /// The head of the store in use was read.
    pub fn head_read(&mut self, applied: &Applied) {
        self.has_read_head = true;
        if !self.is_bypassed {
            self.kv_had = None;
            self.missing = Some(Vec::new());
            return;
        }
        let missing_of = |had: &Applied| {
            had.iter().filter(|had| lacks(applied, had)).map(|(it, had)| (it.clone(), had.clone())).collect()
        };
        self.missing = self.kv_had.as_ref().map(missing_of);
    }

    /// The keys of these requests are pruned: they no longer show in any head.
    pub fn keys_pruned(&mut self, requests: &[SourceId]) {
        self.kv_had.iter_mut().for_each(|had| had.forget(requests));
    }

    /// The store in use has more.
    pub fn committed(&mut self, applied: &Applied) {
        if let Some(missing) = &mut self.missing {
            missing.retain(|(source, had)| lacks(applied, &(source, had)));
        }
    }
}

/// The offsets of mq do not matter: the batches there have sources of their own.
fn lacks(applied: &Applied, (source, had): &(&SourceId, &Progress)) -> bool {
    !source.is_mq() && !applied.get(source).is_some_and(|has| has.covers(had))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::position::{Position, Span};

    fn applied(orders: u128, requests: &[u128]) -> Applied {
        let mut applied = Applied::default();
        applied.add(&SourceId::mq(), Span::new(Position(0), Position(orders)), 0);
        applied.add(&SourceId::push("orders", 1), Span::new(Position(0), Position(orders)), 0);
        requests.iter().for_each(|id| applied.add(&SourceId::Request(*id), Span::new(Position(0), Position(1)), 0));
        applied
    }

    #[test]
    fn i1_what_kv_alone_had_is_missed_until_the_owner_has_it() {
        let mut coverage = BaselineCoverage::default();
        assert!(!coverage.is_complete(), "no head was read");
        coverage.head_read(&applied(3, &[7]));
        assert!(coverage.is_complete());
        coverage.kv_switched(true, &applied(5, &[7, 8]));
        assert!(!coverage.is_complete());
        coverage.head_read(&applied(4, &[7]));
        coverage.committed(&applied(6, &[7]));
        assert!(!coverage.is_complete(), "the request was appended directly");
        coverage.committed(&applied(6, &[7, 8]));
        assert!(coverage.is_complete());
        coverage.head_read(&applied(6, &[7]));
        assert!(!coverage.is_complete(), "another owner does not have it");
        coverage.kv_switched(false, &applied(6, &[7]));
        coverage.kv_switched(true, &applied(6, &[7]));
        coverage.head_read(&applied(6, &[7]));
        assert!(!coverage.is_complete(), "kv was not looked at in between");
        coverage.kv_switched(false, &applied(6, &[7]));
        coverage.head_read(&applied(5, &[7]));
        assert!(coverage.is_complete(), "kv itself is what there is");
        coverage.kv_switched(true, &applied(6, &[7, 8]));
        coverage.keys_pruned(&[SourceId::Request(8)]);
        coverage.head_read(&applied(6, &[7]));
        assert!(coverage.is_complete(), "it was there, and its key is pruned");
    }

    #[test]
    fn i1_a_gate_that_has_not_seen_kv_cannot_tell_what_it_had() {
        let mut coverage = BaselineCoverage::default();
        coverage.kv_switched(true, &Applied::default());
        coverage.head_read(&applied(9, &[]));
        coverage.committed(&applied(10, &[]));
        assert!(!coverage.is_complete());
    }
}
