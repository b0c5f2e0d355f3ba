//! Metric views against the same text as a join, and what their copies do when owners change or fail.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow::array::{RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::util::display::array_value_to_string;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::{Key, PartitionId};
use holdfast_model::quality::Record;
use holdfast_model::rows::body_schema;
use holdfast_model::token::RowPlace;
use holdfast_model::units::{ByteSize, Millis};
use holdfast_model::view::View;
use holdfast_model::window::Calendar;
use holdfast_model::work_limit::Unlimited;
use holdfast_rpc::caller::Caller;
use holdfast_runtime::locks::lock;
use holdfast_tiers::archive::ArchivedRows;
use holdfast_tiers::archive::encoded_rows::EncodedRows;
use holdfast_tiers::{OwnerReads, SinkQuery, SinkRead, TierFuture};

use crate::QueryError;
use crate::fixture::{DEFINITIONS, NOW_MS, PARTITIONS, World, catalog_of, record, request, row};
use crate::quality::ServedBy;
use crate::read::reading::no_answer;
use crate::relational::view_schema;
use crate::serve::bound_query_service::BoundQuery;
use crate::serve::query_service::QueryResult;
use crate::settings::Settings;

const TABLES: &str = "
[[table]]
name = 'kinds'
key = ['channel']
columns = { channel = 'text', kind = 'text', secret = 'text' }
[[table]]
name = 'fees'
key = ['kind', 'day']
columns = { kind = 'text', day = 'date', fee = 'int' }";
const SELECT: &str = "select g.merchant_id, g.window_start,";
const BY_KIND: &str = "kind as label, orders as n from gmv_hour g left join kinds using (channel)";
const TOTALS: &str = "select label, sum(n) from v where merchant_id = 1 group by 1";

#[derive(Default)]
struct Owners {
    rows: Mutex<Vec<(PartitionId, &'static str, EncodedRows)>>,
    /// `None`: they do not answer.
    record: Mutex<Option<Record>>,
    calls: AtomicUsize,
}

impl OwnerReads for Owners {
    fn read(&self, partition: PartitionId, query: SinkQuery, place: Option<RowPlace>) -> TierFuture<'_, SinkRead> {
        OwnerReads::read(&(), partition, query, place)
    }

    fn archive(&self, partition: PartitionId, table: Arc<str>) -> TierFuture<'_, ArchivedRows> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let rows = lock(&self.rows);
        let waiting = rows.iter().filter(|it| (it.0, it.1) == (partition, &*table)).map(|it| it.2.clone()).collect();
        let archived =
            |it: Record| ArchivedRows { record: it.into(), files: vec![], waiting, deleted_keys: Arc::default() };
        Box::pin(std::future::ready(lock(&self.record).clone().map(archived).ok_or(no_answer(Millis(1)))))
    }
}

struct Shop {
    world: World,
    owners: Arc<Owners>,
}

fn view(rest: &str) -> View {
    View {
        name: "v".into(),
        sql: format!("{SELECT} {rest}"),
        owner: Some("merchant_id".into()),
        metric: true,
        ..View::default()
    }
}

fn text_of(QueryResult { rows, .. }: &QueryResult) -> String {
    let line = |at| Vec::from_iter(rows.columns().iter().map(|it| array_value_to_string(it, at).unwrap())).join(",");
    let mut lines: Vec<_> = (0..rows.num_rows()).map(line).collect();
    lines.sort();
    lines.join(" ")
}

impl Shop {
    async fn new(change: impl FnOnce(&mut Settings)) -> Self {
        let owners = Arc::new(Owners { record: Some(record(1, NOW_MS)).into(), ..Owners::default() });
        let shop = Self { world: World::defined(&[DEFINITIONS, TABLES].concat(), owners.clone(), change), owners };
        let sold = [(1, 1, "web", 1), (-3, 1, "app", 2), (2, 1, "fair", 4), (2, 1, "till", 8), (1, 2, "web", 16)];
        let rows = sold.map(|(hour, merchant, channel, orders)| row(hour, merchant, channel, orders, 100));
        shop.world.emit_all(0, &rows).await;
        shop.add("kinds", "web,online,hush app,online,hush till,store,hush post,mail,hush");
        shop.add("fees", "online,2026-11-21,3 online,2026-11-22,5 store,2026-11-20,7");
        shop.define(view(BY_KIND)).unwrap();
        shop
    }

    fn add(&self, name: &'static str, rows: &str) {
        let table = self.world.catalog.table(name).unwrap();
        for row in rows.split(' ') {
            let (schema, values) = (body_schema(table, false, false), Vec::from_iter(row.split(',')));
            let mut next = values.iter().copied();
            let columns = schema.fields().iter().enumerate().map(|(at, field)| {
                let value = if at == table.time { None } else { next.next() };
                cast(&StringArray::from(vec![value]), field.data_type()).unwrap()
            });
            let rows = RecordBatch::try_new(schema.clone(), columns.collect()).unwrap();
            let partition = Key::text(values[0]).partition(PARTITIONS);
            lock(&self.owners.rows).push((partition, name, EncodedRows::encode(table, &rows)));
        }
    }

    fn define(&self, view: View) -> Result<(), QueryError> {
        let mut catalog = catalog_of(&[DEFINITIONS, TABLES].concat(), Calendar::utc());
        let sql = "select * from kinds".into();
        catalog.add_view(View { name: "own".into(), sql, owner: Some("secret".into()), ..View::default() }).unwrap();
        catalog.add_view(view.clone()).unwrap();
        view_schema(&view, &catalog).map(|_| self.world.service.present.put(catalog.into()))
    }

    async fn ask(&self, sql: &str) -> QueryResult {
        self.world.service.answer(request(sql)).await.expect(sql)
    }

    /// The answer or the error, which is the same as a single table and as a join.
    async fn ask_as(&self, keys: Option<&[i64]>, sql: &str) -> String {
        let (caller, mut found) = (Arc::new(Caller::for_tests(1, keys)), Vec::new());
        for sql in [sql, &format!("({sql})")] {
            let answer = self.world.service.answer_for(request(sql), &caller).await;
            found.push(answer.map_or_else(|error| error.to_string(), |it| text_of(&it)));
        }
        assert_eq!(found[0], found[1], "{sql}");
        found.remove(0)
    }

    async fn totals_once(&self, is_it: impl Fn(&QueryResult) -> bool) -> QueryResult {
        for _ in 0..1_000 {
            match self.ask(TOTALS).await {
                answer if is_it(&answer) => return answer,
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
        panic!("it stays {:?}", self.ask(TOTALS).await);
    }
}

#[actix_web::test]
async fn a_metric_view_has_the_rows_of_its_join() {
    let shop = Shop::new(|_| {}).await;
    let (latest, spans) = (
        "(select * from fees qualify row_number() over (partition by kind order by day desc) = 1)",
        "(select *, lead(day) over (partition by kind order by day) as next from fees)",
    );
    for (from, expected) in [
        ("left join fees f on f.kind = k.kind and day = date(window_start)", ", online,11 store,"),
        ("join fees f on f.kind = k.kind and day = date(window_start)", "online,11"),
        ("left join fees f using (kind)", ", online,24 store,56"),
        ("left join fees f on f.kind = k.kind and orders > 1", ", online,16 store,56"),
        ("left join fees f on f.kind = k.kind and fee > 99", ", online, store,"),
        (", fees f where f.kind = k.kind and fee + orders > 5 and channel <> 'till'", "online,15"),
        ("cross join fees f", ",60 online,45 store,120"),
        ("join fees f on f.kind = k.kind and day = (select max(day) from fees)", "online,15"),
        ("left join fees f on f.kind = k.kind and day = (select max(day) from fees)", ", online,15 store,"),
        (&format!("join {latest} f using (kind)"), "online,15 store,56"),
        (
            &format!(
                "join {spans} f on f.kind = k.kind and window_start >= day and (window_start < next) is not false"
            ),
            "online,11 store,56",
        ),
    ] {
        let rest =
            format!("k.kind as label, orders * fee as n from gmv_hour g left join kinds k using (channel) {from}");
        shop.define(view(&rest)).expect(from);
        assert_eq!(text_of(&shop.ask(TOTALS).await), expected, "{from}");
        for sql in [
            "select * from v",
            "select count(*) from v",
            "select v.n from v where window_start >= '2026-11-22 02:00' and label is not null order by 1 limit 2",
        ] {
            let (single, joined) = (shop.ask(sql).await, shop.ask(&format!("({sql})")).await);
            assert_eq!((text_of(&single), single.rows.schema()), (text_of(&joined), joined.rows.schema()), "{from}");
            assert!(single.quality.exact && !single.quality.served_by.contains(&ServedBy::Archive), "{from}");
        }
    }
}

#[actix_web::test]
async fn the_scope_query_gets_the_views_rows_of_its_keys_and_nothing_else() {
    let (shop, own) = (Shop::new(|_| {}).await, Some(&[2][..]));
    assert_eq!(shop.ask_as(own, "select label, n from v").await, "online,16");
    assert_eq!(shop.ask_as(own, TOTALS).await, "");
    for sql in ["select * from kinds", "select secret from v, kinds", "select (select min(secret) from kinds) from v"] {
        assert!(shop.ask_as(None, sql).await.contains("scope rows"), "{sql}");
        assert!(shop.ask_as(own, sql).await.contains("no owner"), "{sql}");
    }
    shop.define(View { owner: None, ..view(BY_KIND) }).unwrap();
    assert!(shop.ask_as(own, TOTALS).await.contains("no owner"));
    shop.define(View { metric: false, ..view(BY_KIND) }).unwrap();
    assert!(shop.ask_as(own, TOTALS).await.contains("scope rows"));
    for rest in [
        "secret::int as n from gmv_hour g join kinds using (channel)",
        "n from gmv_hour g join (select channel, secret::int as n from kinds) k using (channel)",
    ] {
        shop.define(view(rest)).unwrap();
        for keys in [own, None] {
            assert_eq!(shop.ask_as(keys, "select n from v").await, QueryError::hidden_value().to_string());
        }
        assert!(shop.world.service.answer(request("select n from v")).await.unwrap_err().to_string().contains("hush"));
    }
}

#[actix_web::test]
async fn a_view_that_cannot_be_a_metric_is_refused_with_the_reason() {
    let shop = Shop::new(|_| {}).await;
    for (view, reason) in [
        (view("1 from gmv_hour g join orders using (channel)"), "without partition_by, and 'orders'"),
        (view("1 from gmv_hour g join gmv_day using (channel)"), "this reads 2"),
        (view("1 from gmv_hour g join own using (channel)"), "a plain view with an owner"),
        (view("1 from kinds left join gmv_hour g using (channel)"), "name the metric table first"),
        (view("sum(orders) over () from gmv_hour g"), "cannot group"),
        (view("1 from gmv_hour g join fees on day = current_date"), "present time"),
        (view("date(window_start) as day from gmv_hour g"), "compute 'day' in the queries"),
        (view("(select max(fee) from fees where day < window_start) from gmv_hour g"), "for each row"),
        (View { owner: Some("n".into()), ..view(BY_KIND) }, "write owner = \"merchant_id\""),
        (View { sql: "select merchant_id from gmv_hour".into(), ..view("") }, "must select window_start"),
    ] {
        let error = shop.define(view).expect_err(reason).to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[actix_web::test]
async fn i1_changes_gaps_and_age_of_a_lookup_table_show() {
    let shop = Shop::new(|_| {}).await;
    *lock(&shop.owners.record) = None;
    assert!(shop.ask(TOTALS).await.quality.first_reason().starts_with("kinds"));
    let missing = vec![Doubt::new(DoubtCode::Shed, "kinds")];
    *lock(&shop.owners.record) = Some(Record { missing, ..record(1, NOW_MS - 9_000) });
    let answer = shop.totals_once(|it| it.quality.age_ms == Some(9_000)).await;
    assert_eq!((&*text_of(&answer), answer.quality.exact), (",4 online,3 store,8", false));
    shop.add("kinds", "fair,store,hush");
    *lock(&shop.owners.record) = Some(record(2, NOW_MS - 5_000));
    assert_eq!(text_of(&shop.totals_once(|it| it.quality.exact).await), "online,3 store,12");

    *lock(&shop.owners.record) = None;
    let old = shop.totals_once(|it| !it.quality.notes.is_empty()).await;
    assert_eq!((&*text_of(&old), old.quality.exact, old.quality.age_ms), ("online,3 store,12", true, Some(5_000)));
    *lock(&shop.owners.record) = Some(record(3, NOW_MS));
    let mut fresh = request(TOTALS);
    fresh.requirement.max_age_ms = Some(1_000);
    assert_eq!(shop.world.service.answer(fresh).await.unwrap().quality.age_ms, Some(0));
    shop.totals_once(|it| it.quality.age_ms == Some(0) && it.quality.notes.is_empty()).await;
}

#[actix_web::test]
async fn an_unchanged_table_costs_one_call_to_each_owner_however_many_ask() {
    let shop = Shop::new(|_| {}).await;
    shop.ask(TOTALS).await;
    shop.owners.calls.store(0, Ordering::Relaxed);
    *lock(&shop.owners.record) = Some(record(2, NOW_MS - 1));
    shop.totals_once(|it| it.quality.age_ms == Some(1)).await;
    assert_eq!(shop.owners.calls.load(Ordering::Relaxed), usize::from(PARTITIONS));
}

#[actix_web::test]
async fn i6_tables_that_do_not_fit_are_joined_and_the_answer_says_so() {
    let answer = Shop::new(|settings| settings.rows_memory = ByteSize(1_000)).await.ask(TOTALS).await;
    assert_eq!((&*text_of(&answer), answer.quality.exact), (",4 online,3 store,8", true));
    assert!(answer.quality.notes[0].contains("rows_memory"), "{answer:?}");
}

#[actix_web::test]
async fn answers_that_were_kept_for_a_view_do_not_stand_for_its_next_definition() {
    let shop = Shop::new(|_| {}).await;
    let coverage = |rest: &str| {
        shop.define(view(rest)).unwrap();
        let plans = shop.world.service.plans();
        let query =
            BoundQuery::at(plans.prepare(TOTALS).unwrap(), plans.catalog(), &Caller::local(), NOW_MS, &Unlimited);
        query.unwrap().coverage(plans.catalog()).unwrap()
    };
    assert_eq!(coverage(BY_KIND), coverage(BY_KIND));
    assert_ne!(coverage(BY_KIND), coverage(&BY_KIND.replace("left ", "")));
}

#[actix_web::test]
async fn the_latest_day_is_a_key_of_the_lookup_so_that_earlier_days_cost_nothing() {
    let shop = Shop::new(|_| {}).await;
    (10..20).for_each(|day| shop.add("fees", &format!("web,2026-11-{day},1")));
    for (condition, multiplies) in [("day = (select max(day) from fees)", false), ("fee > 0", true)] {
        shop.define(view(&format!("fee from gmv_hour g join fees on kind = channel where {condition}"))).unwrap();
        let plans = shop.world.service.plans();
        let lookups =
            shop.world.service.lookups.latest(&plans.prepare("select * from v").unwrap().plan, plans.catalog()).await;
        assert_eq!(lookups.unwrap().unwrap().multiplies_rows(), multiplies);
    }
}

#[actix_web::test]
async fn a_view_that_joins_on_time_asks_for_days_that_are_not_kept() {
    let shop = Shop::new(|_| {}).await;
    let definitions = [&DEFINITIONS.replace("group_by =", "keep_days = 5\ngroup_by ="), TABLES].concat();
    let daily = "fee as n from gmv_hour g join fees on day = date(window_start)";
    for (rest, condition, is_exact) in [
        (BY_KIND, "", true),
        (daily, "and window_start >= '2026-11-20'", true),
        (daily, "", false),
        ("fee as n from gmv_hour g join fees on date(window_start) between day - 20 and day", "", false),
        ("fee as n, day - date(window_start) as age from gmv_hour g cross join fees", "and age < 20", false),
    ] {
        let mut catalog = catalog_of(&definitions, Calendar::utc());
        catalog.add_view(view(rest)).unwrap();
        shop.world.service.present.put(catalog.into());
        let sql = format!("select sum(n) from v where merchant_id = 1 {condition}");
        for sql in [&sql, &format!("({sql})")] {
            assert_eq!(shop.ask(sql).await.quality.exact, is_exact, "{rest}: {sql}");
        }
    }
}
