"""DuckDB as the independent engine, and the comparison of holdfast's answers with its rows."""

import functools
import importlib
import json
import site
import subprocess
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

from tests.checks.harness import REPOSITORY
from tests.checks.sql.running import Json

Row = tuple[Any, ...]


@functools.cache
def environment() -> Path:
    """Installs the packages, and lets this process import them."""
    script = REPOSITORY / "scripts/sample-flights"
    folder = Path(subprocess.check_output([script], text=True).strip()) / "python"
    site.addsitedir(str(next(folder.glob("lib/*/site-packages"))))
    return folder


def duckdb() -> Any:
    environment()
    return importlib.import_module("duckdb")


def connect() -> Any:
    database = duckdb().connect(config={"autoinstall_known_extensions": False})
    database.execute("set default_null_order = 'nulls_last_on_asc_first_on_desc'; set timezone = 'UTC'")
    database.execute("set enable_progress_bar = false")
    return database


def create(database: Any, table: str, columns: dict[str, str], rows: list[Json]) -> None:
    """`columns` has holdfast's names of types."""
    shape = json.dumps([{name: "bigint" if kind == "int" else kind for name, kind in columns.items()}])
    select = f"select unnest(from_json_strict(?, '{shape}'), recursive := true)"
    database.execute(f"create table {table} as {select}", [json.dumps(rows)])


def typed_rows(answer: Json) -> list[Row]:
    def typed(value: Any, kind: str) -> Any:
        if value is not None and kind.startswith("decimal"):
            return Decimal(value)
        if value is not None and kind in ("timestamp", "date"):
            return datetime.fromisoformat(value.removesuffix("Z"))
        return value

    kinds = [column["type"] for column in answer["columns"]]
    return [tuple(map(typed, row, kinds)) for row in answer["rows"]]


def is_same(ours: Any, theirs: Any) -> bool:
    """Exactly, but where DuckDB has a double: there holdfast's decimal may be rounded, to six digits or more."""
    if isinstance(theirs, float) and isinstance(ours, Decimal | float | int):
        digits = -int(ours.as_tuple().exponent) if isinstance(ours, Decimal) else 0
        rounding = 0.5 * 10.0**-digits if digits >= 6 else 0
        return abs(float(ours) - theirs) <= rounding + 1e-12 * max(1, abs(theirs))
    return bool(ours == theirs) and isinstance(ours, bool) == isinstance(theirs, bool)


def difference(answer: Json, rows: list[Row], *, is_ordered: bool) -> str | None:
    if "rows" not in answer:
        return f"{answer.get('code')}: {answer.get('detail')}"
    if not answer["quality"]["exact"]:
        return f"not exact: {answer['quality']}"
    ours = typed_rows(answer)
    theirs = [tuple(datetime(it.year, it.month, it.day) if type(it) is date else it for it in row) for row in rows]
    width = len(answer["columns"])
    if theirs and len(theirs[0]) != width:
        return f"{width} columns, DuckDB has {len(theirs[0])}"
    if not is_ordered:
        # Rounded columns come last, so that they do not put the two sides into different orders.
        places = sorted(range(width), key=lambda at: any(isinstance(row[at], float) for row in theirs))

        def key(row: Row) -> list[tuple[bool, Any]]:
            return [(row[at] is None, round(row[at], 9) if isinstance(row[at], float) else row[at]) for at in places]

        ours, theirs = sorted(ours, key=key), sorted(theirs, key=key)
    counts = f"{len(ours)} rows, DuckDB has {len(theirs)}"
    for number, (one, other) in enumerate(zip(ours, theirs, strict=False), 1):
        if not all(map(is_same, one, other)):
            return f"{counts}; row {number} is ({', '.join(map(str, one))}), DuckDB's ({', '.join(map(str, other))})"
    return None if len(ours) == len(theirs) else counts
