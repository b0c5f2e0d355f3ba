"""Runs init, up and the query that init prints on three shops, and compares the revenue by day with the database's.

Then it changes each shop, and compares again. holdfast runs with only the rights that init prints.
Tables get the rows of TABLE.csv.gz beside their schema, or generated ones.
"""

import argparse
import random
import shlex
import subprocess
import tempfile
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

from tests.checks.harness import FailureError, Server
from tests.checks.sources.database import KINDS, Database
from tests.checks.sources.schemas import fill, tables_of

READER = "'reader'@'127.0.0.1'"
# The order tables (HPOS), and some that could be taken for them. There are no foreign keys.
WOOCOMMERCE = """
create table wp_wc_orders (id bigint unsigned primary key, status varchar(20), currency varchar(10), type varchar(20),
    tax_amount decimal(26,8), total_amount decimal(26,8), customer_id bigint unsigned, billing_email varchar(320),
    date_created_gmt datetime, date_updated_gmt datetime, parent_order_id bigint unsigned, payment_method varchar(100),
    payment_method_title text, transaction_id varchar(100), ip_address varchar(100), user_agent text,
    customer_note text);
create table wp_wc_order_addresses (id bigint unsigned primary key, order_id bigint unsigned not null,
    address_type varchar(20), first_name text, last_name text, company text, country text, email varchar(320));
create table wp_wc_order_operational_data (id bigint unsigned primary key, order_id bigint unsigned,
    order_key varchar(100), date_paid_gmt datetime, shipping_total_amount decimal(26,8));
create table wp_wc_orders_meta (id bigint unsigned primary key, order_id bigint unsigned, meta_key varchar(255),
    meta_value text);
create table wp_woocommerce_order_items (order_item_id bigint unsigned primary key, order_item_name text not null,
    order_item_type varchar(200) not null, order_id bigint unsigned not null);
create table wp_wc_order_stats (order_id bigint unsigned primary key, date_created datetime not null,
    total_sales double not null, status varchar(200) not null, customer_id bigint unsigned not null)"""


@dataclass
class Case:
    # Day, seller or currency, and revenue.
    truth: str
    changes: list[str]


CASES = {
    "olist": Case(
        """select date(order_purchase_timestamp), seller_id, sum(price) from order_items join orders using (order_id)
        where order_status not in ('canceled', 'unavailable') and seller_id is not null group by 1, 2""",
        [
            "update orders set order_status = 'canceled' where order_id like '00%'",
            "update orders set order_purchase_timestamp = '2018-01-01 12:00' where order_id like '01%'",
            "update order_items set seller_id = null where order_id like '02%'",
            "alter table order_items modify price decimal(14,2)",
            "update order_items set price = 123456789012 where order_id like '03%'",
        ],
    ),
    "sakila": Case(
        """select date(payment_date), store_id, sum(amount)
        from payment join rental using (rental_id) join inventory using (inventory_id) group by 1, 2""",
        [
            "update inventory set store_id = 1 where inventory_id < 6",
            "update rental set inventory_id = 9 where rental_id < 4",
            "delete from rental where rental_id between 4 and 8",
        ],
    ),
    "woocommerce": Case(
        """select date(date_created_gmt), currency, sum(total_amount) from wp_wc_orders
        where status in ('wc-completed', 'wc-processing', 'wc-on-hold', 'wc-refunded') group by 1, 2""",
        ["update wp_wc_orders set status = 'trash' where id < 200 and status = 'wc-processing'"],
    ),
}


def load_woocommerce(database: Database, dice: random.Random) -> None:
    statuses = ["completed", "processing", "on-hold", "refunded", "cancelled", "failed", "checkout-draft"]
    rows = [
        f"({number}, 'wc-{dice.choice(statuses)}', '{dice.choice(['EUR', 'USD', 'JPY'])}', 'shop_order', "
        f"{dice.randrange(99999) / 100}, {dice.randrange(50)}, '2026-01-01' + interval {dice.randrange(720)} hour)"
        for number in range(1, 2001)
    ]
    insert = "insert into wp_wc_orders (id, status, currency, type, total_amount, customer_id, date_created_gmt)"
    refunds = """select id + 10000, 'wc-completed', currency, 'shop_order_refund', -total_amount, null,
        date_created_gmt + interval 2 day from wp_wc_orders where status = 'wc-refunded'"""
    database.sql(*WOOCOMMERCE.split(";"), f"{insert} values {', '.join(rows)}", f"{insert} {refunds}")


def load_schema(database: Database, schema: Path, dice: random.Random) -> None:
    client = ["mariadb", "--no-defaults", "-h127.0.0.1", f"-P{database.port}", "-uroot", "shop"]
    subprocess.run(client, input=schema.read_bytes(), check=True)
    database.sql("set foreign_key_checks = 0")
    for name, columns in tables_of(database).items():
        fill(database, name, columns, schema.with_name(f"{name}.csv.gz"), dice)
    database.sql("set foreign_key_checks = 1")


def sums(rows: Iterable[Sequence[object]]) -> list[tuple[str, str, Decimal]]:
    return sorted((str(day)[:10], str(group), Decimal(str(revenue))) for day, group, revenue in rows)


def check(database: Database, holdfast: Server, case: Case, *, show: bool) -> str:
    database.sql(f"create user {READER}", f"grant all on *.* to {READER}")
    init = holdfast.run("init", f"mysql://reader@127.0.0.1:{database.port}", "--force", "--output", holdfast.config)
    if init.returncode != 0:
        raise FailureError(f"init fails: {init.stdout}{init.stderr}")
    if show:
        print(init.stdout)
    lines = [line.strip() for line in init.stdout.splitlines()]
    database.sql(f"revoke all on *.* from {READER}", *(line for line in lines if line.startswith("grant ")))
    query = next(shlex.split(line)[2] for line in lines if line.startswith("holdfast query"))

    def difference() -> str | None:
        ours, theirs = sums(holdfast.exact(query.partition(" limit ")[0], 0.5)), sums(database.sql(case.truth))
        return None if ours == theirs else str(sorted({*ours} ^ {*theirs})[:4])

    holdfast.start()
    if wrong := difference():
        raise FailureError(f"the first exact answer differs: {wrong}")
    holdfast.command("query", query)
    before = database.sql(case.truth)
    if database.sql(*case.changes, case.truth) == before:
        raise FailureError("the changes have no effect on the revenue")
    holdfast.wait("the revenue after the changes", difference, 0.5)
    return f"{len(before)} sums equal the database's, also after changes"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("kind", help=KINDS)
    parser.add_argument("--olist", type=Path, metavar="SCHEMA.sql")
    parser.add_argument("--sakila", type=Path, metavar="SCHEMA.sql")
    parser.add_argument("--show", action="store_true", help="print what init says")
    options = parser.parse_args()
    for name, schema in {"woocommerce": None, "sakila": options.sakila, "olist": options.olist}.items():
        if name != "woocommerce" and not schema:
            print(f"{name}: not checked; --{name} names its schema")
            continue
        with tempfile.TemporaryDirectory() as folder, Database(options.kind, Path(folder, "database")) as database:
            database.sql("create database shop character set utf8mb4", "use shop")
            if schema:
                load_schema(database, schema, random.Random(1))
            else:
                load_woocommerce(database, random.Random(1))
            with Server(options.binary, Path(folder, "holdfast"), patience=180) as holdfast:
                print(f"{name}: {check(database, holdfast, CASES[name], show=options.show)}", flush=True)


if __name__ == "__main__":
    main()
