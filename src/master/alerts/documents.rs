//! The incident of cold's documents, which are behind its files. Pure.
//!
//! Invariant: it changes no tier's mode: answers do not need documents.

use holdfast_model::incident::IncidentKind;
use holdfast_model::report::{DOCUMENTS, NodeReport};

use super::alarms::Condition;

pub fn condition<'a>(reports: impl Iterator<Item = &'a NodeReport>) -> Condition {
    let mut of_documents = reports.flat_map(|report| &report.tiers).filter(|report| report.kind == DOCUMENTS);
    let text = |trouble| {
        format!(
            "documents in Elasticsearch are behind, and catch up once it accepts writes; answers are not affected: {trouble}"
        )
    };
    Condition {
        kind: IncidentKind::Other,
        subject: DOCUMENTS.to_owned(),
        text: of_documents.find_map(|report| report.trouble.as_ref()).map(text),
        opens_after_ms: 2_000,
        closes_after_ms: 2_000,
    }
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
    fn one_node_that_cannot_write_documents_opens_the_incident() {
        let reports = [report("hbase"), report(DOCUMENTS)];
        assert_eq!(condition(reports[..1].iter()).text, None);
        assert!(condition(reports.iter()).text.is_some_and(|text| text.ends_with("no shards")));
    }
}
