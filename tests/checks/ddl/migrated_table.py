"""A table of the database, with a life of random changes and migrations."""

import contextlib
from collections.abc import Iterator
from random import Random

from tests.checks.ddl.statements import FAMILIES, FAMILY_OF, FIXED, LABELS, PARTITION_CLAUSES, PARTITIONING, Writer
from tests.checks.ddl.wire import Connection, RefusedError, Row

DATABASE = "migrated"
# Statements after which a table is made anew: by then it has so many keys that servers refuse most.
LIFE = 25
MOST_ROWS = 10
MODES = ["STRICT_TRANS_TABLES"] * 6 + [""] * 6 + [
    "ANSI", "ANSI_QUOTES,STRICT_ALL_TABLES", "NO_BACKSLASH_ESCAPES", "PAD_CHAR_TO_FULL_LENGTH", "ORACLE", "MAXDB",
]  # fmt: skip
# The client's character set, and how it really encodes.
CLIENTS = [("utf8mb4", "utf-8")] * 8 + [
    ("latin1", "cp1252"), ("latin1", "utf-8"), ("gbk", "gbk"), ("sjis", "shift_jis"), ("cp850", "cp850"),
]  # fmt: skip


class MigratedTable:
    def __init__(self, name: str, seed: int, database: Connection, *, is_maria: bool) -> None:
        self.name, self.database, self.is_maria = name, database, is_maria
        self.random = Random(f"{seed} {name}")
        self.history: list[str] = []
        self.migration: list[str] = []
        self.columns: dict[str, str] = {}
        self.stored: list[str] = []
        self.last_id = self.age = self.refused = 0

    def writer(self, quote: str = "`") -> Writer:
        return Writer(self.random, self.columns, is_maria=self.is_maria, quote=quote)

    def run(self, statement: str, encoding: str = "utf-8") -> None:
        self.database.run(statement, encoding)
        self.history.append(statement)

    def attempt(self, statement: str, encoding: str = "utf-8") -> bool:
        try:
            self.run(statement, encoding)
        except RefusedError:
            return False
        return True

    def describe(self, table: str) -> tuple[dict[str, str], list[str]]:
        """The types of the columns, and the names of those that are not generated."""
        rows = self.database.texts(f"show columns from {table}")
        types = {row[0].lower(): row[1] for row in rows if row[0].lower() in FAMILY_OF | FIXED}
        return types, [row[0].lower() for row in rows if row[0].lower() in types and "GENERATED" not in row[5].split()]

    def rows(self, columns: list[str]) -> list[Row]:
        forms = {"token": "lower(hex(token))", "ratio": "ratio + 0e0"}
        return self.database.run(f"select {', '.join(forms.get(name, name) for name in columns)} from {self.name}")

    def create(self) -> None:
        self.history, self.columns, self.age = [], {}, 0
        self.run(f"drop table if exists {self.name}")
        # A crash of the server may have left them.
        others = ["_{}_gho", "_{}_new", "_{}_del", "_{}_old", "other_{}", "other_{}_part"]
        self.database.run(f"drop table if exists {', '.join(other.format(self.name) for other in others)}")
        while True:
            writer = self.writer()
            names = [name for family in FAMILIES for name in family.names[: self.random.randint(1, 3)]] + list(FIXED)
            self.random.shuffle(names)
            columns = ", ".join(f"{name} {writer.definition(name)}" for name in names)
            partitioning = self.random.choice(PARTITIONING[:-1]).format(middle=self.last_id + 3)
            options = writer.maybe(0.7, " charset utf8mb4") + writer.maybe(0.3, f" {partitioning}")
            if self.attempt(f"create table {self.name} ({columns}, primary key (id)){options}"):
                break
        self.columns, self.stored = self.describe(self.name)
        for _ in range(MOST_ROWS // 2):
            self.attempt(self.insert())

    def insert(self) -> str:
        self.last_id += 1
        fixed = {"id": str(self.last_id), "shop": str(self.random.randrange(3)), "at": "'2026-11-22 10:00:00'"}
        values = ", ".join(fixed.get(name) or self.writer().value(name) for name in self.stored)
        return f"insert ignore into {self.name} ({', '.join(self.stored)}) values ({values})"

    def change_rows(self) -> None:
        for _ in range(self.random.choice([0, 1, 2, 4])):
            column = self.random.choice([name for name in self.stored if name not in FIXED])
            some = f"where id % 3 = {self.random.randrange(3)}"
            update = f"update ignore {self.name} set {column} = {self.writer().value(column)} {some}"
            delete = f"delete from {self.name} where id <= {self.last_id - MOST_ROWS}"
            change = self.random.choice([self.insert(), self.insert(), update, update, delete])
            if self.random.random() < 0.05:
                self.run("xa start 'x'")
                self.attempt(change)
                for verb in ("end", "prepare", self.random.choice(["commit", "commit", "rollback"])):
                    self.run(f"xa {verb} 'x'")
            else:
                self.attempt(change)

    @contextlib.contextmanager
    def odd_session(self) -> Iterator[tuple[Writer, str]]:
        """A random sql_mode and character set; gives the encoding of statements."""
        mode, (charset, encoding) = self.random.choice(MODES), self.random.choice(CLIENTS)
        self.attempt(f"set sql_mode = '{mode}'")
        self.run(f"set names {charset}")
        yield self.writer('"' if "ANSI" in mode else "`"), encoding
        self.database.run("set sql_mode = '', names utf8mb4")

    def alter(self, table: str) -> bool:
        with self.odd_session() as (writer, encoding):
            setting = self.random.choice(["sql_mode = ''", "sql_mode = 'ANSI'", "lock_wait_timeout = 9"])
            start = writer.maybe(0.05 * self.is_maria, f"set statement {setting} for ")
            start += f"alter {writer.maybe(0.15 * self.is_maria, 'ignore ')}table {writer.maybe(0.2, DATABASE + '.')}"
            end = writer.maybe(0.05, " " + self.random.choice(PARTITIONING).format(middle=self.last_id - 3))
            return self.attempt(f"{start}{table} {writer.clauses()}{end}", encoding)

    def alter_by_copy(self) -> bool:
        """As gh-ost and pt-online-schema-change do it."""
        name = self.name
        if self.random.random() < 0.5:
            copy, away = f"_{name}_gho", f"_{name}_del"
            is_made = self.attempt(f"create table {copy} like {name}")
        else:
            copy, away = f"_{name}_new", f"_{name}_old"
            is_made = self.attempt(self.database.texts(f"show create table {name}")[0][1].replace(name, copy))
        is_done = is_made and self.alter(copy)
        if is_done:
            shared = ", ".join(column for column in self.describe(copy)[1] if column in self.columns)
            self.run("set sql_mode = 'NO_AUTO_VALUE_ON_ZERO'")
            is_done = self.attempt(f"insert ignore into {copy} ({shared}) select {shared} from {name}")
            self.run("set sql_mode = ''")
            is_done = is_done and self.attempt(f"rename table {name} to {away}, {copy} to {name}")
        self.run(f"drop table if exists {copy}, {away}")
        return is_done

    def alter_partitions(self) -> bool:
        other, clause = f"other_{self.name}", self.random.choice(PARTITION_CLAUSES)
        if "{other}" in clause:
            self.attempt(f"create table {other} like {self.name}")
            self.attempt(f"alter table {other} remove partitioning")
        is_done = self.attempt(f"alter table {self.name} {clause.format(other=other)}")
        self.database.run(f"drop table if exists {other}, {other}_part")
        return is_done

    def other_statement(self) -> bool:
        name, column = self.name, self.writer().present()
        statements = [
            f"truncate {name}", f"repair table {name}", f"optimize table {name}", f"analyze table {name}",
            f"create unique index k0 on {name} ({column})", f"create index k1 on {name} ({column})",
            f"drop index k0 on {name}", f"rename table {name} to away, away to {name}",
            f"alter table {name} {self.random.choice(PARTITIONING).format(middle=self.last_id - 3)}",
        ]  # fmt: skip
        return self.attempt(self.random.choice(statements))

    def migrate(self) -> None:
        """Tries statements until the server accepts one."""
        kinds = [lambda: self.alter(self.name), self.alter_by_copy, self.alter_partitions, self.other_statement]
        begin = len(self.history)
        while not self.random.choices(kinds, [80, 8, 8, 4])[0]():
            self.refused += 1
            del self.history[begin:]
        self.age, self.migration = self.age + 1, self.history[begin:]
        if self.has_broken_labels() or not self.mend():
            self.create()

    def has_broken_labels(self) -> bool:
        """`convert to` leaves the bytes of labels as they are. If they are no text then, the server prints others."""
        types = "".join(self.describe(self.name)[0].values())
        has_odd_letters = any(letter == "?" or not letter.isascii() for letter in set(types) - set("".join(LABELS)))
        is_broken = has_odd_letters or "x'" in types or types.count("(") > types.count(")")
        return is_broken and any("convert to" in statement for statement in self.migration)

    def mend(self) -> bool:
        """Gives the table back what the documents ask of it."""
        created = self.database.texts(f"show create table {self.name}")[0][1]
        if ") ENGINE=InnoDB" not in created and not self.attempt(f"alter table {self.name} engine = innodb"):
            return False
        self.columns, self.stored = self.describe(self.name)
        missing = [family.names[0] for family in FAMILIES if family.names[0] not in self.columns]
        clauses = ", ".join(f"add {name} {self.writer().definition(name)}" for name in missing)
        if missing and not self.attempt(f"alter table {self.name} {clauses}"):
            return False
        self.columns, self.stored = self.describe(self.name)
        return "CASCADE" not in created
