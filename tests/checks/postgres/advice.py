"""The obvious SQL can make the shop's updates fail. What `doctor` prints is run, with writes after each statement."""

from tests.checks.postgres.captured_shop import (
    COLUMNS,
    PARTITIONED,
    PARTITIONS,
    PLAIN,
    PUBLISH,
    ROWS,
    TABLE,
    Shop,
    case,
    full,
    partition,
    require,
)

KEYLESS = f"create table orders ({COLUMNS}); {ROWS}"
GENERATED = "alter table orders add gross numeric generated always as (amount * 2)"
# The advice of a full identity is what can do harm.
NEEDS_FULL_IDENTITY = "archived_after_days = 3650"
VISITS = "create table visits (n int); insert into visits values (1);"


def repaired(name: str, schema: str) -> None:
    @case(schema, f"doctor repairs {name}")
    def steps(shop: Shop) -> None:
        shop.table_keys = NEEDS_FULL_IDENTITY
        require(not shop.doctor()[0], "doctor finds nothing")
        shop.is_repaired_by_advice()
        shop.start()


def refused(name: str, schema: str, reason: str, since: int = 15, still_works: str = "") -> None:
    """There may be no safe SQL. If there is, holdfast has to work after it."""

    @case(schema, f"doctor does no harm to {name}", since)
    def steps(shop: Shop) -> None:
        shop.table_keys = NEEDS_FULL_IDENTITY
        shop.is_refused(reason)
        shop.launch()
        shop.reports(reason)
        if not shop.follow_advice():
            shop.trade()
            shop.holdfast.end()
        shop.run(still_works)


repaired("a table without a key", KEYLESS)
repaired("partitions", PARTITIONS)
repaired(
    "a child table without a key", TABLE + "create table former () inherits (orders); insert into former values (4, 1)"
)
repaired("a table that the publication lacks", KEYLESS + "create publication holdfast")
repaired("a table with a stored generated column", f"{TABLE} {GENERATED} stored")
repaired("a published table with a stored generated column", f"{TABLE} {GENERATED} stored; {PUBLISH}")
repaired("an identity by an index", TABLE + PUBLISH + "alter table orders replica identity using index orders_pkey")
repaired(
    "missing privileges",
    PLAIN
    + "revoke all on orders from holdfast; revoke all on schema public from public; alter role holdfast noreplication",
)

refused(
    "a column list", TABLE + "create publication holdfast for table orders (id, shop, status, amount, at)", "column"
)
refused("the column list of another publication", TABLE + "create publication other for table orders (id)", "other")
refused(
    "the column list of a partition", PARTITIONS + "create publication other for table orders_2 (id, shop)", "other"
)
refused(
    "the column list of a partitioned table",
    PARTITIONS + "create publication other for table orders (id, shop) with (publish_via_partition_root)",
    "other",
)
refused("a virtual column", f"{TABLE} {GENERATED} virtual", "gross", since=18)
refused(
    "a generated column in another publication",
    f"{TABLE} {GENERATED} stored; create publication other for all tables",
    "other",
    since=18,
)
refused(
    "a generated column of a child table",
    TABLE + "create table former (gross numeric generated always as (amount) virtual) inherits (orders)",
    "gross",
    since=18,
)
refused("a row filter", PLAIN + "alter publication holdfast set table orders where (shop = 1)", "filter")
refused(
    "a publication by the root",
    PARTITIONED + "alter publication holdfast set (publish_via_partition_root)",
    "publish_via_partition_root",
)
refused(
    "a publication without truncates",
    PLAIN + "alter publication holdfast set (publish = 'insert, update, delete')",
    "publish",
)
refused(
    "other tables in a publication of inserts",
    TABLE + full("orders") + VISITS + "create publication holdfast for all tables with (publish = 'insert')",
    "publish",
    still_works="update visits set n = 2",
)
refused("an unlogged table", TABLE + "alter table orders set unlogged", "logged")
refused("an unlogged partition", PARTITIONED + "alter table orders_2 set unlogged", "logged")
refused("a view", TABLE + "alter table orders rename to base; create view orders as table base", "orders")


@case(f"create table orders ({COLUMNS}) partition by list (shop); {partition(1)} {partition(2)} {ROWS}")
def later_partitions_of_a_table_without_a_key_can_be_updated(shop: Shop) -> None:
    shop.follow_advice()
    shop.run(partition(3), "insert into orders values (4, 3)")
    shop.trade()


@case(since=18)
def doctor_warns_of_later_generated_columns(shop: Shop) -> None:
    is_well, said = shop.doctor()
    require(is_well and "generated" in said, f"no warning: {said}")


@case(f"{TABLE} {GENERATED} stored")
def a_generated_column_is_captured_only_if_it_is_sent(shop: Shop) -> None:
    shop.columns["gross"] = "decimal(14,2)"
    if shop.db.version < 18:
        shop.follow_advice()
        shop.is_refused("gross.*generated|generated.*gross")
        return
    shop.is_repaired_by_advice()
    shop.start()
    shop.trade()
    shop.agrees()
    require(shop.holdfast.exact("select distinct gross = amount * 2 from orders", 0.1) == [[True]], "gross differs")


@case(wal_level="replica")
def a_server_without_a_logical_log_is_captured_once_it_has_one(shop: Shop) -> None:
    shop.is_refused("wal_level")
    shop.launch()
    shop.reports("wal_level")
    shop.db.configure(wal_level="logical")
    shop.db.restart()


@case(since=18)
def a_stored_column_can_be_added_unless_doctor_has_warned(shop: Shop) -> None:
    if "publish_generated_columns" not in shop.doctor()[1]:
        shop.run(f"{GENERATED} stored")
        shop.trade()
