"""One life of a source and of hot on random servers of MySQL or MariaDB: its set-up, and an operator's events."""

import random
import re
import time
from collections import Counter
from dataclasses import dataclass

from tests.checks.harness import FailureError, Server, wait
from tests.checks.sources.database import Address, Database
from tests.checks.sources.history import TUNING, Event, History
from tests.checks.sources.shop import TABLES, Shop
from tests.checks.sources.variables import Variables

READER, WRITER = "reader@'127.0.0.1'", "writer@'127.0.0.1'"
SPEED_LIMIT = "read_binlog_speed_limit"
CONFIG = """
[slave]
hot_interval = "200ms"
[tiers.hot]
kind = "mysql"
url = "mysql://writer@127.0.0.1:{hot}/hot"
password = {{ file = "password" }}
[[source]]
name = "shop"
kind = "mysql"
url = "mysql://reader@127.0.0.1:{source}"
password = {{ file = "password" }}
tables = ["shop.orders", "shop.items"]
"""


@dataclass
class Site:
    """What histories share."""

    databases: list[Database]
    variables: Variables
    source: Address
    hot: Address
    counts: Counter[str]


class MysqlHistory(History[Database]):
    def __init__(self, site: Site, holdfast: Server, seed: int) -> None:
        super().__init__(site.databases[0], Shop(random.Random(seed)), holdfast, seed, site.counts)
        self.site, self.replica = site, site.databases[1]
        self.is_promoted_in_place = False
        self.has_replica, self.captured = True, self.dice.choice([self.primary, self.primary, self.replica])

    def __str__(self) -> str:
        return f"{self.events}, {self.site.variables.changed}"

    def run(self, events: int, variables: int, first: str | None) -> None:
        self.captured = self.replica if first else self.captured
        self.set_up(variables)
        self.follow_doctor()
        self.holdfast.start()
        # Else hot would answer little.
        self.holdfast.command("tier", "cache", "degraded")
        self.live(events, first)
        self.settle(by_hot=True)
        self.verify()

    def choices(self) -> list[Event]:
        choices: list[Event] = [self.purge, self.change_password, self.restart]
        choices += [self.fail_over, self.fail_over_with_loss] if self.has_replica else []
        of_replica = [self.lag, self.stop_replica] * 2 + [self.promote_unseen]
        return choices + ([self.restore, self.reset_log] if self.captured is self.primary else of_replica)

    def everywhere(self, *statements: str) -> None:
        for database in self.site.databases:
            database.unlogged(*statements)

    def set_up(self, count: int) -> None:
        site, is_maria = self.site, self.primary.is_maria
        site.variables.take_back(list(site.variables.first), site.databases)
        for database in site.databases:
            site.variables.apply_to_writer(database)
            database.replication("stop slave", "reset slave all", "set global read_only = 0")
        self.everywhere("drop database if exists shop", "drop database if exists hot")
        self.everywhere(f"drop user if exists {READER}, {WRITER}", f"create user {READER}, {WRITER}")
        for database in site.databases:
            self.end_sessions(database)
            database.replication("reset master")
            database.accepts("set global gtid_slave_pos = ''")
        self.replicate_from(self.primary.port)
        self.replica.sql(f"set global read_only = {self.dice.randrange(2)}")
        self.shop.create(self.primary)
        self.catch_up()
        tables = self.dice.choice([["*"], TABLES, TABLES[2:], TABLES[:3]])
        rights = [f"select on shop.{table}" for table in tables] + ["replication slave, replication client on *.*"]
        rights += ["slave monitor on *.*" if is_maria else "lock tables on shop.*"] * self.dice.randrange(2)
        self.everywhere(*(f"grant {right} to {READER}" for right in rights), f"grant all on hot.* to {WRITER}")
        site.variables.choose(self.dice, self.primary, count)
        refused = site.variables.apply(self.replica)
        # `doctor` cannot name what its server would get only later.
        site.variables.take_back(refused if self.captured is self.replica else [], site.databases)
        self.holdfast.config.write_text(
            TUNING + CONFIG.format(hot=site.hot.port, source=site.source.port) + self.shop.definitions
        )
        self.set_password()
        self.connect()

    def replicate_from(self, port: int) -> None:
        place = f"master_host = '127.0.0.1', master_port = {port}, master_user = 'root', master_delay = 0"
        by_gtid = "master_use_gtid = slave_pos" if self.primary.is_maria else "master_auto_position = 1"
        self.replica.replication(f"change master to {place}, master_connect_retry = 1, {by_gtid}", "start slave")

    def follow_doctor(self) -> None:
        """Each refusal has to name what is wrong."""
        variables = self.site.variables
        for _ in range(8):
            is_content, said = self.doctor()
            if self.primary.is_maria and "slave monitor" in said:
                self.everywhere(f"grant slave monitor on *.* to {READER}")
            if is_content:
                return variables.apply_to_writer(self.primary)
            # Both names mean one setting.
            said = said.replace("binlog_expire_logs_seconds", "binlog_expire_logs_seconds expire_logs_days")
            named = [name for name in variables.changed if name in re.findall(r"\w+", said)]
            variables.take_back(named, self.site.databases)
            for right in [right for right in ("select", "lock tables") if f"{right} on" in said and "grant" in said]:
                self.everywhere(f"grant {right} on shop.* to {READER}")
                named.append("grant")
            self.site.counts.update(f"doctor names {name}" for name in set(named))
        raise FailureError(f"doctor names no way out: {said}")

    def while_settling(self) -> None:
        # A replica that is promoted under capture shows that by a write of its own, which a new reading may hide.
        if self.is_promoted_in_place and time.time() > self.shop.states[-1][0] + 10:
            self.place_order()
        if self.has_replica and time.time() > self.shop.states[-1][0] + 10 and not self.replica.is_replicating():
            self.site.counts["replicas that the variables have stopped"] += 1
            self.lift_speed_limit()
            self.resume_replica()

    def connect(self) -> None:
        self.site.source.lead_to(self.captured)
        self.site.hot.lead_to(self.primary)

    @staticmethod
    def end_sessions(database: Database) -> None:
        """A reader of the log keeps its files."""
        query = "select id from information_schema.processlist where command like 'Binlog%' and user = 'reader'"
        for (number,) in database.sql(query):
            database.accepts(f"kill {number}")
        wait("the log's readers to end", lambda: str(database.sql(query) or "") or None, 60)

    def disconnect(self) -> None:
        self.site.source.lead_to(None)
        self.site.hot.lead_to(None)

    def after_outage(self) -> None:
        for database in self.site.databases:
            self.site.variables.apply(database)
        self.site.variables.apply_to_writer(self.primary)

    def lift_speed_limit(self) -> None:
        """At a few kilobytes a second, the replica would need minutes."""
        self.site.variables.take_back(list({SPEED_LIMIT} & self.site.variables.changed.keys()), self.site.databases)

    def catch_up(self) -> None:
        self.lift_speed_limit()
        names = (
            ("gtid_binlog_pos", "master_gtid_wait")
            if self.primary.is_maria
            else ("gtid_executed", "wait_for_executed_gtid_set")
        )
        [[position]] = self.primary.sql(f"select @@global.{names[0]}")
        if self.replica.sql(f"select {names[1]}('{position}', 60)") != [["0"]]:
            raise FailureError("the replica does not catch up")

    def resume_replica(self, delay: int = 0) -> None:
        """Its threads would inherit the variables."""
        variables = self.site.variables
        changed = dict(variables.changed)
        self.replica.replication("stop slave")
        # MariaDB cannot read its relay log if that has another checksum than the primary had at the start.
        variables.apply(self.primary)
        variables.apply(self.replica)
        variables.take_back([name for name in changed if name != "binlog_checksum"], self.site.databases)
        self.replica.replication(f"change master to master_delay = {delay}", "start slave")
        self.load(0.2)
        variables.changed = changed
        for database in self.site.databases:
            variables.apply(database)

    def end_replication(self) -> None:
        self.replica.replication(
            "stop slave", *["reset slave all"] * self.dice.randrange(2), "set global read_only = 0"
        )
        self.has_replica = False

    def set_password(self) -> None:
        password = f"secret{self.dice.randrange(10**9)}"
        self.everywhere(*(f"alter user {user} identified by '{password}'" for user in (READER, WRITER)))
        (self.holdfast.folder / "password").write_text(password)

    def restart(self) -> None:
        with self.outage():
            self.restart_server(self.captured)
            if self.has_replica:
                self.resume_replica()

    def restart_server(self, database: Database, *, from_backup: bool = False) -> None:
        if self.has_replica:
            self.replica.replication("stop slave")
        database.restart(from_backup=from_backup)

    def restore(self) -> None:
        self.end_replication()
        self.primary.back_up()
        self.load(0.5)
        with self.outage():
            self.restart_server(self.primary, from_backup=True)

    def reset_log(self) -> None:
        self.end_replication()
        if self.dice.random() < 0.5 and self.primary.accepts("reset master"):
            return
        with self.outage():
            self.load(0.2)
            self.end_sessions(self.primary)
            self.primary.replication("reset master")

    def purge(self) -> None:
        with self.outage():
            self.load(0.2)
            self.end_sessions(self.captured)
            self.captured.sql("flush binary logs", "flush binary logs")
            if self.has_replica:
                self.catch_up()
            self.captured.sql(f"purge binary logs to '{self.captured.sql('show binary logs')[-1][0]}'")

    def fail_over(self, *, is_whole: bool = True) -> None:
        with self.outage():
            if is_whole:
                self.catch_up()
            self.end_replication()
            self.is_promoted_in_place = self.captured is self.replica
            self.primary, self.replica, self.captured = self.replica, self.primary, self.replica
        self.place_order()

    def promote_unseen(self) -> None:
        """The captured replica becomes the primary, and the log with its first writes is gone."""
        with self.outage():
            self.replica.replication("stop slave", "set global read_only = 0")
            self.primary, self.replica = self.replica, self.primary
            self.has_replica, self.is_promoted_in_place = False, True
            self.end_sessions(self.primary)
            self.primary.replication("reset master")

    def place_order(self) -> None:
        self.primary.sql(self.shop.insert(self.primary, "orders"))
        self.shop.note_state(self.primary)

    def fail_over_with_loss(self) -> None:
        self.replica.replication("stop slave")
        self.load(self.dice.choice([0.1, 1.2]))
        self.fail_over(is_whole=False)

    def lag(self) -> None:
        self.resume_replica(delay=2)
        self.load(2.5)
        self.resume_replica()

    def throttle(self) -> None:
        """MariaDB's replica then falls behind, and reports no lag."""
        self.site.variables.changed[SPEED_LIMIT] = "1"
        self.resume_replica()
        self.load(3)
        if self.replica.is_replicating():
            raise FailureError(f"{SPEED_LIMIT} does not slow the replica down")
        self.lift_speed_limit()
        self.resume_replica()

    def connect_slowly(self) -> None:
        """The replica reports no lag while it negotiates with its primary."""
        self.replica.replication("stop slave")
        self.load(0.5)
        slow = Address(request_delay=0.6)
        slow.lead_to(self.primary)
        self.replicate_from(slow.port)
        self.load(4)
        self.replica.replication("stop slave")
        self.replicate_from(self.primary.port)

    def reconfigure(self) -> None:
        """Meanwhile only read_only shows that the replica is no primary."""
        self.replica.replication("set global read_only = 1", "stop slave", "reset slave all")
        self.load(1.5)
        self.replicate_from(self.primary.port)

    def commit_slowly(self) -> None:
        """MySQL's replica logs the second delete well before it commits it, while the first has a table read again."""
        self.settle()
        self.replica.sql("set global binlog_group_commit_sync_delay = 700000")
        for (order,) in self.primary.sql("select distinct order_id from shop.items where order_id > 0 limit 2"):
            if self.primary.accepts(f"delete from shop.orders where id = {order}"):
                self.shop.note_state(self.primary)
        self.catch_up()
        self.replica.sql("set global binlog_group_commit_sync_delay = 0")
        self.settle()

    def stop_replica(self) -> None:
        self.replica.replication(f"stop slave {self.dice.choice(['', 'sql_thread', 'io_thread'])}")
        self.load(1.5)
        self.resume_replica()
