"""Values and names reach holdfast as texts, in two ways: by `copy`, and in the log. Both have to give the same."""

import time
from decimal import Decimal

from tests.checks.harness import Json
from tests.checks.postgres.captured_shop import (
    COLUMNS,
    PARTITIONED,
    PLAIN,
    PUBLISH,
    QUERIES,
    ROWS,
    SLOT,
    TABLE,
    Shop,
    case,
    full,
    require,
)
from tests.checks.postgres.witness import as_of

UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
TEXTS = ["", " ", "\\N", "\\.", "NULL", "a\tb\nc\r\\d\b\f\v\x01", "'\",", "🍕é网 "]
# The type in PostgreSQL, the one in holdfast, and for each input the answer.
TYPES: list[tuple[str, str, Json]] = [
    ("smallint", "int", {"-32768": -32768, "32767": 32767}),
    ("int", "decimal(12,2)", {"-2147483648": Decimal(-(2**31))}),
    ("bigint", "int", {str(it): it for it in (-(2**63), 2**63 - 1)}),
    ("numeric(28,4)", "decimal(28,4)", {it: Decimal(it) for it in ("9" * 24 + ".9999", "-0.0001", "0")}),
    ("numeric", "decimal(12,2)", {it: Decimal(it) for it in ("1.5", "1e9", "-0.10" + "0" * 60)}),
    ("numeric(3,-2)", "decimal(12,2)", {"12345": Decimal(12300)}),
    ("numeric", "double", {"0." + "3" * 50: 1 / 3}),
    ("numeric", "text", {it: it for it in ("0." + "3" * 50, "1.50", "NaN")}),
    ("money", "decimal(19,2)", {it: Decimal(it) for it in ("-92233720368547758.08", "1234.50", "0")}),
    ("int[]", "text", {"{1, null}": "{1,NULL}", "{}": "{}"}),
    ("varchar(5)[]", "text", {'{{a},{"b c"}}': '{{a},{"b c"}}'}),
    ("timestamptz", "text", {"infinity": "infinity", "2026-03-04 05:06+05:45": "2026-03-03 23:21:00+00"}),
    ("real", "double", {"0.5": 0.5, "-16777216": -16777216.0}),
    ("float8", "double", {repr(it): it for it in (0.1 + 0.2, 5e-324, 1.7976931348623157e308, -0.0)}),
    ("bool", "bool", {"yes": True, "no": False}),
    ("text", "text", {it: it for it in TEXTS}),
    ("varchar(5)", "text", {"a  ": "a  "}),
    ("char(5)", "text", {" a": " a", "": "", "a\t": "a\t"}),
    ("uuid", "text", {UUID.upper(): UUID}),
    ("mood", "text", {"so so": "so so", "🍕": "🍕"}),
    ("json", "text", {'{"a" :\n"\\n"}': '{"a" :\n"\\n"}'}),
    ("jsonb", "text", {'{"b":1,"a":null}': '{"a": null, "b": 1}'}),
    ("net_price", "decimal(12,2)", {"1.25": Decimal("1.25")}),
    ("date", "date", {it: it for it in ("0001-01-01", "1969-12-31", "2024-02-29", "9999-12-31")}),
    ("timestamp", "timestamp", {it: f"{it}Z" for it in ("1969-12-31T23:59:59.999999", "2026-03-04T05:06:07")}),
    (
        "timestamptz",
        "timestamp",
        {"2026-03-04 05:06+05:45": "2026-03-03T23:21:00Z", "1850-01-01Z": "1850-01-01T00:00:00Z"},
    ),
]
OWN_TYPES = "create type mood as enum ('so so', '🍕'); create domain price numeric(8,2); create domain net_price price"
ODD_SETTINGS = [
    "datestyle = 'SQL, DMY'",
    "timezone = 'Asia/Shanghai'",
    "extra_float_digits = -5",
    "client_encoding = 'LATIN1'",
    "standard_conforming_strings = off",
    "quote_all_identifiers = on",
    "search_path = ''",
    "statement_timeout = 1",
    "lock_timeout = 1",
    "idle_session_timeout = 2000",
    "idle_in_transaction_session_timeout = 1",
    "default_transaction_isolation = serializable",
    "default_transaction_read_only = on",
    "jit_above_cost = 0",
]


def every_type_is_read(shop: Shop) -> None:
    inputs = [(f"c{at}", *value) for at, (_, _, values) in enumerate(TYPES) for value in values.items()]

    def insert(first: int) -> None:
        statement = "insert into orders (id, shop, amount, {}) values ({}, 1, 1, $${}$$);"
        shop.run("".join(statement.format(name, key, text) for key, (name, text, _) in enumerate(inputs, first)))

    shop.run(OWN_TYPES, *(f"alter table orders add c{at} {it[0]}" for at, it in enumerate(TYPES)))
    shop.columns |= {f"c{at}": it[1] for at, it in enumerate(TYPES)}
    insert(1000)
    shop.start()
    with shop.without_reread():
        insert(2000)
        shop.run("update orders set amount = 2")
    rows = shop.holdfast.exact(f"select {', '.join(shop.columns)} from orders where id >= 1000 order by id", 0.1)
    for row, (name, text, expected) in zip(rows, inputs * 2, strict=True):
        got = row[list(shop.columns).index(name)]
        require(got is not None and type(expected)(got) == expected, f"{text!r} is {got!r} in row {row[0]}")
    shop.holdfast.command("verify")


case()(every_type_is_read)


@case(synchronous_commit="off")
def the_settings_of_the_role_change_no_value(shop: Shop) -> None:
    newer = ["transaction_timeout = 2000"] if shop.db.version >= 17 else []
    shop.run(*(f"alter role holdfast set {setting}" for setting in ODD_SETTINGS + newer))
    every_type_is_read(shop)


@case()
def settings_that_are_reloaded_change_no_value(shop: Shop) -> None:
    shop.start()
    with shop.without_reread():
        shop.db.configure(datestyle="German", timezone="Asia/Kathmandu")
    shop.holdfast.command("verify")


def unreadable(kind: str, captured_as: str, *texts: str) -> None:
    """The first comes by the snapshot, and all by the log."""

    @case(PLAIN + f"alter table orders add odd {kind}", f"a {kind} that does not fit is missing until it is repaired")
    def steps(shop: Shop) -> None:
        def is_missing_until_repaired() -> None:
            shop.agrees()
            answer = shop.holdfast.query("select id, odd from orders order by id")
            require(answer["rows"] == [[1, None], [2, None], [3, None]], f"the rows are {answer['rows']}")
            require(not answer["quality"]["exact"], "the answer is exact without the value")
            shop.run("update orders set odd = null")
            shop.holdfast.exact("select odd from orders", every=0.1)

        shop.columns["odd"] = captured_as
        shop.run(f"update orders set odd = '{texts[0]}' where id = 1")
        shop.launch()
        is_missing_until_repaired()
        for text in texts:
            shop.run(f"update orders set odd = '{text}' where id = 1")
            is_missing_until_repaired()


unreadable("numeric", "decimal(12,2)", "0.125", "NaN", "-Infinity", "1e10", "1e100")
unreadable("float8", "double", "NaN", "Infinity")
unreadable("timestamptz", "timestamp", "2026-01-01 BC", "infinity", "294276-01-01")
unreadable("date", "date", "2026-01-01 BC", "-infinity", "5874897-01-01")


USES_OF_FEES = """
[[metric]]
name = "fees"
table = "orders"
select = ["sum(amount) as total", "sum(fee) as fees", "count(*) filter (where fee > 0) as charged"]
windows = ["day"]
[[metric]]
name = "charged"
table = "orders"
where = "fee > 0"
select = ["count(*) as n"]
windows = ["day"]
[[metric]]
name = "by_fee"
table = "orders"
group_by = ["fee"]
select = ["count(*) as n"]
windows = ["day"]
[[view]]
name = "all_sales"
maintained = true
owner = "shop"
time = "at"
sql = "select shop, at, amount from orders"
[[view]]
name = "charged_sales"
maintained = true
owner = "shop"
time = "at"
sql = "select shop, at, amount from orders where fee > 0"
"""
WITHOUT_FEES = [
    "select count(*) from orders",
    "select sum(total) from fees_day",
    "select sum(amount) from all_sales",
    "select count(*) from orders a join orders b on a.id = b.id and a.amount = b.amount",
]
WITH_FEES = [
    "select * from orders",
    "select count(*) from orders where fee is null",
    "select id from orders order by fee limit 1",
    "select sum(fees) from fees_day",
    "select sum(total) from fees_day where charged > 0",
    "select shop from fees_day group by shop having sum(charged) > 0",
    "select sum(n) from charged_day",
    "select sum(n) from by_fee_day",
    "select sum(amount) from charged_sales",
    "select count(*) from orders a join orders b on a.id = b.id and a.fee = b.fee",
]


def doubts_only(shop: Shop, doubted: list[str]) -> None:
    now = time.time()

    def trouble() -> str | None:
        for query in WITHOUT_FEES + WITH_FEES:
            quality = shop.holdfast.query(query)["quality"]
            codes = {part["code"] for part in quality["missing"] + quality["unavailable"]}
            if codes != ({"invalid-values"} if query in doubted else set()) or as_of({"quality": quality}) <= now:
                return f"{query}: {quality}"
        return None

    shop.holdfast.wait("the doubts", trouble)


@case(PLAIN + "alter table orders add fee numeric default 1; update orders set fee = 'NaN' where id = 1")
def an_unreadable_value_puts_in_doubt_only_what_uses_its_column(shop: Shop) -> None:
    shop.columns["fee"], shop.other_tables = "decimal(12,2)", USES_OF_FEES
    shop.start()
    doubts_only(shop, WITH_FEES)
    with shop.without_reread(), shop.killed():
        shop.run("update orders set shop = 3 where id = 1", "update orders set fee = 'Infinity' where id = 2")
    doubts_only(shop, WITH_FEES)
    shop.holdfast.command("verify")
    shop.holdfast.command("source", "shop", "reread")
    shop.holdfast.until("the reading", shop.readings)
    doubts_only(shop, WITH_FEES)
    shop.run("delete from orders where id = 1", "update orders set fee = 2 where id = 2")
    doubts_only(shop, [])
    # Without its time, the whole row is missing.
    shop.run("insert into orders (id, shop, status, amount, at, fee) values (9, 1, 'new', 1, 'infinity', 'NaN')")
    doubts_only(shop, WITHOUT_FEES + WITH_FEES)
    shop.run("delete from orders where id = 9")
    doubts_only(shop, [])


def encoded(encoding: str) -> None:
    @case("", f"{encoding} is read and a stray byte in another column stops nothing")
    def steps(shop: Shop) -> None:
        shop.db.sql(f"create database other encoding '{encoding}' template template0")
        shop.db.root = shop.db.session("other")
        shop.connect_to(shop.db.port, "other")
        shop.run(PLAIN + "grant select on orders to holdfast; update orders set status = 'payé €'")
        shop.start()
        shop.run(r"insert into orders (id, shop, note) values (1000, 1, E'\x81')")


encoded("WIN1252")
encoded("SQL_ASCII")


@case(TABLE)
def names_may_need_quotes(shop: Shop) -> None:
    name = '"Or""der\'s \\ 网"'
    shop.table = shop.truth = f'"My.Shop".{name}'
    shop.run(f'create schema "My.Shop"; alter table orders rename to {name}; alter table {name} set schema "My.Shop"')
    shop.run(f'alter table {shop.table} rename at to "At"')
    shop.source |= {"tables": ["`My.Shop`.`Or\"der's \\ 网`"], "publication": 'Shop\'s, "all"'}
    shop.is_repaired_by_advice()
    shop.start()


@case(PLAIN + 'create table "Orders" as table orders; alter table orders add "Amount" numeric default 7')
def names_that_differ_in_case_are_told_apart(shop: Shop) -> None:
    shop.run(full('"Orders"'), 'alter publication holdfast add table "Orders"')
    shop.start()
    shop.run('update "Orders" set amount = 1')


@case(TABLE + full("orders") + "create publication holdfast for all tables")
def a_pattern_follows_tables_that_come_and_go(shop: Shop) -> None:
    shop.source["tables"] = ["public.orders%", "!public.%_backup"]
    shop.run("create table orders_backup as table orders")
    shop.start()
    shop.truth = "(table orders union all table ordersxbackup) all_orders"
    shop.run(
        f"create table ordersxbackup ({COLUMNS}); {full('ordersxbackup')}"
        "insert into ordersxbackup values (4, 3, 'new', 4)"
    )
    shop.agrees()
    shop.truth = "orders"
    shop.run("alter table ordersxbackup rename to orders_2_backup")


@case(PARTITIONED)
def a_pattern_that_matches_a_table_and_its_partitions_counts_rows_once(shop: Shop) -> None:
    shop.source["tables"] = ["public.orders%"]
    shop.start()


@case(PARTITIONED)
def one_partition_is_captured_by_the_publication_of_its_parent(shop: Shop) -> None:
    shop.source["tables"], shop.truth = ["public.orders_2"], "orders_2"
    shop.start()
    shop.run(
        """alter table orders detach partition orders_2; update orders_2 set amount = 1;
        alter table orders attach partition orders_2 for values in (2)"""
    )


@case()
def a_value_above_the_limit_stops_the_source_until_it_is_raised(shop: Shop) -> None:
    shop.capture["packet_bytes"] = "1MiB"
    shop.start()
    shop.run("insert into orders (id, shop, note) values (1000, 1, repeat('x', 2 << 20))")
    shop.reports("packet_bytes")
    with shop.killed():
        del shop.capture["packet_bytes"]


@case(PARTITIONED + "update orders set at = now() - interval '30 days'; create table archive (like orders)")
def an_old_row_that_moves_to_another_partition_is_not_archived(shop: Shop) -> None:
    shop.table_keys, shop.truth = "archived_after_days = 20", "(table orders union all table archive) as both_tables"
    shop.start()
    shop.run(
        "update orders set shop = 2 where id = 1",
        """with purged as (delete from orders where id = 2 returning *) insert into archive table purged;
        insert into orders values (4, 2, 'new', 4)""",
        "update orders set shop = 1 where id in (3, 4)",
    )


BY_TIME = f"""create table orders ({COLUMNS}, primary key (id, at)) partition by range (at);
    create table orders_old partition of orders for values from ('2020-01-01') to ('2020-02-01') partition by hash (id);
    create table orders_old_0 partition of orders_old for values with (modulus 1, remainder 0);
    create table orders_new partition of orders for values from ('2020-02-01') to ('2999-01-01');
    create table archive (like orders); {ROWS} insert into orders values (900, 1, 'paid', 9, '2020-01-31 23:59');
    {full("orders_old_0", "orders_new")} {PUBLISH}"""


@case(BY_TIME)
def a_partition_of_archived_rows_is_dropped_without_a_reading_and_any_other_with_one(shop: Shop) -> None:
    shop.table_keys, shop.truth = "archived_after_days = 20", "(table orders union all table archive) as both_tables"
    shop.start()
    with shop.without_reread():
        shop.run("insert into archive table orders_old; drop table orders_old")
    shop.run("""drop table orders_new; create table orders_next partition of orders default;
        alter table orders_next replica identity full""")


@case(BY_TIME)
def the_last_update_of_a_dropped_partition_counts(shop: Shop) -> None:
    shop.table_keys = "archived_after_days = 20"
    shop.truth = "(table orders union all table archive) as both_tables"
    shop.start()
    with shop.without_reread(), shop.killed():
        shop.run("update orders set amount = 19 where id = 900")
        shop.run("insert into archive table orders_old; drop table orders_old")


@case(BY_TIME)
def the_last_update_of_a_purged_row_counts_though_its_table_is_read_again(shop: Shop) -> None:
    shop.table_keys = "archived_after_days = 20"
    shop.truth = "(table orders union all table archive) as both_tables"
    shop.start()
    with shop.killed():
        shop.run("update orders set amount = 19 where id = 900")
        shop.run("insert into archive table orders_old; drop table orders_old")
        shop.run("""drop table orders_new; create table orders_next partition of orders default;
            alter table orders_next replica identity full""")


@case(BY_TIME.replace(PUBLISH, "create publication holdfast for all tables"))
def a_change_that_may_have_followed_a_detach_puts_archived_rows_in_doubt(shop: Shop) -> None:
    shop.table_keys = "archived_after_days = 20"
    shop.truth = "(table orders union all table archive) as both_tables"
    shop.start()
    shop.trade()
    shop.until_confirmed()
    with shop.killed():
        shop.run("insert into archive table orders_old; alter table orders detach partition orders_old")
        shop.run("update orders_old set amount = 0")
    shop.holdfast.until("the doubt", lambda: "old-row-ambiguous" in str(shop.ask(next(iter(QUERIES)))["quality"]))
    shop.holdfast.command("source", "shop", "reread")


def purged_unreadable(how: str, purge: str) -> None:
    schema = f"""{BY_TIME} insert into orders values (901, 1, 'paid', 9, '2020-01-30');
        alter table orders add fee numeric; update orders set fee = 'NaN' where id >= 900"""

    @case(schema, f"an unreadable row that is purged by {how} puts the old days in doubt")
    def steps(shop: Shop) -> None:
        def has_only(code: str) -> bool:
            return {gap["code"] for gap in shop.holdfast.query("select id from orders")["quality"]["missing"]} == {code}

        shop.columns["fee"] = "decimal(12,2)"
        shop.start()
        with shop.killed():
            shop.table_keys = "archived_after_days = 20"
        shop.holdfast.until("the reading", lambda: shop.readings() and has_only("invalid-values"))
        shop.run("update orders set fee = 1 where id = 900")
        shop.db.sql(purge)
        shop.holdfast.until("the doubt", lambda: shop.holdfast.run("verify") and has_only("old-row-ambiguous"))
        old = shop.holdfast.query("select id, fee from orders where id >= 900")["rows"]
        require(old == [[900, "1.00"]], f"the old rows are {old}")
        shop.holdfast.end()


purged_unreadable("a delete", "delete from orders where id >= 900")
purged_unreadable("a drop", "drop table orders_old")


def has_old_days_in_doubt(shop: Shop) -> None:
    """Recent days are exact. The operator then finds that the archived row is as it was, and accepts it."""

    def codes(condition: str) -> set[str]:
        quality = shop.holdfast.query(f"select sum(n) from sales_day where {condition}")["quality"]
        return {gap.get("code") for gap in quality["missing"]}

    shop.holdfast.until("the doubt", lambda: codes("window_start < '2021-01-01'") == {"old-row-ambiguous"})
    shop.holdfast.until("recent days", lambda: not codes("window_start >= now() - interval '2 days'"))
    shop.run("update archive set amount = 9")
    shop.holdfast.command("source", "shop", "reread")


UPDATE_AND_PURGE = """update orders set amount = 19 where id = 900;
    with purged as (delete from orders where id = 900 returning *) insert into archive table purged"""


@case(BY_TIME)
def the_last_update_of_a_purged_row_is_in_doubt_if_the_log_is_lost(shop: Shop) -> None:
    shop.table_keys = "archived_after_days = 20"
    shop.truth = "(table orders union all table archive) as both_tables"
    shop.start()
    shop.until_confirmed()
    with shop.killed():
        shop.until(f"not active {SLOT}")
        shop.run(UPDATE_AND_PURGE, "select pg_drop_replication_slot('holdfast_shop')")
    has_old_days_in_doubt(shop)


@case(f"{BY_TIME} create table rates (id int primary key); {full('rates')} alter publication holdfast add table rates")
def the_last_update_of_a_purged_row_is_in_doubt_if_the_source_went_on_without_its_table(shop: Shop) -> None:
    shop.table_keys = "archived_after_days = 20"
    shop.truth = "(table orders union all table archive) as both_tables"
    shop.other_tables = '[[table]]\nname = "rates"\nkey = ["id"]\ncolumns = { id = "int" }'
    shop.source["tables"] = ["public.orders", "public.rates"]
    del shop.source["into"]
    shop.start()
    shop.run("alter publication holdfast drop table orders")
    shop.reports("not in publication")
    shop.run(UPDATE_AND_PURGE, "alter publication holdfast add table orders")
    has_old_days_in_doubt(shop)


def unpublished_for_a_while(name: str, there: str, back: str) -> None:
    @case(BY_TIME, f"the last update of a purged row is in doubt if {name}")
    def steps(shop: Shop) -> None:
        shop.table_keys = "archived_after_days = 20"
        shop.truth = "(table orders union all table archive) as both_tables"
        shop.start()
        shop.run(f"alter publication holdfast {there}; {UPDATE_AND_PURGE}; alter publication holdfast {back}")
        has_old_days_in_doubt(shop)


unpublished_for_a_while("its table was unpublished", "drop table orders", "add table orders")
unpublished_for_a_while(
    "only inserts were published", "set (publish = 'insert')", "set (publish = 'insert, update, delete, truncate')"
)


WITH_UNUSED = f"""create table orders (unused int, {COLUMNS}, primary key (id)); create table archive ({COLUMNS});
    insert into orders select 0, n, 1, 'paid', 9, '2020-01-31' from generate_series(900, 902) n;
    {full("orders")} create publication holdfast for all tables"""


@case(WITH_UNUSED)
def the_last_update_of_a_purged_row_is_in_doubt_if_another_column_is_captured_meanwhile(shop: Shop) -> None:
    rows = "select id, shop, status, amount, at, note from orders"
    shop.table_keys = "archived_after_days = 20"
    shop.truth = f"({rows} union all table archive) as both_tables"
    shop.run("update orders set at = at - interval '1 day' where id = 901")
    shop.start()
    with shop.killed():
        shop.run("update orders set amount = 19 where id = 901", "alter table orders add rank int")
        shop.run(f"insert into archive {rows} where id = 900; delete from orders where id = 900")
        shop.columns |= {"rank.type": "int", "rank.added": True}
    shop.agrees()
    shop.until_confirmed()
    with shop.killed():
        shop.run("update orders set rank = 1 where id = 901")
        shop.run(f"insert into archive {rows} where id = 901; delete from orders where id = 901")
        shop.columns |= {"unused.type": "int", "unused.added": True}
    shop.holdfast.until("the doubt", lambda: "old-row-ambiguous" in str(shop.ask(next(iter(QUERIES)))["quality"]))
    shop.holdfast.command("source", "shop", "reread")


@case(WITH_UNUSED)
def the_last_update_of_a_purged_row_counts_though_a_copy_without_a_column_takes_its_place(shop: Shop) -> None:
    rows = "select id, shop, status, amount, at, note from orders"
    shop.table_keys = "archived_after_days = 20"
    shop.truth = f"({rows} union all table archive) as both_tables"
    shop.start()
    with shop.killed():
        shop.run("update orders set amount = 19 where id = 900")
        shop.run(f"insert into archive {rows} where id = 900; delete from orders where id = 900")
        shop.run(f"""create table copied ({COLUMNS}, primary key (id)); {full("copied")} insert into copied {rows};
            drop table orders; alter table copied rename to orders; grant select on orders to holdfast""")
