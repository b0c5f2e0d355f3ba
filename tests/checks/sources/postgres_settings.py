"""Random values for PostgreSQL's settings, which are taken from its own list, for the server, a database or a role."""

import random
import re

from tests.checks.sources.postgres import Postgres

# These shut out or break every client or the standby, use up the machine, or fill its disk.
LEFT_ALONE = re.compile(
    "^(ssl|log_|syslog|debug_|trace_|jit_|recovery_|transaction_|autovacuum_|tcp_|db_user|zero_|ignore_|idle_repl)"
    "|timeout$|delay$|wal_size$|^(exit_on_error|password_encryption|sync_replication_slots|max_stack_depth|fsync)$"
    "|^(max_slot_wal_keep_size|synchronous_commit|temp_file_limit|send_abort_for_.*|full_page_writes)$"
)
# With more, one query can take all memory.
MOST = {"hash_mem_multiplier": "8"}
OF_SESSIONS = {
    "DateStyle": ["German", "SQL, DMY", "Postgres, MDY"],
    "TimeZone": ["Asia/Kathmandu", "America/St_Johns", "Pacific/Kiritimati"],
    "IntervalStyle": ["iso_8601", "sql_standard"],
    "extra_float_digits": ["-15", "0"],
    "client_encoding": ["SQL_ASCII", "LATIN1", "GBK"],
    "search_path": ["", "shop"],
    "standard_conforming_strings": ["off"],
    "quote_all_identifiers": ["on"],
    "client_min_messages": ["debug5"],
    "default_transaction_isolation": ["serializable", "repeatable read"],
    "default_transaction_read_only": ["on"],
    "logical_decoding_work_mem": ["64"],
    "statement_timeout": ["1"],
    "lock_timeout": ["1"],
    # Only 17 and later know it, so a client can lift it only after its login.
    "transaction_timeout": ["500"],
    "idle_session_timeout": ["50"],
    "idle_in_transaction_session_timeout": ["1"],
    "wal_sender_timeout": ["0", "1000"],
}
OF_SERVER = {"wal_writer_delay": ["10000"], "track_commit_timestamp": ["on"], "wal_compression": ["pglz"]}
# `doctor` has to name these.
UNFIT = {
    "wal_level": ["replica"],
    "max_slot_wal_keep_size": ["-1"],
    "synchronous_standby_names": ["*"],
    "max_replication_slots": ["0", "1"],
    "max_wal_senders": ["0", "1"],
}
LISTED = """select name, setting, context, vartype, min_val, array_to_string(enumvals, ',') from pg_settings
where context <> 'internal' order by 1"""
OWNERS = ["role holdfast", "database shop", "role holdfast in database shop"]


class Settings:
    def __init__(self) -> None:
        # By name: whose setting it is, and its value.
        self.changed: dict[str, tuple[str, str]] = {}

    def choose(self, dice: random.Random, database: Postgres, count: int) -> None:
        """They take effect at the next start, but not for the shop's own sessions."""
        usual, values = dict[str, str](), dict[str, list[str]]()
        for name, value, context, kind, least, words in database.sql(LISTED):
            if context in ("user", "superuser"):
                usual[name] = value
            if context != "postmaster" and kind != "string" and not LEFT_ALONE.search(name):
                choices = {"bool": ["on", "off"], "enum": words.split(",")}.get(
                    kind, [least, "1", MOST.get(name, "1000")]
                )
                values[name] = [it for it in choices if it != value] or choices
        chosen = {name: values[name] for name in dice.sample(list(values), count)}
        for listed, chance in [(OF_SESSIONS | OF_SERVER, 0.25), (UNFIT, 0.04)]:
            chosen |= {name: choices for name, choices in listed.items() if count and dice.random() < chance}
        for name, choices in chosen.items():
            # The server's timeouts and encoding would reach the standby's connection, too.
            owners = OWNERS * (name in usual) + ["system"] * (name not in usual or name not in OF_SESSIONS)
            owner, value = dice.choice(owners), dice.choice(choices)
            if database.accepts(f"alter {owner} set {name} = '{value}'"):
                self.changed[name] = owner, value
        database.session_settings |= {name: usual[name] for name in self.changed if name in usual}

    def take_back(self, names: list[str], database: Postgres) -> None:
        for name in names:
            database.sql(f"alter {self.changed.pop(name)[0]} reset {name}")
