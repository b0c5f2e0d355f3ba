"""A reader can fill the server's disk, hold up its commits and its shutdown, and take what belongs to others."""

import re
import signal
import time

from tests.checks.postgres.captured_shop import SLOT, STREAM, Shop, case, require

KEEPS_LITTLE = f"pg_current_wal_lsn() - restart_lsn < 1 << 20 {SLOT}"


def retained_megabytes(shop: Shop) -> float:
    found = re.search(r'holdfast_source_retained_log_bytes{.*source="shop".*} (\S+)', shop.get("/metrics"))
    return float(found[1] if found else "nan") / 2**20


def stop_publishing(shop: Shop) -> None:
    shop.holdfast.command("tier", "mq", "degraded")
    shop.reports("mq")
    shop.trade()


def publish_again(shop: Shop) -> None:
    shop.holdfast.command("tier", "mq", "auto")


def drop_source(shop: Shop) -> None:
    shop.source["dropped"] = True
    shop.configure()
    shop.holdfast.command("definitions", "apply", "--yes", "--config", shop.holdfast.config)


@case()
def an_idle_database_on_a_busy_server_keeps_no_log(shop: Shop) -> None:
    shop.start()
    shop.write_log(megabytes=4)
    shop.until(KEEPS_LITTLE, nudge="checkpoint")


@case(autovacuum="off")
def an_idle_server_gets_no_stream_of_transactions_from_holdfast(shop: Shop) -> None:
    shop.start()
    first = int(shop.db.one("select pg_current_xact_id()"))
    for _ in range(10):
        shop.agrees()
    used = int(shop.db.one("select pg_current_xact_id()")) - first - 1
    require(used < 5, f"holdfast has written {used} transactions")


@case(max_slot_wal_keep_size="16MB")
def the_kept_log_is_a_gauge_and_an_incident_before_it_is_lost(shop: Shop) -> None:
    shop.start()
    with shop.without_reread():
        stop_publishing(shop)
        shop.write_log(megabytes=10)
        shop.holdfast.until("the gauge to rise", lambda: 10 <= retained_megabytes(shop) < 16)
        shop.reports("max_slot_wal_keep_size")
        publish_again(shop)
        shop.until(KEEPS_LITTLE, nudge="checkpoint")
        shop.holdfast.until("the gauge to fall", lambda: retained_megabytes(shop) < 1)
        shop.holdfast.until("the incident to end", lambda: "max_slot_wal_keep_size" not in shop.incidents())


@case(max_slot_wal_keep_size="16MB")
def a_stopped_source_warns_of_the_log_that_it_keeps(shop: Shop) -> None:
    shop.start()
    shop.run("alter table orders replica identity using index orders_pkey; delete from orders")
    shop.reports("replica identity")
    shop.write_log(megabytes=10)
    shop.holdfast.until(
        "an incident, or the log's release",
        lambda: (
            "max_slot_wal_keep_size" in shop.incidents()
            or shop.db.sql("checkpoint", f"select {KEEPS_LITTLE}") != [["f"]]
        ),
    )
    shop.is_repaired_by_advice()


@case(max_slot_wal_keep_size="-1")
def no_slot_is_made_that_could_fill_the_disk(shop: Shop) -> None:
    shop.launch()
    shop.reports("max_slot_wal_keep_size")
    require(not shop.db.sql(f"select 1 {SLOT}"), "there is a slot")
    shop.is_repaired_by_advice()


@case(wal_sender_timeout="0")
def the_server_shuts_down(shop: Shop) -> None:
    shop.start()
    with shop.without_reread():
        shop.trade()
        shop.db.shut_down(shop.holdfast.patience)
        shop.db.start()


@case(wal_sender_timeout="0")
def the_server_shuts_down_while_nothing_can_be_confirmed(shop: Shop) -> None:
    shop.start()
    with shop.without_reread():
        stop_publishing(shop)
        shop.db.shut_down(shop.holdfast.patience)
        shop.db.start()
        publish_again(shop)


@case(wal_sender_timeout="0")
def the_server_shuts_down_while_holdfast_hangs(shop: Shop) -> None:
    shop.capture["silence"] = "3s"
    shop.start()
    shop.holdfast.processes["up"].send_signal(signal.SIGSTOP)
    shop.trade()
    shop.db.shut_down(shop.holdfast.patience)
    shop.db.start()
    shop.holdfast.processes["up"].send_signal(signal.SIGCONT)


@case(wal_sender_timeout="5s")
def a_reader_that_cannot_publish_is_not_dropped_for_silence(shop: Shop) -> None:
    shop.capture["silence"] = "5s"
    shop.start()
    with shop.without_reread():
        stop_publishing(shop)
        time.sleep(7)
        publish_again(shop)
    require("replication timeout" not in shop.db.log(), "the server has dropped the reader")


@case(synchronous_commit="local")
def a_server_whose_commits_would_wait_for_holdfast_is_refused(shop: Shop) -> None:
    for names in 'any 1 (standby, "*")', "first 2 (standby,*)", "*":
        shop.db.configure(synchronous_standby_names=names)
        shop.is_refused("synchronous_standby_names")
    shop.launch()
    shop.reports("synchronous_standby_names")
    require("START_REPLICATION" not in shop.db.log(), "holdfast has been a standby")
    shop.db.configure(synchronous_standby_names="standby")


@case(synchronous_commit="local")
def holdfast_leaves_when_it_becomes_a_synchronous_standby(shop: Shop) -> None:
    shop.start()
    for names in shop.db.one(f"select quote_ident(upper(application_name)) {STREAM}"), "*":
        shop.db.configure(synchronous_standby_names=names)
        shop.reports("synchronous_standby_names")
        shop.until("not exists (select from pg_stat_replication where sync_priority > 0)")
        shop.db.configure(synchronous_standby_names=None)
        shop.agrees()


@case()
def a_dropped_source_takes_its_slot_along(shop: Shop) -> None:
    shop.db.sql("select pg_create_logical_replication_slot('holdfast_shop_2', 'pgoutput')")
    shop.start()
    drop_source(shop)
    shop.until("array_agg(slot_name) = '{holdfast_shop_2}' from pg_replication_slots")
    shop.holdfast.end()


@case()
def a_renamed_source_leaves_no_slot_behind(shop: Shop) -> None:
    shop.start()
    shop.source["name"] = "store"
    shop.configure()
    shop.holdfast.command("definitions", "apply", "--yes", "--config", shop.holdfast.config)
    shop.until("array_agg(slot_name) = '{holdfast_store}' from pg_replication_slots")


@case()
def a_source_that_is_dropped_while_its_server_is_down_takes_its_slot_later(shop: Shop) -> None:
    shop.start()
    shop.db.shut_down()
    drop_source(shop)
    with shop.killed():
        shop.db.start()
    shop.until(f"count(*) = 0 {SLOT}")
    shop.holdfast.end()


@case()
def the_slot_of_another_database_is_left_alone(shop: Shop) -> None:
    with shop.db.session("postgres") as other:
        other.sql("select pg_create_logical_replication_slot('holdfast_shop', 'pgoutput')")
    shop.is_refused("holdfast_shop")
    shop.launch()
    shop.reports("holdfast_shop")
    with shop.killed():
        shop.source["slot"] = "own"
    shop.agrees()
    require(shop.db.sql(f"select database {SLOT}") == [["postgres"]], "the other slot is gone")
