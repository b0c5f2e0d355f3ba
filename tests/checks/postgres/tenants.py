"""Each tenant has a schema with the same tables, and the same ids. The schema's name is the merchant."""

from concurrent.futures import ThreadPoolExecutor

from tests.checks.postgres.captured_shop import COLUMNS, Shop, case, full, require
from tests.checks.sources.shop import rows_of

ALL_TABLES = "create publication holdfast for all tables; grant pg_read_all_data to holdfast;"
CHUNK = rb"set local enable_sort"


def empty_tenant(number: int) -> str:
    return f"create schema t{number}; create table t{number}.orders ({COLUMNS}, primary key (id));"


def tenant(number: int, orders: int = 3) -> str:
    rows = f"insert into t{number}.orders select n, {number}, 'paid', n from generate_series(1, {orders}) n;"
    return empty_tenant(number) + full(f"t{number}.orders") + rows


TENANTS = ALL_TABLES + tenant(1) + tenant(2)


def use_tenants(shop: Shop, *numbers: int) -> None:
    shop.source["tables"], shop.table = ["t%.orders"], "t2.orders"
    shop.columns |= {"tenant.type": "text", "tenant.from": "@schema"}
    shop.owner = "tenant"
    expect_tenants(shop, *numbers)


def expect_tenants(shop: Shop, *numbers: int) -> None:
    tables = (f"select 't{number}' as tenant, * from t{number}.orders" for number in numbers)
    shop.truth = f"({' union all '.join(tables)}) as tenants"


def has_each_tenants_rows(shop: Shop) -> None:
    shop.agrees()
    ours = rows_of(shop.holdfast.query("select tenant, sum(n), sum(total) from sales_day group by 1"))
    theirs = shop.true_rows("select tenant, count(*), sum(amount) from {} group by 1")
    require(ours == theirs, f"{ours} for {theirs}")


@case(TENANTS)
def a_new_tenant_is_followed_without_a_reading_also_before_it_has_an_identity(shop: Shop) -> None:
    use_tenants(shop, 1, 2)
    shop.start()
    with shop.without_reread():
        shop.run(empty_tenant(3))
        expect_tenants(shop, 1, 2, 3)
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
    use_tenants(shop, 1, 2)
    shop.start()
    expect_tenants(shop, 1, 2, 3)
    shop.run(tenant(3))
    has_each_tenants_rows(shop)


@case(TENANTS)
def the_rows_of_a_renamed_schema_move_to_its_new_name(shop: Shop) -> None:
    use_tenants(shop, 1, 2)
    shop.start()
    expect_tenants(shop, 5, 2)
    shop.run("alter schema t1 rename to t5; update t5.orders set amount = 9 where id = 1")
    has_each_tenants_rows(shop)
    shop.run("alter schema t5 rename to t6; update t6.orders set amount = 10 where id = 2; alter schema t6 rename to t5")
    has_each_tenants_rows(shop)


@case(
    f"""{ALL_TABLES} {tenant(2)} create schema t1; create schema parts;
    create table t1.orders ({COLUMNS}, primary key (id)) partition by hash (id);
    create table parts.first partition of t1.orders for values with (modulus 1, remainder 0); {full("parts.first")}"""
)
def a_partition_in_another_schema_belongs_to_its_tables_tenant(shop: Shop) -> None:
    use_tenants(shop, 1, 2)
    shop.run("insert into t1.orders values (1, 1, 'paid', 1)")
    shop.start()
    shop.run("insert into t1.orders values (2, 1, 'paid', 2); update t1.orders set amount = amount + 1")
    has_each_tenants_rows(shop)


@case(ALL_TABLES + "".join(tenant(number, 400 if number in (1, 3) else 3) for number in range(1, 31)))
def tenants_are_read_in_chunks_while_they_change(shop: Shop) -> None:
    """More tenants have the first ids than the first chunk has rows."""
    use_tenants(shop, *range(1, 31))
    shop.capture["batch_rows"] = 16
    barrier = shop.barrier()
    with barrier.holding(after=CHUNK) as reached:
        shop.launch()
        for number in range(1, 6):
            shop.holdfast.until(f"chunk {number}", reached.is_set)
            shop.run(f"update t1.orders set amount = amount + 1; update t3.orders set id = 1000 - id where id % 7 = {number}")
            shop.run(f"delete from t{number + 10}.orders where id = 2")
            reached = barrier.hold(at=b"rollback", after=rb"from only")
    has_each_tenants_rows(shop)
    with ThreadPoolExecutor() as pool:
        verification = pool.submit(lambda: shop.holdfast.run("verify").returncode)
        while not verification.done():
            shop.run("update t1.orders set amount = amount + 1 where id % 50 = 0; select pg_sleep(0.02)")
        require(verification.result() == 0, "the verification has not agreed")
