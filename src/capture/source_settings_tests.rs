use holdfast_model::schema::TableConfig;
use holdfast_model::window::Calendar;

use super::*;

fn source(tables: &[&str], into: Option<&str>) -> SourceSettings {
    SourceSettings {
        name: "orders-db".into(),
        kind: SourceKind::Mysql,
        url: "mysql://a@127.0.0.1:1".into(),
        tls: false,
        tls_roots: None,
        tables: tables.iter().map(|table| (*table).to_owned()).collect(),
        into: into.map(str::to_owned),
        snapshot: true,
        password: None,
        server_id: Some(7),
        publication: None,
        slot: None,
        datetime_zone: None,
        zero_dates: None,
        kafka: None,
        dropped: false,
    }
}

fn catalog() -> Catalog {
    let text =
        "name = 'orders'\nkey = ['id']\npartition_by = 'id'\ntime = 'at'\ncolumns = { id = 'int', at = 'timestamp' }";
    let table = toml::from_str::<TableConfig>(text).expect("a table");
    Catalog::new(&[table], &[], Calendar::new("UTC").expect("a zone")).expect("it is consistent")
}

#[test]
fn tables_are_found_by_name_or_by_into_and_errors_give_the_key() {
    for (tables, into, stream) in [
        (&["shop.orders"][..], None, "shop.orders"),
        (&["shop.orders", "old.orders"], None, "shop.orders"),
        (&["shop_%.orders_%", "!shop_%.%_tmp", "old.bestellungen"], Some("orders"), "shop_%.orders_%"),
    ] {
        let found = captured_tables(&source(tables, into), &catalog()).expect("a table");
        assert_eq!((found.len(), &*found[0].stream(), &*found[0].table.name), (1, stream, "orders"));
    }
    for (tables, into, key, part) in [
        (&["orders"][..], None, "tables", "not of the form database.table"),
        (&["shop.buyers"], None, "tables", "no [[table]] named 'buyers'"),
        (&["shop.orders_%"], None, "tables", "`into`"),
        (&["shop.orders"], Some("buyers"), "into", "no [[table]] named 'buyers'"),
        (&[], None, "tables", "no table"),
    ] {
        let (wrong, reason) = captured_tables(&source(tables, into), &catalog()).expect_err("it is wrong");
        assert!(wrong == key && reason.contains(part), "{wrong}: {reason}");
    }
    let moved = SourceSettings { datetime_zone: Some("Berlin".into()), ..source(&["shop.orders"], None) };
    assert_eq!(captured_tables(&moved, &catalog()).expect_err("it is wrong").0, "datetime_zone");
    for name in ["", "push", "a/b"] {
        let source = SourceSettings { name: name.into(), ..source(&["shop.orders"], None) };
        assert_eq!(captured_tables(&source, &catalog()).expect_err("it is wrong").0, "name");
    }
}

#[test]
fn a_schemas_name_is_a_text_of_postgresql_and_a_part_of_each_join() {
    let refusal = |kind: SourceKind, column_type: &str, parents_key: &str| {
        let tenant = format!("tenant = {{ type = '{column_type}', from = '@schema' }}");
        let orders = format!(
            "name = 'orders'\nkey = {parents_key}\npartition_by = 'tenant'\ncolumns = {{ {tenant}, id = 'int', at = 'date' }}"
        );
        let items = format!(
            "name = 'items'\nkey = ['id']\npartition_by = 'tenant'\nparent = {{ table = 'orders', column = 'order_id' }}\n\
             columns = {{ {tenant}, id = 'int', order_id = 'int', at = {{ type = 'date', inherited = true }} }}"
        );
        let tables = [orders, items].map(|text| toml::from_str::<TableConfig>(&text).expect("a table"));
        let catalog = Catalog::new(&tables, &[], Calendar::utc()).expect("it is consistent");
        let source = SourceSettings { kind, server_id: None, ..source(&["t_%.orders", "t_%.items"], None) };
        captured_tables(&source, &catalog).err().map(|(_, reason)| reason).unwrap_or_default()
    };
    assert_eq!(refusal(SourceKind::Postgres, "text", "['tenant', 'id']"), "");
    assert!(refusal(SourceKind::Postgres, "text", "['id']").contains("must be in the `key` of 'orders'"));
    assert!(refusal(SourceKind::Postgres, "int", "['tenant', 'id']").contains("must be text"));
    assert!(refusal(SourceKind::Mysql, "text", "['tenant', 'id']").contains("only PostgreSQL"));
}

#[test]
fn a_source_needs_a_name_a_url_and_tables() {
    let text = "name = 'orders-db'\nkind = 'mysql'\nurl = 'mysql://holdfast@shop:3306'\ntables = ['shop.orders']\n";
    let short: SourceSettings = toml::from_str(text).expect("a source");
    assert!(short.snapshot && !short.tls && short.datetime_zone.is_none() && short.server_id() >= 1 << 31);
    let long =
        format!("{text}tls = true\nsnapshot = false\nserver_id = 7\ndatetime_zone = 'Asia/Tokyo'\npassword = 'hush'");
    let long: SourceSettings = toml::from_str(&long).expect("a source");
    assert!(long.tls && !long.snapshot && long.server_id() == 7 && !format!("{long:?}").contains("hush"));
    for without in ["name", "kind", "url", "tables"] {
        let text: String =
            text.lines().filter(|line| !line.starts_with(without)).map(|line| format!("{line}\n")).collect();
        let error = toml::from_str::<SourceSettings>(&text).expect_err("a key is missing").to_string();
        assert!(error.contains(without), "{error}");
    }
}
