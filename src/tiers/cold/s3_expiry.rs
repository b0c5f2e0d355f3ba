//! Notices a bucket's lifecycle rule that expires current objects. Amazon S3, MinIO, Google and Alibaba announce it with each object. Pure.
//!
//! Invariant: a rule that has been removed is soon forgotten.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use holdfast_runtime::locks::lock;
use hyper::HeaderMap;

const HEADER: &str = "x-amz-expiration";
const ALIBABA_HEADER: &str = "x-oss-expiration";
/// It has only a date. Google's rules have no ids, and go by their action.
const GOOGLE_HEADER: &str = "x-goog-expiration";
/// Longer than between two writes of an idle cluster's record.
const REMEMBERED: Duration = Duration::from_secs(600);

/// The rule's id, and when it was last announced.
#[derive(Debug, Default)]
pub struct ExpiryNotices(Mutex<Option<(String, Instant)>>);

impl ExpiryNotices {
    pub fn note(&self, now: Instant, headers: &HeaderMap) {
        let notice = headers.get(HEADER).or_else(|| headers.get(ALIBABA_HEADER));
        let notice = notice.and_then(|value| value.to_str().ok()).unwrap_or_default();
        // Amazon's directory buckets say NotImplemented here.
        if notice.contains("expiry-date=") || headers.contains_key(GOOGLE_HEADER) {
            let rule = notice.split_once("rule-id=").map_or("Delete", |(_, id)| id.trim_matches('"'));
            *lock(&self.0) = Some((rule.chars().take(80).collect(), now));
        }
    }

    pub fn advice(&self, now: Instant) -> Option<String> {
        let (rule, _) = lock(&self.0).clone().filter(|(_, at)| now.saturating_duration_since(*at) < REMEMBERED)?;
        Some(format!(
            "the bucket's lifecycle rule '{rule}' expires objects of this cluster, though old ones are needed, too; remove the rule, \
             or limit it to noncurrent versions"
        ))
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderName;

    use super::*;

    #[test]
    fn an_announced_rule_is_named_until_it_has_long_been_absent() {
        let (notices, now) = (ExpiryNotices::default(), holdfast_runtime::clock::instant());
        let with = |value: &str| HeaderMap::from_iter([(HeaderName::from_static(HEADER), value.parse().unwrap())]);
        notices.note(now, &with("NotImplemented"));
        assert_eq!(notices.advice(now), None);
        notices.note(now, &with(r#"expiry-date="Fri, 21 Dec 2029 00:00:00 GMT", rule-id="old-logs""#));
        notices.note(now, &HeaderMap::new());
        assert!(notices.advice(now).is_some_and(|advice| advice.contains("rule 'old-logs' expires")));
        assert_eq!(notices.advice(now + REMEMBERED), None);
    }
}
