"""Captures all tables of a schema as it is, changes and deletes random keys, and compares every row.

Tables get the rows of TABLE.csv.gz beside the schema, or generated ones.
Blobs, and tables that are not InnoDB, are left out.
"""

import argparse
import csv
import gzip
import json
import random
import re
import subprocess
import tempfile
import time
from collections import Counter
from pathlib import Path

from tests.checks.harness import FailureError, Json, Server
from tests.checks.sources.database import KINDS, Database
from tests.checks.sources.shop import rows_of

ROWS = 40
# By table and column: the type in holdfast.
Tables = dict[str, dict[str, str]]
OF_SHOP = "where table_schema = 'shop'"


def captured_type(declared: str) -> str:
    if declared.startswith("decimal"):
        return declared.split(maxsplit=1)[0]
    kinds = {r"\w*int|year": "int", "datetime|timestamp": "timestamp", "date": "date", "": "text"}
    return next(kind for pattern, kind in kinds.items() if re.match(pattern, declared))


def tables_of(database: Database) -> Tables:
    names = database.sql(f"select table_name from information_schema.tables {OF_SHOP} and engine = 'InnoDB' order by 1")
    columns = {name: database.sql(f"show columns from `{name}`") for (name,) in names}
    return {
        name: {it[0]: captured_type(it[1]) for it in found if "blob" not in it[1]} for name, found in columns.items()
    }


def key_of(database: Database, table: str) -> list[str]:
    return [row[4] for row in database.sql(f"show keys from `{table}` where key_name = 'PRIMARY'")]


def fill(database: Database, table: str, columns: dict[str, str], file: Path, dice: random.Random) -> None:
    if file.exists():
        with gzip.open(file, "rt") as text:
            names, *rows = csv.reader(text)
    else:
        # Half of the parents have no children, so that some can be deleted.
        names, key = list(columns), key_of(database, table)[0]
        values = {"timestamp": "2026-01-{:02} 10:00", "date": "2026-01-{:02}"}
        rows = [
            [
                str(row) if name == key else values.get(kind, "{}").format(dice.randint(1, ROWS // 2))
                for name, kind in columns.items()
            ]
            for row in range(1, ROWS + 1)
        ]
    listed = ", ".join(f"({', '.join(json.dumps(it or None, ensure_ascii=False) for it in row)})" for row in rows)
    database.sql(f"insert ignore into `{table}` (`{'`, `'.join(names)}`) values {listed}")


def configuration(database: Database, tables: Tables) -> str:
    text = '[cluster]\npartitions = 2\n[capture]\nretry_most = "300ms"\n[[source]]\nname = "shop"\nkind = "mysql"\n'
    text += f'url = "mysql://root@127.0.0.1:{database.port}"\ntables = {[f"shop.{name}" for name in tables]}\n'
    for name, columns in tables.items():
        listed = ", ".join(f'{column} = "{kind}"' for column, kind in columns.items())
        text += f'[[table]]\nname = "{name}"\nkey = {key_of(database, name)}\ncolumns = {{ {listed} }}\n'
    return "metric = []\n" + text


def compare(database: Database, holdfast: Server, tables: Tables, after: str) -> None:
    """The first exact answer that is fresh has to be right."""
    began = time.time()
    for name, columns in tables.items():
        answer: Json = {}
        selected = ", ".join(map(json.dumps, columns))
        while time.time() < began + holdfast.patience:
            asked, answer = time.time(), holdfast.query(f'select {selected} from "{name}"')
            quality = answer["quality"]
            if quality["exact"] and quality["as_of"] and asked - quality["age_ms"] / 1000 > began:
                break
            time.sleep(0.1)
        else:
            raise FailureError(f"no fresh answer of {name} after {after}: {answer.get('quality')}")
        shown = {"timestamp": "date_format(`{}`, '%Y-%m-%dT%TZ')", "int": "`{}` + 0"}
        listed = ", ".join(shown.get(kind, "`{}`").format(column) for column, kind in columns.items())
        if (ours := rows_of(answer)) != (theirs := sorted(database.sql(f"select {listed} from `{name}`"))):
            raise FailureError(f"{name} differs after {after}: {list({*map(tuple, ours)} ^ {*map(tuple, theirs)})[:4]}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("kind", help=KINDS)
    parser.add_argument("schema", type=Path)
    parser.add_argument("--rounds", type=int, default=2, help="in each, every table has rows deleted and keys changed")
    options, dice, counts = parser.parse_args(), random.Random(1), Counter[str]()
    with tempfile.TemporaryDirectory() as folder, Database(options.kind, Path(folder, "database")) as database:
        database.sql(
            "create database shop character set utf8mb4", "use shop", "set foreign_key_checks = 0, time_zone = '+00:00'"
        )
        client = ["mariadb", "--no-defaults", "-h127.0.0.1", f"-P{database.port}", "-uroot", "shop"]
        subprocess.run(client, input=options.schema.read_bytes(), check=True)
        tables = tables_of(database)
        for name, columns in tables.items():
            fill(database, name, columns, options.schema.with_name(f"{name}.csv.gz"), dice)
        database.sql("set foreign_key_checks = 1")
        checksums = f"checksum table `{'`, `'.join(tables)}`"
        with Server(options.binary, Path(folder, "holdfast"), configuration(database, tables)) as holdfast:
            holdfast.start()
            for name in list(tables) * options.rounds:
                key = key_of(database, name)[0]
                for change in (f"update `{name}` set `{key}` = {{}}", f"delete from `{name}`"):
                    before, verb = database.sql(checksums), change.split()[0]
                    for number in dice.sample(range(100, 30_000), 5):
                        statement = f"{change.format(number)} order by crc32(concat(`{key}`, {number})) limit 1"
                        counts[f"{verb}s"] += database.accepts(statement)
                    changed = [row for row in database.sql(checksums) if row not in before and row[0] != f"shop.{name}"]
                    counts[f"tables that {verb}s cascaded to"] += len(changed)
                    compare(database, holdfast, tables, statement)
    print(f"{len(tables)} tables equal the database:", ", ".join(f"{n} {what}" for what, n in counts.items()))


if __name__ == "__main__":
    main()
