"""Under the default replica identity the log has no old rows, so holdfast keeps them."""

import contextlib
import shutil
import time

from tests.checks.postgres.captured_shop import (
    COLUMNS,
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
from tests.checks.postgres.witness import as_of
from tests.checks.sources.shop import rows_of

DEFAULT = TABLE + PUBLISH
MARKED = DEFAULT + "update orders set status = 'only of the first shop' where shop = 1"
LARGE_TEXT = "(select string_agg(md5(n::text), '') from generate_series(1, 400) n)"
WITH_LARGE_TEXTS = f"""{DEFAULT}
    insert into orders select n, 1 + n % 3, {LARGE_TEXT}, n from generate_series(1000, 1200) n"""
ITEMS = """create table items (id int primary key, order_id int, shop int, price int);
    insert into items values (1, 1, 1, 5), (2, 1, 1, 6), (3, 3, 2, 7); alter publication holdfast add table items;"""
ITEMS_TABLE = """[[table]]
name = "items"
key = ["id"]
partition_by = "shop"
parent = {{ table = "orders", column = "order_id" }}
[table.columns]
id = "int"
order_id = "int"
price = "int"
shop = {shop}
status = {{ type = "text", inherited = true }}"""


def change_everything(shop: Shop) -> None:
    shop.run(
        "update orders set shop = 2, amount = amount + 1 where id = 1",
        "update orders set id = id + 10 where id = 2; update orders set status = 'sent' where id = 12",
        "delete from orders where id = 3; insert into orders values (3, 1, 'new', 3)",
        "update orders set id = 2 where id = 12",
    )
    shop.agrees()


def indexes(shop: Shop) -> list[bytes]:
    while True:
        # A merge may remove a file meanwhile.
        with contextlib.suppress(FileNotFoundError):
            return [file.read_bytes() for file in shop.holdfast.folder.glob("**/join-index/*") if file.is_file()]


@case(DEFAULT)
def changes_count_without_a_reading_also_after_a_kill(shop: Shop) -> None:
    is_well, said = shop.doctor()
    require(is_well and "keeps them on its disk" in said and "identity full" in said, f"doctor says: {said}")
    shop.start()
    with shop.without_reread():
        change_everything(shop)
        with shop.killed():
            shop.run("update orders set amount = amount + 1")
        change_everything(shop)
        shop.run("vacuum full orders", "alter table orders add other int default 1")
    require(not shop.incidents(), shop.incidents())
    shop.holdfast.command("verify")


@case(DEFAULT + f"update orders set status = {LARGE_TEXT} || id where id < 3")
def a_large_value_that_an_update_leaves_out_stays(shop: Shop) -> None:
    shop.start()
    with shop.without_reread():
        change_everything(shop)


@case(WITH_LARGE_TEXTS)
def large_rows_that_keep_getting_new_keys_do_not_keep_the_reading_from_ending(shop: Shop) -> None:
    shop.capture["batch_rows"], shop.witness.splits_transactions = 16, True
    shop.launch()

    def is_read() -> bool:
        shop.run("update orders set id = id + 1 where id = (select max(id) from orders)")
        return bool(shop.holdfast.query("select count(*) from orders")["quality"]["exact"])

    shop.holdfast.until("the reading", is_read)


@case(WITH_LARGE_TEXTS)
def the_index_is_filled_in_chunks_while_rows_change_and_move(shop: Shop) -> None:
    shop.capture["batch_rows"], shop.witness.splits_transactions = 16, True
    barrier = shop.barrier()
    with barrier.holding(after=rb"set local enable_sort"):
        shop.launch()
        for number in range(1, 4):
            shop.holdfast.until(f"chunk {number}", barrier.reached.is_set)
            shop.run(
                "update orders set amount = amount + 1",
                f"update orders set id = id - 500, status = 'moved' where id > 1000 and id % 9 = {number}",
                f"delete from orders where id % 31 = {number}",
            )
            barrier.hold(at=b"rollback", after=rb"from only")
    shop.agrees()
    require(shop.readings() == 0, "the table was read again")
    with shop.without_reread():
        shop.run("update orders set amount = amount + 1")


@case(f"create table orders ({COLUMNS}, code numeric primary key default random()); {ROWS} {PUBLISH}")
def rows_without_a_usable_key_are_kept_from_one_snapshot(shop: Shop) -> None:
    shop.columns["code"] = "text"
    shop.start()
    with shop.without_reread():
        shop.run("update orders set code = 7, amount = 5 where id = 1", "delete from orders where id = 2")


@case(PARTITIONS + PUBLISH)
def new_partitions_need_no_identity_and_rows_move_between_them(shop: Shop) -> None:
    shop.start()
    with shop.without_reread():
        shop.run(partition(3))
        shop.agrees()
        shop.run("update orders set shop = 3 where id = 2", full("orders_1"))
        change_everything(shop)
    require(not shop.incidents(), shop.incidents())


@case(PLAIN)
def a_table_that_loses_its_full_identity_is_read_once_and_drops_its_index_with_a_later_reading(shop: Shop) -> None:
    shop.start()
    shop.run("alter table orders replica identity default")
    shop.reports("its first update or delete has the table read again")
    change_everything(shop)
    with shop.without_reread():
        shop.run(full("orders"))
        change_everything(shop)
    require(indexes(shop), "it has no index")
    shop.holdfast.command("source", "shop", "reread")
    shop.holdfast.until("the index to go", lambda: not indexes(shop))


@case(DEFAULT + "update orders set note = id; alter table orders alter note set default gen_random_uuid()")
def a_change_under_another_primary_key_is_noticed(shop: Shop) -> None:
    shop.start()
    key = "alter table orders drop constraint orders_pkey, add constraint orders_pkey primary key ({});"
    shop.run(key.format("note") + "update orders set id = 4 - id, amount = amount + id;" + key.format("id"))


@case(DEFAULT)
def rows_that_share_a_key_for_a_while_are_not_mixed_up(shop: Shop) -> None:
    shop.start()
    shop.run(
        f"""{full("orders")} alter table orders drop constraint orders_pkey;
        update orders set amount = 1 where id = 1; insert into orders values (1, 2, 'new', 99);
        delete from orders where amount = 1;
        alter table orders add primary key (id), replica identity default"""
    )


@case(DEFAULT)
def a_lost_index_has_the_table_read_again(shop: Shop) -> None:
    shop.start()
    shop.trade()
    shop.until_confirmed()
    with shop.killed():
        for folder in list(shop.holdfast.folder.glob("**/join-index")):
            shutil.rmtree(folder)
    change_everything(shop)


def has_first_shop(shop: Shop) -> bool:
    return any(b"first shop" in file for file in indexes(shop))


def delete_first_shop(shop: Shop) -> None:
    """The witness knows of no deleted merchants."""
    shop.is_over.set()
    shop.holdfast.command("delete-key", "1", "--yes")
    shop.holdfast.until("the erasure", lambda: not has_first_shop(shop))


def ends_with_total(shop: Shop, total: str) -> None:
    now = time.time()

    def is_so() -> bool:
        answer = shop.holdfast.query("select sum(total) from sales_day")
        return bool(answer["quality"]["exact"]) and as_of(answer) > now and rows_of(answer) == [[total]]

    shop.holdfast.until(f"an exact total of {total}", is_so)
    shop.holdfast.end()


@case(MARKED)
def a_deleted_merchants_rows_leave_the_index_and_do_not_come_back(shop: Shop) -> None:
    shop.start()
    shop.holdfast.until("an index that shows its rows", lambda: has_first_shop(shop))
    delete_first_shop(shop)
    shop.db.sql("update orders set amount = amount + 1", "delete from orders where id = 2")
    ends_with_total(shop, "31.30")
    require(not has_first_shop(shop) and shop.readings() == 0, "the rows are back, or were read again")


@case(MARKED)
def a_deleted_merchants_row_does_not_take_back_another_with_its_key(shop: Shop) -> None:
    shop.start()
    delete_first_shop(shop)
    shop.db.sql(
        f"""{full("orders")} alter table orders drop constraint orders_pkey; insert into orders values (3, 1, 'new', 9);
        delete from orders where amount = 9; alter table orders add primary key (id), replica identity default"""
    )
    ends_with_total(shop, "30.30")


@case(MARKED)
def an_unreadable_row_that_moves_to_a_deleted_merchant_leaves_no_doubt(shop: Shop) -> None:
    shop.start()
    delete_first_shop(shop)
    shop.db.sql("insert into orders values (4, 2, 'new', 'NaN')", "update orders set shop = 1 where id = 4")
    ends_with_total(shop, "30.30")


def use_items(shop: Shop, owner: str) -> None:
    del shop.source["into"]
    shop.source["tables"] += ["public.items"]
    shop.other_tables = ITEMS_TABLE.format(shop=owner)


@case(DEFAULT + ITEMS)
def both_sides_of_a_join_can_be_kept(shop: Shop) -> None:
    use_items(shop, '"int"')
    shop.start()
    with shop.without_reread():
        shop.run(
            "update orders set status = 'sent' where id = 1; update items set price = price + 1",
            "delete from items where id = 2; update items set order_id = 2, shop = 1 where id = 3",
        )
    theirs = shop.db.sql("select i.id, price, status from items i join orders o on o.id = order_id order by 1")
    ours = shop.holdfast.query("select id, price, status from items")
    require(ours["quality"]["exact"] and rows_of(ours) == theirs, f"{ours} for {theirs}")


def needs_full(name: str, schema: str, reason: str, table_keys: str = "", owner: str = "") -> None:
    @case(schema, f"a full identity is needed {name}")
    def steps(shop: Shop) -> None:
        shop.table_keys = table_keys
        if owner:
            use_items(shop, owner)
        shop.is_refused(reason)
        shop.is_repaired_by_advice()
        shop.start()


needs_full("to archive", DEFAULT, "archived_after_days", table_keys="archived_after_days = 20")
needs_full("to inherit the owner", DEFAULT + ITEMS, "inherits its owner", owner='{ type = "int", inherited = true }')
needs_full(
    "if the key is not captured",
    f"create table orders ({COLUMNS}, number serial primary key); {ROWS} {PUBLISH}",
    "lacks a column of its primary key",
)
needs_full(
    "if the key is deferrable", f"create table orders ({COLUMNS}, primary key (id) deferrable); {ROWS}", "deferrable"
)


@case(f"create table orders ({COLUMNS}, code numeric(20) primary key default random() * 1e19); {ROWS} {PUBLISH}")
def a_full_identity_is_needed_if_the_key_is_rounded(shop: Shop) -> None:
    shop.columns["code"] = "double"
    shop.is_refused("rounds one")


@case(TABLE + "create publication other for table orders (id)")
def doctor_advises_no_full_identity_that_would_make_updates_fail(shop: Shop) -> None:
    shop.is_repaired_by_advice()
    require("identity full" not in shop.doctor()[1], "it advises a full identity")
    shop.start()
