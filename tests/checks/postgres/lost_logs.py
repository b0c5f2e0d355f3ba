"""The server skips or repeats changes without an error: after crashes, restores and failovers, and with new slots."""

import os
import signal

from tests.checks.postgres.barrier import Barrier
from tests.checks.postgres.captured_shop import ENUM, PLAIN, SLOT, Shop, case, require
from tests.checks.sources.postgres import Postgres

DROP_SLOT = "select pg_drop_replication_slot('holdfast_shop')"
STATUS_UPDATE = rb"^d\x00\x00\x00.r"


def slot_loses_changes(name: str, *statements: str) -> None:
    @case(name=name)
    def steps(shop: Shop) -> None:
        shop.start()
        shop.until_confirmed()
        with shop.killed():
            shop.until(f"not active {SLOT}")
            shop.trade()
            shop.run(*statements)
            shop.trade()


slot_loses_changes("the slot is gone", DROP_SLOT)
slot_loses_changes(
    "the slot is made again", DROP_SLOT, "select pg_create_logical_replication_slot('holdfast_shop', 'pgoutput')"
)
slot_loses_changes("the slot is advanced", "select pg_replication_slot_advance('holdfast_shop', pg_current_wal_lsn())")


@case()
def the_slot_is_advanced_just_before_the_stream_starts(shop: Shop) -> None:
    barrier = shop.barrier()
    shop.start()
    with barrier.holding(at=b"START_REPLICATION") as reached:
        barrier.lead_to(shop.db)
        shop.holdfast.until("the stream's start", reached.is_set)
        shop.until(f"not active {SLOT}")
        shop.trade()
        shop.run("select pg_replication_slot_advance('holdfast_shop', pg_current_wal_lsn())")


@case(max_slot_wal_keep_size="4MB")
def the_slot_is_invalidated(shop: Shop) -> None:
    shop.start()
    with shop.killed():
        shop.trade()
        shop.write_log(megabytes=8)
        shop.until(f"wal_status = 'lost' {SLOT}", nudge="checkpoint")


@case(wal_sender_timeout="0")
def a_dead_predecessor_holds_the_slot(shop: Shop) -> None:
    shop.capture["silence"] = "10m"
    barrier = shop.barrier()
    shop.start()
    with shop.without_reread():
        reached = shop.enter_context(barrier.holding(at=STATUS_UPDATE))
        shop.trade()
        shop.holdfast.until("the connection to hang", reached.is_set)
        with shop.killed():
            require(shop.db.one(f"select active {SLOT}") == "t", "the slot is free")


@case()
def a_crash_sets_the_slot_back(shop: Shop) -> None:
    shop.start()
    with shop.without_reread():
        shop.db.restart()


@case()
def rows_whose_lsns_go_backwards_or_repeat_count_once_in_a_replay(shop: Shop) -> None:
    shop.capture["save"] = "1h"
    shop.start()
    with shop.db.session() as slow:
        slow.sql("begin; insert into orders values (4, 1, 'slow', 4)")
        shop.trade()
        with shop.changing():
            slow.sql("commit")
    with shop.changing():
        rows = "".join(f"{number},1,1\n" for number in range(1000, 1100))
        shop.db.root.copy("copy orders (id, shop, amount) from stdin csv", rows.encode())
    shop.run("update orders set amount = 5 where id = 1; analyze orders; update orders set amount = 6 where id = 2")
    shop.agrees()
    with shop.killed():
        shop.trade()


@case(logical_decoding_work_mem="64kB")
def holdfast_is_killed_inside_a_transaction_that_is_larger_than_a_batch(shop: Shop) -> None:
    shop.capture |= {"batch_rows": 50, "batch_bytes": "4KiB"}
    barrier = shop.barrier()
    shop.start()
    with shop.without_reread(), barrier.holding(at=b"order 29", is_request=False):
        shop.run("insert into orders select n, n % 3 + 1, 'order ' || n, 1 from generate_series(1000, 3999) n")
        counted = "select sum(n) from sales_day where shop in (1, 2, 3)"
        shop.holdfast.until("a part to count", lambda: 100 < int(shop.holdfast.query(counted)["rows"][0][0]) < 3000)
        with shop.killed():
            shop.capture["batch_rows"] = 170


def flush_only_at_commits(shop: Shop) -> None:
    """The writer is stopped while it sleeps, so it holds no lock."""
    sleeper = "from pg_stat_activity where wait_event = 'WalWriterMain'"
    pid = int(shop.db.one("select pid from pg_stat_activity where backend_type = 'walwriter'"))

    def is_stopped_asleep() -> bool:
        os.kill(pid, signal.SIGSTOP)
        if not (is_asleep := bool(shop.db.sql(f"select 1 {sleeper}"))):
            os.kill(pid, signal.SIGCONT)
        return is_asleep

    shop.holdfast.until("the log's writer to sleep", is_stopped_asleep)


@case(synchronous_commit="off")
def asynchronous_commits_are_in_answers_of_their_time(shop: Shop) -> None:
    shop.start()
    flush_only_at_commits(shop)
    for _ in range(3):
        shop.trade()
        shop.agrees()


@case(autovacuum="off")
def answers_stay_fresh_beside_an_open_write(shop: Shop) -> None:
    shop.start()
    flush_only_at_commits(shop)
    with shop.db.session() as writer:
        writer.sql("begin; insert into orders values (4, 1, 'open', 4)")
        # A transaction ends, and flushes nothing.
        shop.run("select pg_current_xact_id()")
        shop.agrees()


@case()
def answers_stay_fresh_when_the_log_ends_at_the_start_of_a_file(shop: Shop) -> None:
    shop.start()
    shop.run("select pg_switch_wal()")


@case(synchronous_commit="local", synchronous_standby_names="absent")
def a_migration_is_in_the_stream_before_any_query_sees_it(shop: Shop) -> None:
    shop.run(ENUM)
    shop.start()
    with shop.db.session(synchronous_commit="on") as migration, shop.changing():
        migration.submit("alter type state rename value 'paid' to 'settled'; update orders set amount = 7 where id = 1")
        shop.until("count(*) = 1 from pg_stat_activity where wait_event = 'SyncRep'")
        shop.until("now() - query_start > '1.5 s' from pg_stat_activity where wait_event = 'SyncRep'")
        shop.db.configure(synchronous_standby_names="")
        migration.result()


def trade_beyond(shop: Shop, lsn: str) -> None:
    shop.trade()
    shop.until(f"pg_current_wal_lsn() > '{lsn}'", nudge="select pg_current_xact_id(), pg_switch_wal()")
    shop.trade()


def count_orders_to_lose(shop: Shop) -> str:
    """Gives the log's end."""
    shop.run("insert into orders select n, 1, 'to lose', 1 from generate_series(1000, 1300) n")
    shop.agrees()
    return shop.db.one("select pg_current_wal_lsn()")


def restore(shop: Shop, barrier: Barrier) -> str:
    shop.start()
    shop.db.back_up()
    end = count_orders_to_lose(shop)
    shop.until_confirmed()
    barrier.lead_to(None)
    with shop.changing():
        shop.db.restart(from_backup=True)
    return end


@case(autovacuum="off", full_page_writes="off")
def a_restored_disk_ends_below_the_checkpoint(shop: Shop) -> None:
    restore(shop, barrier := shop.barrier())
    barrier.lead_to(shop.db)


@case()
def a_restored_disk_has_reused_positions(shop: Shop) -> None:
    trade_beyond(shop, restore(shop, barrier := shop.barrier()))
    barrier.lead_to(shop.db)


@case()
def a_slot_that_is_made_again_on_a_restored_disk_hides_no_lost_commit(shop: Shop) -> None:
    """It begins between the last commit that was read and the checkpoint, where the true slot could be, too."""
    barrier = shop.barrier()
    shop.start()
    shop.db.back_up()
    shop.trade()
    shop.write_log(megabytes=2)
    shop.until_confirmed()
    barrier.lead_to(None)
    with shop.changing():
        shop.db.restart(from_backup=True)
    shop.write_log(megabytes=1)
    shop.run(DROP_SLOT, "select pg_create_logical_replication_slot('holdfast_shop', 'pgoutput')")
    shop.write_log(megabytes=3)
    barrier.lead_to(shop.db)


@case()
def a_restart_with_the_slot_beyond_the_last_commit_causes_no_doubt(shop: Shop) -> None:
    shop.start()
    with shop.without_reread():
        for _ in range(3):
            shop.run("checkpoint")
            shop.until_confirmed()
        shop.db.shut_down()
        shop.db.start()


@case()
def a_file_that_is_restored_under_an_unchanged_log_is_verified(shop: Shop) -> None:
    shop.capture["verify_every"] = "6h"
    shop.start()
    file = shop.db.data / shop.db.one("checkpoint; select pg_relation_filepath('orders')")
    older = file.read_bytes()
    shop.run("delete from orders where id = 1")
    shop.until_confirmed()
    with shop.changing():
        shop.db.shut_down()
        file.write_bytes(older)
        shop.db.start()
    shop.is_corrected()


@case()
def the_url_leads_to_another_server_with_such_a_slot(shop: Shop) -> None:
    shop.start()
    end = count_orders_to_lose(shop)
    with shop.killed():
        shop.db.kill()
        settings = (shop.db.data / "postgresql.conf").read_text()
        shop.db.initialise()
        (shop.db.data / "postgresql.conf").write_text(settings)
        shop.db.start()
        shop.run(PLAIN + "grant select on orders to holdfast")
        shop.run("select pg_create_logical_replication_slot('holdfast_shop', 'pgoutput')")
        trade_beyond(shop, end)


def add_standby(shop: Shop) -> Postgres:
    return shop.enter_context(Postgres(shop.db.kind, shop.db, hot_standby_feedback="on"))


def copy_slot(shop: Shop, standby: Postgres) -> None:
    def is_copied() -> bool:
        shop.db.sql("select pg_log_standby_snapshot(), pg_current_xact_id()")
        standby.catch_up(shop.db)
        # Each reload wakes the worker.
        standby.configure(sync_replication_slots="on")
        return standby.sql(f"select synced and not temporary {SLOT}") == [["t"]]

    shop.holdfast.until("the standby to have the slot", is_copied, 0.5)


def promote(shop: Shop, standby: Postgres) -> None:
    with shop.changing():
        shop.db.kill()
        standby.promote()
        shop.db = standby


def failover_loses_commits(name: str, *, has_slot: bool, save: str = "100ms") -> None:
    @case(name=name, since=17 if has_slot else 15)
    def steps(shop: Shop) -> None:
        barrier, standby = shop.barrier(), add_standby(shop)
        shop.start()
        if has_slot:
            copy_slot(shop, standby)
        with shop.killed():
            shop.capture["save"] = save
        shop.agrees()
        standby.catch_up(shop.db)
        standby.stop_following()
        end = count_orders_to_lose(shop)
        with shop.killed():
            promote(shop, standby)
            trade_beyond(shop, end)
            barrier.lead_to(standby)


failover_loses_commits("a failover loses commits and the slot", has_slot=False)
failover_loses_commits("a failover slot hides lost commits", has_slot=True)
failover_loses_commits("a failover slot hides lost commits beyond the checkpoint", has_slot=True, save="1h")


@case(since=17)
def a_failover_to_a_synchronized_standby_needs_no_reread(shop: Shop) -> None:
    barrier, standby = shop.barrier(), add_standby(shop)
    shop.start()
    require("synchronized_standby_slots" in shop.doctor()[1], "doctor does not advise it")
    shop.db.configure(synchronized_standby_slots=standby.one("show primary_slot_name"))
    copy_slot(shop, standby)
    shop.trade()
    shop.agrees()
    promote(shop, standby)
    shop.trade()
    barrier.lead_to(standby)
    shop.agrees()
    require("CREATE_REPLICATION_SLOT" not in standby.log(), "the table was read again")


@case()
def a_standby_is_refused_until_it_is_promoted(shop: Shop) -> None:
    barrier, standby = shop.barrier(), add_standby(shop)
    shop.start()
    standby.stop_following()
    barrier.lead_to(standby)
    shop.trade()
    shop.is_refused("standby")
    shop.reports("standby")
    promote(shop, standby)


@case()
def a_slot_that_is_made_after_a_failover_hides_no_lost_commit(shop: Shop) -> None:
    """It begins between the last commit that was read and the checkpoint, where the true slot could be, too."""
    barrier, standby = shop.barrier(), add_standby(shop)
    shop.start()
    standby.catch_up(shop.db)
    standby.stop_following()
    shop.trade()
    shop.write_log(megabytes=2)
    shop.until_confirmed()
    promote(shop, standby)
    shop.write_log(megabytes=1)
    shop.run("select pg_create_logical_replication_slot('holdfast_shop', 'pgoutput')")
    shop.write_log(megabytes=3)
    barrier.lead_to(standby)
