//! The incidents of a cold tier that works: its documents are behind its files, or its bucket has a lifecycle rule. Pure.
//!
//! Invariant: they change no tier's mode.

use holdfast_model::incident::IncidentKind;
use holdfast_model::report::{DOCUMENTS, EXPIRY, NodeReport};

use super::alarms::Condition;

const DOCUMENTS_ARE_BEHIND: &str =
    "documents in Elasticsearch are behind, and catch up once it accepts writes; answers are not affected: ";

pub fn conditions<'a>(reports: impl Iterator<Item = &'a NodeReport>) -> [Condition; 2] {
    let tiers: Vec<_> = reports.flat_map(|report| &report.tiers).collect();
    [(DOCUMENTS, DOCUMENTS_ARE_BEHIND), (EXPIRY, "")].map(|(kind, lead)| {
        let trouble = tiers.iter().filter(|report| report.kind == kind).find_map(|report| report.trouble.as_ref());
        Condition {
            kind: IncidentKind::Other,
            subject: kind.to_owned(),
            text: trouble.map(|trouble| format!("{lead}{trouble}")),
            opens_after_ms: 2_000,
            closes_after_ms: 2_000,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_model::mode::Tier;
    use holdfast_model::report::TierReport;

    fn report(kind: &str) -> NodeReport {
        let (tier, kind, trouble) = (Tier::Cold, kind.to_owned(), Some("no shards".to_owned()));
        let tier = TierReport { tier, kind, holds: false, used_bytes: None, limit_bytes: None, calls: 0.0, trouble };
        NodeReport { tiers: vec![tier], ..NodeReport::default() }
    }

    #[test]
    fn one_node_that_cannot_write_documents_or_has_seen_a_rule_opens_that_incident() {
        let open = |kind| {
            conditions([report("hbase"), report(kind)].iter())
                .map(|it| it.text.is_some_and(|text| text.ends_with("no shards")))
        };
        assert_eq!([open("hbase"), open(DOCUMENTS), open(EXPIRY)], [[false, false], [true, false], [false, true]]);
    }
}
