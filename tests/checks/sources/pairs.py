"""A marketplace's primary and replica, of either kind of database, for one failover after each set-up."""

import random
from contextlib import ExitStack
from pathlib import Path

from tests.checks.harness import wait
from tests.checks.sources.database import Database
from tests.checks.sources.marketplace import LEVELS, Marketplace
from tests.checks.sources.mysql_history import READER, MysqlHistory
from tests.checks.sources.postgres import SOURCE, Postgres


class MysqlPair:
    SOURCE = 'kind = "mysql"\nurl = "mysql://reader@127.0.0.1:{port}"\npassword = "reader"'

    def __init__(self, kind: str, stack: ExitStack, folder: Path) -> None:
        self.primary, self.replica = (stack.enter_context(Database(kind, folder / f"db{it}", it)) for it in (1, 2))

    def set_up(self, shop: Marketplace, dice: random.Random) -> None:
        for database in (self.primary, self.replica):
            database.replication("stop slave", "reset slave all")
        for database in (self.primary, self.replica):
            database.unlogged(
                "drop database if exists shop", f"create user if not exists {READER} identified by 'reader'"
            )
            database.unlogged(f"grant all on *.* to {READER}")
            MysqlHistory.end_sessions(database)
            database.replication("reset master")
            database.accepts("set global gtid_slave_pos = ''")
        by_gtid = "master_use_gtid = slave_pos" if self.primary.is_maria else "master_auto_position = 1"
        place = f"master_host = '127.0.0.1', master_port = {self.primary.port}, master_user = 'root'"
        self.replica.replication(f"change master to {place}, {by_gtid}", "start slave")
        self.primary.accepts(f"set binlog_transaction_compression = {dice.randrange(2)}")
        shop.create(self.primary)
        self.catch_up()

    def catch_up(self) -> None:
        done = f"select @@global.{'gtid_binlog_pos' if self.primary.is_maria else 'gtid_executed'}"
        wait("the replica", lambda: None if self.primary.sql(done) == self.replica.sql(done) else "it lags", 60, 0.02)

    def part(self) -> bool:
        """The replica gets all commits so far, and no more. Can a source continue in its log?"""
        self.catch_up()
        self.replica.replication("stop slave", "reset slave all")
        return True

    def promote(self) -> None:
        self.primary, self.replica = self.replica, self.primary


class PostgresPair:
    SOURCE = SOURCE

    def __init__(self, kind: str, stack: ExitStack) -> None:
        self.kind, self.servers = kind, stack.enter_context(ExitStack())

    def set_up(self, shop: Marketplace, dice: random.Random) -> None:
        self.servers.close()
        self.primary = self.servers.enter_context(Postgres(self.kind, synchronous_commit=dice.choice(["on", "off"])))
        shop.create(self.primary)
        self.primary.sql("grant usage on schema shop to holdfast")
        self.primary.publish(*LEVELS)

    def part(self) -> bool:
        """The standby has no slot."""
        self.replica = self.servers.enter_context(Postgres(self.kind, self.primary))
        self.replica.catch_up(self.primary)
        self.replica.stop_following()
        return False

    def promote(self) -> None:
        self.replica.promote()
        self.primary = self.replica
