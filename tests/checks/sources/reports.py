"""Hands reports to `init --sql`, and has `prove` compare each with its database, before and after random changes.

Then plain `init` gets shops that no table with inherited columns can give. holdfast runs what init has written.
"""

import argparse
import os
import random
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.checks.harness import FailureError, Server, document
from tests.checks.sources.database import Database
from tests.checks.sources.dialect import AnyDatabase
from tests.checks.sources.postgres import PASSWORD, Postgres

# "…" stands for a quoted name.
SCHEMA = [
    'create table products (id int primary key, "sellerId" int not null, secret_key varchar(9), details {json}, '
    "origin char(6))",
    'create table "order" (id int primary key, state varchar(12), currency varchar(3) not null, "Paid at" {time})',
    "create table items (id int primary key, order_id int not null, product_id int, quantity int, cents int, "
    'rebate {fraction}, foreign key (order_id) references "order" (id) on delete cascade)',
    "create table payouts (seller_id int not null, paid_on date, amount decimal(12,2))",
]
TABLES = ["products", '"order"', "items", "payouts"]
JOINED = 'from items i join "order" o on o.id = i.order_id join products p on p.id = i.product_id'


@dataclass
class Report:
    sql: str
    # Parts of the configuration. One that begins with ! must be absent.
    written: list[str]
    # A part of what `prove` prints.
    told: str = "agree"


OF_BOTH = [
    Report(
        f"""select p."sellerId" as seller, date(o."Paid at") as day, o.currency,
        sum(quantity * cents) / 100.0 as revenue, count(distinct o.id) as orders, max(o."Paid at") as last_sale
        {JOINED} where o.state <> 'cancelled' group by 1, 2, 3 order by 2; -- the end""",
        ["maintained = true", 'partition_by = "sellerId"', "!secret_key", "!rebate", "[measure.orders]"],
    ),
    Report(
        "select seller_id, paid_on, sum(amount) from payouts where amount > 2 group by 1, 2",
        ["maintained = true"],
    ),
    # An empty text is a seller, and null is none.
    Report(
        """select case seller_id when 1 then '' when 2 then 'b' end as seller, paid_on, sum(amount)
        from payouts group by 1, 2""",
        ["maintained = true"],
        told="which no dashboard shows:\nseller",
    ),
    Report(
        """select o."Paid at", i.cents as price from items i left join "order" o on o.id = i.order_id
        union all select paid_on, -amount from payouts""",
        ['owner = "shop"', "!products"],
    ),
    Report(
        f"""select p."sellerId", date(o."Paid at"), sum(cents) as revenue {JOINED} group by 1, 2 having count(*) > 1""",
        ["HAVING"],
    ),
    Report(
        f"""select p."sellerId", date(o."Paid at"), sum(cents) - sum(case when quantity = 3 then cents end) as revenue
        {JOINED} group by 1, 2""",
        ["GROUP BY"],
    ),
]
OF_POSTGRES = Report(
    f"""select (p.details -> 'maker' ->> 'id')::int4 as seller, date_trunc('day', o."Paid at")::date as day,
    round(sum(i.cents / 7 * (1 - i.rebate::numeric) + (p.details #>> '{{fees,0}}')::numeric), 2) as revenue
    {JOINED.replace("items", "public.items")} where o.state = any (array['paid', 'Paid'::text]) group by 1, 2""",
    ["json_value", "trunc("],
)
# PostgreSQL keeps six digits of each: 12345.67 becomes 12345.7.
OF_REALS = Report(
    f"""select p."sellerId", date(o."Paid at"), sum(rebate::numeric * cents) as revenue,
    sum(rebate::numeric(12,3)) as rebates {JOINED} group by 1, 2""",
    ["real_digits", "!unconfirmed = true"],
)
# Each quotient that is rounded to six digits would be a third of a cent too small.
OF_QUOTIENTS = Report(
    f"""select p."sellerId", date(o."Paid at"), o.currency, sum((3 * cents + 1) / 3.0) * 10000 as revenue
    {JOINED} group by 1, 2, 3""",
    ["maintained = true"],
)
OF_JSON = Report(
    f"""select p."sellerId", date(o."Paid at"), sum(cents) as revenue,
    count(p.details ->> 'maker') as objects, count(*) filter (where p.details -> 'fees' ->> -1 = '3.25') as last_fees,
    count(p.details #>> '{{sizes,0}}') as keyed, count(p.details -> 'sizes' -> 0) as placed,
    count(*) filter (where p.details @> '{{"maker": {{"id": 1}}}}' or p.details @> '{{"fees": 3.25}}') as contained
    {JOINED} group by 1, 2""",
    ["[measure.objects]", "[measure.contained]"],
)
OF_DIGITS_AND_SPACES = Report(
    f"""select p."sellerId", date(o."Paid at"), sum(cents) as revenue,
    count(*) filter (where p.details @> '{{"tax": 0.10}}') as taxed,
    count(*) filter (where p.origin = o.state) as local_items,
    sum(round(cents::float8 / 2)) as halves, sum((-quantity::float8 / 2)::bigint) as negative_halves
    {JOINED} group by 1, 2""",
    ["[measure.taxed]", "[measure.local_items]", "[measure.halves]", "[measure.negative_halves]"],
)
OF_COLLATIONS = Report(
    """with o as (select id, "Paid at", coalesce(state, 'new') as stage from "order" where left(state, 1) <> 'C')
    select date("Paid at") as day, stage, sum(cents) as revenue, sum(locate('P', stage) > 0) as paid_items
    from o join items on order_id = o.id where stage <> 'NEW ' group by 1, 2""",
    ["[measure.paid_items]"],
)
OF_MYSQL = Report(
    f"""select p.sellerId as seller, date_format(o."Paid at", '%Y-%m-%d') day,
    ifnull(sum(if(i.quantity, cents div 7, json_value(p.details, '$.maker.id') + 1)), 0) / 100 as revenue
    {JOINED.replace("items", "shop.items")} where o.state in ('PAID', 'it\\'s') group by 1, 2""",
    ["utf8mb4_"],
)


class Marketplace:
    def __init__(self, database: AnyDatabase) -> None:
        self.database, self.dice, self.is_postgres = database, random.Random(1), isinstance(database, Postgres)
        self.url = f"{'postgres' if self.is_postgres else 'mysql'}://holdfast@127.0.0.1:{database.port}/shop"
        types = {"time": "timestamptz", "json": "jsonb", "fraction": "real"}
        if not self.is_postgres:
            types = {"time": "datetime", "json": "json", "fraction": "double"}
            user = "holdfast@'127.0.0.1'"
            database.sql(f"create user if not exists {user} identified by '{PASSWORD}'", f"grant all on *.* to {user}")
            database.sql("create database shop character set utf8mb4", "use shop")
        for statement in SCHEMA:
            database.sql(self.in_dialect(statement.format(**types)))
        if self.is_postgres:
            database.sql(*(f"alter table {table} replica identity full" for table in TABLES))
            database.sql("grant select on all tables in schema public to holdfast")
            database.sql(f"create publication holdfast for table {', '.join(TABLES)}")
        self.change(300)

    def in_dialect(self, sql: str) -> str:
        return sql if self.is_postgres else sql.replace('"', "`")

    def change(self, count: int) -> None:
        for _ in range(count):
            self.database.accepts(self.dice.choice(self.changes()))

    def changes(self) -> list[str]:
        number, pick = self.dice.randrange, self.dice.choice
        day = f"2026-11-0{1 + number(5)}"
        time = pick([f"'{day} {number(24)}:30:00'"] * 9 + ["null"])
        state = pick(["paid", "Paid", "paid ", "cancelled", "new"])
        tax = pick(["0.1", "0.100", "0.10000000000000000001", "[0.1]"])
        details = f'"maker": {{"id": {number(3)}}}, "fees": [{number(9)}.25], "sizes": {{"0": 1}}, "tax": {tax}'
        rebate = pick(["0", "0.1", "0.2", "12345.67", "1.234565", "12345.25"])
        item = f"{number(400)}, {number(30)}, {number(10)}, {number(4)}, {number(5000)}, {rebate}"
        order = self.in_dialect('"order"')
        return [
            f"insert into products values ({number(9)}, {number(4)}, 'made-up', '{{{details}}}', 'paid')",
            f"insert into {order} values ({number(30)}, '{state}', '{pick(['EUR', 'JPY'])}', {time})",
            *[f"insert into items values ({item})"] * 4,
            f"insert into payouts values ({number(4)}, '{day}', {number(5)})",
            self.in_dialect(f'update products set "sellerId" = {number(4)} where id = {number(20)}'),
            self.in_dialect(f"""update "order" set state = '{state}', "Paid at" = {time} where id = {number(30)}"""),
            f"update items set cents = {number(5000)}, product_id = {number(10)} where id = {number(400)}",
            f"delete from {pick([order, 'items', 'items', 'products'])} where id = {number(150)}",
            f"delete from payouts where amount = {number(40)} and seller_id = {number(4)}",
        ]

    @contextmanager
    def running(self, binary: str, *flags: str | Path) -> Iterator[tuple[Server, str]]:
        """With what init has said."""
        with tempfile.TemporaryDirectory() as folder, Server(binary, Path(folder)) as holdfast:
            init = holdfast.run("init", self.url, "--force", "--output", holdfast.config, *flags)
            if init.returncode != 0:
                raise FailureError(f"init {flags} fails: {init.stdout}{init.stderr}")
            holdfast.start()
            yield holdfast, init.stdout
        if self.is_postgres:
            self.database.sql("select pg_drop_replication_slot(slot_name) from pg_replication_slots where not active")


def prove(holdfast: Server, file: Path, code: int, *flags: str) -> str:
    done = holdfast.run("prove", file, "--config", holdfast.config, *flags, timeout=120)
    if done.returncode != code:
        config = holdfast.config.read_text()
        raise FailureError(f"prove ends with {done.returncode}, not {code}: {done.stdout}{done.stderr}\n{config}")
    return done.stdout


def check_report(shop: Marketplace, binary: str, report: Report, file: Path) -> None:
    file.write_text(shop.in_dialect(report.sql))
    with shop.running(binary, "--sql", file) as (holdfast, said):
        config = holdfast.config.read_text()
        for part in report.written:
            if (part.removeprefix("!").lower() in config.lower()) == part.startswith("!"):
                raise FailureError(f"'{part}' does not hold for:\n{config}")
        if "In the database it gives a revenue of" not in said:
            raise FailureError(f"there is no trial result: {said}")
        before = prove(holdfast, file, 0)
        if report.told not in before:
            raise FailureError(f"prove does not say '{report.told}': {before}")
        shop.change(150)
        print(before.strip(), "|", prove(holdfast, file, 0).strip(), flush=True)


def check_warnings(shop: Marketplace, binary: str, file: Path) -> None:
    """The output and the dashboard both say it if a figure may differ, and only then."""
    shop.database.sql("insert into payouts values (1, null, 5)")
    payouts = "select seller_id, paid_on, sum(amount) from payouts where {} group by 1, 2"
    warnings = {
        "paid_on is not null": None,
        "amount > 0": "unsure: the query also gives",
        "paid_on is not null and sign(amount) = 1": "unsure: holdfast computes these by its own rules",
    }

    def check(condition: str, warning: str | None) -> None:
        file.write_text(payouts.format(condition))
        done = subprocess.run(
            [binary, "init", shop.url, "--sql", file, "--output", "-"], capture_output=True, text=True, check=True
        )
        is_said = (warning or "unsure:") in done.stderr
        is_shown = "may differ from the database's" in done.stdout or "unconfirmed = true" in done.stdout
        if not is_said == is_shown == bool(warning):
            raise FailureError(f"with {condition}, the warning should be {warning}: {done.stderr}{done.stdout}")

    for condition, warning in warnings.items():
        check(condition, warning)
    if not shop.is_postgres:
        shop.database.sql("insert ignore into payouts values (1, '0000-00-00', 999)")
        check("paid_on is not null", "for a time with `> '0000-00-00'`")
        check("paid_on > '0000-00-00'", None)
        shop.database.sql("delete from payouts where amount = 999")


def check_doubts(shop: Marketplace, binary: str, file: Path) -> None:
    """What may differ from the query is not exact, and can still be proved."""

    def await_doubts(holdfast: Server, chosen: str, wanted: list[str]) -> None:
        def trouble() -> str | None:
            status, content = holdfast.exchange("GET", f"/api/v1/dashboards/overview?span=30d{chosen}")
            tiles = document(content).get("tiles", [])
            kinds = [[doubt["kind"] for doubt in tile["quality"]["doubts"]] for tile in tiles if "quality" in tile]
            return None if kinds and all(found == wanted for found in kinds) else f"{status} {kinds}"

        holdfast.wait(f"the doubts {wanted} with '{chosen}'", trouble)

    shop.database.sql("insert into payouts values (1, '2026-11-02', 5)")
    seller = "case when amount <> 777 then seller_id end as seller_id"
    file.write_text(f"select {seller}, paid_on, sum(amount) from payouts where paid_on is not null group by 1, 2")
    with shop.running(binary, "--sql", file) as (holdfast, _):
        await_doubts(holdfast, "", [])
        shop.database.sql("insert into payouts values (1, '2026-11-03', 777)")
        await_doubts(holdfast, "", ["missing"])
        await_doubts(holdfast, "&key=1", [])
        if "777" not in prove(holdfast, file, 0):
            raise FailureError("prove does not list the sale without a seller")
    file.write_text("select seller_id, paid_on, sum(amount) from payouts where sign(amount) = 1 group by 1, 2")
    with shop.running(binary, "--sql", file) as (holdfast, _):
        prove(holdfast, file, 0)
        await_doubts(holdfast, "&key=1", ["unconfirmed"])
        below = holdfast.run("query", "select count(*) from sales_day where seller_id = 1")
        if "unconfirmed" not in below.stdout + below.stderr:
            raise FailureError(f"the metric below the measures is exact: {below.stdout}{below.stderr}")


def check_lost_time(shop: Marketplace, binary: str, file: Path) -> None:
    """A time that was declared `not null` is missing later."""
    shop.database.sql("create table tips (seller_id int not null, given_on date not null, amount int)")
    if shop.is_postgres:
        shop.database.sql("alter table tips replica identity full", "alter publication holdfast add table tips")
        shop.database.sql("grant select on tips to holdfast")
    shop.database.sql("insert into tips values (1, '2026-11-02', 10)")
    file.write_text("select seller_id, given_on, sum(amount) from tips group by 1, 2")
    with shop.running(binary, "--sql", file) as (holdfast, _):
        prove(holdfast, file, 0)
        change = "alter given_on drop not null" if shop.is_postgres else "modify given_on date"
        shop.database.sql(f"alter table tips {change}", "insert into tips values (1, null, 90)")

        def trouble() -> str | None:
            total = holdfast.run("query", "select sum(total_value) from sales_day")
            return None if "view-rows-without-time" in total.stdout + total.stderr else total.stdout + total.stderr

        holdfast.wait("a doubt about the total of all days", trouble)


def check_late_zero_date(shop: Marketplace, binary: str, file: Path) -> None:
    """The database keeps such a sale, and the view cannot."""
    shop.database.sql("create table fees (id int primary key, seller_id int not null, paid_at datetime, amount int)")
    shop.database.sql("insert into fees values (1, 1, '2026-11-02', 10), (2, 1, null, 5)")
    file.write_text("select seller_id, date(paid_at), sum(amount) from fees where paid_at is not null group by 1, 2")
    with shop.running(binary, "--sql", file) as (holdfast, _):

        def await_total(*, is_exact: bool) -> None:
            def trouble() -> str | None:
                total = holdfast.run("query", "--require", "exact", "select sum(total_value) from sales_day")
                return None if (total.returncode == 0) == is_exact else total.stdout + total.stderr

            holdfast.wait(f"a total that is exact: {is_exact}", trouble)

        await_total(is_exact=True)
        shop.database.sql("insert ignore into fees values (3, 1, '0000-00-00', 200)")
        await_total(is_exact=False)
        shop.database.sql("update fees set paid_at = '2026-11-03' where id = 3")
        await_total(is_exact=True)
        prove(holdfast, file, 0)


def check_zone(shop: Marketplace, binary: str, file: Path) -> None:
    """Another zone of the database's sessions is told in every season."""
    if shop.is_postgres:
        shop.database.sql("alter database shop set timezone = 'Europe/London'")
    else:
        shop.database.sql("set global time_zone = '+01:00'")
    file.write_text("select seller_id, paid_on, sum(amount) from payouts group by 1, 2")
    done = subprocess.run(
        [binary, "init", shop.url, "--sql", file, "--output", "-"], capture_output=True, text=True, check=True
    )
    if "unsure: days begin in UTC, but the database's own sessions are at +01:00" not in done.stderr:
        raise FailureError(f"the database's zone is not told: {done.stderr}")


def check_guess(shop: Marketplace, binary: str, file: Path) -> None:
    """The seller is on the product, and the time on the order."""
    # The edited query below lacks these sales.
    shop.database.sql("insert into products values (1000, 1, null, null, null)")
    for day in 2, 3:
        order = f"""insert into "order" values ({1000 + day}, 'new', 'EUR', '2026-11-0{day} 12:00:00')"""
        item = f"insert into items values ({1000 + day}, {1000 + day}, 1000, 2, 500, 0)"
        shop.database.sql(shop.in_dialect(order), item)
    with shop.running(binary, "--amount", "quantity * cents") as (holdfast, said):
        if "unsure: rows count whose" not in said or "Unconfirmed" not in holdfast.config.read_text():
            raise FailureError(f"new orders count, and it does not say so: {said}")
        query = said.split("give to --sql:\n\n")[1].split("\n\n")[0]
        file.write_text(query)
        prove(holdfast, file, 0)
        file.write_text(query.replace("group by", "and i.quantity <> 2 group by"))
        differences = prove(holdfast, file, 10, "--from", "2026-11-02", "--to", "2026-11-02")
        if "2026-11-02" not in differences or "2026-11-03" in differences:
            raise FailureError(f"other days than the chosen one are compared: {differences}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("kind", help="a kind of scripts/services, such as mariadb or postgres")
    options = parser.parse_args()
    os.environ |= {"HOLDFAST_DB_PASSWORD": PASSWORD, "HOLDFAST_CLUSTER__PARTITIONS": "4"}
    with tempfile.TemporaryDirectory() as folder:
        is_postgres, file = "postgres" in options.kind, Path(folder, "report.sql")
        with Postgres(options.kind) if is_postgres else Database(options.kind, Path(folder, "database")) as database:
            shop = Marketplace(database)
            of_postgres = [OF_POSTGRES, OF_REALS, OF_QUOTIENTS, OF_JSON, OF_DIGITS_AND_SPACES]
            own = of_postgres if is_postgres else [OF_MYSQL, OF_COLLATIONS]
            for report in OF_BOTH + own:
                check_report(shop, options.binary, report, file)
            check_guess(shop, options.binary, file)
            check_warnings(shop, options.binary, file)
            check_doubts(shop, options.binary, file)
            check_lost_time(shop, options.binary, file)
            if not is_postgres:
                check_late_zero_date(shop, options.binary, file)
            check_zone(shop, options.binary, file)
    print("all reports equal the database")


if __name__ == "__main__":
    main()
