//! MySQL's dialect gives the values and the names of columns that MariaDB gives.

use mysql_async::{Opts, OptsBuilder};

use super::{Session, Shop};
use crate::client::CSV;
use crate::sandbox::Sandbox;
use crate::services::database::Kind;
use crate::shop::ORDERS_HEADER;

#[test]
fn functions_operators_and_names_are_those_of_mariadb() {
    let sandbox = Sandbox::new("[cluster]\npartitions = 2");
    let Some(database) = Kind::MariaDb.start_if_installed(&[]) else { return };
    // The turns of years, where weeks are hard to count.
    let days = (2_015..2_026)
        .flat_map(|year| ["01-01", "01-03", "01-07", "02-28", "12-29", "12-31"].map(|day| format!("{year}-{day}")));
    let row = |(day, id): (String, usize)| {
        let channel = ["web", "a.b.ü.d", "xxÄpfelx"][id % 3];
        format!(
            "{id},42,paid,{channel},{}.{id:02},{},{day} {:02}:{:02}:07",
            90 - 3 * id as i64,
            id as i64 % 9 - 4,
            id % 24,
            id % 60
        )
    };
    let rows: Vec<String> = days.zip(1..).map(row).collect();
    let shop = Shop::start(sandbox);
    shop.running.client.ingest("orders?wait=50s", CSV, None, format!("{ORDERS_HEADER}{}\n", rows.join("\n"))).receipt();
    let options = OptsBuilder::from_opts(Opts::from_url(&database.url()).expect("an address")).prefer_socket(false);
    let (mut theirs, mut ours) = (Session::open(options).expect("a login"), shop.session(""));
    let values = rows.iter().map(|row| format!("('{}')", row.replace(',', "','"))).collect::<Vec<_>>().join(",");
    let columns = "order_id int, merchant_id int, status text, channel text, amount decimal(12,2), buyer_id int, paid_at datetime";
    theirs.check(&[
        ("create database if not exists shop; use shop; set time_zone = '+00:00'", ""),
        (&format!("create table orders ({columns}) collate utf8mb4_bin; insert into orders values {values}"), ""),
    ]);
    let mut wrong = Vec::new();
    for line in include_str!("dialect.sql").lines().filter(|line| !line.starts_with("--")) {
        let sql = if line.starts_with("select") {
            line.into()
        } else {
            format!("select {line} from orders order by order_id")
        };
        let (found, expected) = (ours.ask(&sql), theirs.ask(&sql));
        if found == expected {
            assert_eq!(ours.column_names(&sql), theirs.column_names(&sql));
        } else {
            wrong.push(format!(
                "{line}\n{:?}",
                found.split(", ").zip(expected.split(", ")).find(|(one, other)| one != other)
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
