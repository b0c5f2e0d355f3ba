//! Watchers that come, fall behind and leave.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;
use futures::future::FutureExt;

use super::*;
use crate::status::fixture_tests::{NOW_MS, about, healthy};

struct TestHub {
    hub: Hub,
    readiness: Readiness,
    builds: Arc<AtomicUsize>,
}

const SHORT_INTERVAL: Duration = Duration::from_millis(20);

/// A hub whose document differs at every build.
fn test_hub(most: usize) -> TestHub {
    let (readiness, builds) = (Readiness::default(), Arc::new(AtomicUsize::new(0)));
    let counted = builds.clone();
    let view: ViewSource = Arc::new(move || {
        let build = counted.fetch_add(1, Ordering::SeqCst);
        let view = ClusterView::of(&healthy(2, 8, NOW_MS), about(8, NOW_MS + build as i64 * 1_000));
        std::future::ready(view).boxed()
    });
    TestHub { hub: Hub::with_interval(view, readiness.clone(), most, SHORT_INTERVAL), readiness, builds }
}

fn text(event: Option<Bytes>) -> String {
    String::from_utf8(event.expect("an event").into()).expect("UTF-8")
}

#[tokio::test]
async fn i6_too_many_watchers_are_refused_until_one_leaves() {
    let test_hub = test_hub(2);
    let first = test_hub.hub.watch(WatchForm::Parts).expect("below the limit");
    let _second = test_hub.hub.watch(WatchForm::Documents).expect("below the limit");
    assert!(test_hub.hub.watch(WatchForm::Parts).is_none());
    drop(first);
    assert!(test_hub.hub.watch(WatchForm::Parts).is_some());
}

#[tokio::test]
async fn a_page_gets_all_parts_first_and_then_only_changed_ones() {
    let test_hub = test_hub(1);
    let mut events = Box::pin(test_hub.hub.watch(WatchForm::Parts).expect("below the limit"));
    assert_eq!(text(events.next().await), "retry: 1000\n\n");
    let whole = text(events.next().await);
    assert!(whole.starts_with("event: parts\ndata: {") && whole.contains("\"id\":\"headline\""), "{whole}");
    let changed = text(events.next().await);
    assert!(changed.contains("\"id\":\"made\"") && !changed.contains("\"id\":\"headline\""), "{changed}");
}

#[tokio::test]
async fn a_slow_watcher_gets_the_newest_update() {
    let test_hub = test_hub(1);
    let mut events = Box::pin(test_hub.hub.watch(WatchForm::Documents).expect("below the limit"));
    events.next().await;
    let first = text(events.next().await);
    assert!(first.contains("event: cluster") && first.contains("event: incidents"), "{first}");
    while test_hub.builds.load(Ordering::SeqCst) <= 5 {
        tokio::time::sleep(SHORT_INTERVAL).await;
    }
    let builds = test_hub.builds.load(Ordering::SeqCst) as i64;
    let late = text(events.next().await);
    let newest = [builds - 1, builds].map(|build| crate::status::view::to_rfc3339(NOW_MS + build * 1_000));
    assert!(newest.iter().any(|at| late.contains(at)), "{newest:?} expected in {late}");
    assert!(!late.contains("event: incidents"), "they have not changed");
}

#[tokio::test]
async fn the_document_is_built_only_while_somebody_watches() {
    let test_hub = test_hub(1);
    let mut events = Box::pin(test_hub.hub.watch(WatchForm::Parts).expect("below the limit"));
    events.next().await;
    events.next().await;
    drop(events);
    while lock(&test_hub.hub.0.builder).is_some() {
        tokio::time::sleep(SHORT_INTERVAL).await;
    }
    let builds = test_hub.builds.load(Ordering::SeqCst);
    tokio::time::sleep(SHORT_INTERVAL * 10).await;
    assert_eq!(test_hub.builds.load(Ordering::SeqCst), builds);
    let mut events = Box::pin(test_hub.hub.watch(WatchForm::Parts).expect("below the limit"));
    events.next().await;
    events.next().await;
    assert!(test_hub.builds.load(Ordering::SeqCst) > builds);
}

#[tokio::test]
async fn streams_end_when_the_node_stops() {
    let test_hub = test_hub(1);
    let mut events = Box::pin(test_hub.hub.watch(WatchForm::Parts).expect("below the limit"));
    events.next().await;
    events.next().await;
    test_hub.readiness.set_stopping();
    let end = tokio::time::timeout(STOP_CHECK * 5, events.next()).await.expect("it ends soon");
    assert!(end.is_none());
}
