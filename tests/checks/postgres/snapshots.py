"""A snapshot waits for others, makes others wait, or silently shows other rows than the log continues from."""

from concurrent.futures import ThreadPoolExecutor

from tests.checks.postgres.captured_shop import (
    COLUMNS,
    ENUM,
    PARTITIONED,
    PLAIN,
    PUBLISH,
    SLOT,
    Shop,
    case,
    full,
    require,
)

SNAPSHOT = rb"CREATE_REPLICATION_SLOT.*TEMPORARY"
CHUNK = rb"set local enable_sort"
READING = rb'from only [".\w]+( order by [" \w]+)?\x00'


def overtaken(name: str, schema: str, migration: str) -> None:
    for what, statement in ("the snapshot", SNAPSHOT), ("a chunk", CHUNK):

        @case(schema, f"{name} after {what} began")
        def steps(shop: Shop, statement: bytes = statement) -> None:
            with shop.barrier().holding(after=statement) as reached:
                shop.launch()
                shop.holdfast.until("the snapshot", reached.is_set)
                shop.run(migration)


overtaken("rows change", PLAIN, "update orders set amount = 1; delete from orders where id = 1")
overtaken("the table is rewritten", PLAIN, "alter table orders alter shop type bigint")
overtaken("a partition is truncated", PARTITIONED, "truncate orders_1")
overtaken("a partition is detached", PARTITIONED, "alter table orders detach partition orders_1")
overtaken(
    "the table is swapped",
    PLAIN + f"create table next ({COLUMNS}); {full('next')} alter publication holdfast add table next",
    "alter table orders rename to former; alter table next rename to orders",
)
overtaken("a column is swapped", PLAIN, "alter table orders drop status; alter table orders rename note to status")


def unlocked(name: str, schema: str, there: str, back: str) -> None:
    """No lock of a reader holds these up."""

    @case(schema, f"{name} only while rows are read")
    def steps(shop: Shop) -> None:
        barrier = shop.barrier()
        with barrier.holding(at=READING) as reached:
            shop.launch()
            shop.holdfast.until("the reading", reached.is_set)
            shop.run(there)
            shop.holdfast.until("the rows", barrier.hold(after=READING, is_request=False).is_set)
            shop.run(back)


unlocked(
    "a label has another name",
    PLAIN + ENUM,
    "alter type state rename value 'paid' to 'settled'",
    "alter type state rename value 'settled' to 'paid'",
)
unlocked(
    "schemas are swapped",
    PLAIN + f"create schema next; grant usage on schema next to holdfast; create table next.orders ({COLUMNS})",
    "alter schema public rename to former; alter schema next rename to public",
    "alter schema public rename to next; alter schema former rename to public",
)


@case()
def snapshots_of_a_busy_table_agree_with_the_log(shop: Shop) -> None:
    def read_and_verify() -> None:
        for _ in range(3):
            shop.holdfast.until("a verification", lambda: shop.holdfast.run("verify").returncode in (0, 10))

    shop.launch()
    with ThreadPoolExecutor() as pool:
        reader = pool.submit(read_and_verify)
        while not reader.done():
            shop.run("update orders set amount = amount + 1; select pg_sleep(0.01)")
        reader.result()
    require("differed" not in shop.holdfast.log(), "verification has found a difference")
    shop.until("count(*) = 1 from pg_replication_slots")


def names_its_blocker(shop: Shop, blocker: str) -> None:
    shop.capture["answer"] = "2s"
    shop.launch()
    waiting = "from pg_stat_activity where backend_type = 'walsender' and wait_event = 'transactionid'"
    shop.until(f"count(*) > 0 {waiting}")
    since = shop.db.one("select now()")
    shop.trade()
    shop.reports(blocker)
    shop.until(f"count(*) = 0 {waiting} and query_start < '{since}'")


@case()
def an_open_write_in_another_database_is_named(shop: Shop) -> None:
    with shop.db.session("postgres") as other:
        names_its_blocker(shop, other.one("begin; create table other (); select pg_backend_pid()"))


@case()
def a_prepared_write_in_another_database_is_named(shop: Shop) -> None:
    with shop.db.session("postgres") as other:
        other.sql("begin; create table other (); prepare transaction 'forgotten'")
        names_its_blocker(shop, "forgotten")
        other.sql("rollback prepared 'forgotten'")


@case(PLAIN + f"create table rates (id int primary key); {full('rates')} alter publication holdfast add table rates")
def a_write_from_before_the_table_was_published_is_waited_for_while_other_tables_stay_current(shop: Shop) -> None:
    shop.other_tables = '[[table]]\nname = "rates"\nkey = ["id"]\ncolumns = { id = "int" }'
    shop.source["tables"] = ["public.orders", "public.rates"]
    del shop.source["into"]
    shop.start()
    shop.run("alter publication holdfast drop table rates")
    shop.reports("not in publication")
    with shop.db.session() as early:
        early.sql("begin; insert into rates values (7)")
        shop.run("alter publication holdfast add table rates")
        shop.reports('"activity":"reading"')
        for _ in range(3):
            shop.trade()
            shop.agrees()
        early.sql("commit")
    require(shop.holdfast.exact("select id from rates", every=0.1) == [[7]], "the early row is missing")


def migrates_beside_a_slow_reading(shop: Shop) -> None:
    shop.until("count(*) > 0 from pg_locks where relation = 'orders'::regclass and mode = 'AccessShareLock'")
    shop.run("set local lock_timeout = '8s'; alter table orders add channel text")


@case()
def the_first_reading_yields_to_a_migration(shop: Shop) -> None:
    with shop.barrier().holding(at=READING) as reached:
        shop.launch()
        shop.holdfast.until("the reading", reached.is_set)
        migrates_beside_a_slow_reading(shop)


@case()
def a_verification_yields_to_a_migration(shop: Shop) -> None:
    barrier = shop.barrier()
    shop.start()
    with barrier.holding(at=READING) as reached:
        shop.holdfast.request("POST", "/api/v1/sources/shop/verify")
        shop.holdfast.until("the reading", reached.is_set)
        migrates_beside_a_slow_reading(shop)


@case(PLAIN + "create table users (email text);")
def a_verification_yields_to_an_index_of_a_table_that_is_not_captured(shop: Shop) -> None:
    barrier = shop.barrier()
    shop.start()
    with barrier.holding(at=READING) as reached:
        shop.holdfast.request("POST", "/api/v1/sources/shop/verify")
        shop.holdfast.until("the reading", reached.is_set)
        shop.run("set lock_timeout = '8s'", "create index concurrently on users (email)")


@case(PARTITIONED)
def a_table_that_a_migration_has_locked_is_not_waited_for(shop: Shop) -> None:
    shop.start()
    with shop.without_reread(), shop.db.session() as migration:
        migration.sql("begin; lock table orders")
        shop.agrees()


@case(PLAIN + "alter table orders enable row level security; create policy first on orders using (shop = 1)")
def row_security_hides_no_row(shop: Shop) -> None:
    shop.is_refused("row.* security")
    shop.launch()
    shop.reports("row.* security")
    shop.run("alter role holdfast bypassrls")


@case()
def row_security_makes_verification_remove_no_row(shop: Shop) -> None:
    shop.start()
    shop.run("alter table orders enable row level security")
    require(shop.holdfast.run("verify").returncode == 1, "the table was compared")
    shop.run("alter table orders disable row level security")


def start_without_snapshot(shop: Shop) -> None:
    shop.source["snapshot"] = False
    shop.run("update orders set id = id + 1000")
    shop.truth = "orders where id < 1000"
    shop.start()
    shop.trade()
    shop.agrees()


@case()
def without_a_snapshot_only_later_rows_count(shop: Shop) -> None:
    start_without_snapshot(shop)
    with shop.killed():
        shop.trade()


def leaves_a_gap(name: str, *statements: str) -> None:
    @case(name=f"without a snapshot {name} is passed and leaves a gap")
    def steps(shop: Shop) -> None:
        start_without_snapshot(shop)
        with shop.killed():
            shop.until(f"not active {SLOT}")
            shop.trade()
            shop.run(*statements)
        shop.reports(r"\bpass\b")
        # The masters refuse it until they have heard that the source has stopped.
        shop.holdfast.until("the order", lambda: shop.holdfast.run("source", "shop", "pass").returncode == 0)
        later = f"select id from orders where id > {shop.last_id}"

        def counts_again() -> bool:
            shop.trade()
            return bool(shop.holdfast.query(later)["rows"])

        shop.holdfast.until("later rows", counts_again, 0.3)
        require(not shop.holdfast.query(later)["quality"]["exact"], "the gap is not reported")
        shop.holdfast.end()


leaves_a_gap("a truncate", "truncate orders")
leaves_a_gap("a lost slot", "select pg_drop_replication_slot('holdfast_shop')")
leaves_a_gap("a dropped publication", "drop publication holdfast", "delete from orders", PUBLISH)


def keys_of_texts(name: str, declared: str, key: str, identity: str) -> None:
    starts = "(array['a', 'B', 'Ä', 'z', '_', 'ch', chr(39), ' '])"
    rows = (
        f"select n, 1 + n % 3, 'paid', n, now(), '', {starts}[1 + n % 8] || n / 16 from generate_series(1000, 1400) n"
    )
    caseless = "create collation caseless (provider = icu, locale = 'und-u-ks-level1', deterministic = false);"
    table = f"create table orders ({COLUMNS}, code {declared} default gen_random_uuid(), primary key ({key}));"

    @case(
        f"{caseless} {table} insert into orders {rows} on conflict do nothing; {identity} {PUBLISH}",
        f"keys of texts are read in chunks {name}",
    )
    def steps(shop: Shop) -> None:
        shop.columns["code"], shop.capture["batch_rows"] = "text", 2
        barrier = shop.barrier()
        with barrier.holding(after=CHUNK):
            shop.launch()
            for number in range(5):
                shop.holdfast.until(f"chunk {number}", barrier.reached.is_set)
                shop.run(f"update orders set amount = amount + 1 where id % 3 = {number % 3}")
                shop.run(f"update orders set code = id || upper(code::text) where id % 41 = {number}")
                barrier.hold(at=b"rollback", after=rb"from only.* order by")
        shop.witness.splits_transactions = True
        shop.agrees()
        shop.holdfast.command("verify")


keys_of_texts("by their language", 'text collate "cs-x-icu"', "code", full("orders"))
keys_of_texts("though several are equal", "varchar(60) collate caseless", "code, at, id", full("orders"))
keys_of_texts("with padding and kept rows", 'char(60) collate "en-x-icu"', "code", "")
