//! Both forms of records and reports, and what readers do with parts that they do not know.

use super::lead::Lead;
use super::sections::SectionTag;
use super::version::ClusterVersion;
use crate::block::MetricTableId;
use crate::codec;
use crate::commit::{Commit, ShownCommits, SourceCommits, TimelineId};
use crate::doubt::{Doubt, DoubtCode, SourceSpan};
use crate::id::{Key, SourceId, Tip};
use crate::mode::Tier;
use crate::omitted_days::OmittedTable;
use crate::position::{Position, Span};
use crate::quality::{Record, Unavailable};
use crate::report::{NodeReport, TaskReport, TaskState};
use crate::staged_copy::StagedCopy;
use crate::task::Task;
use crate::view_batch::ViewProgress;

const VERSIONS: [ClusterVersion; 2] = [ClusterVersion::POSITIONAL, ClusterVersion::SECTIONS];

/// As 0.3.0 declares them.
type ReleasedGap = (SourceId, String, Span, Option<(i64, i64)>, Option<u64>, String);
type ReleasedRecord = (Tip, Tip, i64, Vec<ReleasedGap>, u64, Vec<(String, String)>);

fn span(from: u128, to: u128) -> Span {
    Span::new(Position(from), Position(to))
}

fn stream(name: &str, incarnation: u64) -> SourceId {
    SourceId::Stream { name: name.into(), incarnation }
}

fn full_record(cluster_version: ClusterVersion) -> Record {
    let positions = Some(SourceSpan { source: stream("shop/orders", 2), span: span(3, 9) });
    let reached = Commit { timeline: TimelineId(77), position: Position(40), as_of_ms: 900 };
    Record {
        version: Tip::new(3, 8),
        base: Tip::new(3, 1),
        as_of_ms: 1_000,
        missing: vec![
            Doubt { positions, ..Doubt::new(DoubtCode::Shed, "orders").during((10, 20)).lacking(6) },
            Doubt { key_hashes: Some(vec![0xab, 0xffff_0001]), ..Doubt::new(DoubtCode::UpdatesWait, "orders") },
            Doubt::new(DoubtCode::ResultsFileLost, "gmv_day").with_detail("7.states").with_detail("not found (404)"),
            Doubt::expired("gmv_hour", 500),
        ],
        missing_more: 2,
        restored_ms: cluster_version.has_sections().then_some(800),
        unavailable: vec![Unavailable { what: "partition 1".into(), reason: "kv lost it".into() }],
        omitted: vec![OmittedTable { id: MetricTableId(5), name: "gmv_day".into(), first_written: -3, before_ms: 700 }],
        zone_rules: Some(99),
        row_choices: cluster_version.has_sections().then(|| ("orders".into(), 4)).into_iter().collect(),
        deleted_keys: cluster_version.has_sections().into(),
        views: Vec::from_iter(cluster_version.has_sections().then(|| ViewProgress {
            table: "lines".into(),
            as_of_ms: 850,
            commit: Some(reached),
        })),
        staged_copies: Vec::from_iter(
            cluster_version
                .has_sections()
                .then(|| StagedCopy { table: MetricTableId(6), missing: vec![Doubt::expired("gmv_day", 300)] }),
        ),
        commits: vec![SourceCommits {
            source: "shop".into(),
            shown: ShownCommits { reached, whole_from: Some(Position(38)) },
        }],
        is_rolled_back: true,
        cluster_version,
    }
}

#[test]
fn a_record_keeps_every_fact_and_its_form_also_within_a_message() {
    for version in VERSIONS {
        let message = (Some(full_record(version)), 7_u8);
        assert_eq!(codec::decode("message", &codec::encode(&message)), Ok(message));
    }
}

#[test]
fn before_the_switch_a_record_is_what_the_former_release_reads() {
    let bytes = codec::encode(&full_record(ClusterVersion::POSITIONAL));
    let (version, _, as_of_ms, gaps, more, _): ReleasedRecord = codec::decode("record", &bytes).unwrap();
    assert_eq!((version, as_of_ms, more, gaps.len()), (Tip::new(3, 8), 1_000, 2, 7));
    let expired = "they were older than the metric's keep_days, and were removed";
    assert_eq!((&gaps[1].0, &*gaps[3].5), (&stream("/keys/000000abffff0001", 0), expired));
    assert_eq!(gaps[4].0, stream("/rules", 99));
    assert_eq!(gaps[5], (stream("shop", 77), "/commits".into(), span(38, 40), Some((0, 900)), Some(1), expired.into()));
    assert_eq!((&gaps[6].0, gaps[6].2), (&stream("/omitted", 5), span(0, 0xffff_fffd)));
}

#[test]
fn i1_the_former_release_takes_no_record_with_sections_for_its_own() {
    let empty = Record { cluster_version: ClusterVersion::SECTIONS, ..Record::default() };
    for record in [empty, full_record(ClusterVersion::SECTIONS)] {
        assert!(codec::decode::<ReleasedRecord>("record", &codec::encode(&record)).is_err());
    }
}

#[test]
fn i1_every_code_stays_a_doubt_about_the_same_keys_in_both_forms() {
    for cluster_version in VERSIONS {
        for &code in DoubtCode::ALL {
            let doubt = Doubt::new(code, "orders").only_of([&Key::int(7)]);
            let record = Record { missing: vec![doubt], cluster_version, ..Record::default() };
            let read: Record = codec::decode("record", &codec::encode(&record)).unwrap();
            let [doubt] = &read.missing[..] else { panic!("{read:?}") };
            assert!(doubt.code == code || !cluster_version.has_sections() && doubt.code == DoubtCode::Other, "{code}");
            assert_eq!(
                (read.is_complete(), read.has_waiting_changes()),
                (code == DoubtCode::Expired, code.is_waiting())
            );
            assert!(doubt.concerns(Some(&[Key::int(7)])) && !doubt.concerns(Some(&[Key::int(8)])));
        }
    }
    assert_eq!(codec::decode("code", &codec::encode(&"of-a-later-release")), Ok(DoubtCode::Other));
}

#[test]
fn an_unknown_section_is_skipped_only_if_it_is_ignorable() {
    let read = |tag| {
        let mut lead = Lead::new(ClusterVersion::SECTIONS, 3);
        lead.sections.put(tag, &42_u64);
        // The other fields of an empty record.
        codec::decode::<Record>("record", &codec::encode(&(lead, [0_u64; 7])))
    };
    assert_eq!(read(SectionTag::ignorable(999)).map(|record| record.version.epoch), Ok(3));
    let error = read(SectionTag::required(999)).unwrap_err();
    assert!(error.to_string().contains("upgrade this node"), "{error}");
}

#[test]
fn a_later_cluster_version_is_refused() {
    let later = full_record(ClusterVersion(ClusterVersion::NEWEST.0 + 1));
    assert!(codec::decode::<Record>("record", &codec::encode(&later)).is_err());
}

#[test]
fn a_report_keeps_the_tier_that_makes_a_task_fail_however_that_is_worded() {
    for cluster_version in VERSIONS {
        for (detail, failing_tier) in [("mq: full", Some(Tier::Mq)), ("no room", Some(Tier::Kv)), ("disk: full", None)]
        {
            let task = TaskReport {
                task: Task::Store,
                epoch: 1,
                state: TaskState::Failing,
                since_ms: 0,
                detail: detail.to_owned(),
                lag: None,
                as_of_ms: None,
                gaps: 0,
                inexact: None,
                is_withheld: false,
                kept_in: None,
                rows: 0,
                building: Default::default(),
                new_metric_blocks: 7,
                failing_tier,
            };
            let report = NodeReport { tasks: vec![task], cluster_version, ..NodeReport::default() };
            let read: NodeReport = codec::decode("report", &codec::encode(&report)).expect("just written");
            assert_eq!(read.tasks[0].failing_tier, failing_tier, "{detail} in {cluster_version}");
            assert_eq!(read.tasks[0].new_metric_blocks, if cluster_version.has_sections() { 7 } else { 0 });
        }
    }
}

#[test]
fn a_report_keeps_a_failing_webhook_apart_from_differences() {
    for cluster_version in VERSIONS {
        for undelivered in [None, Some("the webhook of 'low': 500".to_owned())] {
            let differences = vec!["cache and hot differ".to_owned()];
            let report = NodeReport { at_ms: 12, differences, undelivered, cluster_version, ..NodeReport::default() };
            assert_eq!(codec::decode("report", &codec::encode(&report)), Ok(report));
        }
    }
}
