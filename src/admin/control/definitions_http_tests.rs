//! What becomes of a change of definitions that has to wait for an earlier one.

use std::sync::Mutex;

use actix_web::{App, test};
use futures::future::{BoxFuture, FutureExt, ready};
use holdfast_model::catalog::Catalog;
use holdfast_model::definition_set::NewDefinitions;
use holdfast_model::task::NodeName;
use holdfast_model::window::Calendar;
use holdfast_net::fixture_tests::identity;
use holdfast_net::memory::MemoryNet;
use holdfast_net::peers::{Peers, TaskRouter};
use holdfast_net::service::Services;
use holdfast_net::settings::Settings;
use holdfast_runtime::locks::lock;
use tokio::sync::watch;

use super::*;
use crate::ports::CheckedDefinitions;

/// The node and the masters. They accept all, and it is everywhere at once.
struct AgreeingCluster(Mutex<DefinitionsInForce>);

impl AgreeingCluster {
    fn put_in_force(&self, definitions: DefinitionSet) {
        let mut in_force = lock(&self.0);
        *in_force = DefinitionsInForce { version: in_force.version + 1, definitions, is_everywhere: true };
    }
}

impl DefinitionControl for AgreeingCluster {
    fn in_force(&self) -> DefinitionsInForce {
        lock(&self.0).clone()
    }

    fn check(&self, wanted: DefinitionSet) -> BoxFuture<'_, CheckedDefinitions> {
        ready(Ok((Vec::new(), NewDefinitions { text: wanted.to_json().into(), ..Default::default() }))).boxed()
    }
}

impl MasterControl for AgreeingCluster {
    fn ask(&self, request: MasterRequest) -> BoxFuture<'static, MasterReply> {
        let MasterRequest::Define(new) = request else { panic!("only definitions are sent") };
        self.put_in_force(serde_json::from_str(&new.text).expect("they were just written"));
        ready(MasterReply::Done).boxed()
    }
}

fn in_currency(currency: &str) -> DefinitionSet {
    DefinitionSet { money: Money { currency: Some(currency.into()), ..Money::default() }, ..DefinitionSet::default() }
}

/// Asks for USD while EUR is on its way to the slaves. Gives the status, and the currency in the end.
async fn change_behind(meanwhile: &str) -> (u16, Option<String>) {
    let first = DefinitionsInForce { version: 1, definitions: in_currency("EUR"), is_everywhere: false };
    let cluster = Arc::new(AgreeingCluster(Mutex::new(first)));
    let state = DefinitionsState {
        definitions: cluster.clone(),
        masters: cluster.clone(),
        timezone: "UTC".into(),
        partitions: 1,
    };
    let peers =
        Peers::new(MemoryNet::default().node(identity("a"), Settings::for_tests(), Arc::new(Services::default())), 1);
    let router = TaskRouter { me: NodeName::new("a"), directories: watch::channel(Arc::default()).1, peers };
    let catalog = Arc::new(Catalog::new(&[], &[], Calendar::utc()).expect("it is empty")).into();
    let sources = ClusterSources { catalog, local: None, router };
    let app = App::new().app_data(web::Data::new(state)).app_data(web::Data::new(sources)).configure(routes);
    let app = test::init_service(app).await;
    let request = test::TestRequest::put().uri("/api/v1/definitions");
    let request = request.set_json(DefinitionsDocument::of(None, in_currency("USD"))).to_request();
    let mut response = std::pin::pin!(test::call_service(&app, request));
    assert!(response.as_mut().now_or_never().is_none(), "it waits for the slaves");
    cluster.put_in_force(in_currency(meanwhile));
    (response.await.status().as_u16(), cluster.in_force().definitions.money.currency)
}

#[actix_web::test]
async fn a_change_that_has_waited_does_not_replace_one_that_was_made_meanwhile() {
    assert_eq!(change_behind("JPY").await, (409, Some("JPY".into())));
}

#[actix_web::test]
async fn a_change_that_has_waited_is_not_refused_for_its_own_repetition_or_for_a_new_version_alone() {
    for meanwhile in ["USD", "EUR"] {
        assert_eq!(change_behind(meanwhile).await, (200, Some("USD".into())), "{meanwhile}");
    }
}
