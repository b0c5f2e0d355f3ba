//! What the times and amounts of a maintained view are taken for.

use holdfast_query::measures::Measures;
use holdfast_query::measures::source::{ColumnKind, MeasureSource, SourceClocks};

use crate::{ConfigFile, Layers, Loaded};

const TABLE: &str = "[[table]]\nname = 'sales'\nkey = ['id']\npartition_by = 'seller'\ntime = 'at'\n\
    columns = { id = 'int', seller = 'int', at = 'timestamp', paid = 'timestamp', due = 'date', zone = 'text' }\n";
/// Each selects `t`, after the seller and its zone.
const ZONE_FREE: [&str; 6] = [
    "at as t from sales",
    "coalesce(paid, at) as t from sales",
    "case when id > 1 then greatest(paid, at) end as t from sales",
    "from_unixtime(id) as t from sales",
    "min(at) over (partition by seller) as t from sales",
    "at as t from sales union all select seller, zone, paid from sales",
];
const CLUSTERS: [&str; 5] = [
    "date_trunc('month', at) as t from sales",
    "date(at) as t from sales",
    "coalesce(paid, due) as t from sales",
    "max(at + interval '1 day') as t from sales group by 1, 2",
    "at as t from sales union all select seller, zone, date_trunc('day', paid) from sales",
];

fn load(selected: &str, more: &str) -> Result<Loaded, String> {
    let text = format!(
        "{TABLE}[[view]]\nname = 'kept'\nmaintained = true\nowner = 'seller'\ntime = 't'\n\
         sql = \"select seller, zone, {selected}\"\n{more}"
    );
    Loaded::new(Layers::new(Some(ConfigFile { file: "a.toml".into(), text }), [])).map_err(|it| it.to_string())
}

#[test]
fn a_time_that_a_view_has_changed_keeps_the_clusters_days_also_in_a_view_over_it() {
    for (all, clocks) in [(&ZONE_FREE[..], SourceClocks::Instants), (&CLUSTERS[..], SourceClocks::Cluster)] {
        for selected in all {
            let above = "[[view]]\nname = 'above'\nowner = 'seller'\nsql = 'select seller, t from kept'";
            let loaded = load(selected, above).expect(selected);
            for name in ["kept", "above"] {
                let source = MeasureSource::named(name, None, &loaded.catalog).expect(name);
                assert_eq!(source.clocks, clocks, "{name}: {selected}");
            }
        }
    }
}

#[test]
fn zone_by_is_refused_only_over_a_time_that_a_view_has_changed() {
    let metric =
        "[[metric]]\nname = 'm'\ntable = 'kept'\nzone_by = 'zone'\nselect = ['count(*) as n']\nwindows = ['day']";
    for selected in ZONE_FREE {
        load(selected, metric).expect(selected);
    }
    for selected in CLUSTERS {
        let error = load(selected, metric).expect_err(selected);
        assert!(error.contains("leave out zone_by"), "{selected}: {error}");
    }
}

/// Each measure sums `x`: of the plain view, of the maintained one, of a metric over that, and of a view over that.
const MEASURES: [&str; 4] = ["of_plain", "of_kept", "counted.x", "of_above"];

fn with_money(selected: &str, amounts: &str) -> Result<Loaded, String> {
    let sql = format!("owner = 'seller', sql = 'select seller, at, {selected} from sales'");
    let group = if selected.contains("currency") { "'currency'" } else { "" };
    let text = format!(
        "table = [{{ name = 'sales', key = ['id'], partition_by = 'seller', time = 'at', columns = {{ id = 'int', seller = 'int', \
            at = 'timestamp', currency = 'text', total = 'decimal(9,2)', cents = 'int', fx = 'decimal(9,4)', units = 'int' }} }}]
        view = [{{ name = 'plain', {sql} }}, {{ name = 'kept', maintained = true, time = 'at', {sql} }},
            {{ name = 'above', owner = 'seller', sql = 'select * from kept' }}]
        metric = [{{ name = 'counted', table = 'kept', group_by = [{group}], select = ['sum(x) as x'], windows = ['day'] }}]
        money = {{ amounts = [{amounts}], minor_units = ['cents'] }}
        [measure]
        of_kept = {{ from = 'kept', value = 'sum(x)' }}
        of_above = {{ from = 'above', value = 'sum(x)' }}
        of_plain = {{ from = 'plain', value = 'sum(x)' }}"
    );
    Loaded::new(Layers::new(Some(ConfigFile { file: "a.toml".into(), text }), [])).map_err(|it| it.to_string())
}

#[test]
fn a_stored_column_is_money_in_the_unit_of_the_plain_views() {
    for (value, amounts, kind) in [
        ("total", "'total'", ColumnKind::Amount),
        ("total / units", "'total'", ColumnKind::Amount),
        ("cents * units", "'total'", ColumnKind::MinorAmount),
        ("cents * units", "'total', 'x'", ColumnKind::MinorAmount),
        ("total * fx", "'total', 'x'", ColumnKind::Amount),
        ("fx * units", "'total'", ColumnKind::Plain),
    ] {
        let catalog = with_money(&format!("currency, {value} as x"), amounts).expect(value).catalog;
        for name in ["plain", "kept", "counted", "above"] {
            let source = MeasureSource::named(name, None, &catalog).expect(name);
            assert_eq!(source.columns[source.schema.index_of("x").expect(name)], kind, "{name}: {value}");
        }
        let measures = Measures::new(&catalog).expect(value);
        assert!(MEASURES.iter().all(|name| !measures.get(name).expect(name).is_ambiguous()), "{value}");
    }
}

#[test]
fn a_stored_amount_of_an_unclear_currency_or_unit_is_never_exact() {
    for value in ["total * fx", "cents / 100", "cents * fx"] {
        let catalog = with_money(&format!("currency, {value} as x"), "'total'").expect(value).catalog;
        let measures = Measures::new(&catalog).expect(value);
        for name in MEASURES {
            assert!(measures.get(name).expect(name).is_ambiguous(), "{name}: {value}");
        }
    }
}

#[test]
fn a_stored_amount_beside_another_currency_is_not_exact_in_measures_or_rows() {
    let catalog = with_money("upper(units::text) as currency, total as x", "'total'").expect("it is valid").catalog;
    let measures = Measures::new(&catalog).expect("they are valid");
    for name in MEASURES {
        assert!(measures.get(name).expect(name).is_ambiguous(), "{name}");
    }
    for name in ["plain", "kept", "above"] {
        let source = MeasureSource::named(name, None, &catalog).expect(name);
        assert!(source.misread_rows(&["x".into()], &catalog).is_some(), "{name}");
    }
}

#[test]
fn a_measure_of_stored_amounts_without_their_currency_is_refused() {
    let error = with_money("total as x", "'total'").expect_err("it adds currencies");
    assert!(error.contains("of_above") && error.contains("would add currencies"), "{error}");
}
