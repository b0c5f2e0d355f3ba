"""One life of a source on a random PostgreSQL: its set-up by `doctor`'s advice, and an operator's events."""

import contextlib
import random
import re
import time
from collections import Counter

from tests.checks.harness import FailureError, Server, wait
from tests.checks.sources.database import Address
from tests.checks.sources.history import TUNING, Event, History
from tests.checks.sources.postgres import Postgres
from tests.checks.sources.postgres_settings import Settings
from tests.checks.sources.shop import ENCODINGS, Shop

SLOT = "holdfast_shop"
CONFIG = """verify_every = "0s"
save = "{save}ms"
[[source]]
name = "shop"
kind = "postgres"
url = "postgres://holdfast@127.0.0.1:{port}/shop"
password = {{ file = "password" }}
tables = ["shop.orders", "shop.items"]
"""
PUBLISHED = ["table shop.orders, shop.items", "tables in schema shop", "all tables"]
WITH_FULL_IDENTITY = [["orders", "items"], ["orders", "items"], ["items"], []]
ADVICE = re.compile("`((?:set|alter (?:table|publication|role)|create publication|grant) [^`]*)`")
END_SESSIONS = "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'holdfast'"
MAKE_SLOT = f"select pg_create_logical_replication_slot('{SLOT}', 'pgoutput')"


class PostgresHistory(History[Postgres]):
    def __init__(self, kind: str, source: Address, holdfast: Server, seed: int, counts: Counter[str]) -> None:
        super().__init__(Postgres(kind), Shop(random.Random(seed), ENCODINGS), holdfast, seed, counts)
        self.source, self.settings, self.servers = source, Settings(), contextlib.ExitStack()
        self.servers.enter_context(self.primary)

    def __str__(self) -> str:
        return f"{self.events}, {self.shop.charset}, {self.settings.changed}"

    def run(self, events: int, variables: int, first: str | None) -> None:
        with self.servers:
            self.set_up(variables)
            self.follow_doctor()
            self.holdfast.start()
            self.live(events, first)
            self.verify()

    def choices(self) -> list[Event]:
        return [
            *[self.crash, self.restore, self.fail_over, self.fail_over_with_loss] * 2,
            *[self.shut_down, self.freeze, self.end_sessions, self.change_password, self.replace_database],
            *[self.drop_slot, self.replace_slot, self.advance_slot, self.outgrow_slot, self.replace_publication],
            *[self.commit_late, self.wait_for_standby, self.crash_while_reading],
        ]

    def set_up(self, count: int) -> None:
        database, dice = self.primary, self.dice
        if self.shop.charset != "UTF8":
            self.remake_database(f"template template0 encoding '{self.shop.charset}'")
        self.shop.create(database)
        for statement in [
            f"create publication holdfast for {dice.choice([*PUBLISHED, 'table shop.orders'])}",
            "grant usage on schema shop to holdfast",
            f"grant {dice.choice(['select on shop.orders, shop.items', 'pg_read_all_data'])} to holdfast",
            *(f"alter table shop.{table} replica identity full" for table in dice.choice(WITH_FULL_IDENTITY)),
        ]:
            # `doctor` has to advise the others.
            if dice.random() < 0.85:
                database.sql(statement)
        self.set_password()
        self.settings.choose(dice, database, count)
        database.session_settings["synchronous_commit"] = commit = dice.choice(["local", "local", "off"])
        self.events.append(f"(synchronous_commit = {commit})")
        database.shut_down()
        database.start()
        source = CONFIG.format(port=self.source.port, save=dice.choice([50, 200, 5000]))
        self.holdfast.config.write_text(TUNING + source + self.shop.definitions)
        self.connect()

    def follow_doctor(self) -> None:
        """Each refusal has to name a setting, or give SQL that helps."""
        for _ in range(8):
            is_content, said = self.doctor()
            if is_content:
                return
            for statement in dict.fromkeys(ADVICE.findall(said)):
                with self.primary.session() as session:
                    self.counts["statements that doctor advises"] += session.accepts(statement)
            words = re.findall(r"\w+", ADVICE.sub("", said))
            if named := [name for name in self.settings.changed if name in words]:
                self.counts.update(f"doctor names {name}" for name in named)
                self.settings.take_back(named, self.primary)
                self.primary.shut_down()
                self.primary.start()
        raise FailureError(f"doctor names no way out: {said}")

    def connect(self) -> None:
        self.source.lead_to(self.primary)

    def disconnect(self) -> None:
        self.source.lead_to(None)

    def perhaps(self, what: str) -> bool:
        if is_so := self.dice.random() < 0.5:
            self.events.append(f"({what})")
        return is_so

    def durably(self, statement: str) -> None:
        """A crash must not undo an operator's work."""
        self.primary.sql(f"set local synchronous_commit = local; {statement}")

    def set_password(self) -> None:
        password = f"sécret {self.dice.randrange(10**9)}" if self.shop.charset == "UTF8" else str(self.dice.random())
        self.durably(f"alter role holdfast password '{password}'")
        (self.holdfast.folder / "password").write_text(password)

    def remake_database(self, options: str) -> None:
        self.primary.root.close()
        with self.primary.session("postgres", synchronous_commit="local") as session:
            session.sql(f"create database other {options}", "drop database shop", "alter database other rename to shop")
        self.primary.root = self.primary.session()

    def write_log(self, segments: int) -> None:
        self.primary.sql(*["select pg_logical_emit_message(true, 'test', ''), pg_switch_wal()"] * segments)

    def end_sessions(self) -> None:
        self.primary.sql(END_SESSIONS)

    def fall_behind(self) -> None:
        """Within an outage. Afterwards the slot is free, and has changes that holdfast lacks."""
        wait("holdfast's sessions to end", lambda: str(self.primary.sql(END_SESSIONS) or "") or None, 60)
        self.load(0.2)

    def crash(self) -> None:
        """It sets the slot back, and loses asynchronous commits."""
        self.primary.kill()
        with self.outage():
            self.primary.start()

    def crash_while_reading(self) -> None:
        self.primary.sql("alter table shop.orders alter amount type decimal(12,2) using amount + 0")
        self.load(self.dice.random() * 0.3)
        self.crash()

    def shut_down(self) -> None:
        self.primary.shut_down(self.holdfast.patience)
        with self.outage():
            self.primary.start()

    def freeze(self) -> None:
        with self.primary.frozen():
            time.sleep(1.5)

    def restore(self) -> None:
        """The server keeps its identity and its slot, and uses positions again."""
        self.primary.back_up()
        self.load(0.5)
        with self.outage():
            self.primary.restart(from_backup=True)
            if self.perhaps("the log passes its old end"):
                self.write_log(1)

    def replace_database(self) -> None:
        """By a copy, whose tables have the same oids."""
        with self.outage():
            self.fall_behind()
            self.remake_database("template shop strategy file_copy")

    def drop_slot(self, *then: str) -> None:
        with self.outage():
            self.fall_behind()
            self.primary.sql(f"select pg_drop_replication_slot('{SLOT}')", *then)

    def replace_slot(self) -> None:
        self.drop_slot(MAKE_SLOT)

    def advance_slot(self) -> None:
        with self.outage():
            self.fall_behind()
            self.primary.sql(f"select pg_replication_slot_advance('{SLOT}', pg_current_wal_lsn())")

    def outgrow_slot(self) -> None:
        with self.outage():
            self.fall_behind()
            self.primary.configure(max_slot_wal_keep_size="1MB", wal_keep_size="0")
            is_lost = f"wal_status = 'lost' from pg_replication_slots where slot_name = '{SLOT}'"
            # One checkpoint may keep the log for other reasons, such as `summarize_wal`.
            for _ in range(30):
                self.write_log(4)
                if self.primary.sql("checkpoint", f"select pg_sleep(0.3), {is_lost}")[0][1] == "t":
                    break
            self.primary.until(is_lost)
            self.primary.configure(max_slot_wal_keep_size=None)

    def replace_publication(self) -> None:
        with self.outage() if self.perhaps("unseen") else contextlib.nullcontext():
            self.primary.sql("drop publication holdfast")
            self.load(0.2)
            self.durably(f"create publication holdfast for {self.dice.choice(PUBLISHED)}")

    def commit_late(self) -> None:
        """A transaction is prepared before others, and before another event, and ends after them."""
        self.primary.sql("begin", self.shop.lone_order(), "prepare transaction 'late'")
        self.load(0.3)
        meanwhile: list[Event] = [self.crash, self.drop_slot, self.end_sessions]
        self.happen(self.dice.choice(meanwhile))
        self.load(0.5)
        self.primary.sql(f"{self.dice.choice(['commit', 'commit', 'rollback'])} prepared 'late'")
        self.shop.note_state(self.primary)

    def wait_for_standby(self) -> None:
        """Meanwhile a migration is in the log, and no other session sees it."""
        self.primary.configure(synchronous_standby_names="absent")
        with self.primary.session(synchronous_commit="on") as session:
            session.submit(
                f"alter table shop.orders alter amount type decimal(12,2) using amount + 1; {self.shop.lone_order()}"
            )
            time.sleep(0.6)
            self.primary.configure(synchronous_standby_names=None)
            session.result()
        self.shop.note_state(self.primary)

    def fail_over(self, *, is_whole: bool = True) -> None:
        old = self.primary
        standby = self.servers.enter_context(Postgres(old.kind, old, hot_standby_feedback="on"))
        if self.perhaps("the standby has a slot"):
            standby.copy_slot(old, SLOT)
        self.load(0.3)
        standby.catch_up(old)
        if not is_whole:
            standby.stop_following()
            self.load(self.dice.choice([0.1, 1.2]))
        if self.perhaps("the address moves first"):
            self.source.lead_to(standby)
            self.load(0.3)
            old.kill()
            standby.promote()
            self.primary = standby
            self.shop.note_state(standby)
            return
        old.kill()
        with self.outage():
            standby.promote()
            self.primary = standby
            if self.perhaps("the log passes its old end"):
                self.write_log(1)

    def fail_over_with_loss(self) -> None:
        self.fail_over(is_whole=False)
