//! Which queries get a note on currencies, on both executors.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::compute::cast;
use holdfast_model::catalog::Catalog;
use holdfast_model::dashboard::Presentation;
use holdfast_model::expr::EvaluationContext;
use holdfast_model::id::Key;
use holdfast_model::view::View;
use holdfast_model::window::Calendar;
use holdfast_model::work_limit::Unlimited;
use holdfast_rpc::caller::Caller;

use super::*;
use crate::QueryError;
use crate::engine::Execution;
use crate::engine::block::Block;
use crate::fixture::catalog_of;
use crate::lookups::view_lookups::ViewLookups;
use crate::note::AnswerNote;
use crate::relational::budget::WorkBudget;
use crate::relational::plan::TableScan;
use crate::relational::run::lookup_index::LookupIndex;
use crate::relational::run::{RunLimits, TableReader, run};
use crate::relational::{PlanningInput, RelationalPlan};
use crate::settings::Settings;
use crate::sql::normalised_sql::{NormalisedSql, TextLimits};
use crate::sql::plan_cache::{PLANNER_STACK_BYTES, PlanCache};

const DEFINITIONS: &str = r#"
[[table]]
name = "sales"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", at = "timestamp", currency = "text", price = "decimal(9,2)", quantity = "int" }

[[table]]
name = "rates"
key = ["currency"]
columns = { currency = "text", rate = "decimal(9,2)" }

[[metric]]
name = "apart"
table = "sales"
group_by = ["currency"]
select = ["sum(price * quantity) as price", "sum(quantity) as quantity", "count(price) as id"]
windows = ["day"]

[[metric]]
name = "together"
table = "sales"
select = ["sum(price) as price", "sum(price) filter (where currency = 'EUR') as euros", "count(*) as id"]
windows = ["day"]

[[metric]]
name = "euros"
table = "sales"
where = "quantity > 0 and currency = 'EUR'"
select = ["sum(price) as price"]
windows = ["day"]
"#;

const MIXED: &str = "are added up";
const NOT_GROUPED: &str = "add the currency to its group_by";
const LEFT_OUT: &str = "leaves out the currency";
const NONE: &str = "";

fn shop(money: Money) -> Arc<Catalog> {
    let mut catalog = catalog_of(DEFINITIONS, Calendar::utc());
    catalog.present_with(Presentation { money, ..Presentation::default() });
    let with_rates = "from apart_day join rates using (currency)";
    let view = |name: &str, sql: &str, metric| View { name: name.into(), sql: sql.into(), metric, ..View::default() };
    for view in [
        view("lines", "select seller, price * quantity as total from sales", false),
        view("named", "select window_start, seller, -price as loss, currency as unit from apart_day", true),
        view("bare", "select window_start, seller, price from apart_day", true),
        view("rated", &format!("select window_start, seller, currency, price, rate {with_rates}"), true),
    ] {
        catalog.add_view(view).unwrap();
    }
    let generated = view("generated", "select seller, price from sales", false);
    catalog.add_converting_view(View { converts: Some("sales".into()), ..generated });
    Arc::new(catalog)
}

/// Every table has these four rows. Seller 1 has euros and yen; seller 2 has euros, and nothing in yen.
fn rows(table: &MetricTable) -> RecordBatch {
    let column = |field: &arrow::datatypes::FieldRef| -> ArrayRef {
        let values = match field.name().as_str() {
            "window_start" | "at" | "_no_time" => ["2026-11-22T00:00:00"; 4],
            "id" => ["1", "2", "3", "4"],
            "seller" => ["1", "1", "2", "2"],
            "currency" => ["EUR", "JPY", "EUR", "JPY"],
            _ => ["5", "7", "9", "0"],
        };
        cast(&StringArray::from(values.to_vec()), field.data_type()).unwrap()
    };
    RecordBatch::try_new(table.schema.clone(), table.schema.fields().iter().map(column).collect()).unwrap()
}

/// With a plan, it gives only what a real read would.
struct Tables<'a>(Option<&'a RelationalPlan>);

impl TableReader for Tables<'_> {
    fn is_narrow(&self, _: &TableScan) -> bool {
        false
    }

    fn read(
        &mut self,
        scan: &TableScan,
        places: &[usize],
        _: Option<Vec<Key>>,
    ) -> Result<Vec<RecordBatch>, QueryError> {
        let is_read = |place: &usize| self.0.is_none_or(|plan| plan.facts.columns[scan.columns[*place]].is_used);
        assert!(places.iter().all(is_read), "{places:?} of {}", scan.table.name);
        Ok(vec![rows(&scan.table).project(places)?])
    }
}

/// Each row is a block of its own. Keys choose blocks, so conditions on the seller are written as `seller + 0`.
fn single_table_notes(catalog: &Arc<Catalog>, sql: &str) -> Vec<AnswerNote> {
    let prepared = PlanCache::new(catalog.clone(), &Settings::for_tests()).prepare(sql).expect(sql);
    let (plan, context) = (&prepared.plan, EvaluationContext::new(&prepared.params, 0, catalog.calendar()));
    let mut execution = Execution::new(plan, &plan.bind(&context).unwrap(), 100);
    for block in (0..4).map(|row| Block::from(rows(&plan.table).slice(row, 1))) {
        let pushed = match &plan.view {
            None => execution.push(&block, &context),
            Some(used) => {
                let index = LookupIndex::new(&used.view, &mut Tables(None), &WorkBudget::new(1 << 20)).unwrap();
                let memory = Settings::for_tests().work_memory;
                ViewLookups::new(Arc::new(index), None, Default::default()).push(
                    (used, &block),
                    &mut execution,
                    &context,
                    memory,
                )
            }
        };
        pushed.expect(sql);
    }
    let notes = execution.notes();
    execution.finish(&context).expect(sql);
    notes
}

fn relational_notes(catalog: &Arc<Catalog>, sql: &str) -> Vec<AnswerNote> {
    let (caller, limits, budget) =
        (&*Caller::local(), TextLimits { tokens: 999, nesting: 40 }, &WorkBudget::new(1 << 24));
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
    let plan = RelationalPlan::new(sql, &NormalisedSql::of_any(sql, limits).unwrap(), &input).expect(sql);
    let context = EvaluationContext::new(&plan.params, 0, catalog.calendar());
    run(&plan, &mut Tables(Some(&plan)), [&context; 2], RunLimits { budget, threads: 1, rows: 100 }).expect(sql).1
}

type Executor = fn(&Arc<Catalog>, &str) -> Vec<AnswerNote>;
const BOTH: [Executor; 2] = [single_table_notes, relational_notes];

fn check(catalog: &Arc<Catalog>, executors: &[Executor], sql: &str, part: &str) {
    for (number, executor) in executors.iter().enumerate() {
        let notes = stacker::grow(PLANNER_STACK_BYTES, || executor(catalog, sql));
        let is_right = notes.len() == usize::from(part != NONE) && notes.iter().all(|note| note.contains(part));
        assert!(is_right, "{sql} on executor {number}: {notes:?}");
    }
}

#[test]
fn only_a_group_with_several_currencies_gets_the_note() {
    let catalog = shop(Money::default());
    for (select, rest, part) in [
        ("sum(price)", "", MIXED),
        ("sum(price), avg(price), max(price), min(price), sum(-price)", "group by seller", MIXED),
        ("max(price)", "", MIXED),
        ("sum(price * quantity)", "", MIXED),
        ("sum(round(coalesce(price, 0) / 2 + 1))", "", MIXED),
        ("sum(case when id < 3 then price else 0 end)", "", MIXED),
        ("sum(price), min(currency)", "", MIXED),
        ("sum(price)", "where seller + 0 = 2", NONE),
        ("sum(price)", "where currency = 'EUR'", NONE),
        ("sum(price)", "group by currency", NONE),
        ("sum(price)", "group by lower(currency)", NONE),
        ("sum(price)", "group by id", NONE),
        ("sum(price) filter (where id <> 2)", "", NONE),
        ("sum(case when id <> 2 then price end)", "", NONE),
        ("sum(case currency when 'JPY' then price / 160 else price end)", "", NONE),
        ("sum(case when price > 1 then 1 end), avg(price / nullif(price, 0))", "", NONE),
        ("sum(quantity), sum(id), count(price), count(distinct price)", "", NONE),
        ("sum(price), min(currency), max(currency)", "", NONE),
        ("price", "", NONE),
    ] {
        for table in ["sales", "apart_day"] {
            check(&catalog, &BOTH, &format!("select {select} from {table} {rest}"), part);
        }
    }
}

#[test]
fn a_metric_without_the_currency_may_mix_them_unless_it_chooses_one() {
    let catalog = shop(Money::default());
    check(&catalog, &BOTH, "select sum(price) from together_day where id = 1", NOT_GROUPED);
    check(&catalog, &BOTH, "select sum(price) from together_day where id = 9", NONE);
    check(&catalog, &BOTH, "select sum(euros), sum(id) from together_day", NONE);
    check(&catalog, &BOTH, "select sum(price) from euros_day", NONE);
}

#[test]
fn the_configuration_says_which_columns_are_money() {
    let catalog = shop(Money { amounts: Some(vec!["quantity".into()]), column: Some("id".into()), ..Money::default() });
    check(&catalog, &BOTH, "select sum(quantity) from sales group by currency", MIXED);
    check(&catalog, &BOTH, "select sum(price) from sales", NONE);
}

#[test]
fn views_keep_the_currency_unless_they_convert() {
    let catalog = shop(Money::default());
    check(&catalog, &BOTH, "select sum(loss) from named", MIXED);
    check(&catalog, &BOTH, "select sum(loss) from named group by unit", NONE);
    check(&catalog, &BOTH, "select sum(price) from rated", MIXED);
    check(&catalog, &BOTH, "select sum(price * rate), sum(price / nullif(rate, 0)) from rated", NONE);
    check(&catalog, &BOTH[..1], "select sum(price) from bare", LEFT_OUT);
    check(&catalog, &BOTH[1..], "select sum(total) from lines", MIXED);
    check(&catalog, &BOTH[1..], "select sum(total) from lines where seller = 2", NONE);
    check(&catalog, &BOTH[1..], "select sum(price) from generated", NONE);
}

#[test]
fn currencies_are_followed_through_subqueries_unions_and_windows() {
    let catalog = shop(Money::default());
    let twice = |columns| format!("(select {columns} from sales union all select {columns} from apart_day)");
    for (sql, part) in [
        ("select median(price) from sales", MIXED),
        ("select sum(price) from sales group by rollup (currency)", MIXED),
        ("select sum(s) from (select sum(price) as s from sales group by currency)", MIXED),
        ("select sum(s) from (select sum(price) as s from sales group by id)", MIXED),
        ("select sum(s) from (select sum(price) as s from sales where seller = 2 group by id)", NONE),
        ("with s as (select price from sales) select sum(price) from s", MIXED),
        ("with s as (select id, price from sales) select sum(a.price) from s a join s b using (id) where id > 2", NONE),
        ("with s as (select price from sales) select * from s union all select 1", NONE),
        ("select (select sum(price) from sales b where b.seller = a.seller) from sales a", MIXED),
        ("select (select sum(price) from sales b where b.currency = a.currency) from sales a", NONE),
        ("select sum(price) from (select distinct price from sales)", LEFT_OUT),
        (&format!("select sum(price) from {}", twice("price")), LEFT_OUT),
        (&format!("select sum(price) from {}", twice("price, currency")), MIXED),
        (&format!("select sum(price) from {} group by currency", twice("price, currency")), NONE),
        (
            "select sum(price * r) from sales join (values ('EUR', 1), ('JPY', 2)) t (currency, r) using (currency)",
            NONE,
        ),
        ("select sum(price) over () from sales", MIXED),
        ("select sum(price) over (partition by currency order by id) from sales", NONE),
        ("select max(price) over (order by id rows 1 preceding) from sales", MIXED),
        ("select sum(price) over (order by id rows current row) from sales", NONE),
        ("select sum(sum(price)) over (order by id) from sales group by id", MIXED),
        ("select sum(sum(price)) over (order by id) from sales where id <> 2 group by id", NONE),
    ] {
        check(&catalog, &BOTH[1..], sql, part);
    }
}

#[test]
fn a_table_without_a_currency_is_not_checked() {
    let plans = PlanCache::new(crate::fixture::catalog(), &Settings::for_tests());
    let prepared = plans.prepare("select sum(gmv) from gmv_day").unwrap();
    assert!(prepared.plan.grouping.as_ref().unwrap().aggregates[0].currency.is_none());
}
