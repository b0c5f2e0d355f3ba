//! What a node tells the masters about its way to the log's bucket. Pure.
//!
//! Invariant: while the store is late, only the last moment's writes count. So a bucket that is slow for everybody makes no node look
//! better than another, also not when that begins or ends (design I16).

use holdfast_tiers::mq::s3::SLOW_REQUEST;

/// So long a quick write shows that the bucket is quick.
const QUICK_WRITE_MS: i64 = 1_500;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BucketAccess {
    Works,
    /// Nothing shows that this node would do better or worse than another.
    Unknown,
    Fails(String),
}

/// The store's writes, as this node sees them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorePace {
    InTime,
    Late,
    /// This node is the store.
    OwnInTime,
    OwnSlow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketRequest {
    Read,
    Write,
}

#[derive(Debug, Default)]
pub struct BucketFindings {
    /// It holds until a request says otherwise, so a node that has lost the store gets no other task for it.
    failure: Option<String>,
    /// No read can show that writes work again.
    is_write_refused: bool,
    /// When the last quick write ended, Unix milliseconds.
    written_ms: Option<i64>,
}

impl BucketFindings {
    /// The request that would tell more now.
    pub fn next_request(&mut self, now_ms: i64, store: StorePace) -> Option<BucketRequest> {
        match store {
            StorePace::OwnInTime => {
                *self = Self::default();
                None
            }
            StorePace::InTime if !self.is_write_refused => Some(BucketRequest::Read),
            StorePace::InTime | StorePace::Late => Some(BucketRequest::Write),
            StorePace::OwnSlow => {
                self.failure = (!self.is_quick(now_ms)).then(too_slow);
                Some(BucketRequest::Write)
            }
        }
    }

    /// `None`: there was no answer in time.
    pub fn on_result(&mut self, now_ms: i64, request: BucketRequest, result: Option<Result<(), String>>) {
        match (request, result) {
            (BucketRequest::Read, None) => self.failure = Some("the bucket does not answer".into()),
            (BucketRequest::Read, Some(read)) => self.failure = read.err(),
            (BucketRequest::Write, None) => {}
            (BucketRequest::Write, Some(written)) => {
                self.written_ms = written.is_ok().then_some(now_ms);
                self.is_write_refused = written.is_err();
                self.failure = written.err();
            }
        }
    }

    pub fn access(&self, now_ms: i64, store: StorePace) -> BucketAccess {
        match (store, &self.failure) {
            (StorePace::OwnInTime, _) | (StorePace::InTime, None) => BucketAccess::Works,
            // Its slow write began before the bucket recovered.
            (StorePace::OwnSlow, _) if self.is_quick(now_ms) => BucketAccess::Unknown,
            (StorePace::OwnSlow, _) => BucketAccess::Fails(too_slow()),
            (_, Some(failure)) => BucketAccess::Fails(failure.clone()),
            (StorePace::Late, None) if self.is_quick(now_ms) => BucketAccess::Works,
            (StorePace::Late, None) => BucketAccess::Unknown,
        }
    }

    fn is_quick(&self, now_ms: i64) -> bool {
        self.written_ms.is_some_and(|written_ms| (0..QUICK_WRITE_MS).contains(&(now_ms - written_ms)))
    }
}

fn too_slow() -> String {
    format!("the bucket takes more than {} s", SLOW_REQUEST.as_secs())
}

#[cfg(test)]
mod tests {
    use super::BucketAccess::{Fails, Unknown, Works};
    use super::BucketRequest::{Read, Write};
    use super::StorePace::{InTime, Late, OwnInTime, OwnSlow};
    use super::*;

    #[test]
    fn i16_beside_a_late_store_only_a_write_of_the_last_moment_makes_a_node_look_better() {
        let mut findings = BucketFindings::default();
        findings.on_result(0, Read, Some(Ok(())));
        assert_eq!([InTime, Late].map(|store| findings.access(0, store)), [Works, Unknown]);
        assert_eq!(findings.next_request(0, Late), Some(Write));
        findings.on_result(100, Write, Some(Ok(())));
        assert_eq!([200, 2_000].map(|now_ms| findings.access(now_ms, Late)), [Works, Unknown]);
    }

    #[test]
    fn i16_a_store_whose_slow_write_is_from_before_the_recovery_does_not_look_worse() {
        let mut findings = BucketFindings::default();
        assert_eq!(findings.next_request(0, OwnSlow), Some(Write));
        findings.on_result(2_000, Write, None);
        assert_eq!(findings.access(2_000, OwnSlow), Fails(too_slow()));
        findings.on_result(2_500, Write, Some(Ok(())));
        assert_eq!(findings.access(2_600, OwnSlow), Unknown);
    }

    #[test]
    fn i16_a_slow_store_fails_after_its_move_until_a_request_succeeds() {
        let mut findings = BucketFindings::default();
        findings.next_request(0, OwnSlow);
        assert_eq!([InTime, Late].map(|store| findings.access(500, store)), [Fails(too_slow()), Fails(too_slow())]);
        findings.on_result(1_000, Read, Some(Ok(())));
        assert_eq!(findings.access(1_000, InTime), Works);
    }

    #[test]
    fn a_refused_write_is_tried_again_until_one_succeeds() {
        let mut findings = BucketFindings::default();
        findings.on_result(0, Write, Some(Err("denied".into())));
        assert_eq!(
            (findings.access(0, InTime), findings.next_request(0, InTime)),
            (Fails("denied".into()), Some(Write))
        );
        findings.on_result(500, Write, Some(Ok(())));
        assert_eq!([InTime, OwnInTime].map(|store| findings.next_request(500, store)), [Some(Read), None]);
    }
}
