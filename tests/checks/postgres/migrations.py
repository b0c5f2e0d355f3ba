"""The log has no DDL. Many migrations change rows without a message, and some leave the catalog as it was.

Statements in one text are one transaction, so holdfast cannot see the catalog between them.
"""

from tests.checks.postgres.captured_shop import (
    COLUMNS,
    ENUM,
    PARTITIONED,
    PLAIN,
    PUBLISH,
    TABLE,
    Shop,
    case,
    full,
    partition,
    require,
)

CHANGE = "update orders set amount = amount + 5 where id = 1; delete from orders where id = 2;"
ALL_TABLES = "drop publication holdfast; create publication holdfast for all tables;"
SCHEMA = "drop publication holdfast; create publication holdfast for tables in schema public; create schema other;"
THIRD = f"create table orders_3 ({COLUMNS}); {full('orders_3')} insert into orders_3 values (4, 3, 'paid', 4);"
ATTACH = "alter table orders attach partition orders_3 for values in (3);"
DETACH = "alter table orders detach partition orders_3;"
INHERIT = "alter table orders_3 inherit orders;"
INSERT = "insert into orders values (5, 3, 'paid', 5);"


def swap(rename: str, one: str, other: str) -> str:
    return "".join(rename.format(*names) + ";" for names in ((one, "swapped"), (other, one), ("swapped", other)))


SWAP_COLUMNS = swap("alter table orders rename {} to {}", "status", "note")
SWAP_LABELS = swap("alter type state rename value '{}' to '{}'", "new", "paid")
SWAP_TABLES = swap("alter table {} rename to {}", "orders", "orders_3")


def harmless(name: str, schema: str, *statements: str) -> None:
    @case(schema, f"no reread for {name}", logical_decoding_work_mem="64kB")
    def steps(shop: Shop) -> None:
        shop.start()
        with shop.without_reread():
            for statement in statements:
                shop.run(statement)
                shop.agrees()


def noticed(name: str, schema: str, *statements: str) -> None:
    """Once while holdfast runs, and once while it does not."""

    @case(schema, f"live.{name}")
    def live(shop: Shop) -> None:
        shop.start()
        shop.run(*statements)

    @case(schema, f"unseen.{name}")
    def unseen(shop: Shop) -> None:
        shop.start()
        shop.until_confirmed()
        with shop.killed():
            shop.trade()
            shop.run(*statements)
            shop.trade()


def parked(name: str, schema: str, migration: str, reason: str, repair: str = "") -> None:
    """Without `repair`, `doctor` has to know one."""

    @case(schema, f"parked while {name}")
    def steps(shop: Shop) -> None:
        shop.start()
        shop.run(migration)
        shop.reports(reason)
        shop.run(repair)
        shop.is_repaired_by_advice()


harmless(
    "unchanged toast",
    PLAIN + "alter table orders alter status set storage external; update orders set status = repeat('long ', 1000)",
    CHANGE,
    "update orders set shop = 3, id = 9 where id = 1",
)
harmless(
    "other columns",
    PLAIN + "alter table orders drop status, add status text default 'not stored in old rows'",
    f"{CHANGE} alter table orders add channel text not null default 'web', drop note; {CHANGE}",
    f"alter table orders rename channel to origin; {CHANGE}",
)
harmless(
    "defaults and constraints",
    PLAIN,
    "alter table orders alter status set default 'new', alter amount set not null, add check (amount > 0)",
    "alter table orders alter amount type numeric(14,2), alter status set statistics 10",
)
harmless(
    "indexes and maintenance",
    PLAIN,
    "create index concurrently on orders (status)",
    "reindex table orders; grant select on orders to public; alter table orders set (fillfactor = 70)",
    "vacuum (freeze, analyze) orders, pg_class, pg_attribute, pg_publication, pg_publication_rel",
)
harmless(
    "a rewrite",
    PLAIN,
    CHANGE,
    "vacuum full orders",
    f"cluster orders using orders_pkey; {INSERT}",
    f"{CHANGE} alter table orders add token uuid default gen_random_uuid(), alter note type int using 7; {CHANGE}",
)
harmless(
    "a rewrite of a partition that is published by its name",
    PARTITIONED + "alter publication holdfast add table orders_1",
    "vacuum full orders_1",
)
harmless(
    "other tables",
    PLAIN,
    THIRD + "alter publication holdfast add table orders_3; update orders_3 set amount = 1",
    "truncate orders_3",
    "insert into orders_3 values (1, 1); drop table orders_3",
)
harmless(
    "a new label", PLAIN + ENUM, "alter type state add value 'sent' before 'paid'", "update orders set status = 'sent'"
)
harmless("a new empty partition", PARTITIONED, partition(3) + full("orders_3"), INSERT)
harmless(
    "rows that move between partitions with other column orders",
    f"""{PARTITIONED} create table orders_3
        (note text, at timestamptz, amount numeric(12,2), status text, shop int not null, id int not null);
    {full("orders_3")} {ATTACH}""",
    "update orders set shop = shop + 1",
)
harmless(
    "a table that inherits twice",
    f"{PLAIN} {ALL_TABLES} {THIRD} {INHERIT} create table twice () inherits (orders, orders_3); {full('twice')}"
    "insert into twice values (6, 1, 'new', 6)",
    "update twice set amount = 7",
)
harmless(
    "prepared transactions",
    PLAIN,
    f"begin; {CHANGE} prepare transaction 'kept'",
    f"begin; {INSERT} prepare transaction 'undone'",
    "rollback prepared 'undone'",
    "commit prepared 'kept'",
)
harmless(
    "a spilled transaction with a savepoint",
    PLAIN,
    f"""begin; {CHANGE} savepoint s; insert into orders select n, 1 from generate_series(1000, 5000) n; truncate orders;
    rollback to s; {INSERT} commit""",
)
harmless(
    "cascades",
    f"""{PLAIN} {ALL_TABLES} create table shops (id int primary key); insert into shops values (1), (2);
    alter table orders add foreign key (shop) references shops on delete cascade on update cascade""",
    "update shops set id = 3 where id = 1",
    "delete from shops where id = 3",
)
harmless(
    "keys that change places",
    PLAIN + "alter table orders drop constraint orders_pkey, add primary key (id) deferrable",
    "update orders set id = 3 - id where id < 3",
)
harmless(
    "messages and changes that other replication brings",
    PLAIN + "select pg_replication_origin_create('other')",
    "select pg_logical_emit_message(true, 'other', 'a'), pg_logical_emit_message(false, 'other', 'b')",
    "select pg_replication_origin_session_setup('other')",
    f"select pg_replication_origin_xact_setup('F/0', now() + '30 s'); {CHANGE}",
)

noticed("a type is altered with using", PLAIN, "alter table orders alter amount type numeric(12,2) using amount * 100")
noticed("a column is added again with a default", PLAIN, "alter table orders drop status, add status text default 'x'")
noticed("columns are swapped", PLAIN, SWAP_COLUMNS)
noticed("columns are swapped and back", PLAIN, SWAP_COLUMNS + CHANGE + INSERT + SWAP_COLUMNS)
noticed(
    "a column is replaced and back in a table that has lost one",
    PLAIN + "alter table orders drop status, add status text default 'paid'",
    f"""alter table orders rename status to former; alter table orders add status text; {CHANGE}
    alter table orders drop status; alter table orders rename former to status""",
)
noticed("labels are swapped", PLAIN + ENUM, SWAP_LABELS)
noticed("labels are swapped and back", PLAIN + ENUM, SWAP_LABELS + CHANGE + SWAP_LABELS)
noticed(
    "labels below two domains are swapped",
    PLAIN + ENUM + "create domain one state; create domain two one; alter table orders alter status type two",
    SWAP_LABELS,
)
noticed(
    "a new label is used and renamed",
    PLAIN + ENUM,
    "alter type state add value 'snet'",
    "update orders set status = 'snet'; alter type state rename value 'snet' to 'sent'",
)
noticed(
    "a new label is used and replaced",
    PLAIN + ENUM,
    "alter type state add value 'sent'",
    "update orders set status = 'sent' where id = 1; alter type state rename value 'sent' to 'packed'",
    "alter type state add value 'sent'",
)
noticed("the table is truncated", PLAIN, f"{CHANGE} truncate orders; {INSERT}")
noticed("the table is packed", PLAIN, CHANGE, "vacuum full orders")
noticed(
    "a column is converted and packed", PLAIN, "alter table orders alter shop type int using 3", "vacuum full orders"
)
noticed("a truncate is followed by a rewrite", PLAIN, f"truncate orders; {INSERT}", "vacuum full orders")
noticed(
    "the table is dropped and created",
    PLAIN,
    f"drop table orders; {TABLE} {CHANGE} {full('orders')} alter publication holdfast add table orders",
)
noticed("tables are swapped", PLAIN + ALL_TABLES + THIRD, SWAP_TABLES)
noticed(
    "tables are swapped and back",
    PLAIN + ALL_TABLES + THIRD,
    f"{SWAP_TABLES} {INSERT} update orders_3 set amount = 1; {SWAP_TABLES}",
)


def undone(name: str, schema: str, there: str, back: str) -> None:
    noticed(f"{name} and back", schema, f"{there}; {CHANGE} {back}")


ALTER = "alter publication holdfast"
undone("the identity is default", PLAIN, "alter table orders replica identity default", full("orders"))
undone("the identity is an index", PLAIN, "alter table orders replica identity using index orders_pkey", full("orders"))
undone("the table is unlogged", PLAIN + ALL_TABLES, "alter table orders set unlogged", "alter table orders set logged")
undone("a partition is unlogged", PARTITIONED, "alter table orders_1 set unlogged", "alter table orders_1 set logged")
undone(
    "a table of a published schema is unlogged",
    PLAIN + SCHEMA,
    "alter table orders set unlogged",
    "alter table orders set logged",
)
undone(
    "the table is unpublished and unlogged",
    PLAIN,
    f"{ALTER} drop table orders; alter table orders set unlogged",
    f"alter table orders set logged; {ALTER} add table orders",
)
undone("the table is unpublished", PLAIN, f"{ALTER} drop table orders", f"{ALTER} add table orders")
undone("the partitions are unpublished", PARTITIONED, f"{ALTER} drop table orders", f"{ALTER} add table orders")
undone(
    "the schema is unpublished",
    PLAIN + SCHEMA,
    f"{ALTER} drop tables in schema public",
    f"{ALTER} add tables in schema public",
)
undone(
    "the table is out of the published schema",
    PLAIN + SCHEMA,
    "alter table orders set schema other; set local search_path = other",
    "alter table orders set schema public",
)
undone(
    "only inserts are published",
    PLAIN,
    f"{ALTER} set (publish = 'insert')",
    f"{ALTER} set (publish = 'insert, update, delete, truncate')",
)
undone("rows are filtered", PLAIN, f"{ALTER} set table orders where (shop = 2)", f"{ALTER} set table orders")
undone(
    "the root is published",
    PARTITIONED,
    f"{ALTER} set (publish_via_partition_root); alter table orders_1 replica identity default",
    f"{ALTER} set (publish_via_partition_root = false); {full('orders_1')}",
)
undone("the publication is dropped", PLAIN, "drop publication holdfast", PUBLISH)
undone("the publication is renamed", PLAIN, f"{ALTER} rename to other", "alter publication other rename to holdfast")

noticed("a partition is attached", PARTITIONED + THIRD, ATTACH)
noticed("a partition is detached", PARTITIONED, "alter table orders detach partition orders_1 concurrently")
noticed("a partition is dropped", PARTITIONED, "drop table orders_1")
noticed("a partition is truncated", PARTITIONED, "truncate orders_1")
noticed("a partition is detached and back", PARTITIONED + THIRD + ATTACH, f"{DETACH} delete from orders_3; {ATTACH}")
noticed("a partition comes and goes", PARTITIONED + THIRD, ATTACH + INSERT + DETACH)
noticed("a partition is created with rows", PARTITIONED, partition(3) + full("orders_3") + INSERT)
noticed("a partition is attached and emptied", PARTITIONED + THIRD, ATTACH + "delete from orders_3", "vacuum orders_3")
noticed(
    "a published table is emptied and attached",
    PARTITIONED + ALL_TABLES + THIRD,
    "delete from orders_3",
    "vacuum orders_3",
    ATTACH,
)
noticed("a table becomes a child", PLAIN + ALL_TABLES + THIRD, INHERIT)
noticed("a child leaves", PLAIN + ALL_TABLES + THIRD + INHERIT, "alter table orders_3 no inherit orders")

noticed("the identity stays default", PLAIN, f"alter table orders replica identity default; {CHANGE}")
noticed(
    "a new partition has the default identity", PARTITIONED, f"{partition(3)} {INSERT} update orders set amount = 1"
)
parked(
    "the identity is an index",
    PLAIN,
    f"alter table orders replica identity using index orders_pkey; {CHANGE}",
    "replica identity",
)
parked(
    "a new partition lacks the identity",
    PARTITIONED,
    f"{partition(3)} alter table orders_3 replica identity using index orders_3_pkey; {INSERT}"
    "update orders set amount = 1",
    "orders_3",
)
parked("a new child is not published", PLAIN, THIRD + INHERIT, "orders_3")
parked("the publication is gone", PLAIN, f"drop publication holdfast; {CHANGE}", "publication")
parked(
    "a column has another name",
    PLAIN,
    f"alter table orders rename status to state; {CHANGE}",
    "status",
    "alter table orders rename state to status",
)
parked(
    "a new partition is unlogged",
    PARTITIONED,
    f"{partition(3)} {full('orders_3')} alter table orders_3 set unlogged",
    "orders_3",
    INSERT + "alter table orders_3 set logged",
)
parked(
    "the root hides a truncate",
    PARTITIONED,
    f"{ALTER} set (publish_via_partition_root); truncate orders_1",
    "publish_via_partition_root",
    f"{ALTER} set (publish_via_partition_root = false)",
)


@case(PARTITIONED)
def an_empty_partition_without_an_identity_stops_neither_a_reading_nor_a_restart(shop: Shop) -> None:
    shop.start()
    shop.run(partition(3) + "drop table orders_1")
    shop.agrees()
    shop.until_confirmed()
    with shop.killed():
        shop.run("insert into orders values (6, 2, 'new', 6)")
    shop.agrees()
    shop.reports("orders_3")
    shop.run(full("orders_3") + partition(1) + full("orders_1"))


@case(PARTITIONED, "unseen.a partition is counted and dropped beyond the checkpoint")
def dropped_beyond_the_checkpoint(shop: Shop) -> None:
    shop.capture["save"] = "1h"
    shop.start()
    for statement in partition(3) + full("orders_3"), INSERT:
        shop.run(statement)
        shop.agrees()
    with shop.killed():
        shop.run("drop table orders_3")


@case(PARTITIONED + THIRD)
def a_partition_that_came_and_went_unseen_leaves_no_exact_answer_without_its_rows(shop: Shop) -> None:
    """An order is in it for a while. The stream is held there, as if the log were long."""
    barrier = shop.barrier()
    shop.start()
    shop.until_confirmed()
    with barrier.holding(at=b"held here", is_request=False) as reached:
        with shop.killed():
            shop.run(
                ATTACH,
                "update orders set shop = 3 where id = 1; insert into orders values (6, 2, 'new', 6)",
                "insert into orders select n, 2, repeat('long ', 200), 0 from generate_series(1000, 1300) n",
                "update orders set shop = 1, status = 'held here' where id = 1",
                DETACH,
            )
        shop.holdfast.until("the stream to be held", reached.is_set)
        query = "select count(*) from orders where id in (1, 4, 6) and shop > 1"
        shop.holdfast.until("the move to count", lambda: int(shop.holdfast.query(query)["rows"][0][0]) > 0)
        answer = shop.holdfast.query(query)
        codes = {gap.get("code") for gap in answer["quality"]["missing"]}
        require("partition-passed" in codes, f"the answer lacks the partition, and does not say so: {answer}")


@case(PARTITIONED + ALL_TABLES + THIRD)
def a_table_that_only_has_the_columns_of_a_partition_needs_no_verification(shop: Shop) -> None:
    shop.start()
    with shop.without_reread():
        shop.run("update orders_3 set amount = 1", "create table staged as table orders", "drop table staged")
