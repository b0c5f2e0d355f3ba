//! Alerts on two query nodes over shared tiers, in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use holdfast_model::alert::AlertConfig;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::omitted_days::OmittedDays;
use holdfast_model::quality::Record;
use holdfast_model::task::NodeName;
use holdfast_model::token::RowPlace;
use holdfast_model::units::Millis;
use holdfast_model::webhook::WebhookFormat;
use holdfast_model::webhook::refusal::{RefusalKind, WebhookRefusal};
use holdfast_runtime::backoff::Backoff;
use holdfast_runtime::locks::lock;
use holdfast_tiers::{OwnerReads, SinkQuery, SinkRead, TierFuture};
use serde_json::Value;
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

use super::alerts_service::{AlertCluster, AlertDeps, Alerts};
use super::evaluation_service::best_record;
use super::exchange::AlertExchange;
use super::rule::AlertRule;
use crate::fixture::{NOW_MS, PARTITIONS, Row, World, record, row};

#[path = "relational_tests.rs"]
mod relational;

const HOUR_MS: i64 = 3_600_000;
const NAMES: [&str; 2] = ["a", "b"];
/// The clock begins at ten.
const QUIET_HOUR: &str = "select merchant_id, sum(orders) as orders from gmv_hour where window_start >= now() - interval '1 hour' \
                          and window_start < now() group by 1 having sum(orders) < 5";
const BIG_DAY: &str =
    "select merchant_id from gmv_hour where window_start >= current_date group by 1 having sum(orders) >= 5";

#[derive(Default)]
struct Network {
    alerts: Mutex<Arc<[AlertConfig]>>,
    /// Those that run.
    nodes: Mutex<BTreeMap<&'static str, Arc<Alerts>>>,
}

impl AlertCluster for Network {
    fn definitions(&self) -> Option<Arc<[AlertConfig]>> {
        Some(lock(&self.alerts).clone())
    }

    /// The masters are gone, so no node is declared lost.
    fn query_nodes(&self) -> Vec<NodeName> {
        NAMES.map(NodeName::new).into()
    }

    fn exchange(&self, node: &NodeName, request: AlertExchange, _: Duration) -> BoxFuture<'_, Option<AlertExchange>> {
        let node = lock(&self.nodes).get(&*node.0).cloned();
        std::future::ready(node.map(|node| node.reply(request))).boxed()
    }
}

type Refusal = fn(&Value) -> Option<(RefusalKind, &'static str)>;

struct Shop {
    world: World,
    network: Arc<Network>,
    folder: TempDir,
    emissions: u64,
    boots: u64,
    /// What the webhook has got.
    notices: Vec<Value>,
    is_webhook_failing: bool,
    /// The node whose requests do not reach it.
    cut_off: &'static str,
    /// All requests that have reached it, with their times.
    bodies: Vec<(i64, Value)>,
    /// The error for a body.
    refusal: Refusal,
}

fn alert(query: &str, interval_ms: i64) -> AlertConfig {
    let (interval, webhook) = (Millis(interval_ms as u64), Some("http://hook".into()));
    AlertConfig { name: "it".into(), query: query.into(), interval, webhook, format: WebhookFormat::Holdfast }
}

impl Shop {
    async fn new(alert: AlertConfig) -> Self {
        let (world, folder) =
            (World::new(|settings| settings.state_patience = Millis(60_000)), tempfile::tempdir().expect("a folder"));
        let mut shop = Self {
            world,
            network: Arc::default(),
            folder,
            emissions: 0,
            boots: 0,
            notices: Vec::new(),
            is_webhook_failing: false,
            cut_off: "",
            bodies: Vec::new(),
            refusal: |_| None,
        };
        *lock(&shop.network.alerts) = [alert].into();
        shop.publish(&[], NOW_MS, &[]).await;
        NAMES.into_iter().for_each(|name| shop.start(name));
        assert_eq!(shop.pass(1_000).await, [""; 0]);
        shop
    }

    fn start(&mut self, name: &'static str) {
        self.boots += 1;
        let alerts = Alerts::new(AlertDeps {
            service: Arc::new(self.world.another_service()),
            cluster: self.network.clone(),
            cluster_name: "shop".into(),
            me: NodeName::new(name),
            boot: self.boots,
            folder: self.folder.path().join(name),
            timeout: Millis(1),
            retry: Backoff { first: Millis(100), most: Millis(100) },
        });
        lock(&self.network.nodes).insert(name, Arc::new(alerts));
    }

    /// Gaps are in all partitions.
    async fn publish(&mut self, rows: &[Row], as_of_ms: i64, missing: &[Doubt]) {
        for partition in (0..PARTITIONS).map(PartitionId) {
            let record = Record { missing: missing.to_vec(), ..record(self.emissions + 1, as_of_ms) };
            self.world.emit(&*self.world.cache, partition, self.emissions, rows, Some(record)).await;
        }
        self.emissions += 1;
    }

    async fn round(&mut self) {
        let nodes: Vec<_> = lock(&self.network.nodes).values().cloned().collect();
        for node in nodes {
            node.follow_definitions().await;
            for (group, due) in node.due_checks(|_| true) {
                node.evaluate(group, due).await;
            }
            for delivery in node.deliveries(node.exchange().await, 9) {
                if &*node.deps.me.0 == self.cut_off {
                    node.delivered(&delivery, Some(WebhookRefusal::passing("no route")));
                    continue;
                }
                let body: Value = serde_json::from_slice(&delivery.body).expect("JSON");
                self.bodies.push((self.world.clock.now_ms(), body.clone()));
                if let Some((kind, reason)) = (self.refusal)(&body) {
                    node.delivered(&delivery, Some(WebhookRefusal { kind, reason: reason.into() }));
                    continue;
                }
                self.notices.extend(body["notices"].as_array().into_iter().flatten().cloned());
                node.delivered(&delivery, self.is_webhook_failing.then(|| WebhookRefusal::passing("no answer")));
            }
        }
        self.world.clock.advance(200);
    }

    /// As `pass`, while these results stay fresh.
    async fn pass_with(&mut self, rows: &[Row], for_ms: i64) -> Vec<String> {
        for _ in 0..for_ms / 200 {
            self.publish(rows, self.world.clock.now_ms(), &[]).await;
            self.round().await;
        }
        self.pass(0).await
    }

    /// The different notices of this time: state, key, and the hour of the check.
    async fn pass(&mut self, for_ms: i64) -> Vec<String> {
        for _ in 0..for_ms / 200 {
            self.round().await;
        }
        let brief = |it: Value| {
            format!("{} {} {}", it["state"].as_str().unwrap_or(""), it["key"], &it["at"].to_string()[12..14])
        };
        self.notices.drain(..).map(brief).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Why the cluster's status says that notices do not arrive.
    fn undelivered(&self) -> String {
        lock(&self.network.nodes).values().find_map(|node| node.undelivered()).unwrap_or_default()
    }

    /// The notices that wait, and those given up.
    fn counts(&self) -> (usize, u64) {
        let alert = lock(&self.network.nodes)["b"].document(None).expect("it is defined").alerts.remove(0);
        (alert.notices_waiting, alert.notices_given_up)
    }

    fn go_to(&self, hour: i64) -> i64 {
        self.world.clock.advance(NOW_MS + (hour - 10) * HOUR_MS - self.world.clock.now_ms());
        self.world.clock.now_ms()
    }

    /// As the node shows it that does not evaluate.
    fn shown(&self) -> (String, String) {
        let alert = lock(&self.network.nodes)["b"].document(None).expect("it is defined").alerts.remove(0);
        (alert.state, alert.unknown.first().map(|it| it.reason.clone()).unwrap_or_default())
    }
}

#[actix_web::test]
async fn a_window_that_is_not_complete_is_unknown_and_every_one_is_decided_afterwards() {
    let mut shop = Shop::new(alert(QUIET_HOUR, HOUR_MS)).await;
    assert_eq!(shop.shown().0, "clear");
    shop.publish(&[row(10, 1, "web", 2, 1)], NOW_MS + HOUR_MS - 2, &[]).await;
    shop.go_to(11);
    assert_eq!(shop.pass(5_000).await, ["unknown null 11"]);
    let (state, reason) = shop.shown();
    assert!(state == "unknown" && reason.contains("complete up to 2026-11-22T10:59:59.998Z"), "{reason}");
    let now_ms = shop.go_to(13);
    shop.publish(
        &[row(10, 1, "web", 9, 1), row(11, 1, "web", 4, 1), row(12, 1, "web", 5, 1), row(12, 2, "web", 1, 1)],
        now_ms,
        &[],
    )
    .await;
    assert_eq!(shop.pass(1_000).await, ["clear 1 13", "firing 1 12", "firing 2 13", "known null 13"]);
    assert_eq!(shop.shown().0, "firing");
}

#[actix_web::test]
async fn a_gap_makes_only_its_hours_unknown_and_what_fired_in_them_is_told_later() {
    let mut shop = Shop::new(alert(QUIET_HOUR, HOUR_MS)).await;
    let gap = Doubt::new(DoubtCode::Shed, "orders").during((NOW_MS, NOW_MS + HOUR_MS)).lacking(3);
    let now_ms = shop.go_to(12);
    shop.publish(&[row(10, 1, "web", 2, 1), row(10, 2, "web", 2, 1), row(11, 3, "web", 1, 1)], now_ms, &[gap]).await;
    assert_eq!(shop.pass(5_000).await, ["firing 3 12", "unknown null 11"]);
    assert!(shop.shown().1.contains("holdfast doubts shed"));
    shop.publish(&[row(10, 1, "web", 5, 1)], now_ms, &[]).await;
    assert_eq!(shop.pass(1_000).await, ["fired 2 11", "known null 12"]);
}

#[actix_web::test]
async fn an_open_span_that_is_decided_late_does_not_grow() {
    let busy = "select merchant_id from gmv_hour where window_start >= now() - interval '1 hour' group by 1 having sum(orders) > 5";
    let mut shop = Shop::new(alert(busy, HOUR_MS)).await;
    let now_ms = shop.go_to(13);
    shop.publish(&[row(10, 1, "web", 4, 1), row(11, 1, "web", 4, 1), row(11, 2, "web", 6, 1)], now_ms, &[]).await;
    assert_eq!(shop.pass(1_000).await, ["clear 2 13", "firing 2 12"]);
}

#[actix_web::test]
async fn a_changed_alert_clears_what_no_longer_fires_and_does_not_repeat_the_rest() {
    let mut shop = Shop::new(alert(BIG_DAY, 1_000)).await;
    let rows = [row(9, 1, "web", 5, 1), row(9, 2, "web", 9, 1)];
    assert_eq!(shop.pass_with(&rows, 2_000).await, ["firing 1 10", "firing 2 10"]);
    *lock(&shop.network.alerts) = [alert(&format!("{} limit 5", BIG_DAY.replace('5', "7")), 2_000)].into();
    assert_eq!(shop.pass_with(&rows, 3_000).await, ["clear 1 10"]);
}

#[actix_web::test]
async fn i16_another_node_sends_the_notices_of_one_that_cannot_reach_the_webhook() {
    let mut shop = Shop::new(alert(BIG_DAY, 1_000)).await;
    shop.cut_off = "a";
    assert_eq!(shop.pass_with(&[row(9, 1, "web", 5, 1)], 3_000).await, ["firing 1 10"]);
    shop.cut_off = "b";
    lock(&lock(&shop.network.nodes)["b"].replica).set_unfit(true);
    assert_eq!(shop.pass_with(&[row(9, 1, "web", 1, 1)], 3_000).await, ["clear 1 10"]);
}

#[actix_web::test]
async fn a_changed_alert_is_known_again_and_no_check_is_earlier_than_those_before() {
    let mut shop = Shop::new(alert(BIG_DAY, 1_000)).await;
    shop.publish(&[row(9, 1, "web", 5, 1)], NOW_MS + 2_000, &[]).await;
    assert_eq!(shop.pass(8_000).await, ["firing 1 10", "unknown null 10"]);
    *lock(&shop.network.alerts) = [alert(BIG_DAY, 24 * HOUR_MS)].into();
    assert_eq!(shop.pass(2_000).await, ["known null 10"]);
    assert_eq!(shop.shown().0, "firing");
}

#[actix_web::test]
async fn so_far_at_the_end_of_a_window_means_all_of_that_window() {
    let this_hour =
        "select sum(orders) as n from gmv_hour where window_start >= date_trunc('hour', now()) having sum(orders) > 5";
    let mut shop = Shop::new(alert(this_hour, HOUR_MS)).await;
    let now_ms = shop.go_to(11);
    shop.publish(&[row(10, 1, "web", 4, 1), row(10, 2, "web", 3, 1), row(11, 2, "web", 9, 1)], now_ms, &[]).await;
    shop.round().await;
    assert_eq!(shop.notices[0]["rows"].to_string(), r#"[{"n":"7"}]"#);
}

#[actix_web::test]
async fn a_window_that_has_not_ended_is_shown_as_unknown_and_is_no_news_for_the_webhook() {
    let mut shop = Shop::new(alert(QUIET_HOUR, 1_000)).await;
    assert_eq!(shop.pass(5_000).await, [""; 0]);
    assert!(
        matches!(shop.shown(), (state, reason) if state == "unknown" && reason.contains("ends at 2026-11-22T11:00"))
    );
}

#[actix_web::test]
async fn what_two_nodes_have_told_without_knowing_of_each_other_is_put_right_when_they_meet() {
    let mut shop = Shop::new(alert(BIG_DAY, 1_000)).await;
    let mut only = async |names: &[&'static str], away: &mut BTreeMap<_, _>, rows: &[Row]| {
        away.append(&mut lock(&shop.network.nodes));
        lock(&shop.network.nodes).extend(names.iter().filter_map(|name| away.remove_entry(name)));
        shop.pass_with(rows, 3_000).await
    };
    let away = &mut BTreeMap::new();
    assert_eq!(only(&NAMES, away, &[row(9, 2, "web", 5, 1)]).await, ["firing 2 10"]);
    assert_eq!(
        only(&["a"], away, &[row(9, 1, "web", 5, 1), row(9, 2, "web", 1, 1)]).await,
        ["clear 2 10", "firing 1 10"]
    );
    assert_eq!(only(&["b"], away, &[row(9, 1, "web", 1, 1), row(9, 2, "web", 5, 1)]).await, [""; 0]);
    assert_eq!(only(&NAMES, away, &[]).await, ["clear 1 10", "firing 2 10"]);
}

#[actix_web::test]
async fn whichever_node_fails_the_webhook_ends_up_right_and_gets_nothing_twice_unmarked() {
    const MERCHANTS: u64 = 12;
    for seed in 0..12 {
        let mut state = seed;
        let mut below = |of: u64| {
            state = xxh3_64(&u64::to_le_bytes(state));
            state % of
        };
        let mut shop = Shop::new(alert(BIG_DAY, 1_000)).await;
        let (mut truth, mut paused, mut turns) = (BTreeSet::new(), None, 0);
        for step in 0..200 {
            let is_calm = step >= 170;
            let name = NAMES[below(2) as usize];
            let running = lock(&shop.network.nodes).len();
            match below(20) {
                0 if running == 2 && !is_calm => paused = lock(&shop.network.nodes).remove_entry(name),
                kind if running == 1 && (kind < 2 || is_calm) => {
                    let (name, node) = paused.take().expect("one is missing");
                    if kind == 0 { shop.start(name) } else { drop(lock(&shop.network.nodes).insert(name, node)) }
                }
                _ => {}
            }
            shop.is_webhook_failing = !is_calm && below(10) == 0;
            let merchant = below(MERCHANTS) as i64;
            let mut rows = Vec::new();
            if !is_calm && below(3) == 0 {
                let fires = truth.insert(merchant) || !truth.remove(&merchant);
                rows.push(row(9, merchant, "web", if fires { 5 } else { 1 }, 1));
                turns += 1;
            }
            shop.publish(&rows, shop.world.clock.now_ms(), &[]).await;
            shop.round().await;
        }
        let (mut told, mut unmarked) = (BTreeMap::new(), 0);
        for notice in shop.notices.iter().filter(|notice| !notice["key"].is_null()) {
            let (fires, at) = (notice["state"] == "firing", notice["at"].to_string());
            let (fired, before) =
                told.entry(notice["key"].as_i64().expect("a merchant")).or_insert((false, String::new()));
            assert!(*fired != fires || notice["maybe_repeated"] == true, "seed {seed}: {notice}");
            unmarked += usize::from(notice["maybe_repeated"] == false);
            if at >= *before {
                (*fired, *before) = (fires, at);
            }
        }
        assert_eq!(
            told.into_iter().filter(|(_, (fires, _))| *fires).map(|(key, _)| key).collect::<BTreeSet<_>>(),
            truth,
            "seed {seed}"
        );
        assert!(unmarked <= turns && (unmarked > 0 || seed > 0), "seed {seed}");
    }
}

#[actix_web::test]
async fn notices_outlast_a_restart_of_all_nodes_and_lose_the_rows_of_deleted_keys() {
    let mut shop = Shop::new(alert(QUIET_HOUR, HOUR_MS)).await;
    let now_ms = shop.go_to(11);
    shop.publish(&[row(10, 1, "web", 2, 1), row(10, 2, "web", 3, 1)], now_ms, &[]).await;
    shop.is_webhook_failing = true;
    assert_eq!(shop.pass(1_000).await, ["firing 1 11", "firing 2 11"]);
    for name in NAMES {
        let node = lock(&shop.network.nodes)[name].clone();
        node.erase(&[Key::int(2)]).await.expect("the disk works");
        shop.start(name);
    }
    shop.is_webhook_failing = false;
    for _ in 0..9 {
        shop.round().await;
    }
    let mut told: Vec<_> =
        shop.notices.iter().map(|it| format!("{} {} {}", it["key"], it["rows"], it["maybe_repeated"])).collect();
    told.sort();
    assert_eq!(told, [r#"1 [{"merchant_id":1,"orders":"2"}] true"#, "2 [] true"]);
}

#[test]
fn what_cannot_be_an_alert_is_refused_with_the_way_out() {
    let plans = World::new(|_| {}).service.plans();
    for (query, interval_ms, key, way_out) in [
        (BIG_DAY, 999, "interval", "at least"),
        (BIG_DAY, 7_000, "interval", "a multiple"),
        ("select sum(gmv) from gmv_hour", 1_000, "query", "having"),
        ("select gmv, orders as gmv from gmv_hour", 1_000, "query", "one name"),
        ("select count(*) + 1 from orders join gmv_day using (merchant_id)", 1_000, "query", "having"),
        ("select 1 where now() > '2026-01-01'", 1_000, "query", "reads no table"),
        ("select nothing from orders, gmv_day", 1_000, "query", "no column 'nothing'"),
        ("select * from gmv_hours", 1_000, "query", "gmv_hour"),
        ("select * from gmv_hour where merchant_id = ?", 1_000, "query", "param"),
    ] {
        let (found, reason) = AlertRule::new(&alert(query, interval_ms), &plans, PARTITIONS).err().expect(query);
        assert!(found == key && reason.contains(way_out), "{query}: {reason}");
    }
}

#[actix_web::test]
async fn a_sink_that_is_still_exact_decides_a_check_though_a_newer_record_has_a_gap() {
    let mut shop = Shop::new(alert(BIG_DAY, HOUR_MS)).await;
    let (now_ms, rows) = (shop.go_to(11), [row(10, 1, "web", 9, 1)]);
    shop.publish(&rows, now_ms, &[]).await;
    shop.world.clock.advance(1_600);
    let newer = Record { missing: vec![Doubt::new(DoubtCode::Shed, "orders")], ..record(1, now_ms + 900) };
    for partition in (0..PARTITIONS).map(PartitionId) {
        shop.world.emit(&*shop.world.hot, partition, 0, &rows, Some(newer.clone())).await;
    }
    assert_eq!(shop.pass(1_000).await, ["firing 1 11"]);
}

#[actix_web::test]
async fn days_that_the_cache_omits_hold_up_no_check() {
    let shop = Shop::new(alert(BIG_DAY, 1_000)).await;
    let (world, plans) = (&shop.world, shop.world.service.plans());
    let omitted = OmittedDays::before(plans.catalog(), 99_999).entries(plans.catalog()).collect();
    world.emit(&*world.cache, PartitionId(0), 1, &[], Some(Record { omitted, ..record(2, NOW_MS + 1) })).await;
    let rule = AlertRule::new(&alert(BIG_DAY, 1_000), &plans, PARTITIONS).expect("a valid alert");
    let found = best_record(&world.service, &rule, PartitionId(0), NOW_MS).await.record.expect("the cache has one");
    assert_eq!((found.as_of_ms, found.omitted.len()), (NOW_MS + 1, 0));
}

#[actix_web::test]
async fn an_owner_that_is_slow_is_awaited_if_no_sink_has_a_record() {
    struct SlowOwner;
    impl OwnerReads for SlowOwner {
        fn read(&self, _: PartitionId, _: SinkQuery, _: Option<RowPlace>) -> TierFuture<'_, SinkRead> {
            let read = SinkRead { record: Some(record(1, NOW_MS).into()), ..SinkRead::default() };
            tokio::time::sleep(Duration::from_millis(20)).map(|()| Ok(read)).boxed()
        }
    }
    let world = World::with_owners(Arc::new(SlowOwner), |settings| {
        (settings.state_patience, settings.state_deadline) = (Millis(1), Millis(60_000));
    });
    let rule = AlertRule::new(&alert(BIG_DAY, 1_000), &world.service.plans(), PARTITIONS).expect("a valid alert");
    let found = best_record(&world.service, &rule, PartitionId(0), NOW_MS).await;
    assert_eq!(found.record.map(|it| it.as_of_ms), Some(NOW_MS));
}

#[actix_web::test]
async fn a_notice_is_sent_though_further_checks_are_decided_during_each_exchange() {
    let mut shop = Shop::new(alert(BIG_DAY, 1_000)).await;
    let node = lock(&shop.network.nodes)["a"].clone();
    let mut sent = Vec::new();
    for _ in 0..2 {
        shop.world.clock.advance(1_000);
        shop.publish(&[row(9, 1, "web", 5, 1)], shop.world.clock.now_ms(), &[]).await;
        let version = node.exchange().await;
        for (group, due) in node.due_checks(|_| true) {
            node.evaluate(group, due).await;
        }
        sent.push(node.deliveries(version, 9).len());
    }
    assert_eq!(sent, [0, 1], "it waits for one exchange, and no longer");
}

#[actix_web::test]
async fn after_a_long_outage_many_alerts_read_the_results_before_they_look_at_all_their_checks() {
    let query = BIG_DAY.replace("where", "where merchant_id = 1 and");
    let mut shop = Shop::new(alert(&query, 1_000)).await;
    let named = |number: usize| AlertConfig { name: format!("it-{number}"), ..alert(&query, 1_000) };
    *lock(&shop.network.alerts) = (0..64).map(named).collect();
    shop.pass_with(&[], 2_000).await;
    shop.world.clock.advance(300_000);
    shop.publish(&[row(9, 1, "web", 5, 1)], shop.world.clock.now_ms(), &[]).await;
    let (node, mut attempts) = (lock(&shop.network.nodes)["a"].clone(), Vec::new());
    while let Some((group, due)) = node.due_checks(|_| true).pop_first() {
        let pause = node.evaluate(group, due).await;
        let waiting: usize = lock(&node.replica).board().entries().map(|(_, it)| it.record.outbox.len()).sum();
        attempts.push((waiting, pause.is_zero()));
        assert!(attempts.len() < 9, "{attempts:?}");
    }
    assert_eq!(attempts, [(64, true), (64, true), (64, true), (64, true), (64, false)]);
}

#[actix_web::test]
async fn requests_are_split_to_fit_and_an_alert_that_is_refused_holds_up_no_other() {
    let mut shop = Shop::new(alert(BIG_DAY, 1_000)).await;
    *lock(&shop.network.alerts) =
        [alert(BIG_DAY, 1_000), AlertConfig { name: "bad".into(), ..alert(BIG_DAY, 1_000) }].into();
    shop.refusal = |body| match body["notices"].as_array()? {
        notices if notices.len() > 3 => Some((RefusalKind::TooLarge, "it answers 413")),
        notices => notices.iter().any(|it| it["alert"] == "bad").then_some((RefusalKind::Passing, "it answers 500")),
    };
    let rows: Vec<Row> = (1..=9).map(|key| row(10, key, "web", 9, 1)).collect();
    assert_eq!(shop.pass_with(&rows, 12_000).await.len(), 9);
    assert!(shop.undelivered().contains("'bad': it answers 500"));
}

#[actix_web::test]
async fn a_new_alert_has_a_minute_before_its_webhook_hears_that_it_is_unknown() {
    let mut shop = Shop::new(alert(BIG_DAY, HOUR_MS)).await;
    shop.world.clock.advance(HOUR_MS + 600_000);
    *lock(&shop.network.alerts) = [AlertConfig { name: "new".into(), ..alert(BIG_DAY, HOUR_MS) }].into();
    assert_eq!(shop.pass(50_000).await, [""; 0]);
    assert!(shop.pass(15_000).await[0].contains("unknown"));
}

async fn shop_with(format: WebhookFormat) -> Shop {
    let query = "select merchant_id, sum(orders) as a from gmv_hour where window_start >= current_date group by 1";
    Shop::new(AlertConfig { format, ..alert(query, 1_000) }).await
}

#[actix_web::test]
async fn a_flood_is_one_message_and_a_chat_gets_no_more_than_its_rate_limit() {
    let mut shop = shop_with(WebhookFormat::Dingtalk).await;
    let mut rows: Vec<Row> = (1..=600).map(|key| row(10, key, "web", 9, 1)).collect();
    shop.pass_with(&rows, 1_400).await;
    rows.truncate(1);
    rows.push(row(10, 700, "web", 9, 1));
    shop.pass_with(&rows, 8_000).await;
    let [(first_ms, first), (second_ms, second)] = &shop.bodies[..] else { panic!("{:?}", shop.bodies) };
    let first = first["text"]["content"].as_str().expect("a text");
    assert!(
        first.contains("it is firing (600)") && first.contains("and 580 more") && first.contains(", a=9\n"),
        "{first}"
    );
    assert!(second_ms - first_ms >= 7_000 && second.to_string().contains("key 700: merchant_id=700"), "{second}");
}

#[actix_web::test]
async fn a_rate_limit_is_waited_out_by_all_nodes_and_a_broken_webhook_keeps_its_notices() {
    let limited: Refusal = |_| Some((RefusalKind::RateLimit(9_000), "no"));
    let broken: Refusal = |_| Some((RefusalKind::Setup, "no"));
    for (refusal, pause_ms) in [(limited, 9_000), (broken, 300_000)] {
        let (mut shop, rows) = (shop_with(WebhookFormat::Slack).await, [row(10, 1, "web", 9, 1)]);
        shop.refusal = refusal;
        shop.pass_with(&rows, 5_000).await;
        assert_eq!((shop.bodies.len(), shop.counts()), (1, (1, 0)));
        assert!(shop.undelivered().contains("'it': no"));
        shop.refusal = |_| None;
        shop.world.clock.advance(pause_ms - 6_000);
        shop.pass_with(&rows, 3_000).await;
        assert!(shop.bodies[1].0 - shop.bodies[0].0 >= pause_ms && shop.bodies[1].1.to_string().contains("key 1"));
        assert_eq!((shop.counts(), &*shop.undelivered()), ((0, 0), ""));
    }
}

#[actix_web::test]
async fn a_refused_text_is_told_as_counts_and_only_then_given_up_and_shown() {
    let (mut shop, mut rows) = (shop_with(WebhookFormat::Feishu).await, vec![row(10, 1, "web", 9, 1)]);
    shop.refusal = |body| body.to_string().contains("key 1").then_some((RefusalKind::Body, "filtered"));
    shop.pass_with(&rows, 4_000).await;
    let told = shop.bodies[1].1.to_string();
    assert!(told.contains("it is firing") && told.contains("details are left out"), "{told}");
    assert_eq!((shop.bodies.len(), shop.counts(), &*shop.undelivered()), (2, (0, 0), ""));

    shop.refusal = |_| Some((RefusalKind::Body, "malformed"));
    rows.push(row(10, 2, "web", 9, 1));
    shop.pass_with(&rows, 8_000).await;
    assert_eq!((shop.bodies.len(), shop.counts()), (4, (0, 1)));
    assert!(shop.undelivered().contains("malformed; those notices were given up"));
}

#[actix_web::test]
async fn alertmanager_hears_again_what_fires_also_from_the_next_node_and_without_a_deleted_keys_rows() {
    let (mut shop, rows) = (shop_with(WebhookFormat::Alertmanager).await, [1, 2].map(|key| row(10, key, "web", 9, 1)));
    let told = |shop: &mut Shop| {
        let alerts = shop.bodies.drain(..).flat_map(|(_, body)| body.as_array().expect("a list").clone());
        let brief = |it: Value| format!("{} {}", it["labels"]["key"], it["annotations"]["description"]);
        alerts.filter(|it| it["labels"]["condition"] == "firing").map(brief).collect::<BTreeSet<_>>()
    };
    let [one, two] = [1, 2].map(|key| format!("\"{key}\" \"merchant_id={key}, a=9\""));
    let [bare_one, bare_two] = [1, 2].map(|key| format!("\"{key}\" null"));
    shop.pass_with(&rows, 2_000).await;
    assert!(told(&mut shop).is_superset(&[one.clone(), two].into()));
    shop.pass_with(&rows, 2_000).await;
    assert_eq!(told(&mut shop), [].into());

    lock(&shop.network.nodes)["a"].forget_keys(&[Key::int(2)]);
    shop.world.clock.advance(60_000);
    shop.pass_with(&rows, 1_000).await;
    assert_eq!(told(&mut shop), [one, bare_two.clone()].into());

    lock(&shop.network.nodes).remove("a");
    shop.refusal = |_| Some((RefusalKind::Passing, "down"));
    shop.pass_with(&rows, 2_000).await;
    assert_eq!(told(&mut shop), [bare_one, bare_two].into());
    assert!(shop.undelivered().contains("down"), "a repeat that fails is shown, too");
}

#[test]
fn an_alert_does_without_rows_of_no_key_only_if_they_cannot_decide_it() {
    let definitions = r#"
        table = [{ name = "t", key = [], partition_by = "shop", time = "at", columns = { shop = "int", at = "timestamp" } }]
        metric = [{ name = "m", table = "t", select = ["count(*) as n"], windows = ["day"] }]"#;
    let catalog = crate::fixture::catalog_of(definitions, holdfast_model::window::Calendar::utc());
    let plans =
        Arc::new(crate::sql::plan_cache::PlanCache::new(catalog.into(), &crate::settings::Settings::for_tests()));
    let queries = [
        ("group by 1 having sum(n) > 5", true),
        ("where shop in (1, 2) and n > 1", true),
        ("group by 1 order by sum(n) desc limit 1", false),
        ("where shop is null", false),
        ("where coalesce(shop, 0) = 0 group by 1", false),
        ("group by 1 having shop is null", false),
        ("group by 1 having count(shop) = 0", false),
    ];
    for (rest, is_by_key) in queries {
        for partitions in [1, PARTITIONS] {
            let rule = AlertRule::new(&alert(&format!("select shop from m_day {rest}"), HOUR_MS), &plans, partitions);
            assert_eq!(rule.unwrap().is_by_key, is_by_key, "{rest}, {partitions}");
        }
    }
}

#[test]
fn spellings_of_a_key_that_make_one_group_are_decided_together() {
    let definitions = r#"
        table = [{ name = "t", key = [], partition_by = "shop", time = "at", columns = { shop = "text", at = "timestamp" } }]
        metric = [{ name = "m", table = "t", select = ["count(*) as n"], windows = ["day"] }]"#;
    let mut catalog = crate::fixture::catalog_of(definitions, holdfast_model::window::Calendar::utc());
    catalog.collate_by(holdfast_model::collation::Collation::General);
    let plans =
        Arc::new(crate::sql::plan_cache::PlanCache::new(catalog.into(), &crate::settings::Settings::for_tests()));
    for (key, is_together) in [("shop", true), ("shop collate utf8mb4_0900_bin", false)] {
        let query = format!("select {key} from m_day group by 1 having sum(n) > 5");
        let rule = AlertRule::new(&alert(&query, HOUR_MS), &plans, PARTITIONS).unwrap();
        assert_eq!((rule.key_column, rule.scopes == [None]), (Some(0), is_together), "{key}");
    }
}

#[actix_web::test]
async fn an_alert_over_very_large_quotients_is_decided() {
    let query = BIG_DAY.replace("sum(orders) >= 5", "sum(gmv / orders) > 1e28");
    let mut shop = Shop::new(alert(&query, HOUR_MS)).await;
    let now_ms = shop.go_to(11);
    shop.publish(&[row(10, 1, "web", 3, 10_i128.pow(31)), row(10, 2, "web", 3, 100)], now_ms, &[]).await;
    assert_eq!(shop.pass(1_000).await, ["firing 1 11"]);
}
