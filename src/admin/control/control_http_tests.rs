//! Operators' requests, what the masters receive, and the HTTP status of their replies.

use std::sync::{Arc, Mutex};

use actix_web::{App, test};
use futures::future::{BoxFuture, FutureExt};
use holdfast_runtime::metrics::Metrics;

use super::*;
use crate::ports::{MasterControl, ViewSource};
use crate::readiness::Readiness;
use crate::status::fixture_tests::{NOW_MS, about, broken};
use crate::status::hub_service::Hub;
use crate::status::view::ClusterView;

/// Gives always the same reply, and records the requests.
struct Scripted {
    reply: MasterReply,
    received: Mutex<Vec<MasterRequest>>,
}

impl MasterControl for Scripted {
    fn ask(&self, ask: MasterRequest) -> BoxFuture<'static, MasterReply> {
        self.received.lock().expect("one thread").push(ask);
        std::future::ready(self.reply.clone()).boxed()
    }
}

/// Status, Retry-After, code, and what the masters received.
async fn ask(reply: MasterReply, request: test::TestRequest) -> (u16, Option<String>, String, Vec<MasterRequest>) {
    let (status, retry, body, received) = send(reply, request).await;
    (status, retry, body["code"].as_str().unwrap_or_default().to_owned(), received)
}

async fn send(
    reply: MasterReply,
    request: test::TestRequest,
) -> (u16, Option<String>, serde_json::Value, Vec<MasterRequest>) {
    let view: ViewSource =
        Arc::new(|| std::future::ready(ClusterView::of(&broken(4, 16, NOW_MS), about(16, NOW_MS))).boxed());
    let masters = Arc::new(Scripted { reply, received: Mutex::default() });
    let readiness = Readiness::default();
    let hub = Hub::new(view.clone(), readiness.clone(), 1);
    let state = AdminState {
        trouble: Arc::new(|| None),
        readiness,
        metrics: Metrics::default(),
        view,
        hub,
        masters: masters.clone(),
    };
    let app = test::init_service(App::new().app_data(web::Data::new(state)).configure(routes)).await;
    let response = test::call_service(&app, request.to_request()).await;
    let status = response.status().as_u16();
    let retry = response.headers().get("retry-after").map(|value| value.to_str().expect("ASCII").to_owned());
    let body: serde_json::Value = serde_json::from_slice(&test::read_body(response).await).unwrap_or_default();
    let received = masters.received.lock().expect("one thread").clone();
    (status, retry, body, received)
}

fn order_request(order: &str) -> test::TestRequest {
    test::TestRequest::post().uri("/api/v1/sources/shop/order").set_payload(format!(r#"{{"order":"{order}"}}"#))
}

fn hold_request(tier: &str, body: &'static str) -> test::TestRequest {
    test::TestRequest::put().uri(&format!("/api/v1/tiers/{tier}")).set_payload(body)
}

fn drain_request(name: &str) -> test::TestRequest {
    test::TestRequest::post().uri(&format!("/api/v1/nodes/{name}/drain"))
}

fn forget_request(name: &str) -> test::TestRequest {
    test::TestRequest::delete().uri(&format!("/api/v1/nodes/{name}"))
}

#[actix_web::test]
async fn requests_reach_the_masters_unchanged() {
    let (status, _, _, received) =
        ask(MasterReply::Done, hold_request("kv", r#"{"mode":"degraded","for_ms":60000}"#)).await;
    let (tier, mode, by) = (Tier::Kv, Some(Mode::Degraded), "an operator".to_owned());
    assert_eq!((status, received), (200, vec![MasterRequest::HoldTier { tier, mode, for_ms: Some(60_000), by }]));
    let (status, _, _, received) = ask(MasterReply::Done, hold_request("mq", r#"{"mode":"auto"}"#)).await;
    assert!(
        status == 200
            && matches!(received[..], [MasterRequest::HoldTier { tier: Tier::Mq, mode: None, for_ms: None, .. }])
    );
    let node = NodeName::new("slave-1");
    let (_, _, _, received) = ask(MasterReply::Done, drain_request("slave-1")).await;
    assert_eq!(received, [MasterRequest::Drain { node: node.clone(), draining: true }]);
    let expected = MasterRequest::OrderSource { source: "shop".into(), order: SourceOrder::Pass };
    assert_eq!(ask(MasterReply::Done, order_request("pass")).await.3, [expected]);
    let (add, remove) = (test::TestRequest::put(), test::TestRequest::delete());
    let address = || "10.0.0.4:7071".to_owned();
    let (add, remove) = (add.uri("/api/v1/masters/10.0.0.4%3A7071"), remove.uri("/api/v1/masters/10.0.0.4:7071"));
    assert_eq!(ask(MasterReply::Done, add).await.3, [MasterRequest::AddMaster { address: address() }]);
    assert_eq!(ask(MasterReply::Done, remove).await.3, [MasterRequest::RemoveMaster { address: address() }]);
    let undo = test::TestRequest::delete().uri("/api/v1/nodes/slave-1/drain");
    assert_eq!(ask(MasterReply::Done, undo).await.3, [MasterRequest::Drain { node: node.clone(), draining: false }]);
    assert_eq!(ask(MasterReply::Done, forget_request("slave-1")).await.3, [MasterRequest::Forget { node }]);
}

#[actix_web::test]
async fn every_reply_of_the_masters_has_its_status() {
    let refused = || MasterReply::Refused { reason: "it is the last slave".to_owned() };
    let not_active = MasterReply::NotActive { active: Some("127.0.0.1:7072".to_owned()) };
    let outcome = async |reply, request| {
        let (status, retry, code, _) = ask(reply, request).await;
        (status, retry, code)
    };
    let again = Some("1".to_owned());
    assert_eq!(outcome(not_active, drain_request("slave-1")).await, (503, again, "no-active-master".to_owned()));
    assert_eq!(
        outcome(MasterReply::Unknown, drain_request("slave-1")).await,
        (504, None, "outcome-unknown".to_owned())
    );
    assert_eq!(outcome(refused(), drain_request("slave-1")).await, (409, None, "refused".to_owned()));
    for of_nobody in [drain_request("nobody"), forget_request("nobody")] {
        assert_eq!(outcome(refused(), of_nobody).await, (404, None, "no-such-node".to_owned()));
    }
}

#[actix_web::test]
async fn after_an_unconfirmed_pass_the_operator_is_told_to_look_first() {
    for (order, words) in [("pass", "holdfast status"), ("retry", "can be sent again")] {
        let (status, _, body, _) = send(MasterReply::Unknown, order_request(order)).await;
        assert!(status == 504 && body["detail"].as_str().is_some_and(|it| it.contains(words)), "{body}");
    }
}

#[actix_web::test]
async fn invalid_requests_do_not_reach_the_masters() {
    for (request, status) in [
        (hold_request("kafka", r#"{"mode":"auto"}"#), 404),
        (hold_request("kv", r#"{"mode":"recovering"}"#), 400),
        (hold_request("kv", r#"{"mode":"auto","until":3}"#), 400),
        (hold_request("kv", ""), 400),
    ] {
        let (found, _, _, received) = ask(MasterReply::Done, request).await;
        assert_eq!((found, received), (status, vec![]));
    }
}

#[actix_web::test]
async fn incidents_are_open_or_past() {
    let view = ClusterView::of(&broken(4, 16, NOW_MS), about(16, NOW_MS));
    let found = view.incidents();
    assert_eq!((found.open.len(), found.past.len()), (5, 1));
    let (status, ..) = ask(MasterReply::Done, test::TestRequest::get().uri("/api/v1/incidents")).await;
    assert_eq!(status, 200);
}
