//! `holdfast init`: from a database or a file that holdfast has never seen to a right metric, by the commands that it prints.
//!
//! Invariant: no test edits what `init` has written. Expected numbers are the database's own, or written by hand.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, Date32Array, Float64Array, Int64Array, StringArray};
use parquet::basic::Compression;
use serde_json::{Value, json};

use crate::client::now_ms;
use crate::made_files::{parquet, workbook};
use crate::sandbox::{BINARY, Running, Sandbox, run_bounded};
use crate::services::database::{Kind, PASSWORD};
use crate::services::mariadb::MariaDb;
use crate::typed_files::assert_says;

/// What a shell's command has said. It must end with this code.
fn shell(sandbox: &Sandbox, line: &str, code: i32) -> String {
    let folder = Path::new(BINARY).parent().expect("it is in a folder").display();
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir(sandbox.path("")).env("HOLDFAST_SERVER", sandbox.url());
    command.env("PATH", format!("{folder}:{}", std::env::var("PATH").unwrap_or_default()));
    let output = run_bounded(command, Duration::from_secs(120)).output;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{line}: {said}");
    said
}

/// The lines of a text that begin so.
fn printed<'a>(said: &'a str, start: &str) -> Vec<&'a str> {
    let lines: Vec<&str> = said.lines().map(str::trim).filter(|line| line.starts_with(start)).collect();
    assert!(!lines.is_empty(), "no line begins with '{start}': {said}");
    lines
}

/// Runs `init` on a file, and then the commands that it prints.
fn load(name: &str, bytes: &[u8], flags: &str) -> (String, Running, Sandbox) {
    let sandbox = Sandbox::new("");
    fs::write(sandbox.path(name), bytes).expect("writing the file");
    let said = shell(&sandbox, &format!("holdfast init '{name}' --force {flags}"), 0);
    assert_says(&said, &["holdfast up --config holdfast.toml"]);
    let running = sandbox.start();
    for command in [printed(&said, "holdfast ingest"), printed(&said, "holdfast query")].concat() {
        shell(&sandbox, command, 0);
    }
    (said, running, sandbox)
}

/// A table of days, with each day as a text in place of its start.
fn days(running: &Running, table: &str, columns: &str) -> Value {
    let sql = format!("select window_start::date as day, {columns} from {table}_day order by 1, 2, 3");
    json!(running.client.settled(&sql, now_ms()).rows)
}

#[test]
fn a_csv_export_gives_a_right_metric_without_an_editor() {
    let text = "Umsätze des Geschäfts;;;;;\r\n\r\nBestellung;Filiale;Bezahlt am;Status;Summe;PLZ;Password\r\n\
        1;Müller;22.11.2026 10:03;paid;1.234,50 €;01067;x\r\n2;Müller;22.11.2026 23:59;paid;1.000;80331;y\r\n\
        3;Müller;23.11.2026 00:01;refunded;5;80331;z\r\nSumme;;;;2.239,50 €;;\r\n";
    let bytes = encoding_rs::WINDOWS_1252.encode(text).0;
    let (said, running, sandbox) = load("Umsätze 2026-11.csv", &bytes, "--timezone Europe/Berlin");
    assert_says(
        &said,
        &["merchant  filiale  (guessed; --merchant", "key       bestellung", "'Password'  (it may hold secrets)"],
    );
    assert_eq!(
        days(&running, "umsaetze", "filiale, status, row_count, summe"),
        json!([["2026-11-22", "Müller", "paid", 2, "2234.50"], ["2026-11-23", "Müller", "refunded", 1, "5.00"]])
    );
    let postcodes = running.client.settled("select plz from umsaetze where bestellung = 1", now_ms());
    assert_eq!(json!(postcodes.rows), json!([["01067"]]));
    assert_says(&shell(&sandbox, "holdfast init Ums*.csv", 1), &["holdfast.toml is there already", "--force"]);
}

#[test]
fn an_export_with_a_line_for_each_item_gets_no_key_and_a_product_needs_no_cast() {
    let text = "Order ID,Region,Ship Date,Order Date,Quantity,Unit Price,Currency\n\
        7,West,11/13/2026,11/8/2026,3,0.10,EUR\n7,West,11/9/2026,11/8/2026,2,1999.99,EUR\n8,West,11/9/2026,11/8/2026,1,500,JPY\n";
    let (said, running, sandbox) = load("items.csv", text.as_bytes(), "");
    assert_says(
        &said,
        &["'order_id' repeats", "no column looks like a merchant", "sum(quantity * unit_price)", "--dates mdy"],
    );
    let right = json!([["2026-11-08", "EUR", 2, "4000.28"], ["2026-11-08", "JPY", 1, "500.00"]]);
    assert_eq!(days(&running, "items", "currency, row_count, amount"), right);
    assert_says(&said, &["http://127.0.0.1:7070/dashboard"]);
    for (sql, has_note) in [
        ("select sum(amount) from items_day", true),
        ("select sum(quantity * unit_price) from items", true),
        ("select sum(total) from (select quantity * unit_price as total from items)", true),
        ("select sum(amount) from items_day where currency = 'EUR'", false),
    ] {
        let quality = running.client.settled(sql, now_ms()).quality;
        assert_eq!(quality["notes"].to_string().contains("different currencies"), has_note, "{sql}: {quality}");
    }
    // 29 digits.
    let huge = "Order ID,Region,Order Date,Quantity,Unit Price,Currency\n9,East,2026-11-08,100000000000,1000000000000000,EUR\n";
    fs::write(sandbox.path("huge.csv"), huge).expect("writing the file");
    shell(&sandbox, "holdfast ingest items huge.csv", 0);
    let answer = running.client.query("select sum(amount) from items_day where region = 'East'").answer();
    assert!(!answer.exact && json!(answer.rows) == json!([[null]]), "{:?} {}", answer.rows, answer.quality);
}

#[test]
fn json_workbooks_and_parquet_files_give_the_same_metric() {
    let json = r#"[{"id": 1, "shopId": 42, "createdAt": 1795341784, "total": 12.5, "customer": {"id": 3}},
                   {"id": 2, "shopId": 42, "createdAt": 1795341785, "total": 7, "coupon": "X"}]"#;
    let header = "ID|Shop ID|Created at|Total";
    let sheets = [format!("Sales\n{header}\n1|42|@46348.5|12.5\nTotal|||=D3"), format!("{header}\n2|42|@46348.75|7")];
    let book = workbook(&[("Notes", "made on Monday"), ("A", &sheets[0]), ("B", &sheets[1])], false);
    let columns: Vec<(&str, ArrayRef)> = vec![
        ("id", Arc::new(StringArray::from(vec!["a", "b"]))),
        ("shop_id", Arc::new(Int64Array::from(vec![42; 2]))),
        ("day", Arc::new(Date32Array::from(vec![20_779; 2]))),
        ("total", Arc::new(Float64Array::from(vec![12.5, 7.0]))),
    ];
    let files =
        [("sales.json", json.into()), ("sales.xlsx", book), ("sales.parquet", parquet(columns, Compression::SNAPPY))];
    for (name, bytes) in files {
        let (_, running, _sandbox) = load(name, &bytes, "");
        assert_eq!(
            days(&running, "sales", "shop_id, row_count, total"),
            json!([["2026-11-22", 42, 2, "19.50"]]),
            "{name}"
        );
    }
}

#[test]
fn any_names_in_a_file_give_a_configuration_that_runs() {
    let text = "店铺,order,a b,a_b,\"x\"\"\n[evil]\",2nd,,twice,twice,window_start,付款时间,select\n甲,1,a,b,c,d,e,f,g,h,2026-11-22 10:03,5\n";
    let (said, running, _sandbox) = load("订单.csv", text.as_bytes(), "--amount select --key order,a_b");
    assert_says(&said, &["'column 7'  (it has no name)", "'twice'  (several columns have this name)"]);
    assert_eq!(days(&running, "orders", "merchant, row_count, \"select\""), json!([["2026-11-22", "甲", 1, "5.00"]]));
    let row = running.client.settled("select a_b_2, a_b, x_evil, column_2nd, window_start_2 from orders", now_ms());
    assert_eq!(json!(row.rows), json!([["a", "b", "c", "d", "h"]]));
}

#[test]
fn a_column_gets_the_type_that_all_its_values_fit() {
    let sandbox = Sandbox::new("");
    for (name, values, kind) in [
        ("buyer", "7.0\n8.0", "int"),
        ("total", "7\n8", "decimal(18,2)"),
        ("rate", "2.6196e+02\n1", "decimal(18,2)"),
        ("rate", "0.30000000000000004\n1", "double"),
        ("card", "12345678901234567890\n1", "text"),
        ("zip", "80331\n10115", "text"),
        ("gift", "true\nFALSE", "bool"),
        ("size", "42\nXL", "text"),
        ("total", &format!("{}n/a", "1.5\n".repeat(20)), "decimal(18,2)"),
    ] {
        let rows: String = values.lines().map(|value| format!("a,2026-11-22,{value}\n")).collect();
        fs::write(sandbox.path("a.csv"), format!("shop,day,{name}\n{rows}")).expect("writing the file");
        let said = shell(&sandbox, "holdfast init a.csv --output -", 0);
        assert_says(&said, &[&format!("\n{name} = \"{kind}\"\n")]);
        assert_eq!(said.contains("--skip-bad"), values.contains("n/a"), "{said}");
    }
}

#[test]
fn an_invalid_value_changes_no_amount_and_drops_no_sale_unless_its_column_is_used() {
    let sandbox = Sandbox::new("");
    let valid = "a,2026-11-22,2,10.00,2026-11-23\n".repeat(20);
    let csv = format!("shop,paid_at,quantity,price,shipped_at\n{valid}a,2026-11-22,n/a,10.00,soon\n");
    fs::write(sandbox.path("a.csv"), csv).expect("writing the file");
    let said = shell(&sandbox, "holdfast init a.csv --output -", 0);
    assert_says(&said, &["sum(quantity * price)", "'quantity' has values that are no int", "some values are invalid"]);
    assert!(!said.contains("\nshipped_at = "), "{said}");
    assert_says(&shell(&sandbox, "holdfast init a.csv --output - --keep shipped_at", 0), &["\nshipped_at = \"date\""]);
}

#[test]
fn a_time_that_is_named_utc_is_read_so_in_any_zone() {
    let sandbox = Sandbox::new("");
    for (name, is_utc) in [("Created (UTC)", true), ("date_created_gmt", true), ("Created", false)] {
        fs::write(sandbox.path("a.csv"), format!("shop,{name}\na,2026-11-22 23:30\n")).expect("writing the file");
        let said = shell(&sandbox, "holdfast init a.csv --timezone Europe/Berlin --output -", 0);
        assert_eq!(said.contains("\ndatetime_zone = \"UTC\""), is_utc, "{said}");
    }
}

#[test]
fn what_a_file_leaves_open_is_asked_for_and_the_flag_settles_it() {
    let sandbox = Sandbox::new("");
    for (text, question, flags) in [
        ("id,kind,day\n1,a,2026-11-22\n", "--merchant COLUMN", "--merchant kind"),
        ("id,shop,stamp\n1,a,1795341784\n", "--time COLUMN", "--time stamp"),
        ("id,shop,day\n1,a,03/04/2026\n", "--dates dmy, mdy or ymd", "--dates dmy"),
        ("id;shop;day;total\n1;a;2026-11-22;1.234\n", "--numbers point", "--numbers comma"),
    ] {
        fs::write(sandbox.path("a.csv"), text).expect("writing the file");
        assert_says(&shell(&sandbox, "holdfast init a.csv --output new.toml", 1), &[question]);
        assert!(!sandbox.path("new.toml").exists());
        shell(
            &sandbox,
            &format!("holdfast init a.csv --output - {flags} > out.toml && holdfast config check --config out.toml"),
            0,
        );
    }
    for (text, flags, reason) in [
        ("1,a,2026-11-22\n2,b,2026-11-23\n", "", "no header row"),
        ("id,shop,day\n", "", "no rows"),
        ("id,shop,day\n1,a,2026-11-22\n", "--merchant shops", "no column 'shops'"),
        ("id,shop,day\n1,a,2026-11-22\n", "--time shop", "has no dates or times"),
        ("id,shop,day\n1,a,2026-11-22\n", "--amount shop", "not a column with numbers"),
    ] {
        fs::write(sandbox.path("a.csv"), text).expect("writing the file");
        assert_says(&shell(&sandbox, &format!("holdfast init a.csv --output new.toml {flags}"), 1), &[reason]);
    }
}

const SHOP: &str = "create database my_shop; use my_shop;
    create table customers (id int primary key, shop_id int not null, created_at datetime not null, password varchar(60));
    create table orders (id bigint unsigned primary key auto_increment, shop_id int not null, status enum('paid', 'refunded') not null,
        tax_amount decimal(8,2), grand_total decimal(12,2) not null, receipt blob, note text, access_token char(32),
        updated_at timestamp not null default current_timestamp, created_at datetime(6) not null);
    insert into orders (shop_id, status, grand_total, created_at) values (1, 'paid', 12.50, '2026-11-22 10:03'),
        (1, 'paid', 99.90, '2026-11-22 23:59:59.9'), (1, 'refunded', 5, '2026-11-23'), (2, 'paid', 0.01, '2026-11-22 00:00');";

#[test]
fn a_database_gives_a_right_metric_in_three_commands_with_just_the_rights_that_are_printed() {
    for kind in [Kind::MariaDb, Kind::Mysql8] {
        let Some(server) = kind.start_if_installed(&[]) else { continue };
        let account = "'reader'@'127.0.0.1'";
        server.sql(&format!(
            "{SHOP} create user {account} identified by 's3cret'; grant select on my_shop.* to {account}"
        ));
        let sandbox = Sandbox::new("");
        fs::write(sandbox.path("password"), "s3cret\n").expect("writing the file");
        let init = format!(
            "holdfast init mysql://reader@127.0.0.1:{}/my_shop --password-file password --force",
            server.port()
        );
        let said = shell(&sandbox, &init, 1);
        assert_says(&said, &["capture cannot start yet"]);
        server.sql(&format!("revoke select on my_shop.* from {account}; {}", printed(&said, "grant ").concat()));

        assert_says(
            &said,
            &["--table takes others: 'customers'", "'receipt'  (blob: it holds bytes", "'access_token'", "'note'"],
        );
        let said = shell(&sandbox, &init, 0);
        let running = sandbox.start();
        server.sql("update my_shop.orders set status = 'refunded' where id = 2");
        let truth = server.sql(
            "select date(created_at), shop_id, status, count(*), sum(grand_total) from my_shop.orders group by 1, 2, 3 order by 1, 2, 3",
        );
        let rows = days(&running, "orders", "shop_id, status, row_count, grand_total");
        let row = |row: &Value| row.to_string().replace(['[', ']', '"'], "").replace(',', "\t");
        let rows: Vec<String> = rows.as_array().expect("rows").iter().map(row).collect();
        assert_eq!((rows.len(), rows.join("\n")), (4, truth.trim().to_owned()));
        assert_says(&shell(&sandbox, printed(&said, "holdfast query")[1], 0), &["99.90"]);
        let refunded =
            running.client.settled("select sum(grand_total) from orders_day where status = 'REFUNDED'", now_ms());
        assert_eq!(json!(refunded.rows), json!([["104.90"]]), "by the database's collation");
    }
}

#[test]
fn a_marketplace_gives_each_sellers_revenue_by_the_orders_day_and_currency() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    server.sql(
        "use shop;
        create table `Order` (id int primary key, status varchar(20), currency char(3), email varchar(50), createdAt int);
        create table OrderItem (id int primary key, orderId int not null, sellerId int, shipBy date, price decimal(6,2));
        insert into `Order` select seq, elt(seq, 'paid', 'paid', 'Rejected', null, 'paid'), if(seq = 2, 'JPY', 'EUR'), 'a@b', 1795341784
            from seq_1_to_5;
        insert into OrderItem select id, id, 7, '2026-11-29', pow(2, id) from `Order`;
        insert into OrderItem values (6, 1, 8, null, 1), (7, 1, null, null, 100)",
    );
    let sandbox = Sandbox::new("");
    fs::write(sandbox.path("password"), PASSWORD).expect("writing the file");
    let init =
        format!("holdfast init mysql://holdfast@127.0.0.1:{}/shop --password-file password --force", server.port());
    let said = shell(&sandbox, &init, 0);
    assert_says(&said, &["Order.status is not 'Rejected'", "'email'  (it may hold personal data)", "--keep"]);
    let (running, queries) = (sandbox.start(), printed(&said, "holdfast query"));
    let revenue = queries[0].split('"').nth(1).expect("it is quoted").replace("window_start desc", "2, 3");
    let day = "2026-11-22T00:00:00Z";
    for (change, euros) in [("do 0", "50.00"), ("update shop.`Order` set status = 'CANCELLED' where id = 5", "18.00")] {
        server.sql(change);
        let right = json!([[day, 7, "EUR", euros], [day, 7, "JPY", "4.00"], [day, 8, "EUR", "1.00"]]);
        assert_eq!(json!(running.client.settled(&revenue, now_ms()).rows), right);
    }
    for query in queries {
        shell(&sandbox, query, 0);
    }
}

#[test]
fn no_secret_is_copied_and_no_unused_column_drops_a_sale_whether_tables_are_named_or_not() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    server.sql(
        "use shop;
        create table sellers (id int primary key, name varchar(40), signing_key varchar(40), gateway varchar(40), city varchar(40));
        insert into sellers values (1, 'A', 'made-up', md5('made-up'), 'Bonn');
        create table orders (id int primary key, seller_id int not null references sellers (id), total decimal(8,2),
            rate decimal(40,30), fee decimal(40,30), created_at datetime not null);
        insert into orders values (1, 1, 10, 1, 0.5, '2026-11-22'), (2, 1, 20, 0.854700854700854700854700854701, 0, '2026-11-22');
        create table sessions (id varchar(40) primary key, order_id int references orders (id))",
    );
    for (flags, parts, seller) in [
        ("", ["'rate', 'fee'  (not needed)", "related tables are left out: 'sessions'"], json!([[1, "A"]])),
        (
            "--table orders --table sellers",
            ["'rate'  (some values have too many digits", "'gateway'  (its values look like secrets"],
            json!([[1, "A", "Bonn"]]),
        ),
    ] {
        let sandbox = Sandbox::new("");
        let address = server.url_of("holdfast", "shop");
        fs::write(sandbox.path("password"), PASSWORD).expect("writing the file");
        let said = shell(&sandbox, &format!("holdfast init {address} --password-file password --force {flags}"), 0);
        assert_says(&said, &parts);
        assert!(!said.contains("table sessions,") && !said.contains("'fee'  (some"), "{said}");
        let running = sandbox.start();
        assert_eq!(days(&running, "orders", "row_count, total"), json!([["2026-11-22", 2, "30.00"]]));
        assert_eq!(json!(running.client.settled("select * from sellers", now_ms()).rows), seller);
    }
}

#[test]
fn odd_tables_give_a_configuration_that_runs_or_a_way_out() {
    let Some(server) = MariaDb::start_if_installed() else { return };
    server.sql(
        "use shop;
        create table `Order Lines.2026` (`Order` int, `Line #` int, `Händler` varchar(9) not null, Qty int, `Price` decimal(40,20),
            add_time int not null, place point, uid uuid, primary key (`Order`, `Line #`));
        insert into `Order Lines.2026` values (1, 1, 'a', 3, 0.1, 1795341784, null, null), (1, 2, 'a', 1, 2, 1795341784, null, null);
        create table tips (store varchar(9) not null, day date not null, amount double);
        insert into tips values ('a', '2026-11-22', 0.1), ('a', '2026-11-22', 0.1), ('a', '2026-11-22', 2.675);
        create table single (id int primary key, kind char(1) not null, sold_at datetime, total int);
        create table timeless (id int primary key, shop_id int not null, order_date int);
        insert into timeless values (1, 1, 20261122);
        create table items (id int primary key, shop_id int not null, sold_at datetime, single_id int,
            constraint of_single foreign key (single_id) references single (id) on delete cascade);
        create view recent as select * from tips",
    );
    let sandbox = Sandbox::new("");
    let address = format!("mysql://holdfast@127.0.0.1:{}/shop", server.port());
    let init = format!("HOLDFAST_DB_PASSWORD={PASSWORD} holdfast init {address} --force");
    for (flags, code, parts) in [
        ("--table single", 0, ["one shop", "unsure: total has whole numbers, which may be cents"]),
        ("--table single --merchant kind", 0, ["as --merchant says", "rows without 'sold_at' are in no metric"]),
        ("--table timeless", 1, ["no column has dates or times", "--time"]),
        ("--table items", 0, ["a delete in shop.single may cascade to 'items'", "has the table read again"]),
        ("--table recent", 1, ["a view cannot be captured", "'tips'"]),
        ("--table tips --merchant amount", 1, ["neither whole numbers nor texts", "'store'"]),
    ] {
        assert_says(&shell(&sandbox, &format!("{init} {flags}"), code), &parts);
    }
    assert_says(&shell(&sandbox, &format!("holdfast init {address} --force"), 5), &["HOLDFAST_DB_PASSWORD"]);

    server.sql("create user other@'127.0.0.1' identified by 'p@ss/w0rd'; grant all on *.* to other@'127.0.0.1'");
    let pasted = address.replace("holdfast@", "other:p@ss/w0rd@");
    let said = shell(&sandbox, &format!("holdfast init {pasted} --table tips --force && cat holdfast.toml"), 0);
    assert!(said.contains("password = { env = \"HOLDFAST_DB_PASSWORD\" }") && !said.contains("w0rd"), "{said}");

    fs::write(sandbox.path("password"), PASSWORD).expect("writing the file");
    let said = shell(&sandbox, &format!("{init} --password-file password --table 'Order Lines.2026' --table tips"), 0);
    assert_says(&said, &["key       order, line", "'place'", "'uid'", "decimal(28,18)", "key       none"]);
    let running = sandbox.start();
    assert_eq!(
        days(&running, "order_lines_2026", "haendler, row_count, round(amount, 2)"),
        json!([["2026-11-22", "a", 2, "2.30"]])
    );
    assert_eq!(days(&running, "tips", "store, row_count, amount"), json!([["2026-11-22", "a", 3, 2.875]]));
}
