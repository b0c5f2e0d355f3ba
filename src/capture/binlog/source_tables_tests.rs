use holdfast_model::schema::{Table, TableConfig};

use super::*;
use crate::binlog::column_definition;
use crate::binlog::definition::changes;
use crate::binlog::logged_statement::LoggedStatement;
use crate::binlog::statement::words;
use crate::rows::table_names::TablePattern;

const READ: &str = "id = 'int', state = 'text', at = 'timestamp'";
const ORDERS: &str = "(id int primary key, note text, state varchar(9), at datetime) charset gbk";

fn captured(patterns: &[&str], columns: &str) -> CapturedTable {
    let text = format!("name = 'orders'\nkey = ['id']\npartition_by = 'id'\ntime = 'at'\ncolumns = {{ {columns} }}");
    let table = Table::new(&toml::from_str::<TableConfig>(&text).expect("a table")).expect("it is consistent");
    let patterns = patterns.iter().map(|text| TablePattern::parse(text).expect("a pattern")).collect();
    CapturedTable::new(Arc::new(table), patterns)
}

struct Followed {
    captured: CapturedTable,
    tables: SourceTables,
    at: u128,
}

impl Followed {
    fn new(patterns: &[&str], names: &[&str]) -> Self {
        Self::of(captured(patterns, READ), names, ORDERS)
    }

    /// `shop.orders` with these columns, as a checkpoint keeps it.
    fn orders(read: &str, columns: &str) -> Self {
        let mut orders = Self::of(captured(&["shop.orders"], read), &["shop.orders"], columns);
        orders.redefine(ColumnMapping::trimmed);
        orders
    }

    fn redefine(&mut self, definition: impl Fn(&ColumnMapping) -> TableDefinition) {
        let TableRole::Captured(_, mapping) = &mut self.tables.tables[0].role else { panic!("it is captured") };
        Arc::make_mut(mapping).definition = definition(mapping);
    }

    fn of(captured: CapturedTable, names: &[&str], columns: &str) -> Self {
        let definition = column_definition::table(&words(columns), true).expect("it is understood");
        let table = |name: &&str| {
            let (database, table) = name.split_once('.').expect("both names");
            let name = TableName::new(database, table);
            let mapping = ColumnMapping::new(&captured.table, &name, definition.clone()).expect("it fits");
            SourceTable { name, since: Position::ZERO, role: TableRole::Captured(0, Arc::new(mapping)) }
        };
        let tables = SourceTables::new(names.iter().map(table).collect());
        Self { captured, tables, at: 10 }
    }

    /// `Err`: why the rows are to be read again.
    fn run(&mut self, text: &str) -> Result<(), String> {
        text.split("; ").try_for_each(|text| self.apply(&LoggedStatement::usual(text)))
    }

    fn apply(&mut self, statement: &LoggedStatement) -> Result<(), String> {
        self.at += 1;
        for change in changes(statement) {
            let applied = self.tables.apply(change, &[&self.captured], Position(self.at));
            applied.map_err(|changed| changed.reason)?;
        }
        Ok(())
    }

    fn columns(&self, database: &str, table: &str) -> String {
        let (_, mapping) =
            self.tables.captured(&TableName::new(database, table), Position(self.at)).expect("it is captured");
        let names: Vec<&str> = mapping.definition.columns.iter().map(|column| column.name.as_str()).collect();
        names.join(" ")
    }
}

#[test]
fn definitions_follow_the_log() {
    let mut orders = Followed::new(&["shop.orders"], &["shop.orders"]);
    for (text, columns) in [
        ("alter table orders add a int first, add b int after id", "a id b note state at"),
        ("alter table orders drop column note, drop column if exists other", "a id b state at"),
        ("alter table orders change b c varchar(20) after at", "a id state at c"),
        ("alter table orders modify state varchar(40) character set gbk first", "state a id at c"),
        ("alter table orders modify id bigint, engine=innodb", "state a id at c"),
        ("alter table orders change a c int, change c a text", "state c id at a"),
        ("alter table orders add c int after b, rename column c to b, drop a", "state b c id at"),
        ("alter table orders change b a int after state, change c c text after at", "state a id at c"),
        ("alter table orders add if not exists a int first, modify if exists z int first", "state a id at c"),
        ("alter table other drop column at", "state a id at c"),
        ("repair table orders_old, old_orders", "state a id at c"),
        ("truncate table warehouse.orders", "state a id at c"),
        ("drop table Orders", "state a id at c"),
    ] {
        assert_eq!((orders.run(text), orders.columns("shop", "orders")), (Ok(()), columns.into()), "{text}");
    }
}

#[test]
fn rows_that_changed_unseen_are_read_again() {
    for text in [
        "truncate orders",
        "drop table other, orders",
        "drop database shop",
        "alter table orders drop column at",
        "alter table orders rename column note to at",
        "alter table orders modify state varchar(5) character set gbk",
        "alter table orders modify id varchar(20)",
        "alter table orders rename to orders_old",
        "rename table orders to old, orders_new to orders",
        "rename table other to orders",
        "update other set a = 1",
        "create or replace table orders (id int)",
        "create or replace sequence orders",
        "repair table other, shop.orders",
        "frobnicate /*!50000orders*/",
        "alter table [orders] drop column note",
        "alter table orders drop column unknown",
        "alter table orders drop note, add if not exists note int",
        "alter table orders convert partition p0 to table old",
        "alter table orders convert table old to partition p0 values less than (5)",
        "alter table other convert table orders to partition p0 values less than (5)",
        "alter table orders engine = blackhole",
        "alter table orders modify id int auto_increment",
        "alter table orders modify state varchar(9), default charset latin1",
        "alter table orders default charset latin1; alter table orders modify state varchar(9)",
        "alter table orders convert to character set default",
        "alter table orders modify state varchar(9) compressed",
        "analyze update orders set id = 1",
    ] {
        let mut orders = Followed::new(&["shop.orders"], &["shop.orders"]);
        let reason = orders.run(text).expect_err(text);
        assert!(reason.contains("orders") || reason.contains("shop") || reason.contains("ROW"), "{text}: {reason}");
    }
}

#[test]
fn what_a_snapshot_has_is_not_applied_again() {
    let mut orders = Followed::new(&["shop.orders"], &["shop.orders"]);
    orders.tables.tables[0].since = Position(100);
    for text in [
        "truncate orders",
        "alter table orders add note int first",
        "drop table orders",
        "rename table orders to b",
        "delete from orders",
    ] {
        assert_eq!(orders.run(text), Ok(()), "{text}");
    }
    assert_eq!(orders.tables.captured(&TableName::new("shop", "orders"), Position(99)), None, "nor are its rows");
    orders.at = 100;
    assert_eq!(orders.columns("shop", "orders"), "id note state at");
    assert!(orders.run("truncate orders").is_err(), "it is new");
}

#[test]
fn tools_for_online_schema_changes_put_a_copy_in_the_tables_place() {
    for (create, rename) in [
        (
            "create /* gh-ost */ table `shop`.`_orders_gho` like `shop`.`orders`",
            "rename /* gh-ost */ table orders to _orders_del, _orders_gho to orders",
        ),
        (
            "CREATE TABLE `shop`.`_orders_new` (`id` int, `note` text, `state` varchar(9), `at` datetime) CHARSET=gbk",
            "RENAME TABLE `shop`.`orders` TO `shop`.`_orders_old`, `shop`.`_orders_new` TO `shop`.`orders`",
        ),
    ] {
        let mut orders = Followed::new(&["shop.orders"], &["shop.orders"]);
        let copy = if create.contains("_gho") { "_orders_gho" } else { "_orders_new" };
        for text in [
            create,
            &format!("alter table shop.{copy} add column vip int first"),
            rename,
            "drop table if exists _orders_old",
        ] {
            assert_eq!(orders.run(text), Ok(()), "{text}");
        }
        assert_eq!(orders.columns("shop", "orders"), "vip id note state at");
        let (_, mapping) =
            orders.tables.captured(&TableName::new("shop", "orders"), Position(99)).expect("it is there");
        assert_eq!(mapping.definition.columns[3].charset.as_deref(), Some("gbk"));
        // A copy that was made before this source was captured is not known.
        assert!(orders.run("rename table orders to _orders_del, _orders_gho to orders").is_err());
    }
}

#[test]
fn new_shards_are_taken_up_and_their_rows_count() {
    let mut shards = Followed::new(&["shop%.orders_%", "!shop%.%_tmp"], &["shop1.orders_1"]);
    assert_eq!(shards.run("create table shop2.orders_2 like shop1.orders_1"), Ok(()));
    assert_eq!(
        shards.run("create table shop2.orders_3 (at datetime, state varchar(9), id bigint) charset gbk"),
        Ok(())
    );
    assert_eq!(shards.run("create table shop2.orders_3_tmp (a int)"), Ok(()));
    assert_eq!(shards.run("create table if not exists shop2.orders_3 (a int)"), Ok(()), "it is there");
    assert_eq!(
        (shards.columns("shop2", "orders_2"), shards.columns("shop2", "orders_3")),
        ("id note state at".into(), "at state id".into())
    );
    assert_eq!(shards.run("rename table shop2.orders_3 to shop2.orders_9"), Ok(()), "its rows stay");
    assert_eq!(shards.columns("shop2", "orders_9"), "at state id");
    assert!(shards.run("create table shop2.orders_4 (id int)").expect_err("it does not fit").contains("orders_4"));
    assert!(shards.run("alter table shop2.other convert partition p to table shop2.orders_5").is_err(), "it has rows");
    assert!(shards.run("drop table shop2.orders_2").is_err());
}

const SUMS: &str = "id = 'int', amount = { type = 'decimal(14,2)', from = ['total'] }, at = 'timestamp'";
const PRICED: &str =
    "(id int primary key, amount decimal(12,2), net decimal(12,2), at datetime, code int unique, note text)";

#[test]
fn a_column_that_takes_the_name_of_one_that_is_read_is_another() {
    for clauses in [
        "change amount amount_old decimal(12,2), change net amount decimal(12,2)",
        "change amount net decimal(12,2), change net amount decimal(12,2)",
        "rename column amount to net, rename column net to amount",
        "drop column amount, add column amount decimal(12,2) default 0",
        "drop column amount, add column total decimal(12,2)",
    ] {
        let reason = Followed::orders(SUMS, PRICED).run(&format!("alter table orders {clauses}")).expect_err(clauses);
        assert!(reason.ends_with("is another column now"), "{reason}");
    }
    assert_eq!(Followed::orders(SUMS, PRICED).run("alter table orders rename column amount to total"), Ok(()));
}

#[test]
fn a_generated_column_may_be_computed_anew_by_any_statement_that_can_copy_the_table() {
    let columns = "(id int, net decimal(12,2), amount decimal(12,2) as (net * 2) stored, at datetime)";
    for text in [
        "alter table orders modify amount decimal(12,2) as (net * 3) stored",
        "alter table orders modify net decimal(12,0)",
        "alter table orders force",
        "optimize no_write_to_binlog table other, orders",
        "create index i on orders (net)",
        "drop index `primary` on shop.orders",
    ] {
        assert!(Followed::orders(SUMS, columns).run(text).is_err(), "{text}");
    }
    assert!(
        Followed::orders(SUMS, PRICED).run("alter table orders modify amount decimal(12,2) as (net) stored").is_err()
    );
    assert_eq!(
        Followed::orders(SUMS, PRICED).run("alter table orders add a int as (net); optimize table orders"),
        Ok(())
    );
}

#[test]
fn nulls_become_values_unless_the_mode_is_strict() {
    let columns = "(id int not null, amount decimal(12,2), at timestamp null)";
    for (clauses, if_strict, otherwise) in [
        ("modify amount decimal(14,2) not null", true, false),
        ("add primary key (id, amount)", true, false),
        ("modify id bigint not null", true, true),
        ("modify at timestamp null default null", true, true),
        ("modify at timestamp not null", false, false),
        ("modify at timestamp", false, false),
    ] {
        let text = format!("alter table orders {clauses}");
        let statements = [LoggedStatement::usual(&text), LoggedStatement::sent(text.as_bytes(), 0, 45)];
        let are_harmless = statements.map(|statement| Followed::orders(SUMS, columns).apply(&statement).is_ok());
        assert_eq!(are_harmless, [if_strict, otherwise], "{clauses}");
    }
}

#[test]
fn ignore_and_online_schema_changes_may_leave_rows_out() {
    for (clauses, is_harmless) in [
        ("add unique key (net)", false),
        ("add check (net > 0)", false),
        ("add a int not null unique", false),
        ("modify code tinyint", false),
        ("drop code", false),
        ("modify amount decimal(12,2) not null", false),
        ("partition by list (id) (partition a values in (1))", false),
        ("drop amount, add amount decimal(12,2)", false),
        ("engine = blackhole", false),
        ("add index (net), add a int not null first, drop note, modify id bigint, modify net int", true),
    ] {
        let by_copy = format!(
            "create table _orders_gho like orders; alter table _orders_gho {clauses}; \
             rename table orders to _orders_del, _orders_gho to orders"
        );
        for text in [format!("alter ignore table orders {clauses}"), by_copy] {
            let followed = Followed::orders(SUMS, PRICED).run(&text);
            assert_eq!(followed.is_ok(), is_harmless, "{text}: {followed:?}");
        }
    }
}

#[test]
fn a_copy_from_before_the_last_reading_is_not_trusted() {
    let mut orders = Followed::orders(SUMS, PRICED);
    assert_eq!(orders.run("create table _orders_gho like orders"), Ok(()));
    (orders.tables.tables[0].since, orders.at) = (Position(50), 50);
    assert!(orders.run("rename table orders to _orders_del, _orders_gho to orders").is_err());
}

#[test]
fn labels_are_those_that_the_server_has() {
    let labels = |text: &[u8], collation: u8| {
        let mut orders = Followed::orders(READ, "(id int, state enum('a'), at datetime) charset latin1");
        let text = [b"alter table orders modify state enum('a','", text, b"')"].concat();
        orders.apply(&LoggedStatement::sent(&text, 0, collation)).ok()?;
        Some(orders.tables.defined()[0].definition.columns[1].sql_type.clone())
    };
    assert_eq!(labels(b"b\xfcro", 8).as_deref(), Some("enum('a','büro')"));
    assert_eq!(labels(b"b\x81ro", 4), None, "cp850 is not decoded");
    assert_eq!(labels("日本".as_bytes(), 45), None, "latin1 has no such letters");
}

#[test]
fn what_no_statement_shows_is_assumed_only_if_the_table_cannot_be_read_again() {
    for text in ["alter table orders modify note mediumtext", "create table orders_2 (id int, state text, at datetime)"]
    {
        for can_read_again in [true, false] {
            let mut orders = Followed::new(&["shop.orders%"], &["shop.orders"]);
            // As earlier releases have stored it.
            orders.redefine(|mapping| {
                let mut definition = mapping.trimmed();
                definition.columns.iter_mut().for_each(|column| column.rules = None);
                definition
            });
            orders.tables.can_read_again = can_read_again;
            assert_eq!(orders.run("alter table orders add a int first, add index (a)"), Ok(()));
            assert_eq!(orders.run(text).is_err(), can_read_again, "{text}");
        }
    }
}

#[test]
fn of_everyday_statements_only_those_that_may_change_rows_make_a_table_be_read_again() {
    let read = "id = { type = 'int', from = ['order_id'] }, merchant_id = 'int', status = 'text', amount = 'decimal(18,4)', \
        at = { type = 'timestamp', from = ['paid_at'] }";
    let columns = "(order_id int not null, merchant_id int not null, status varchar(16), amount decimal(12,2), \
        paid_at datetime not null, note varchar(40), primary key (order_id, paid_at)) charset utf8mb4";
    let mut orders = Followed::orders(read, columns);
    // These are logged by their rows, or not at all.
    let is_logged = |text: &&str| {
        let verb = text.split(' ').next().unwrap_or_default().to_lowercase();
        !["insert", "call", "select", "lock", "unlock", "start", "rollback", "commit"].contains(&verb.as_str())
    };
    let mut not_harmless = Vec::new();
    for line in include_str!("../../../tests/capture/everyday_statements.sql").lines() {
        // Semicolons within quotes separate nothing.
        let texts: Vec<&str> = if line.contains("comment") { vec![line] } else { line.split("; ").collect() };
        let before = orders.tables.clone();
        if texts.into_iter().filter(is_logged).any(|text| orders.apply(&LoggedStatement::usual(text)).is_err()) {
            not_harmless.push(line.split(' ').take(5).collect::<Vec<_>>().join(" "));
            orders.tables = before;
        }
    }
    assert_eq!(
        not_harmless,
        [
            "alter table orders repair partition",
            "alter table orders truncate partition",
            "alter table orders drop partition",
            "repair table orders",
            "rename table orders to orders_away,",
            "alter table orders rename to",
            "create table orders_next like orders;",
            "truncate table orders",
        ]
    );
}
