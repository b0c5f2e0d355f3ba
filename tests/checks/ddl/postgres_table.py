"""A table of PostgreSQL in a schema of its own, with a life of random changes and migrations."""

import contextlib
from collections.abc import Iterator
from random import Random

from tests.checks.ddl import postgres_statements as statements
from tests.checks.ddl.migrated_table import LIFE, MOST_ROWS
from tests.checks.ddl.postgres_statements import BOUNDS, FAMILIES, FAMILY_OF
from tests.checks.ddl.wire import RefusedError, Row
from tests.checks.harness import FailureError
from tests.checks.sources.postgres import Postgres

DEADLOCK = "40P01"
FILL_PARENT = "insert into parent values (0), (1), (5), (-3), (7000) on conflict do nothing"
TREE = """with recursive below(oid) as (
    select to_regclass('{table}')::oid union select inhrelid from pg_inherits join below on inhparent = oid),
tree as (select * from pg_class join below using (oid))"""
CAN_BE_KEPT = """relreplident = 'd' and not exists (select from tree where relname <> '{table}' and not relispartition)
    and exists (select from pg_constraint
                 where conrelid = to_regclass('{table}') and pg_get_constraintdef(oid) = 'PRIMARY KEY (id, shop)')"""
# Each selects statements that give the table what the documents ask of it, and nothing if it has that.
REPAIRS = [
    "'alter table ' || relname || ' set logged' from tree where relpersistence = 'u' and relkind = 'r'",
    "'alter table ' || relname || ' replica identity full' from tree where relreplident <> 'f' and not ({can_be_kept})",
    "'alter table ' || relname || ' disable row level security' from tree where relrowsecurity",
    "'grant select on {table} to holdfast' from tree where not has_table_privilege('holdfast', oid, 'select')",
    "'create publication {publication} for {published}' "
    "where '{publication}' not in (select pubname from pg_publication)",
    """$$alter publication {publication} set ({options})$$ from pg_publication p where pubname = '{publication}'
    and (pubviaroot or not (pubinsert and pubupdate) or to_json(p) ->> 'pubgencols' = 'n')""",
    """'alter publication {publication} drop table only ' || relname from tree join pg_publication_rel
    on prrelid = tree.oid where prqual is not null or prattrs is not null""",
    # A partitioned table may have no partition by which to see that it is published.
    """'alter publication {publication} add table {table}' from tree, pg_publication p
    where relname = '{table}' and pubname = '{publication}' and not puballtables
    and (p.oid, tree.oid) not in (select prpubid, prrelid from pg_publication_rel)
    and (p.oid, relnamespace) not in (select pnpubid, pnnspid from pg_publication_namespace) and relkind = 'p'""",
    """'alter publication {publication} add table only ' || relname from tree
    where relkind = 'r' and oid not in (select relid from pg_get_publication_tables('{publication}'))""",
]


class PostgresTable:
    def __init__(self, name: str, seed: int, database: Postgres, publication: str) -> None:
        self.name, self.schema, self.random = name, f"of_{name}", Random(f"{seed} {name}")
        self.session = database.session(search_path=self.schema)
        self.publishes_generated = database.version >= 18
        options = "publish = 'insert, update, delete, truncate', publish_via_partition_root = false"
        options += ", publish_generated_columns = stored" * self.publishes_generated
        self.names = {"table": name, "schema": self.schema, "publication": publication, "options": options}
        self.history: list[str] = []
        self.migration: list[str] = []
        self.last_id = self.age = self.refused = 0
        self.partitioning, self.uses_savepoints = "", False

    def attempt(self, statement: str) -> bool:
        try:
            self.session.run(f"savepoint own; {statement}; release own" if self.uses_savepoints else statement)
        except RefusedError as error:
            if str(error).startswith(DEADLOCK):
                raise FailureError(f"holdfast has made '{statement}' fail: {error}") from None
            if self.uses_savepoints:
                # After a syntax error there is none.
                self.session.accepts("rollback to own; release own")
            return False
        self.history.append(statement)
        return True

    def run(self, statement: str) -> None:
        self.session.run(statement)
        self.history.append(statement)

    def select(self, rest: str) -> list[list[str]]:
        return self.session.sql(f"{TREE} select {rest}".format_map(self.names))

    def columns(self, condition: str = "true") -> dict[str, str]:
        """With their types."""
        own = f"attrelid = to_regclass('{self.name}') and {condition} order by attnum"
        rows = self.session.sql(f"select attname, format_type(atttypid, atttypmod) from pg_attribute where {own}")
        return {name: kind for name, kind in rows if name in FAMILY_OF}

    def rows(self, columns: list[str]) -> list[Row]:
        listed = ", ".join(f"{name}::{'float8' if name == 'ratio' else 'text'}" for name in columns)
        return self.session.run(f"select {listed} from {self.name}")

    def definition(self, name: str) -> str:
        kind = self.random.choice(FAMILY_OF[name].types)
        value = self.value(name, kind)
        return f"{name} {kind}" + f" default {value}" * (self.random.random() < 0.4 and "select" not in value)

    def value(self, name: str, kind: str) -> str:
        if self.random.random() < 0.15:
            return "null"
        if FAMILY_OF[name].values is statements.LABELS:
            return f"(enum_range(null::step))[{self.random.randint(1, 5)}]::text::{kind}"
        return f"({self.random.choice(FAMILY_OF[name].values)})::{kind}"

    def create(self) -> None:
        self.history, self.age, pick = [], 0, self.random.choice
        self.names["published"] = pick([f"table {self.name}", f"tables in schema {self.schema}"] * 2 + ["all tables"])
        self.names["can_be_kept"] = pick(["false", CAN_BE_KEPT.format(table=self.name)])
        self.session.run(f"drop schema if exists {self.schema} cascade; create schema {self.schema}")
        self.session.run(f"{statements.TYPES}; create table parent (id int primary key); {FILL_PARENT}")
        names = [name for family in FAMILIES for name in family.names[: self.random.randint(1, 3)]]
        columns = ["id int not null", "shop int not null", "at timestamptz not null", *map(self.definition, names)]
        self.random.shuffle(columns)
        self.partitioning = pick(["", "", "", *BOUNDS])
        self.run(
            f"create table {self.name} ({', '.join(columns)})"
            + (self.partitioning and f" partition by {self.partitioning}")
        )
        for number, bound in enumerate(BOUNDS.get(self.partitioning, [])[:2]):
            self.run(f"create table {self.name}_p{number} partition of {self.name} {bound}")
        if self.random.random() < 0.7:
            self.attempt(f"alter table {self.name} add primary key (id, shop)")
        self.attempt("alter publication {publication} add {published}".format_map(self.names))
        for _ in range(MOST_ROWS // 2):
            self.attempt(self.insert(self.name))
        self.mend()

    def insert(self, table: str) -> str:
        self.last_id += 1
        row = {"id": str(self.last_id), "shop": str(self.random.randrange(3)), "at": "'2026-11-22 10:00Z'"}
        row |= {name: self.value(name, kind) for name, kind in self.columns("attgenerated = ''").items()}
        return f"insert into {table} ({', '.join(row)}) values ({', '.join(row.values())})"

    def assignment(self) -> str:
        name, kind = self.random.choice(list(self.columns("attgenerated = ''").items()) or [("qty", "int")])
        return f"{name} = {self.value(name, kind)}"

    def change_rows(self) -> None:
        for _ in range(self.random.choice([0, 1, 2, 4])):
            name, insert, some = self.name, self.insert(self.name), f"id % 3 = {self.random.randrange(3)}"
            weights = {
                insert: 6,
                f"update {name} set {self.assignment()} where {some}": 6,
                f"update {name} set shop = (shop + 1) % 3 where {some}": 1,
                f"update {name} set id = {self.last_id} where id = (select min(id) from {name})": 1,
                f"merge into {name} using (select) it on {some} when matched then update set {self.assignment()}": 1,
                f"delete from {name} where id in (select id from {name} order by id desc offset {MOST_ROWS // 2})": 2,
            }
            self.attempt(self.random.choices(list(weights), list(weights.values()))[0])

    def fill_in(self, template: str) -> str:
        pick, columns = self.random.choice, self.columns()
        column, new = pick(list(columns)), f"{self.name}_{self.last_id}"
        kind = pick(FAMILY_OF[column].types)
        members = {
            row[0]: row[1] for row in self.select("relname, pg_get_expr(relpartbound, oid) from tree order by 1")
        }
        child = pick([name for name in members if name != self.name] or ["absent"])
        words = self.names | {name: pick(choices).format(table=self.name) for name, choices in statements.WORDS.items()}
        words |= {
            "column": column,
            "own_type": columns[column],
            "type": kind,
            "value": self.value(column, kind),
            "other": pick([name for name in FAMILY_OF[column].names if name != column]),
            "spare": pick(FAMILY_OF[column].names[1:]),
            "absent": self.definition(pick([name for name in FAMILY_OF if name not in columns] or [column])),
            "change": self.assignment(),
            "member": pick(list(members)),
            "child": child,
            "own_bound": members.get(child) or "default",
            "bound": pick(BOUNDS.get(self.partitioning, ["default"])),
            "new": new,
            "fill_new": self.insert(new),
            "fill_parent": FILL_PARENT,
        }
        return template.format_map(words | {name: it.format_map(words) for name, it in statements.PHRASES.items()})

    def steps(self) -> list[str]:
        kinds = [statements.CLAUSES, statements.OF_COLUMNS, statements.OF_TABLES, statements.OF_TREES]
        [kind] = self.random.choices([*kinds, statements.UNFITTING, statements.UNDONE], [8, 3, 2, 6, 2, 4])
        if kind is statements.CLAUSES:
            clauses = map(self.fill_in, self.random.sample(kind, self.random.choice([1, 1, 2, 4])))
            return [f"alter table {self.name} {', '.join(clauses)}"]
        steps = self.fill_in(self.random.choice(kind)).split(" | ")
        return steps[:-1] if kind is statements.UNFITTING and self.random.random() < 0.4 else steps

    def take(self, steps: list[str]) -> bool:
        """Has the server accepted all?"""
        if not self.attempt(steps[0]):
            return False
        accepted = []
        for step in steps[1:]:
            self.change_rows()
            accepted.append(self.attempt(step))
        return all(accepted)

    @contextlib.contextmanager
    def transaction(self) -> Iterator[None]:
        """Raises RefusedError if a statement has aborted it."""
        begin, self.uses_savepoints = len(self.history), self.random.random() < 0.5
        self.run("begin" + " /* with a savepoint for each statement */" * self.uses_savepoints)
        try:
            self.change_rows()
            if is_undone := self.random.random() < 0.1:
                self.run("savepoint before")
            yield
            self.change_rows()
            if is_undone:
                self.run("rollback to before")
            # `commit` would not tell that the transaction is aborted.
            self.session.run("select")
        except RefusedError:
            self.run("rollback")
            del self.history[begin:]
            raise
        finally:
            self.uses_savepoints = False
        end = "commit" if self.random.random() < 0.9 else "rollback"
        if self.random.random() < 0.2:
            self.run("prepare transaction 'migration'")
            end += " prepared 'migration'"
        self.run(end)

    def has_migrated(self) -> bool:
        try:
            with self.transaction() if self.random.random() < 0.5 else contextlib.nullcontext():
                return self.take(self.steps())
        except RefusedError:
            return False

    def migrate(self) -> None:
        """Tries migrations until the server accepts one. The table may not fit afterwards."""
        # An empty table would hide most faults. It may have lost its partitions.
        if self.select(f"count(*) from {self.name}") == [["0"]] and not self.attempt(self.insert(self.name)):
            self.age = LIFE
        begin = len(self.history)
        if self.random.random() < 0.4:
            self.run(f"set {self.random.choice(statements.SESSIONS)}")
        while not self.has_migrated():
            self.refused += 1
            if not self.columns():
                self.create()
        self.session.run("reset all")
        self.age, self.migration = self.age + 1, self.history[begin:]
        if self.random.random() < 0.5:
            self.mend()

    def repairs(self) -> Iterator[str]:
        """No more than is needed, since a needless reading would hide a fault."""
        captured, alter = [family.names[0] for family in FAMILIES], f"alter table {self.name}"
        yield from (f"{alter} drop {name}" for name in self.columns("attgenerated = 'v'"))
        if not self.publishes_generated:
            yield from (
                f"{alter} alter {it} drop expression" for it in self.columns("attgenerated = 's'") if it in captured
            )
        present = self.columns()
        yield from (f"{alter} add {self.definition(name)}" for name in captured if name not in present)
        for repair in REPAIRS:
            yield from (statement for (statement,) in self.select(f"{repair} order by 1"))

    def fits(self) -> bool:
        return not any(self.repairs())

    def mend(self) -> None:
        if not all(map(self.attempt, self.repairs())):
            self.create()
