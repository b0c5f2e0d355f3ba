"""Asks holdfast and a real MariaDB the same generated queries, under several collations.

Each must give MariaDB's answer, be refused, or differ in a way that docs/mysql.md lists. Of any other difference, the
smallest expression and a row are shown. More than --refusals refused queries fail the check, too.
"""

import json
import re
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from random import Random

from tests.checks.ddl.wire import Connection, RefusedError
from tests.checks.sources.database import Database
from tests.checks.sql.mysql_differences import Cell, Difference, is_passed_on, listed
from tests.checks.sql.mysql_queries import (
    COLLATIONS,
    COLUMNS,
    NUMBERS,
    ROWS,
    Generator,
    Term,
    forms,
    literal,
    table_rows,
)
from tests.checks.sql.running import Findings, Holdfast, Json, arguments, folder_for, kind_of, running

EQUAL, LISTED, REFUSED, DIFFERENT = "equal", "differ as listed", "refused", "DIFFERENT"
LEFT_OUT = "more that MariaDB refuses"
# holdfast's default, by MariaDB's name for it.
BYTES = "utf8mb4_nopad_bin"
# In holdfast and in MariaDB. All other kinds are texts.
TYPES = {"int": ("int", "bigint"), "number": ("decimal(12,2)",) * 2, "timestamp": ("timestamp", "datetime")}
TYPES |= {kind: (kind, kind) for kind in ("double", "date", "bool")}
TEXT = ("text", "varchar(60)")
# The protocol's numbers. All others are texts.
SENT_TYPES = dict.fromkeys([1, 2, 3, 8, 9], "int") | {246: "decimal", 4: "double", 5: "double", 6: "null"}
SENT_TYPES |= {7: "timestamp", 12: "timestamp", 10: "date", 11: "time"}

Rows = list[list[Cell]]


def config(collation: str) -> str:
    columns = ", ".join(f'{name} = "{TYPES.get(kind, TEXT)[0]}"' for name, kind in COLUMNS.items())
    return f"""
        cluster = {{ partitions = 2, timezone = "Etc/GMT-8" }}
        {"" if collation == BYTES else f'query.collation = "{collation}"'}
        [[table]]
        name = "t"
        key = ["id"]
        columns = {{ id = "int", {columns} }}"""


def fill(server: Holdfast, database: Database, collation: str, random: Random) -> None:
    columns = ", ".join(f"{name} {TYPES.get(kind, TEXT)[1]}" for name, kind in COLUMNS.items())
    database.sql(f"set names utf8mb4 collate {collation}, time_zone = '+08:00'")
    # By default it sorts texts by their first kilobyte.
    database.sql("set max_sort_length = 1 << 18, sort_buffer_size = 1 << 25")
    database.sql(f"create or replace database shop collate {collation}", "use shop")
    database.sql(f"create table t (id bigint primary key, {columns})")
    sent: list[Json] = []
    for number, row in enumerate(table_rows(random)):
        database.sql(f"insert into t values ({number}, {', '.join(literal(COLUMNS[it], row[it]) for it in row)})")
        plain = {it: json.loads(row[it] or "null") for it in row if COLUMNS[it] in (*NUMBERS, "bool")}
        sent.append({"id": number, **row, **plain})
    server.send("t", sent)
    server.wait_for_rows("t", len(sent))


def ask(connection: Connection, sql: str) -> Rows:
    rows = connection.run(sql)
    # A column's definition ends with its type, two bytes of flags, its scale, and two zeros.
    kinds = [SENT_TYPES.get(column[-6], "text") for column in connection.columns]
    return [[Cell.of(kind, value) for kind, value in zip(kinds, row, strict=True)] for row in rows]


class Comparison:
    def __init__(self, ours: Connection, theirs: Connection) -> None:
        self.ours, self.theirs = ours, theirs
        self.computed: dict[Term, list[tuple[Cell, Cell]]] = {}

    def values(self, term: Term) -> list[tuple[Cell, Cell]]:
        """Ours and theirs, for each row."""
        if term not in self.computed:
            ours, theirs = (ask(it, f"select {term.sql()} from t order by id") for it in (self.ours, self.theirs))
            self.computed[term] = [(one[0], other[0]) for one, other in zip(ours, theirs, strict=True)]
        return self.computed[term]

    def causes(self, term: Term, row: int) -> list[Difference]:
        """The smallest parts of an expression that make it differ in this row."""
        ours, theirs = self.values(term)[row]
        inner = [cause for part in term.values() for cause in self.causes(part, row)]
        if ours.equals(theirs):
            return [] if ours.kind == theirs.kind else inner
        own = Difference(term, ours, theirs, [self.values(part)[row][1] for part in term.values()])
        if not inner and not listed(own):
            again = self.step_by_step(replace(term, form=f"select {term.form} from t order by id"))
            own = replace(own, agrees_step_by_step=ours.equals(again[row][0]))
        return [cause for cause in inner if is_passed_on(cause, own)] or [own]

    def step_by_step(self, term: Term) -> Rows:
        """What MariaDB answers to a query if it computes the arguments first."""
        names = {part: f"a{place}" for place, part in enumerate(term.values()) if part.arguments}
        outer = Term(term.form, tuple(Term(names[it]) if it in names else it for it in term.arguments))
        first = "".join(f", {part.sql()} as {name}" for part, name in names.items())
        return ask(
            self.theirs, re.sub(r"from t\b", lambda _: f"from (select *{first} from t limit {ROWS}) t", outer.sql())
        )

    def differences(self, query: Term, ours: Rows, theirs: Rows) -> list[Difference]:
        parts = list(query.values())
        inner = [cause for it in parts for row in range(len(self.values(it))) for cause in self.causes(it, row)]
        given = [cell for part in parts for _, cell in self.values(part)]
        if inner:
            return inner
        # Joins name their tables, and stay as they are.
        agrees = "{a." not in query.form and not any(unequal(ours, self.step_by_step(query)))
        return [Difference(query, one, other, given, agrees) for one, other in unequal(ours, theirs)]

    def judge(self, query: Term) -> tuple[str, str, str, str]:
        """The verdict, the kind of trouble, the SQL that shows it, and its details."""
        self.computed.clear()
        try:
            theirs = ask(self.theirs, query.sql())
        except RefusedError as error:
            return LEFT_OUT, kind_of({"detail": error}), query.sql(), str(error)
        try:
            ours = ask(self.ours, query.sql())
        except RefusedError as error:
            is_unclear = re.search(r"internal|panic|mysql_|\b_\d+\b", str(error))
            return (
                DIFFERENT if is_unclear else REFUSED,
                kind_of({"detail": error}),
                query.sql(),
                str(error).split("\n")[0],
            )
        if not any(unequal(ours, theirs)):
            return EQUAL, "", "", ""
        try:
            found = self.differences(query, ours, theirs)
        except RefusedError as error:
            return DIFFERENT, "a part fails by itself", query.sql(), str(error)
        first = next((it for it in found if not listed(it)), found[0])
        return LISTED if listed(first) else DIFFERENT, listed(first) or first.name, first.term.sql(), str(first)


def unequal(ours: Rows, theirs: Rows) -> Iterator[tuple[Cell, Cell]]:
    if len(ours) != len(theirs):
        yield Cell("rows", str(len(ours))), Cell("rows", str(len(theirs)))
        return
    for rows in zip(ours, theirs, strict=True):
        yield from ((one, other) for one, other in zip(*rows, strict=True) if not one.equals(other))


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--queries", type=int, default=20_000, help="that MariaDB answers")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--refusals", type=float, default=0.05, help="the share that may be refused")
    parser.add_argument("--kinds", type=int, default=20, help="of refusals and of differences that are shown")
    options = parser.parse_args()
    known, collations, verdicts = forms(), [*COLLATIONS, BYTES], Counter[str]()
    findings = {it: Findings() for it in (LISTED, REFUSED, DIFFERENT)}
    with folder_for(None) as folder, Database("mariadb", folder / "mariadb") as database:
        for turn, collation in enumerate(collations, 1):
            with running(options.binary, config(collation)) as server:
                random = Random(f"{options.seed} {collation}")
                fill(server, database, collation, random)
                generator, both = Generator(random, known), Comparison(Connection(server.mysql_port), database.root)
                while verdicts.total() - verdicts[LEFT_OUT] < options.queries * turn // len(collations):
                    verdict, kind, sql, detail = both.judge(generator.query())
                    verdicts[verdict] += 1
                    if verdict in findings:
                        findings[verdict].add(kind, sql, f"{detail} ({collation.removeprefix('utf8mb4_')})")
                    if verdicts[LEFT_OUT] > options.queries:
                        raise SystemExit(f"MariaDB refuses most queries, such as {sql}: {detail}")
    for verdict, found in findings.items():
        found.show(verdict, 3 if verdict == DIFFERENT else 1, options.kinds)
    print(f"seed {options.seed}, {len(known)} forms: " + "; ".join(f"{n} {it}" for it, n in verdicts.most_common()))
    return int(verdicts[DIFFERENT] > 0 or verdicts[REFUSED] > options.refusals * options.queries)


if __name__ == "__main__":
    sys.exit(main())
