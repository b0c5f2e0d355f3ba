"""Random values for a server's global variables, which are taken from its own list."""

import random
import re

from tests.checks.sources.database import Database

# These shut out or break every client or the replica, use up the machine, or cannot be set back.
LEFT_ALONE = re.compile(
    "^(read_only|super_read_only|offline_mode|require_secure_transport|server_id|sql_log_bin|max_prepared_stmt_count)$"
    "|connections$|connect_(errors|timeout)|connection_memory|gtid|slave|replica|relay|rpl_|wsrep|ssl|tls|encrypt|debug"
    "|password|authentication|proxy|partial_revokes|_file$|_dir$|^log_(error|output)|^max_binlog_.*cache|^binlog_commit"
    "|^innodb_(?!strict|lock_wait|table_locks|default_row|stats|snapshot|file_per)|^aria|^key_|thread|^have_"
)
INIT_CONNECT = ["set names utf8", "set names latin1", "set autocommit = 0", "set sql_select_limit = 3"]
INIT_CONNECT += ["set session transaction isolation level read uncommitted", "set character_set_results = gbk"]
WORDS = {
    "init_connect": INIT_CONNECT,
    # With a few kilobytes, any login ends the server.
    "max_session_mem_used": ["500000"],
    "time_zone": ["+08:00", "-03:30"],
    "system_versioning_asof": ["2020-01-01"],
    "sql_mode": ["ANSI", "TRADITIONAL", "", "ORACLE", "NO_BACKSLASH_ESCAPES,PAD_CHAR_TO_FULL_LENGTH"],
}


def literal(value: str) -> str:
    return value if re.fullmatch(r"-?[\d.]+|DEFAULT", value) else f"'{value}'"


class Variables:
    def __init__(self, database: Database) -> None:
        found = {name: literal(value) for name, value in database.sql("show global variables")}
        found = {name: value for name, value in found.items() if not LEFT_ALONE.search(name)}
        self.first = {name: value for name, value in found.items() if database.accepts(f"set global {name} = {value}")}
        self.changed: dict[str, str] = {}

    def choose(self, dice: random.Random, database: Database, count: int) -> None:
        """Servers take a number for a word of a list, and the nearest value for one that is out of range."""
        names = dice.sample(sorted(self.first), count) + [name for name in WORDS if dice.random() < 0.3]
        for name in names:
            values = [literal(word) for word in WORDS.get(name, ["0", "1", "2", "3", "8", "28", "1000"])]
            for value in dice.sample(values, len(values)):
                if database.accepts(f"set global {name} = {value}"):
                    self.changed[name] = value
                    if literal(database.sql(f"show global variables like '{name}'")[0][1]) != self.first[name]:
                        break
        # With both, MySQL 8.0 writes a log that its own replicas cannot read.
        if {"log_bin_use_v1_row_events", "binlog_row_value_options"} <= self.changed.keys():
            self.take_back(["log_bin_use_v1_row_events"], [database])

    def apply(self, database: Database) -> list[str]:
        """Gives those that the server refuses."""
        return [name for name, value in self.changed.items() if not database.accepts(f"set global {name} = {value}")]

    def apply_to_writer(self, database: Database) -> None:
        """Its session is older than they are, and decides how its changes are logged."""
        for name in self.first:
            if name.startswith("binlog_"):
                database.accepts(f"set session {name} = @@global.{name}")

    def take_back(self, names: list[str], databases: list[Database]) -> None:
        for name in names:
            self.changed.pop(name, None)
            for database in databases:
                database.accepts(f"set global {name} = {self.first[name]}")
