"""Each tenant has a schema with the same tables, and the same ids. The schema's name is the merchant."""

import os
from concurrent.futures import ThreadPoolExecutor
from random import Random

from tests.checks.postgres.captured_shop import COLUMNS, Shop, case, full, require
from tests.checks.sources.shop import rows_of

ALL_ORDERS = """grant pg_read_all_data to holdfast;
    create function all_orders() returns table (tenant text, id int, shop int, status text, amount numeric) as $$
    declare own text;
    begin
        for own in select relnamespace::regnamespace from pg_class where relname = 'orders' loop
            return query execute format('select %L::text, id, shop, status, amount from %s.orders', own, own);
        end loop;
    end $$ language plpgsql;"""
ALL_TABLES = ALL_ORDERS + "create publication holdfast for all tables;"
CHUNK = rb"set local enable_sort"


def empty_tenant(number: int) -> str:
    return f"create schema t{number}; create table t{number}.orders ({COLUMNS}, primary key (id));"


def tenant(number: int, orders: int = 3, *, has_full_identity: bool = True) -> str:
    rows = f"insert into t{number}.orders select n, {number}, 'paid', n from generate_series(1, {orders}) n;"
    return empty_tenant(number) + full(f"t{number}.orders") * has_full_identity + rows


TENANTS = ALL_TABLES + tenant(1) + tenant(2)


def use_tenants(shop: Shop) -> None:
    shop.source["tables"], shop.table = ["t%.orders"], "t2.orders"
    shop.columns |= {"tenant.type": "text", "tenant.from": "@schema"}
    shop.owner, shop.truth = "tenant", "all_orders()"


def has_each_tenants_rows(shop: Shop) -> None:
    shop.agrees()
    ours = rows_of(shop.holdfast.query("select tenant, sum(n), sum(total) from sales_day group by 1"))
    theirs = shop.true_rows("select tenant, count(*), sum(amount) from {} group by 1")
    require(ours == theirs, f"{ours} for {theirs}")


@case(TENANTS)
def a_new_tenant_is_followed_without_a_reading_also_before_it_has_an_identity(shop: Shop) -> None:
    use_tenants(shop)
    shop.start()
    with shop.without_reread():
        shop.run(empty_tenant(3))
        shop.reports("t3.orders")
        shop.agrees()
        shop.until_confirmed()
        with shop.killed():
            shop.trade()
        shop.agrees()
        shop.run(full("t3.orders"), "insert into t3.orders values (1, 3, 'new', 7)", "update t3.orders set amount = 8")
    has_each_tenants_rows(shop)


@case(TENANTS)
def a_tenant_that_comes_with_rows_is_read(shop: Shop) -> None:
    use_tenants(shop)
    shop.start()
    shop.run(tenant(3))
    has_each_tenants_rows(shop)


@case(TENANTS)
def the_rows_of_a_renamed_schema_move_to_its_new_name(shop: Shop) -> None:
    use_tenants(shop)
    shop.start()
    shop.run("alter schema t1 rename to t5; update t5.orders set amount = 9 where id = 1")
    has_each_tenants_rows(shop)
    shop.run(
        "alter schema t5 rename to t6; update t6.orders set amount = 10 where id = 2; alter schema t6 rename to t5"
    )
    has_each_tenants_rows(shop)


@case(TENANTS + "update t1.orders set at = '2020-01-31'")
def a_renamed_schema_puts_archived_rows_in_doubt_and_none_counts_twice(shop: Shop) -> None:
    use_tenants(shop)
    shop.table_keys, shop.owner = "archived_after_days = 20", "shop"
    shop.configure()
    refusal = shop.holdfast.run("config", "check", "--config", shop.holdfast.config).stderr
    require("must be the table's `partition_by`" in refusal, f"another owner is not refused: {refusal}")
    shop.owner = "tenant"
    shop.start()
    shop.run("alter schema t1 rename to t5")
    total = "select sum(n) from sales_day"
    shop.holdfast.until("the doubt", lambda: "old-row-ambiguous" in str(shop.holdfast.query(total)["quality"]))
    shop.holdfast.command("source", "shop", "reread")
    has_each_tenants_rows(shop)
    shop.run("alter schema t5 rename to gone")
    shop.holdfast.until("another doubt", lambda: "old-row-ambiguous" in str(shop.holdfast.query(total)["quality"]))
    shop.holdfast.end()


@case(
    f"""{ALL_TABLES} {tenant(2)} create schema t1; create schema parts;
    create table t1.orders ({COLUMNS}, primary key (id)) partition by hash (id);
    create table parts.first partition of t1.orders for values with (modulus 1, remainder 0); {full("parts.first")}"""
)
def a_partition_in_another_schema_belongs_to_its_tables_tenant(shop: Shop) -> None:
    use_tenants(shop)
    shop.run("insert into t1.orders values (1, 1, 'paid', 1)")
    shop.start()
    shop.run("insert into t1.orders values (2, 1, 'paid', 2); update t1.orders set amount = amount + 1")
    has_each_tenants_rows(shop)


@case(ALL_TABLES + "".join(tenant(number, 400 if number in (1, 3) else 3) for number in range(1, 31)))
def tenants_are_read_in_chunks_while_they_change(shop: Shop) -> None:
    """More tenants have the first ids than the first chunk has rows."""
    use_tenants(shop)
    shop.capture["batch_rows"] = 16
    barrier = shop.barrier()
    with barrier.holding(after=CHUNK):
        shop.launch()
        for number in range(1, 6):
            shop.holdfast.until(f"chunk {number}", barrier.reached.is_set)
            shop.run("update t1.orders set amount = amount + 1")
            shop.run(f"update t3.orders set id = {number * 1000} + id where id % 7 = {number}")
            shop.run(f"delete from t{number + 10}.orders where id = 2")
            barrier.hold(at=b"rollback", after=rb"from only")
    has_each_tenants_rows(shop)
    with ThreadPoolExecutor() as pool:
        verification = pool.submit(lambda: shop.holdfast.run("verify").returncode)
        while not verification.done():
            shop.run("update t1.orders set amount = amount + 1 where id % 50 = 0; select pg_sleep(0.02)")
        require(verification.result() == 0, "the verification has not agreed")


class TenantHistory:
    """Random events in the lives of tenants. `shop` is a tenant's first number, whatever its schema is called."""

    def __init__(self, shop: Shop, seed: int) -> None:
        self.shop, self.dice = shop, Random(seed)
        self.is_by_name = self.dice.random() < 0.6
        self.has_full_identity = seed % 2 == 0
        # Trade goes on in the second tenant, which stays as it is.
        self.shops = {"t1": 1}
        self.last_number = self.last_id = 1000

    def published(self, number: int) -> str:
        return f"alter publication holdfast add table t{number}.orders;" * self.is_by_name

    def new_tenant(self) -> list[str]:
        self.last_number += 1
        number = self.last_number
        self.shops[f"t{number}"] = number
        empty, identity = empty_tenant(number), full(f"t{number}.orders") * self.has_full_identity
        return self.dice.choice(
            [
                [empty + identity + self.published(number)],
                [empty + self.published(number), identity],
                [empty, identity + self.published(number)],
                [tenant(number, 40, has_full_identity=self.has_full_identity) + self.published(number)],
            ]
        )

    def change(self) -> str:
        schema, number = self.dice.choice(list(self.shops.items()))
        self.last_id += 1
        return self.dice.choice(
            [
                f"insert into {schema}.orders (id, shop, status, amount) values ({self.last_id}, {number}, 'new', 5);",
                f"insert into {schema}.orders (id, shop, status, amount) values ({self.last_id}, {number}, 'paid', 6);",
                f"update {schema}.orders set amount = amount + 1 where id % 2 = {self.last_id % 2};",
                f"delete from {schema}.orders where id % 5 = {self.last_id % 5};",
            ]
        )

    def maintenance(self) -> list[str]:
        table = f"{self.dice.choice(list(self.shops))}.orders"
        self.last_id += 1
        rewrites = [
            f"vacuum full {table}",
            f"{self.change()} cluster {table} using orders_pkey; {self.change()}",
            f"alter table {table} add token{self.last_id} uuid default gen_random_uuid(); {self.change()}",
            f"alter table {table} alter note type text using 'new'",
            f"alter table {table} alter amount type numeric(12,2) using amount + 100",
            f"truncate {table}; {self.change()}",
        ]
        unlogged = f"alter table {table} set unlogged; update {table} set amount = 1; alter table {table} set logged"
        return self.dice.sample(rewrites + [unlogged] * (not self.is_by_name), self.dice.choice([1, 1, 2]))

    def new_name(self) -> list[str]:
        self.last_number += 1
        old, new = self.dice.choice(list(self.shops)), f"t{self.last_number}"
        self.shops[new] = self.shops.pop(old)
        return [f"alter schema {old} rename to {new}"]

    def end_of_tenant(self) -> list[str]:
        if len(self.shops) == 1:
            return []
        schema = self.dice.choice(list(self.shops))
        del self.shops[schema]
        return [f"drop schema {schema} cascade"]

    def happen(self) -> None:
        events = [self.new_tenant, self.maintenance, self.new_name, self.end_of_tenant]
        self.shop.run(self.change())
        for statement in self.dice.choices(events, [3, 4, 1, 1])[0]():
            self.shop.run(statement)
            if self.dice.random() < 0.5:
                self.shop.trade()

    def run(self, events: int) -> None:
        shop = self.shop
        use_tenants(shop)
        shop.capture["batch_rows"] = self.dice.choice([16, 1000])
        shop.run(f"create publication holdfast for {'table t1.orders, t2.orders' if self.is_by_name else 'all tables'}")
        if not self.has_full_identity:
            shop.run("alter table t1.orders replica identity default; alter table t2.orders replica identity default")
        shop.start()
        for _ in range(events):
            if self.dice.random() < 0.25:
                with shop.killed():
                    self.happen()
            else:
                self.happen()
            if self.dice.random() < 0.6:
                has_each_tenants_rows(shop)
            shop.run(self.change())
        has_each_tenants_rows(shop)


def random_history(seed: int) -> None:
    @case(ALL_ORDERS + tenant(1, 60) + tenant(2), f"random history {seed}")
    def steps(shop: Shop) -> None:
        TenantHistory(shop, seed).run(8)


for history in range(int(os.environ.get("HOLDFAST_HISTORIES", "2"))):
    random_history(history)
