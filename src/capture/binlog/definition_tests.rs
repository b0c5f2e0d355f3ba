use super::*;
use crate::binlog::alteration::{ColumnChange, ColumnEdit};
use crate::binlog::altered_table::AlteredTable;
use crate::binlog::column_definition::ColumnClause;
use crate::rows::column_conversion::DeclaredColumn;
use proptest::prelude::*;

fn of(text: &str) -> Vec<TableChange> {
    changes(&LoggedStatement::usual(text))
}

fn orders() -> TableName {
    TableName::new("shop", "orders")
}

#[test]
fn a_function_or_a_trigger_of_a_logged_statement_may_write_to_any_table_but_the_purged_one() {
    let is_text = |text: &str| of(text).iter().any(|change| matches!(change, TableChange::LoggedAsText { .. }));
    assert!(is_text("create table copy select refund(50) a"));
    assert!(!is_text("create table copy (id int(9)) select count(*) as id from orders"));
    let purged = |text: &str| purged_table(&LoggedStatement::usual(text));
    assert_eq!(purged("delete quick from `orders` where id < 9"), Some(orders()));
    assert_eq!([purged("delete o from orders o"), purged("update orders set total = 1")], [None, None]);
}

#[test]
fn statements_that_define_no_table_change_nothing() {
    for text in [
        "drop temporary table orders",
        "drop trigger tr",
        "drop view v",
        "create temporary table orders (a int)",
        "create or replace view v as select * from other",
        "create algorithm=undefined definer=`a`@`b` sql security definer view `v` as select 1",
        "alter database shop character set utf8mb4",
        "alter view v as select 1",
        "analyze table orders",
        "grant select on shop.orders to a",
        "flush tables",
        "set password for a@b = 'c'",
        "create user a@b",
    ] {
        assert_eq!(of(text), [], "{text}");
    }
}

#[test]
fn keys_partitions_and_options_change_no_column() {
    for operation in [
        "add index i (at)",
        "add unique key i (at), algorithm=inplace, lock=none",
        "add index if not exists by_at (at)",
        "add constraint c check (amount >= 0)",
        "add check (amount >= 0)",
        "add constraint c foreign key (a) references b (id) on delete restrict on update no action",
        "add fulltext index ft (note) with parser ngram",
        "add primary key (id)",
        "add partition (partition p3 values less than (5))",
        "add partition if not exists (partition p3 values less than (to_days('2027-01-01')))",
        "drop index i",
        "drop key i",
        "drop primary key, add primary key (id)",
        "drop foreign key f",
        "drop constraint if exists c",
        "drop check c",
        "rename index a to b",
        "alter column note set default 'x'",
        "alter index i invisible",
        "comment 'the orders'",
        "comment = 'a, drop column at'",
        "engine=innodb",
        "engine innodb",
        "row_format=dynamic",
        "auto_increment=1000",
        "default character set utf8mb4",
        "character set = utf8mb4 collate = utf8mb4_bin",
        "force",
        "order by id",
        "disable keys",
        "partition by range (id) (partition p0 values less than (5))",
        "remove partitioning",
        "reorganize partition p3 into (partition a values less than (1), partition b values less than (2))",
        "coalesce partition 2",
        "rebuild partition p2, p1",
        "reorganize partition a, b into (partition c values less than (2))",
        "order by a desc, b",
        "optimize partition p2",
        "algorithm=instant",
        "key_block_size=8",
        "stats_persistent=1",
        "page_compressed=1",
        "with validation",
    ] {
        for start in
            ["alter table orders", "ALTER ONLINE TABLE `shop`.`orders` WAIT 5", "alter ignore table if exists orders"]
        {
            let found = of(&format!("{start} {operation}"));
            let is_it =
                matches!(&found[..], [TableChange::Altered { alteration, .. }] if alteration.columns.is_empty());
            assert!(is_it, "{operation}: {found:?}");
        }
    }
}

#[test]
fn changed_columns_are_listed_in_order() {
    let columns = |operations: &str| match of(&format!("alter table orders {operations}")).as_slice() {
        [TableChange::Altered { name, alteration, .. }] if *name == orders() => {
            let defined = |it: &ColumnClause| format!("{} {} {:?}", it.column.name, it.column.sql_type, it.place);
            let shown = |change: &ColumnChange| match &change.edit {
                ColumnEdit::Added(clause) => format!("+{}", defined(clause)),
                ColumnEdit::Dropped(name) => format!("-{name}"),
                ColumnEdit::Renamed { from, to } => format!("{from}>{to}"),
                ColumnEdit::Replaced(name, clause) => format!("{name}={}", defined(clause)),
            };
            alteration.columns.iter().map(shown).collect::<Vec<_>>().join("; ")
        }
        other => panic!("{operations}: {other:?}"),
    };
    for (operations, expected) in [
        ("add a int not null default 0", "+a int Unchanged"),
        ("add column a int first, add b int unsigned after id", "+a int First; +b int unsigned After(\"id\")"),
        ("add column (e1 int, e2 varchar(10), key (e1))", "+e1 int Unchanged; +e2 varchar(10) Unchanged"),
        ("add column if not exists a int comment 'first, after `b`'", "+a int Unchanged"),
        ("add column `e` decimal(10,2) as (a * (b + 1)) virtual after note", "+e decimal(10,2) After(\"note\")"),
        ("drop note, drop column if exists other, drop index i", "-note; -other"),
        ("rename column note to remark", "note>remark"),
        ("change column note remark varchar(20) after at", "note=remark varchar(20) After(\"at\")"),
        ("modify status enum('a','it''s') not null", "status=status enum('a','it''s') Unchanged"),
        ("add period int after first, drop vector remove partitioning", "+period int After(\"first\"); -vector"),
        ("add a char varying(3) first partition by key (id)", "+a varchar(3) First"),
    ] {
        assert_eq!(columns(operations), expected, "{operations}");
    }
}

#[test]
fn what_rewrites_rows_unseen_is_never_taken_for_harmless() {
    for text in [
        "truncate orders",
        "TRUNCATE TABLE `shop`.`orders`",
        "alter table orders drop partition p0",
        "alter table orders truncate partition p0",
        "alter table orders discard tablespace",
        "alter table orders import tablespace",
        "alter table orders add system versioning",
        "alter table orders drop system versioning",
        "alter table orders add constraint c foreign key (id) references b (id) on delete cascade",
        "alter table orders add column b int references buyers (id) on delete cascade",
        "alter table orders frobnicate everything",
        "alter table orders frobnicate = 1",
        "alter table orders comment 'a' engine = blackhole",
        "alter table orders partition by hash (id) (partition a engine myisam)",
        "alter table orders repair partition p0",
        "alter table orders reorganize partition a into (partition b values in (1))",
        "alter table orders add period for p (a, b)",
        "alter table orders modify a int with system versioning",
        "delete from orders",
        "DELETE FROM `shop`.`orders`",
    ] {
        let found = of(text);
        let is_it = matches!(found.as_slice(), [TableChange::Rewritten { name, .. }] if *name == orders());
        assert!(is_it, "{text}: {found:?}");
    }
    let exchanged = of("alter table other exchange partition p0 with table orders");
    let is_both = |change: &TableChange| matches!(change, TableChange::Rewritten { .. });
    assert!(exchanged.len() == 2 && exchanged.iter().all(is_both), "{exchanged:?}");
    for text in [
        "with a as (select 1) delete from orders where id = 1",
        "update warehouse.stock set at = null",
        "update percona.checksums set n = f(1)",
        "insert into orders values (1)",
        "SELECT `shop`.`f`(1)",
        "do f()",
        "call p()",
    ] {
        let found = of(text);
        let names = |change: &TableChange| match change {
            TableChange::LoggedAsText { databases, .. } => databases.contains(&"shop".to_owned()),
            _ => false,
        };
        assert!(found.len() == 1 && found.iter().all(names), "{text}: {found:?}");
    }
}

#[test]
fn a_checksum_changes_no_table_of_the_database_that_it_reads() {
    let found = of("replace into percona.checksums select count(*) from shop.orders");
    assert!(
        matches!(&found[..], [TableChange::LoggedAsText { databases, .. }] if databases == &["percona"]),
        "{found:?}"
    );
}

#[test]
fn tables_are_made_dropped_and_renamed_by_their_whole_names() {
    let name = |database: &str, table: &str| TableName::new(database, table);
    assert_eq!(
        of("drop table if exists a, `my db`.`b.c` cascade"),
        [TableChange::Dropped(name("shop", "a")), TableChange::Dropped(name("my db", "b.c"))]
    );
    assert_eq!(of("drop database if exists Shop"), [TableChange::DatabaseDropped("Shop".into())]);
    assert_eq!(
        of("RENAME TABLE shop.orders TO shop._orders_del, _orders_gho TO orders"),
        [TableChange::Renamed(vec![(orders(), name("shop", "_orders_del")), (name("shop", "_orders_gho"), orders())])]
    );
    assert_eq!(of("create or replace database shop"), [TableChange::DatabaseDropped("shop".into())]);
    for (clauses, to) in
        [("rename to old.orders", name("old", "orders")), ("rename as x, add index (a)", name("shop", "x"))]
    {
        assert_eq!(of(&format!("alter table orders {clauses}"))[1..], [TableChange::Renamed(vec![(orders(), to)])]);
    }
    let columns = |text: &str| match of(text).pop() {
        Some(TableChange::Created { columns, .. }) => columns,
        other => panic!("{text}: {other:?}"),
    };
    assert_eq!(columns("create table a like shop.orders"), NewColumns::Like(orders()));
    assert_eq!(columns("create table if not exists a (like orders)"), NewColumns::Like(orders()));
    assert_eq!(columns("create table a select * from b"), NewColumns::Unknown);
    assert_eq!(columns("create table a (id int) select 1 as b"), NewColumns::Unknown);
    assert!(matches!(columns("create table a (id int primary key)"), NewColumns::Known(_)));
    assert_eq!(of("create or replace table orders (id int)")[0], TableChange::Dropped(orders()));
}

proptest! {
    #[test]
    fn no_statement_panics(
        text in "(alter table a |create table a |rename table |create |drop table )\
            ((add|drop|change|modify|rename|column|if|not|exists|convert|to|partition|table|first|after|int|a|b|[(),'`.=]) ){0,9}"
    ) {
        let known = TableDefinition::from(vec![DeclaredColumn { name: "a".into(), ..DeclaredColumn::default() }]);
        for change in of(&text) {
            if let TableChange::Altered { alteration, .. } = change {
                let _ = AlteredTable::new(&known, &alteration);
            }
        }
    }
}
