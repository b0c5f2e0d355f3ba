//! What comparisons with another engine cannot show: errors, quality, reads and limits. Values are compared in tests/checks/sql.

use std::sync::Arc;

use arrow::array::{Int64Array, RecordBatch, new_null_array};
use arrow::util::display::array_value_to_string;
use holdfast_model::doubt::{Doubt, DoubtCode};
use holdfast_model::id::{Key, partition_of_int};
use holdfast_model::window::Calendar;
use holdfast_model::work_limit::Unlimited;
use holdfast_rpc::caller::{KeySet, KeySetting};

use super::budget::WorkBudget;
use super::run::{RunLimits, TableReader, run};
use super::*;
use crate::fixture::{self, NOW_MS, PARTITIONS, World, record, request, row};

fn text_of(rows: &RecordBatch) -> String {
    let line =
        |row| rows.columns().iter().map(|it| array_value_to_string(it, row).unwrap()).collect::<Vec<_>>().join(",");
    (0..rows.num_rows()).map(line).collect::<Vec<_>>().join(" ")
}

/// In row `n` of each table, all ints are `n`.
#[derive(Default)]
struct Numbers {
    rows: i64,
    /// How many keys each read has named.
    reads: Vec<Option<usize>>,
}

impl TableReader for Numbers {
    fn is_narrow(&self, _: &TableScan) -> bool {
        false
    }

    fn read(
        &mut self,
        scan: &TableScan,
        places: &[usize],
        keys: Option<Vec<Key>>,
    ) -> Result<Vec<RecordBatch>, QueryError> {
        self.reads.push(keys.map(|keys| keys.len()));
        let column = |field: &Arc<Field>| match field.data_type() {
            DataType::Int64 => (field.name().clone(), Arc::new(Int64Array::from_iter_values(0..self.rows)) as ArrayRef),
            other => (field.name().clone(), new_null_array(other, self.rows as usize)),
        };
        Ok(vec![RecordBatch::try_from_iter(scan.table.schema.fields().iter().map(column))?.project(places)?])
    }
}

impl Numbers {
    fn of(rows: i64) -> Self {
        Self { rows, ..Self::default() }
    }

    fn ask_within(&mut self, sql: &str, budget: &WorkBudget, threads: usize) -> Result<String, QueryError> {
        let (catalog, caller, limits) = (&*fixture::catalog(), &*Caller::local(), VIEW_LIMITS);
        let input = PlanningInput {
            catalog,
            caller,
            limits,
            now_us: 0,
            limit: &Unlimited,
            is_of_view: false,
            keeps_digits: false,
            is_built: false,
            width: Default::default(),
        };
        stacker::grow(PLANNER_STACK_BYTES, || {
            let plan = RelationalPlan::new(sql, &NormalisedSql::of_any(sql, limits)?, &input)?;
            let context = EvaluationContext::new(&plan.params, 0, catalog.calendar());
            Ok(text_of(&run(&plan, self, [&context; 2], RunLimits { budget, threads, rows: 100 })?.0))
        })
    }

    fn ask(&mut self, sql: &str) -> Result<String, QueryError> {
        self.ask_within(sql, &WorkBudget::new(64 << 20), 1)
    }
}

#[test]
fn many_batches_give_the_same_answer_on_any_number_of_threads() {
    for (sql, expected) in [
        (
            "select id % 2, count(*), sum(id), min(id), max(id::text), median(id) from visits group by 1",
            "0,35000,1224965000,0,9998,34999.000000 1,35000,1225000000,1,9999,35000.000000",
        ),
        (
            "select sum(id::double)::int, var_pop(id)::int, bit_or(id) from visits group by id % 2",
            "1224965000,408333333,131070 1225000000,408333333,131071",
        ),
        (
            "select string_agg(id, '+' order by -id) from visits where id % 23333 = 0 group by id % 2",
            "46666+0 69999+23333",
        ),
        ("select count(*), max(n) from (select count(*) as n from visits group by id % 30000)", "30000,3"),
        ("select count(distinct id % 1000), sum(distinct id % 3) from visits", "1000,3"),
        ("select id from visits order by id % 10 desc limit 2 offset 6999", "69999 8"),
        ("select id from visits order by id % 10 desc limit 2 offset 62999", "69991 0"),
        ("select id from visits limit 2 offset 50000", "50000 50001"),
        (
            "select count(*), count(a.id), count(b.id) from visits a full join visits b on a.id = b.id * 2",
            "105000,70000,70000",
        ),
        ("select count(*) from visits a where exists (select 1 from visits b where b.id = a.id * 7)", "10000"),
        ("select sum(id) over (order by id desc rows 1 preceding) from visits qualify id = 35000", "70001"),
    ] {
        for threads in [1, 3] {
            let found = Numbers::of(70_000).ask_within(sql, &WorkBudget::new(64 << 20), threads);
            assert_eq!(found.as_deref(), Ok(expected), "{sql} on {threads}");
        }
    }
}

#[test]
fn the_keys_of_a_small_side_choose_what_is_read_of_the_other() {
    for sql in [
        "select count(*) from orders join visits on merchant_id = id where seconds < 3",
        "select count(*) from visits left join orders on merchant_id = id where seconds < 3",
        "select count(*) from orders where merchant_id in (select id from visits where seconds < 3)",
        "select count(*) from visits where seconds < 3 and exists (select 1 from orders where merchant_id = id)",
        "with o as (select merchant_id as id from orders group by 1) select count(*) from o join visits using (id) where seconds < 3",
    ] {
        let mut tables = Numbers::of(100);
        assert_eq!((tables.ask(sql).as_deref(), tables.reads), (Ok("3"), vec![None, Some(3)]), "{sql}");
    }
}

#[test]
fn a_key_of_grouping_sets_is_null_only_in_the_sets_that_lack_it() {
    for sql in [
        "select id + 5, id from visits group by rollup (id + 5, id)",
        "select ABS((id) + 5), id from visits group by rollup (abs(id + 5), id)",
        "select a + 5, b from (select id as a, id as b from visits) group by rollup (a, b)",
    ] {
        assert_eq!(Numbers::of(1).ask(sql).as_deref(), Ok("5,0 5, ,"), "{sql}");
    }
}

#[test]
fn no_condition_of_a_tenant_meets_the_rows_of_others_in_a_view() {
    let items = "[[table]]\nname = 'items'\nkey = ['id']\ncolumns = { id = 'int', order_id = 'int', note = 'text' }";
    let mut catalog = fixture::catalog_of(&[fixture::DEFINITIONS, items].concat(), Calendar::utc());
    let sql = "select merchant_id, order_id, note from orders join items using (order_id)".into();
    catalog.add_view(View { name: "lines".into(), sql, owner: Some("merchant_id".into()), ..View::default() }).unwrap();
    let conditions_on = |caller: &Caller| {
        let sql = "select 1 from lines where note like 'a%' and order_id = 4";
        let input = PlanningInput {
            catalog: &catalog,
            caller,
            limits: VIEW_LIMITS,
            now_us: 0,
            limit: &Unlimited,
            is_of_view: false,
            keeps_digits: false,
            is_built: false,
            width: Default::default(),
        };
        let plan = RelationalPlan::new(sql, &NormalisedSql::of_any(sql, VIEW_LIMITS).unwrap(), &input).unwrap();
        plan.scans().map(|scan| scan.conditions.len()).collect::<Vec<_>>()
    };
    assert_eq!(conditions_on(&Caller::local()), [1, 2]);
    assert_eq!(conditions_on(&Caller::local().narrowed(&KeySet::new(&[KeySetting::Int(1)]))), [2, 0]);
}

#[actix_web::test]
async fn a_metric_keeps_its_own_clocks_beside_other_tables() {
    let definitions = fixture::DEFINITIONS.replace("group_by =", "zone_by = 'status'\ngroup_by =");
    let world = World::defined(&definitions, Arc::new(()), |_| {});
    world.emit_all(0, &[row(10, 1, "web", 1, 100), row(18, 1, "web", 2, 100)]).await;
    let caller = Arc::new(Caller { timezone: "Asia/Shanghai".parse().ok(), ..Caller::clone(&Caller::local()) });
    let sql = "select orders from gmv_hour where window_start = now() and not exists (select 1 from visits_hour)";
    assert_eq!(text_of(&world.service.answer_for(request(sql), &caller).await.unwrap().rows), "2");
}

#[actix_web::test]
async fn a_pattern_that_could_not_be_stopped_is_refused_on_both_paths() {
    let world = World::started().await;
    world.emit_all(1, &[row(1, 1, &"a".repeat(12_000), 1, 100)]).await;
    let sql = format!("select 1 from gmv_hour where channel like '%{}b%'", "a_".repeat(1_500));
    for sql in [format!("({sql})"), sql] {
        let error = world.service.answer(request(&sql)).await.unwrap_err();
        assert!(error.to_string().contains("pattern of like"), "{error}");
    }
}

#[test]
fn a_with_query_is_read_once_and_an_unused_one_never() {
    let mut tables = Numbers::of(4);
    let found =
        tables.ask("with v as (select id from visits), o as (select * from orders) select count(*) from v a, v b");
    assert_eq!((found.as_deref(), tables.reads.len()), (Ok("16"), 1));
}

#[test]
fn a_row_that_a_join_leaves_out_causes_no_error() {
    let sql = |most| {
        format!(
            "select id from visits join orders on order_id + 0 = id and merchant_id <= {most} where id * {} > 0",
            i64::MAX
        )
    };
    assert_eq!(Numbers::of(9).ask(&sql(1)).as_deref(), Ok("1"));
    assert!(matches!(Numbers::of(9).ask(&sql(2)), Err(QueryError::Overflow(_))));
}

#[test]
fn every_operator_that_holds_rows_keeps_to_the_budget_and_gives_it_back() {
    for sql in [
        "select count(*) from (select distinct id from visits)",
        "select count(distinct id) from visits",
        "select median(id) from visits",
        "select group_concat(id) from visits",
        "select max(s) from (select sum(id) over (order by id) as s from visits)",
        "select count(*) from visits a join visits b using (id)",
        "select id from visits order by id offset 69999",
        "select count(*) from visits where id not in (select id from visits)",
    ] {
        let budget = WorkBudget::new(1 << 20);
        assert_eq!(Numbers::of(70_000).ask_within(sql, &budget, 2), Err(QueryError::WorkMemory(1 << 20)), "{sql}");
        assert_eq!(budget.allows(1 << 20), Ok(()));
    }
}

#[test]
fn errors_point_at_their_place() {
    for (sql, place, message) in [
        ("select id from visits a, visits b", "id", "write a.id or b.id"),
        ("select c.id from visits a, visits b", "c.id", "no table 'c'"),
        ("select 1 from visits join orders", "orders", "needs on or using"),
        ("select 1 from visits join orders on site = order_id", "order_id", "cannot be combined"),
        ("select 1 union select 1, 2", "select 1, 2", "2 columns"),
        ("select id from visits where rank() over () = 1", "rank", "use qualify"),
        (
            "select count(*) in (select max(order_id + id) from orders) from visits group by site",
            "select max",
            "'id' must be in group by",
        ),
        ("select median(site) from visits", "site", "percentile_disc"),
        ("select lag(id) ignore nulls over () from visits", "lag", "not supported"),
        ("select _1 from visits", "_1", "no column '_1'"),
    ] {
        let Err(QueryError::Sql(error)) = Numbers::of(0).ask(sql) else { panic!("{sql} is not refused") };
        assert!(error.message.contains(message) && sql[error.column as usize - 1..].starts_with(place), "{error}");
    }
}

#[test]
fn a_short_text_cannot_make_planning_take_exponential_time() {
    let aliases = (0..25).fold("1".to_owned(), |inner, _| format!("(select {inner} as a having a + a + a > 0)"));
    let parentheses = format!("select * from {} select 1 +", "((select 1 from ".repeat(19));
    for sql in [format!("select {aliases}"), parentheses] {
        assert!(matches!(Numbers::of(0).ask(&sql), Err(QueryError::Sql(_))), "{sql}");
    }
}

#[actix_web::test]
async fn an_answer_is_exact_only_if_all_its_reads_are_and_a_gap_counts_once() {
    let world = World::started().await;
    world.emit_all(1, &[row(1, 1, "web", 1, 100)]).await;
    let home = partition_of_int(1, PARTITIONS);
    let other = (2..).find(|key| partition_of_int(*key, PARTITIONS) != home).unwrap();
    let mut with_gap = record(3, NOW_MS - 500);
    with_gap.missing.push(Doubt::new(DoubtCode::Shed, "orders").lacking(7));
    world.emit(&*world.cache, home, 2, &[], Some(with_gap.clone())).await;
    world.emit(&*world.hot, home, 2, &[], Some(with_gap)).await;
    let quality = async |one, two| {
        let read = |table, key| format!("select gmv from {table} where merchant_id = {key}");
        let sql = [read("gmv_hour", one), read("gmv_hour", two), read("gmv_day", two)].join(" union ");
        let quality = world.service.answer(request(&sql)).await.unwrap().quality;
        (quality.exact, quality.missing_changes, quality.age_ms)
    };
    assert_eq!(quality(other, other).await, (true, 0, Some(0)));
    assert_eq!(quality(other, 1).await, (false, 7, Some(500)));
    assert_eq!(quality(1, other).await, (false, 7, Some(500)));
}

#[actix_web::test]
async fn notes_survive_subqueries_and_conditions_travel_through_joins() {
    let world = World::started().await;
    world.emit_all(1, &[row(1, 1, "web", 1, 100)]).await;
    let ask = async |sql| world.service.answer(request(sql)).await.unwrap();
    let notes = ask("with g as (select orders as n from gmv_hour) select count(n) from g").await.quality.notes;
    assert!(notes.len() == 1 && notes[0].contains("use sum(orders)"), "{notes:?}");
    let joined = "explain select 1 from gmv_hour h left join gmv_day using (merchant_id, window_start) \
                  where merchant_id = 7 and date(h.window_start) = '2026-11-22'";
    let plan = text_of(&ask(joined).await.rows);
    assert!(plan.contains("read gmv_day from the cache or hot: 1 merchant_id, 2026-11-22 to 2026-11-22"), "{plan}");
}

#[actix_web::test]
async fn days_that_are_not_kept_matter_wherever_a_query_asks_for_them() {
    let definitions = fixture::DEFINITIONS.replace("group_by =", "keep_days = 5\ngroup_by =");
    let world = World::defined(&definitions, Arc::new(()), |_| {});
    world.emit_all(0, &[row(1, 1, "web", 1, 100)]).await;
    for (select, is_exact) in [
        ("sum(gmv) from g", true),
        ("sum(gmv) from g group by date(t)", true),
        ("sum(gmv) from g where t >= '2026-11-21'", true),
        ("sum(gmv) from g where t >= '2026-11-01'", false),
        ("sum(gmv) from (select gmv, month(t) as m from g) group by m", false),
        ("sum(gmv) over (partition by month(t)) from g", false),
        ("gmv from g join (select date '2026-11-01' as d) on t = d", false),
    ] {
        let sql =
            format!("with g as (select window_start as t, gmv from gmv_hour where merchant_id = 1) select {select}");
        assert_eq!(world.service.answer(request(&sql)).await.unwrap().quality.exact, is_exact, "{select}");
    }
}
