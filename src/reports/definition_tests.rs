//! What a dashboard may not be. Its numbers are compared in tests/checks.

use holdfast_model::definition_set::DefinitionSet;
use holdfast_model::window::Calendar;

use super::*;

const SHOP: &str = r#"
[[table]]
name = "sales"
key = ["id"]
partition_by = "seller"
time = "at"
columns = { id = "int", seller = "int", buyer = "int", currency = "text", kind = "text", price = "decimal(12,2)", at = "timestamp" }

[[table]]
name = "rates"
key = ["currency", "day"]
columns = { currency = "text", day = "date", rate = "decimal(12,6)" }

[[metric]]
name = "sold"
table = "sales"
group_by = ["currency", "kind"]
select = ["count(*) as n", "sum(price) as price", "count(distinct buyer) as buyers"]
windows = ["day"]
"#;

fn mistake(more: &str) -> DefinitionMistake {
    let all: DefinitionSet = toml::from_str(&format!("{SHOP}\n{more}")).expect("definitions");
    let mut catalog = Catalog::new(&all.tables, &all.metrics, Calendar::utc()).expect("tables and metrics");
    catalog.present_with(all.presentation());
    add_to(&mut catalog).expect_err(more)
}

#[test]
fn a_tile_with_a_key_that_would_be_ignored_or_mislead_is_refused_at_its_place() {
    for (keys, part) in [
        ("breakdown = 'sold.buyers', by = 'buyer'", "cannot be split by 'buyer'"),
        ("series = 'sold.n', cohorts = 'sold.buyers'", "a tile has one of"),
        ("series = 'sold.n', limit = 3", "`limit`"),
        ("series = ['sold.n', 'sold.buyers'], by = 'kind'", "not both"),
        ("series = []", "1 to 8 measures"),
        ("series = 'sold.n', span = 'next_week'", "`span` is"),
        ("cohorts = 'sold.n'", "count(distinct"),
        ("cohorts = 'sold.n', by = 'kind'", "a group with dates"),
        ("funnel = ['sold.n', 'sold.price']", "several currencies"),
        ("rows = 'sales', columns = ['byer']", "did you mean 'buyer'"),
        ("rows = 'sales', columns = ['buyer'], order = '-price'", "cannot name 'price'"),
        ("table = ['sold.n'], by = 'kind', order = 'sold.price'", "cannot name 'sold.price'"),
        ("ranking = 'sold.n', by = 'kind', order = 'kind'", "have an `order`"),
        ("figures = ['sold.n', 'sold.buyers'], goal = 5", "one measure"),
        ("figures = ['sold.price'], goal = 5", "several currencies"),
        ("figures = ['sold.price'], goal = 'sold.n'", "the same currency"),
        ("section = 'Sales', span = '7d'", "no other key"),
    ] {
        let found = mistake(&format!("[[dashboard]]\nname = 'd'\ntiles = [{{ series = 'sold.n' }}, {{ {keys} }}]"));
        assert!(found.path.join(".") == "dashboard.0.tiles.1" && found.reason.contains(part), "{keys}: {found:?}");
    }
}

#[test]
fn names_need_a_table_with_a_key_of_one_column() {
    let found = mistake("[dimension]\nkind = { names = 'rates.rate' }");
    assert!(found.path.join(".") == "dimension.kind.names" && found.reason.contains("single column"), "{found:?}");
}
