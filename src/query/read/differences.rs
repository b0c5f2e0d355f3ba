//! The differences that were found lately between the cache and its fallbacks. Pure.
//!
//! Invariant: there is one entry for each metric table and fallback. It expires some time after the last difference.

use std::collections::BTreeMap;
use std::sync::Mutex;

use holdfast_runtime::locks::lock;

/// Long enough to be noticed as an incident. As long as there are differences, they are found again within this time.
const REPORTED_FOR_MS: i64 = 10 * 60_000;

/// Filled by comparisons, read by health checks.
#[derive(Debug, Default)]
pub struct Differences(Mutex<BTreeMap<Subject, Difference>>);

/// A metric table, and the fallback that differs from the cache.
type Subject = (String, &'static str);
/// When the difference was found last (Unix milliseconds), and its description.
type Difference = (i64, String);

impl Differences {
    pub fn add(&self, now_ms: i64, table: &str, fallback: &'static str, text: String) {
        lock(&self.0).insert((table.to_owned(), fallback), (now_ms, text));
    }

    pub fn recent(&self, now_ms: i64) -> Vec<String> {
        let mut all = lock(&self.0);
        all.retain(|_, (at_ms, _)| now_ms.saturating_sub(*at_ms) < REPORTED_FOR_MS);
        all.values().map(|(_, text)| text.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_difference_of_each_table_and_fallback_is_reported_for_some_time() {
        let differences = Differences::default();
        (0..1_000).for_each(|at_ms| differences.add(at_ms, "gmv_hour", "hot", format!("difference {at_ms}")));
        differences.add(5_000, "gmv_hour", "state", "another".into());
        assert_eq!(differences.recent(6_000), ["difference 999", "another"]);
        assert_eq!(differences.recent(REPORTED_FOR_MS + 2_000), ["another"]);
        assert!(differences.recent(REPORTED_FOR_MS + 9_000).is_empty());
    }
}
