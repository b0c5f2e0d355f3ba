//! A marketplace whose tables come from a database, a topic and pushes, and all changes that it has had.
//!
//! Invariant: ids are few, so rows meet often, and many refer to rows that do not exist.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray, new_null_array};
use arrow::compute::cast;
use holdfast::config::{ConfigFile, Layers, Loaded};
use holdfast::model::catalog::Catalog;
use holdfast::model::id::{PartitionId, partition_of_int};
use holdfast::model::schema::{ColumnType, Table};

use crate::random::Random;
use crate::shop::{DAY_MS, DAYS, PARTITIONS};

pub const VIEW: &str = "sales";
pub const SELLERS: i64 = 5;
/// A note with this value is no number.
const POISON: i64 = -1;

const TABLES: &str = r#"
[[source]]
name = "db"
kind = "mysql"
url = "mysql://holdfast@db:3306"
tables = ["shop.orders", "shop.items", "shop.products"]

[[source]]
name = "topic"
kind = "kafka"
url = "kafka://broker:9092"
tables = ["crm.buyers"]
kafka = { format = "debezium" }

[[table]]
name = "orders"
key = ["id"]
time = "paid_at"
columns = { id = "int", buyer = "int", paid = "int", paid_at = "timestamp" }

[[table]]
name = "items"
key = ["id"]
columns = { id = "int", order_id = "int", product_id = "int", qty = "int", note = "text" }

[[table]]
name = "products"
key = ["id"]
partition_by = "seller"
columns = { id = "int", seller = "int", price = "int" }

[[table]]
name = "buyers"
key = ["id"]
columns = { id = "int", region = "int" }

[[table]]
name = "refunds"
key = []
partition_by = "seller"
time = "refunded_at"
columns = { id = "int", seller = "int", order_id = "int", amount = "int", refunded_at = "timestamp" }
"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    Database,
    Topic,
    Pushes,
}

pub const ORIGINS: [Origin; 3] = [Origin::Database, Origin::Topic, Origin::Pushes];

impl Origin {
    pub fn tables(self) -> &'static [&'static str] {
        match self {
            Self::Database => &["orders", "items", "products"],
            Self::Topic => &["buyers"],
            Self::Pushes => &["refunds"],
        }
    }
}

/// An error says why the view is refused.
pub fn catalog(sql: &str, is_maintained: bool) -> Result<Arc<Catalog>, String> {
    let stored = if is_maintained { "maintained = true\ntime = \"sold_at\"" } else { "" };
    let text = format!("{TABLES}\n[[view]]\nname = \"{VIEW}\"\nowner = \"seller\"\n{stored}\nsql = '''{sql}'''\n");
    let loaded = Loaded::new(Layers::new(Some(ConfigFile { file: "market.toml".into(), text }), []));
    loaded.map(|loaded| Arc::new(loaded.catalog)).map_err(|error| error.to_string())
}

/// Columns that it lacks are null.
pub type Row = BTreeMap<&'static str, i64>;

#[derive(Debug, Clone)]
pub struct Change {
    pub table: &'static str,
    pub row: Row,
    pub weight: i64,
    pub made_ms: i64,
    pub ends_transaction: bool,
}

impl Change {
    pub fn partition(&self) -> PartitionId {
        partition_of_int(*self.row.get("seller").unwrap_or(&self.row["id"]), PARTITIONS)
    }
}

/// The columns of a table. `poison`: what a note that is no number says.
pub fn columns(table: &Table, rows: &[&Row], poison: &str) -> Vec<ArrayRef> {
    let column = |name: &str, kind: ColumnType| -> ArrayRef {
        let values = rows.iter().map(|row| row.get(name).copied());
        let text = |value: i64| if value == POISON { poison.to_owned() } else { value.to_string() };
        match kind {
            _ if rows.iter().all(|row| !row.contains_key(name)) => new_null_array(&kind.arrow(), rows.len()),
            ColumnType::Text => Arc::new(values.map(|value| value.map(text)).collect::<StringArray>()),
            _ => cast(&values.collect::<Int64Array>(), &kind.arrow()).unwrap(),
        }
    };
    table.columns.iter().map(|it| column(&it.name, it.kind)).collect()
}

/// The rows that these changes leave. A retraction whose row has not come leaves `None`.
pub fn rows_after<'a>(changes: impl Iterator<Item = &'a Change>) -> Option<Vec<&'a Row>> {
    let mut sums: BTreeMap<&Row, i64> = BTreeMap::new();
    changes.for_each(|change| *sums.entry(&change.row).or_default() += change.weight);
    let copies = sums.into_iter().map(|(row, sum)| Some(vec![row; sum.try_into().ok()?]));
    copies.collect::<Option<Vec<_>>>().map(|copies| copies.concat())
}

pub fn batch_of(table: &Table, rows: &[&Row], poison: &str) -> RecordBatch {
    RecordBatch::try_new(table.schema.clone(), columns(table, rows, poison)).unwrap()
}

#[derive(Default)]
pub struct Market {
    rows: BTreeMap<(&'static str, i64), Row>,
    /// A change's position is its place, plus one.
    logs: BTreeMap<Origin, Vec<Change>>,
}

impl Market {
    pub fn log(&self, origin: Origin) -> &[Change] {
        self.logs.get(&origin).map_or(&[], Vec::as_slice)
    }

    /// Inserts, updates or deletes a few rows.
    pub fn transact(&mut self, random: &mut Random, now_ms: i64) {
        let origin =
            *random.pick(&[Origin::Database, Origin::Database, Origin::Database, Origin::Topic, Origin::Pushes]);
        for _ in 0..random.between(1, 4) {
            let table = *random.pick(origin.tables());
            let row = new_row(random, table);
            self.replace(origin, table, row["id"], random.percent(85).then_some(row), now_ms);
        }
        self.commit(origin);
    }

    /// Every note is a number afterwards.
    pub fn correct_notes(&mut self, now_ms: i64) {
        let poisoned: Vec<Row> = self.rows.values().filter(|row| row.get("note") == Some(&POISON)).cloned().collect();
        for mut row in poisoned {
            row.insert("note", 1);
            self.replace(Origin::Database, "items", row["id"], Some(row), now_ms);
        }
        self.commit(Origin::Database);
    }

    fn replace(&mut self, origin: Origin, table: &'static str, id: i64, new: Option<Row>, made_ms: i64) {
        let old = self.rows.remove(&(table, id));
        self.rows.extend(new.clone().map(|row| ((table, id), row)));
        let signed = old.map(|row| (row, -1)).into_iter().chain(new.map(|row| (row, 1)));
        let changes = signed.map(|(row, weight)| Change { table, row, weight, made_ms, ends_transaction: false });
        self.logs.entry(origin).or_default().extend(changes);
    }

    fn commit(&mut self, origin: Origin) {
        if let Some(last) = self.logs.entry(origin).or_default().last_mut() {
            last.ends_transaction = true;
        }
    }
}

fn new_row(random: &mut Random, table: &str) -> Row {
    let time = (i64::from(*random.pick(&DAYS)) * DAY_MS + random.between(0, 3) * 3_600_000) * 1_000;
    let note = if random.percent(3) { POISON } else { random.between(0, 9) };
    let mut up_to = |most| random.between(1, most);
    let values = match table {
        "orders" => vec![("id", up_to(8)), ("buyer", up_to(4)), ("paid", up_to(4) - 1), ("paid_at", time)],
        "items" => {
            vec![("id", up_to(16)), ("order_id", up_to(9)), ("product_id", up_to(7)), ("qty", up_to(3)), ("note", note)]
        }
        "products" => vec![("id", up_to(6)), ("seller", up_to(SELLERS)), ("price", up_to(5))],
        "buyers" => vec![("id", up_to(4)), ("region", up_to(2))],
        _ => vec![
            ("id", up_to(6)),
            ("seller", up_to(SELLERS)),
            ("order_id", up_to(4)),
            ("amount", up_to(6)),
            ("refunded_at", time),
        ],
    };
    values.into_iter().filter(|(name, _)| ["id", "seller"].contains(name) || random.percent(94)).collect()
}
