//! The page for clusters of different states and sizes.

use holdfast_model::report::{TaskReport, TaskState};
use holdfast_model::task::{Assignment, Task};
use holdfast_net::control::ClusterState;

use super::*;
use crate::status::fixture_tests::{NOW_MS, about, broken, change_report, healthy};

fn html_of(state: &ClusterState, partitions: u16) -> String {
    page(&ClusterView::of(state, about(partitions, NOW_MS)), "1", None).into_string()
}

#[test]
fn the_headline_says_all_is_well_or_the_worst_thing() {
    assert!(html_of(&healthy(4, 64, NOW_MS), 64).contains("<h1>All is well</h1>"));
    let mut state = healthy(4, 64, NOW_MS);
    state.active = None;
    assert!(html_of(&state, 64).contains("<h1>No active master</h1>"));
    let broken = html_of(&broken(4, 64, NOW_MS), 64);
    assert!(broken.contains("<h1>Answers are not exact"), "{broken}");
}

#[test]
fn the_flow_marks_the_slaves_when_results_are_late() {
    let (mut state, now_ms) = (healthy(4, 64, NOW_MS), NOW_MS + 60_000);
    state.nodes.iter_mut().for_each(|node| node.heard_ms = Some(now_ms));
    state.at_ms = now_ms;
    let late = page(&ClusterView::of(&state, about(64, now_ms)), "1", None).into_string();
    let says = |page: &str| page.contains("slow: results are late");
    assert!(says(&late) && !says(&html_of(&healthy(4, 64, NOW_MS), 64)));
}

#[test]
fn a_source_that_is_read_for_the_first_time_does_not_fail() {
    let says = |state| {
        let mut cluster = healthy(4, 64, NOW_MS);
        let (task, owner) = (Task::Capture("shop".into()), cluster.nodes[0].profile.name.clone());
        cluster.tasks.push((task.clone(), Assignment { owner: Some(owner), standby: None, epoch: 999 }));
        change_report(&mut cluster.nodes[0], |report| {
            let said = TaskReport { task, epoch: 999, state, ..report.tasks[0].clone() };
            report.tasks.push(said);
        });
        html_of(&cluster, 64)
    };
    assert!(says(TaskState::Running).contains("takes rows"));
    assert!(says(TaskState::Catching).contains("a source is catching up"));
    assert!(says(TaskState::Failing).contains("a source fails"));
}

#[test]
fn a_large_cluster_has_a_page_of_reasonable_size() {
    for state in [healthy(200, 4_096, NOW_MS), broken(200, 4_096, NOW_MS)] {
        let page = html_of(&state, 4_096);
        assert!(page.len() < 600_000, "{} bytes", page.len());
        assert!(page.contains("slave-200") && page.contains("A cell is 4 partitions"));
    }
}

#[test]
fn a_failing_partition_is_visible_among_healthy_neighbours() {
    let page = html_of(&broken(200, 4_096, NOW_MS), 4_096);
    assert!(page.contains("Partitions 4–7, of which the worst is 4"), "the cell of a failing partition");
    assert!(page.contains("compute has no owner"), "the table of the worst has partition 6");
}

#[test]
fn a_lost_node_is_never_folded_away() {
    let page = html_of(&broken(200, 4_096, NOW_MS), 4_096);
    let (folded, lost) = (page.find("id=\"more-nodes\""), page.find(">slave-3</a>"));
    assert!(lost.is_some() && lost < folded, "{lost:?} {folded:?}");
    assert!(!html_of(&broken(4, 64, NOW_MS), 64).contains("more-nodes"), "a small cluster's table is shown whole");
}

#[test]
fn names_and_texts_are_escaped_and_nothing_is_inline_or_foreign() {
    let mut state = broken(4, 64, NOW_MS);
    state.incidents[0].text = "<script>alert(1)</script>".to_owned();
    state.tiers[1].1.reason = "\"><img src=x onerror=alert(1)>".to_owned();
    let page = html_of(&state, 64);
    assert!(!page.contains("<script>alert") && !page.contains("<img src=x"), "escaped");
    assert!(
        !page.contains(" style=") && !page.contains(" onclick=") && !page.contains("<style"),
        "the policy forbids it"
    );
    let foreign = page.match_indices("http").map(|(at, _)| &page[at..page.len().min(at + 24)]);
    let foreign: Vec<&str> =
        foreign.filter(|link| !link.starts_with("http://127.0.0.1") && !link.starts_with("http-equiv")).collect();
    assert!(foreign.is_empty(), "{foreign:?}");
}

#[test]
fn only_a_node_that_answers_queries_leads_to_the_pages_with_numbers() {
    let mut view = ClusterView::of(&healthy(4, 64, NOW_MS), about(64, NOW_MS));
    view.answered_by = view.nodes[0].name.clone();
    for (role, leads) in [("query", true), ("gate", false)] {
        view.nodes[0].roles = vec![role.into()];
        let page = page(&view, "1", None).into_string();
        assert_eq!(["href=\"explore\"", "href=\"dashboard\""].map(|link| page.contains(link)), [leads; 2], "{role}");
    }
}

#[test]
fn an_unknown_cluster_has_a_page() {
    let page = html_of(&ClusterState::default(), 64);
    assert!(page.contains("No active master") && page.contains("nothing yet"));
    assert!(!page.contains("NaN") && !page.contains("inf\""));
    let none = html_of(&ClusterState::default(), 0);
    assert!(none.contains("All 0 partitions"), "not even partitions");
}

#[test]
fn only_parts_that_changed_are_sent_again() {
    let parts_at = |now_ms| {
        let mut state = healthy(4, 64, NOW_MS);
        state.nodes.iter_mut().for_each(|node| node.heard_ms = Some(now_ms));
        state.at_ms = now_ms;
        parts(&ClusterView::of(&state, about(64, now_ms)))
    };
    let (before, after) = (parts_at(NOW_MS), parts_at(NOW_MS + 1_000));
    let changed = before.iter().zip(&after).filter(|(before, after)| before.content != after.content);
    let changed: Vec<&str> = changed.map(|(part, _)| part.id).collect();
    assert!(
        !changed.contains(&"headline") && !changed.contains(&"partitions") && !changed.contains(&"nodes"),
        "{changed:?}"
    );
    assert!(changed.contains(&"made"));
}
