use holdfast_model::doubt::DoubtCode;
use holdfast_model::metric::Function;
use holdfast_model::mode::Modes;
use holdfast_model::window::Calendar;
use holdfast_rpc::caller::ReadList;

use super::*;
use crate::fixture::catalog_of;
use crate::quality::{MissingChanges, UnavailablePart};
use crate::sql::column_meaning::caution;
use crate::sql::visible_tables;

const SHOP: &str = r#"
[[table]]
name = "orders"
key = ["id"]
partition_by = "shop"
time = "paid_at"
columns = { id = "int", shop = "int", buyer = "int", paid_at = "timestamp" }

[[table]]
name = "rates"
key = ["currency"]
columns = { currency = "text", rate = "int" }

[[metric]]
name = "gmv"
table = "orders"
select = ["count(*) as orders", "count(distinct buyer) as buyers"]
windows = ["day"]

[[metric]]
name = "fraud"
table = "orders"
select = ["count(distinct buyer) as suspects"]
windows = ["day"]
"#;

/// Each of these has a view that converts it, named with `+` behind.
const SOURCES: [&str; 4] = ["gmv_day", "fraud_day", "orders", "lines"];

fn shop() -> Catalog {
    let mut catalog = catalog_of(SHOP, Calendar::new("UTC").expect("a zone"));
    let view = |name: &str, sql: String| View { name: name.into(), sql, owner: Some("shop".into()), ..View::default() };
    catalog.add_view(view("lines", "select * from orders".into())).expect("a new name");
    for source in SOURCES {
        let sql = format!("select shop, rate from {source} cross join rates");
        catalog.add_converting_view(View { converts: Some(source.into()), ..view(&format!("{source}+"), sql) });
    }
    catalog
}

fn with_list(metrics: &[&str], views: &[&str]) -> Caller {
    let [metrics, views] = [metrics, views].map(|names| names.iter().map(|name| (*name).to_owned()).collect());
    Caller { list: Some(Arc::new(ReadList { metrics, views, ..ReadList::default() })), ..Caller::for_tests(1, None) }
}

#[test]
fn a_converting_view_is_read_by_exactly_those_who_may_read_its_source() {
    let catalog = shop();
    for (caller, expected) in [
        (Caller::for_tests(1, Some(&[7])), "gmv_day fraud_day"),
        (Caller::for_tests(1, Some(&[7])).for_dashboard(), "gmv_day fraud_day orders lines"),
        (with_list(&["GMV", "orders", "rates"], &["orders", "rates", "fraud_day+"]), "gmv_day"),
        (with_list(&[], &["lines"]), "lines"),
    ] {
        let may_read = |name: &str| visible_tables::find(name, &catalog, &caller).is_some();
        for mark in ["", "+"] {
            let read: Vec<_> = SOURCES.into_iter().filter(|name| may_read(&format!("{name}{mark}"))).collect();
            assert_eq!(read.join(" "), expected, "{mark} {caller:?}");
        }
        assert!(!may_read("rates"));
    }
}

#[test]
fn quality_keeps_what_it_says_of_listed_metrics_and_names_nothing_else() {
    let (catalog, mut quality) = (shop(), Quality::current(Modes::default(), 0));
    for (table, function, column) in [
        ("gmv_day", Function::Sum, "buyers"),
        ("gmv_day", Function::Count, "orders"),
        ("fraud_day", Function::CountDistinct, "suspects"),
        ("fraud_day", Function::Sum, "suspects"),
    ] {
        let table = catalog.metric_table(table).expect("defined");
        let place = table.schema.index_of(column).expect("a column");
        quality.notes.push(caution(table, function, place).expect("a caution").note);
    }
    for table in ["gmv_day", "orders"] {
        let reason = "buyer 4711 overflows".into();
        quality.missing.push(MissingChanges {
            code: DoubtCode::UncomputableHistory,
            table: table.into(),
            partition: 0,
            from: None,
            to: None,
            changes: None,
            reason,
        });
    }
    for (what, reason, names) in [
        ("gmv_day, partition 1", "its state was lost", NamedData::table("gmv_day")),
        ("rates, partition 1", "the file cold/Rates/7 is damaged", NamedData::table("rates")),
        ("partition 2", "it lacks rows of rates", NamedData::Unknown),
    ] {
        quality.add_unavailable(UnavailablePart::new(DoubtCode::Unreadable, what, reason.into(), names));
    }
    let whole = quality.clone();
    hide_unlisted(&mut quality, &catalog, &Caller::for_tests(1, None));
    assert_eq!(quality, whole);

    hide_unlisted(&mut quality, &catalog, &with_list(&["gmv"], &[]));
    assert!(quality.notes[0].ends_with("select buyers without sum"), "{:?}", quality.notes);
    assert_eq!(quality.notes[1..], [&*whole.notes[1], HIDDEN_NOTE]);
    let gaps: Vec<_> = quality.missing.iter().map(|gap| (&*gap.table, &*gap.reason)).collect();
    assert_eq!(gaps, [("gmv_day", HIDDEN_REASON), ("", HIDDEN_REASON)]);
    let parts: Vec<_> = quality.unavailable.iter().map(|part| (&*part.what, part.reason.shown())).collect();
    assert_eq!(
        parts,
        [("gmv_day, partition 1", "its state was lost"), (HIDDEN_PART, HIDDEN_REASON), (HIDDEN_PART, HIDDEN_REASON)]
    );
    assert!(!quality.exact);
}
