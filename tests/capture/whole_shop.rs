//! A shop's schema as it is, captured by a real holdfast process: orders, their items and refunds, and products.
//!
//! Invariant: the expected rows are the database's own. The first exact answer after a change must have them.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use crate::client::now_ms;
use crate::sandbox::{Running, Sandbox};
use crate::services::database::{Database, Kind};

pub const SCHEMA: &str = "use shop;
    create table products (id int primary key, category varchar(20) not null);
    create table orders (id int primary key, merchant_id int not null, buyer_id int, total int, paid_at datetime);
    create table order_items (id int primary key, order_id int not null, product_id int, quantity int, price decimal(8,2),
        constraint of_order foreign key (order_id) references orders (id) on delete cascade on update cascade,
        foreign key (product_id) references products (id));
    create table item_options (id int primary key, item_id int not null,
        foreign key (item_id) references order_items (id) on delete cascade);
    create table refunds (id int primary key, order_id int, merchant_id int not null, amount int, refunded_at datetime,
        foreign key (order_id) references orders (id) on delete cascade);
    insert into products values (0, 'tea'), (1, 'tea'), (2, 'cups'), (3, 'pots'), (4, 'cups');";

/// No checkpoint is saved after a reading, so each restart replays the log.
const SETTINGS: &str = r#"
cluster.partitions = 4
capture = { heartbeat = "50ms", retry_first = "50ms", retry_most = "200ms", save = "1h", batch_rows = 1000 }
slave = { heartbeat = "50ms", cold_interval = "500ms" }

[[source]]
name = "db"
kind = "mysql"
url = "mysql://holdfast@127.0.0.1:PORT"
password = "holdfast"
"#;

const TABLES: &str = r#"
tables = ["shop.item_options", "shop.order_items", "shop.orders", "shop.products", "shop.refunds"]

[[table]]
name = "products"
key = ["id"]
columns = { id = "int", category = "text" }

[[table]]
name = "orders"
key = ["id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { id = "int", merchant_id = "int", buyer_id = "int", total = "int", paid_at = "timestamp" }

[[table]]
name = "order_items"
key = ["id"]
parent = { table = "orders", column = "order_id" }
columns = { id = "int", order_id = "int", product_id = "int", quantity = "int", price = "decimal(8,2)" }

[[table]]
name = "item_options"
key = ["id"]
parent = { table = "order_items", column = "item_id" }
columns = { id = "int", item_id = "int" }

[[table]]
name = "refunds"
key = ["id"]
partition_by = "merchant_id"
time = "refunded_at"
parent = { table = "orders", column = "order_id" }
columns = { id = "int", order_id = "int", merchant_id = "int", amount = "int", refunded_at = "timestamp" }

[[metric]]
name = "refunded"
table = "refunds"
select = ["sum(amount) as amount"]
windows = ["day"]
"#;

/// Each order has two items, an option and a refund.
pub fn insert_orders(ids: Range<u32>) -> String {
    let rows = |row: &dyn Fn(u32) -> String| ids.clone().map(row).collect::<Vec<_>>().join(", ");
    format!(
        "insert into orders values {}; insert into order_items values {}; insert into item_options values {}; \
         insert into refunds values {};",
        rows(&|id| format!("({id}, {}, {}, {}, '2026-11-{:02}')", id % 3, id % 41, id * 37 % 101, id % 9 + 1)),
        rows(&|id| format!("({id}0, {id}, {}, 1, {}.25), ({id}1, {id}, {}, 2, 9.90)", id % 5, id % 17, id % 4)),
        rows(&|id| format!("({id}, {id}0)")),
        rows(&|id| format!("({id}, {id}, {}, {}, '2026-11-20')", id % 3, id % 7)),
    )
}

pub struct WholeShop {
    pub server: Running,
    pub database: Database,
    pub sandbox: Sandbox,
}

impl WholeShop {
    /// With the orders 1 to 399.
    pub fn start(kind: Kind) -> Option<Self> {
        let shop = Self::start_with(kind, &format!("{SCHEMA} {}", insert_orders(1..400)), TABLES)?;
        shop.assert_children("the snapshot");
        Some(shop)
    }

    pub fn start_with(kind: Kind, schema: &str, tables: &str) -> Option<Self> {
        let (sandbox, database) = (Sandbox::new(""), kind.start_if_installed(&[])?);
        database.sql(schema);
        sandbox.configure(&(SETTINGS.replace("PORT", &database.port().to_string()) + tables));
        Some(Self { server: sandbox.start(), database, sandbox })
    }

    pub fn sql(&self, statements: &str) -> String {
        self.database.sql(&format!("use shop; {statements}"))
    }

    /// Each pair has a query for holdfast and one for the database.
    pub fn assert_equal(&self, after: &str, queries: &[(&str, &str)]) {
        let since_ms = now_ms();
        for (ours, theirs) in queries {
            let cell = |cell: &Value| cell.as_str().map_or_else(|| cell.to_string(), str::to_owned);
            let line = |row: &Vec<Value>| row.iter().map(cell).collect::<Vec<_>>().join("\t") + "\n";
            let rows: String = self.server.client.settled(ours, since_ms).rows.iter().map(line).collect();
            assert_eq!(rows, self.sql(theirs), "{:?}, after {after}: {ours}", self.database.kind);
        }
    }

    pub fn assert_children(&self, after: &str) {
        let [items, options] = ["select * from order_items order by id", "select * from item_options order by id"];
        let refunds = ("select sum(amount) from refunded_day", "select sum(amount) from refunds");
        self.assert_equal(after, &[(items, items), (options, options), refunds]);
    }

    /// How often tables were read again. That would hide a cascade that is not followed.
    pub fn readings(&self) -> usize {
        let log = std::fs::read_to_string(self.sandbox.path("holdfast.log")).expect("the log");
        log.matches("reads tables again").count()
    }

    /// Its exit code, and what it has printed.
    pub fn run(&self, command: &str) -> (Option<i32>, String) {
        let output = self.sandbox.run(&command.split(' ').collect::<Vec<_>>());
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }
}

const BY_CATEGORY: &str = "select o.merchant_id, p.category, sum(i.quantity * i.price) from orders o \
    join order_items i on i.order_id = o.id join products p on p.id = i.product_id group by 1, 2 order by 1, 2";
const TOP_PRODUCTS: &str = "select p.id, sum(i.quantity) as sold from order_items i join products p on p.id = i.product_id \
    group by p.id order by sold desc, p.id limit 3";
const NET_REVENUE: &str = "select o.merchant_id, sum(o.total - coalesce(r.amount, 0)) from orders o left join \
    (select order_id, sum(amount) as amount from refunds group by order_id) r on r.order_id = o.id group by 1 order by 1";
const BUYERS: &str = "with firsts as (select buyer_id, min(paid_at) as first_at from orders group by buyer_id) \
    select cast(o.paid_at as date), count(distinct case when o.paid_at = f.first_at then o.buyer_id end), \
    count(distinct case when o.paid_at > f.first_at then o.buyer_id end) \
    from orders o join firsts f on f.buyer_id = o.buyer_id group by 1 order by 1";
const MEDIAN: (&str, &str) = (
    "select merchant_id, cast(median(total) as decimal(9,1)) from orders group by 1 order by 1",
    "select distinct merchant_id, cast(median(total) over (partition by merchant_id) as decimal(9,1)) from orders order by 1",
);

/// Sells, changes, deletes new and old orders, and uses an id again.
fn trade(round: u32) -> String {
    let id = 400 + round * 4;
    format!(
        "use shop; begin; {} commit; update order_items set quantity = quantity + 1 where order_id in ({id}, {round}); \
         delete from orders where id in ({id}, {round} * 3); update products set category = 'c{}' where id = {}; \
         begin; {} delete from refunds where id = {id}; commit",
        insert_orders(id..id + 4),
        round % 3,
        round % 5,
        insert_orders(id..id + 1),
    )
}

#[test]
fn a_busy_shops_dashboard_equals_sql_on_its_database_and_verification_finds_nothing() {
    let Some(mut shop) = WholeShop::start(Kind::MariaDb) else { return };
    let mut rounds = 0..;
    for is_killed in [false, true] {
        let (is_done, mut verified) = (AtomicBool::new(false), Vec::new());
        let WholeShop { server, database, sandbox } = shop;
        let server = std::thread::scope(|threads| {
            threads.spawn(|| {
                let goes_on = |(made, _): &(usize, u32)| *made < 30 || !is_done.load(Ordering::Relaxed);
                rounds
                    .by_ref()
                    .take(300)
                    .enumerate()
                    .take_while(goes_on)
                    .for_each(|(_, round)| _ = database.sql(&trade(round)));
            });
            verified.push(sandbox.run(&["verify"]));
            // Dropping it kills it.
            let server = Some(server).filter(|_| !is_killed).unwrap_or_else(|| sandbox.start());
            server.client.settled(BY_CATEGORY, now_ms());
            verified.push(sandbox.run(&["verify"]));
            is_done.store(true, Ordering::Relaxed);
            server
        });
        shop = WholeShop { server, database, sandbox };
        assert!(verified.iter().all(|output| output.status.success()), "{verified:?}");
        shop.assert_children("the load");
        let same = [BY_CATEGORY, TOP_PRODUCTS, NET_REVENUE, BUYERS].map(|query| (query, query));
        shop.assert_equal("the load", &[&same[..], &[MEDIAN]].concat());
    }
    assert_eq!(shop.readings(), 0);
}
