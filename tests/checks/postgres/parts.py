"""A tenant or a partition by time is read, dropped or parked by itself."""

import contextlib
import os
import re
import time
from collections.abc import Iterator
from random import Random

from tests.checks.postgres.captured_shop import COLUMNS, PUBLISH, Shop, case, full, require
from tests.checks.postgres.tenants import (
    ALL_ORDERS,
    CHUNK,
    TENANTS,
    empty_tenant,
    has_each_tenants_rows,
    tenant,
    use_tenants,
)
from tests.checks.postgres.witness import as_of
from tests.checks.sources.shop import rows_of

BY_NAME = ALL_ORDERS + tenant(1) + tenant(2) + "create publication holdfast for table t1.orders, t2.orders;"


def month(number: int) -> str:
    return f"'{2020 + number // 12}-{number % 12 + 1}-01'"


def attach(number: int) -> str:
    return f"alter table orders attach partition m{number} for values from ({month(number)}) to ({month(number + 1)});"


def sales(table: str, number: int, first_id: int) -> str:
    """From the month's first moment to its last day."""
    at = f"{month(number)}::timestamp + n * interval '3 days' + n % 2 * interval '23 hours 59 minutes'"
    return f"insert into {table} select {first_id} + n, 1 + n % 3, 'paid', n, {at} from generate_series(0, 9) n;"


def new_month(number: int) -> str:
    table = f"create table m{number} (like orders); {full(f'm{number}')}"
    return table + sales(f"m{number}", number, 1000 + number * 10)


def by_month(time_type: str = "timestamptz") -> str:
    table = f"create table orders ({COLUMNS.replace('timestamptz', time_type)}, primary key (id, at))"
    now = "create table recent partition of orders for values from ('2025-01-01') to (maxvalue);"
    months = "".join(new_month(number) + attach(number) for number in range(6))
    return f"{table} partition by range (at); {now} {full('recent')} {months} {PUBLISH}"


@contextlib.contextmanager
def only_parts(shop: Shop, read: str = "") -> Iterator[None]:
    """`read`: what each query for a chunk's rows has to match."""
    with shop.without_reread():
        earlier = len(shop.db.log())
        yield
        shop.agrees()
        chunks = re.findall(r'select "id".* order by .*', shop.db.log()[earlier:])
        require(all(re.search(read, it) for it in chunks), f"more was read: {chunks}")
        require(chunks or not read, "nothing was read")
    require("reads a part" in shop.holdfast.log(), "no part was read")


def is_current(shop: Shop, schema: str, *, is_exact: bool) -> None:
    now, truth = time.time(), shop.true_rows(f"select id, amount from {schema}.orders")

    def trouble() -> str | None:
        answer = shop.holdfast.query(f"select id, amount from orders where tenant = '{schema}'")
        is_done = as_of(answer) > now and answer["quality"]["exact"] == is_exact and rows_of(answer) == truth
        return None if is_done else str(answer)

    shop.holdfast.wait(f"the rows of {schema}", trouble)


@case(TENANTS + tenant(3) + tenant(4), log_statement="all")
def a_tenant_comes_is_rewritten_renamed_and_dropped_by_itself(shop: Shop) -> None:
    use_tenants(shop)
    shop.start()
    with only_parts(shop, '"t[1356]"'):
        for statement in [
            tenant(5),
            "alter table t3.orders alter amount type numeric(12,2) using amount + 100",
            "update t1.orders set amount = 7; alter schema t1 rename to t6; delete from t6.orders where id = 1",
            "update t4.orders set amount = 8; drop schema t4 cascade",
            "truncate t5.orders; insert into t5.orders values (1, 5, 'new', 1)",
        ]:
            shop.run(statement)
            has_each_tenants_rows(shop)


@case(TENANTS)
def tenants_with_enums_of_their_own_are_dropped_and_relabelled_by_themselves(shop: Shop) -> None:
    use_tenants(shop)
    shop.run("drop function all_orders", ALL_ORDERS.replace("status, amount from", "status::text, amount from"))
    shop.run(tenant(3))
    for own in "t1", "t2", "t3":
        shop.run(
            f"create type {own}.state as enum ('new', 'paid');"
            f"alter table {own}.orders alter status type {own}.state using status::{own}.state"
        )
    shop.start()
    with only_parts(shop):
        shop.run("drop schema t3 cascade")
    shop.run(tenant(4) + "alter type t1.state rename value 'paid' to 'settled'")
    has_each_tenants_rows(shop)


def parked(name: str, cause: str, report: str, repair: str) -> None:
    @case(BY_NAME, f"a tenant that {name} stops no other")
    def steps(shop: Shop) -> None:
        use_tenants(shop)
        shop.start()
        with only_parts(shop):
            shop.run(cause)
            shop.reports(f"goes on without some tenants.*{report}")
            for _ in range(2):
                shop.trade()
                shop.run("update t1.orders set amount = amount + 1")
                # It is in the other partition.
                is_current(shop, "t2", is_exact=True)
                answer = shop.holdfast.query("select count(*) from orders where tenant = 't1'")
                require(not answer["quality"]["exact"], f"a parked tenant is exact: {answer}")
                shop.until_confirmed()
                with shop.killed():
                    shop.trade()
            shop.reports(report)
            shop.run(repair)
            has_each_tenants_rows(shop)
        shop.holdfast.until("the incident's end", lambda: "tenants" not in shop.incidents())


parked(
    "is unpublished",
    "alter publication holdfast drop table t1.orders",
    "not in publication",
    "alter publication holdfast add table t1.orders",
)
parked(
    "lacks a column",
    "alter table t1.orders rename at to paid_at",
    "t1.orders",
    "alter table t1.orders rename paid_at to at",
)
parked("is dropped while it is parked", "alter table t1.orders drop at", "t1.orders", "drop schema t1 cascade")


@case(BY_NAME)
def a_new_tenant_is_parked_until_it_is_published(shop: Shop) -> None:
    use_tenants(shop)
    shop.start()
    with only_parts(shop):
        shop.run(empty_tenant(3) + full("t3.orders"))
        shop.reports("t3.orders is not in publication")
        shop.run("insert into t3.orders values (1, 3, 'new', 1)", "alter publication holdfast add table t3.orders")
    has_each_tenants_rows(shop)


@case(TENANTS + "update t1.orders set amount = 'NaN' where id = 1")
def a_tenants_unreadable_row_goes_with_it(shop: Shop) -> None:
    use_tenants(shop)
    shop.launch()
    shop.holdfast.until("the doubt", lambda: "invalid-values" in str(shop.holdfast.query("select * from orders")))
    shop.run("drop schema t1 cascade")
    has_each_tenants_rows(shop)


def by_time(time_type: str, zone: str, read: str) -> None:
    @case(by_month(time_type), f"partitions by {time_type} in {zone} come and go by themselves", log_statement="all")
    def steps(shop: Shop) -> None:
        shop.source["datetime_zone"], shop.columns["at"] = zone, time_type.removesuffix("tz")
        shop.start()
        with only_parts(shop, read):
            for statement in [
                "update m0 set amount = 5; drop table m0",
                "alter table orders detach partition m2; update m2 set amount = 6",
                attach(2),
                "truncate m3; insert into orders values (7, 1, 'new', 1, '2020-04-30')",
                "vacuum full m4",
                new_month(7) + attach(7),
            ]:
                shop.run(statement)
                shop.agrees()


by_time("timestamptz", "UTC", "'2020-")
by_time("timestamp", "Pacific/Auckland", "'2020-")
by_time("timestamp", "America/Los_Angeles", "'2020-")
by_time("date", "UTC", "'2020-")


@case(by_month() + "insert into recent select n, 1, 'paid', 1 from generate_series(5000, 5300) n")
def a_first_reading_goes_on_after_a_partition_is_dropped(shop: Shop) -> None:
    shop.capture["batch_rows"] = 16
    barrier = shop.barrier()
    with barrier.holding(after=CHUNK):
        shop.launch()
        for _ in range(4):
            shop.holdfast.until("a chunk", barrier.reached.is_set)
            barrier.hold(at=b"rollback", after=rb'select "id".* order by')
        shop.holdfast.until("a chunk", barrier.reached.is_set)
    shop.run("drop table m1")
    shop.agrees()
    require(shop.readings() == 0, "the reading began again")


class MonthHistory:
    """Random events in the lives of partitions."""

    def __init__(self, shop: Shop, seed: int) -> None:
        self.shop, self.dice = shop, Random(seed)
        self.attached, self.detached, self.last = list(range(6)), list[int](), 5

    def change(self) -> str:
        number = self.dice.choice(self.attached)
        some = f"where id % 10 = {self.dice.randrange(10)}"
        return self.dice.choice(
            [
                f"update orders set amount = amount + 1 {some};",
                f"update orders set at = {month(number)}::timestamp + interval '1 day' {some} and id >= 1000;",
                f"delete from m{number} {some};",
            ]
        )

    def event(self) -> str:
        number, kind = self.dice.choice(self.attached), self.dice.randrange(7)
        if kind < 2 and len(self.attached) > 1:
            self.attached.remove(number)
            self.detached += [number] * kind
            return f"alter table orders detach partition m{number};" if kind else f"drop table m{number};"
        if kind == 2 and self.detached:
            self.attached.append(number := self.detached.pop())
            return f"update m{number} set amount = 1; {attach(number)}"
        if kind <= 4:
            self.last += 1
            self.attached.append(self.last)
            return new_month(self.last) + f"truncate m{self.last};" * (kind == 4) + attach(self.last)
        return f"truncate m{number};" if kind == 5 else f"cluster m{number} using m{number}_pkey;"

    def happen(self) -> None:
        statements = [self.change(), self.event(), self.change()]
        if self.dice.random() < 0.5:
            statements += [self.event(), self.change()]
        self.shop.run(*(["".join(statements)] if self.dice.random() < 0.3 else statements))

    def run(self, events: int) -> None:
        self.shop.source["datetime_zone"] = self.dice.choice(["UTC", "Asia/Tokyo"])
        self.shop.capture |= self.dice.choice([{}, {"batch_rows": 16, "compare_rows": 16}])
        self.shop.witness.splits_transactions = "batch_rows" in self.shop.capture
        self.shop.start()
        for _ in range(events):
            if self.dice.random() < 0.25:
                with self.shop.killed():
                    self.happen()
            else:
                self.happen()
            if self.dice.random() < 0.6:
                self.shop.agrees()


def random_history(seed: int) -> None:
    @case(by_month(["timestamptz", "timestamp"][seed % 2]), f"random history {seed}")
    def steps(shop: Shop) -> None:
        MonthHistory(shop, seed).run(8)


for history in range(int(os.environ.get("HOLDFAST_HISTORIES", "2"))):
    random_history(history)
