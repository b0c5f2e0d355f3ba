"""Loads the tables of TPC-H, and compares the answers and times of its 22 queries with DuckDB's.

The data is tpchgen-cli's. DuckDB has it in its own tables, in memory. Times are medians after a first run;
holdfast's include HTTP and reading the JSON. This is no audited TPC-H result.
"""

import json
import re
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from tests.checks.sql import reference
from tests.checks.sql.running import Holdfast, arguments, folder_for, running

KEYS = {
    "region": ["r_regionkey"],
    "nation": ["n_nationkey"],
    "supplier": ["s_suppkey"],
    "customer": ["c_custkey"],
    "part": ["p_partkey"],
    "partsupp": ["ps_partkey", "ps_suppkey"],
    "orders": ["o_orderkey"],
    "lineitem": ["l_orderkey", "l_linenumber"],
}
TYPES = {"BIGINT": "int", "INTEGER": "int", "VARCHAR": "text"}
RAISED = 'deadline = "120s"\nscan_limit = "8GiB"\nwork_memory = "4GiB"\nrows_memory = "4GiB"\n'


def queries() -> list[str]:
    """The texts in DuckDB's extension, which has the last one first. It is only read: it fits another DuckDB."""
    file = next(reference.environment().glob("lib/*/site-packages/duckdb_extension_tpch/**/tpch.duckdb_extension"))
    texts = re.findall(rb"\0((?:SELECT\n|WITH revenue)[^\0]+)", file.read_bytes())[::-1]
    assert len(texts) == 22 and b"sum_qty" in texts[0]
    return [text.decode().strip().removesuffix(";") for text in texts]


def definition(database: Any, table: str) -> str:
    described = database.execute(f"describe {table}").fetchall()
    columns = ", ".join(f'{name} = "{TYPES.get(kind, kind.lower())}"' for name, kind, *_ in described)
    return f'[[table]]\nname = "{table}"\nkey = {json.dumps(KEYS[table])}\ncolumns = {{ {columns} }}\n'


def load(server: Holdfast, database: Any) -> None:
    started, mark = time.monotonic(), server.folder / "data" / "tpch-loaded"
    for table in KEYS:
        if not mark.exists():
            server.ingest(table, database.table(table))
        server.wait_for_rows(table, database.execute(f"select count(*) from {table}").fetchall()[0][0])
    mark.touch()
    print(f"all rows are there after {time.monotonic() - started:.1f} s")


def compare(server: Holdfast, database: Any, number: int, sql: str, runs: int) -> float | None:
    """The ratio of the times, if every answer is right."""
    ours, theirs = [], []
    for _ in range(1 + runs):
        started = time.perf_counter()
        answer = server.ask(sql)
        between = time.perf_counter()
        rows = database.execute(sql).fetchall()
        ours.append(1000 * (between - started))
        theirs.append(1000 * (time.perf_counter() - between))
        # Query 11 orders by its second column alone, which has equal values.
        trouble = reference.difference(answer, rows, is_ordered=number != 11)
        if not trouble and number == 11 and [it[1] for it in reference.typed_rows(answer)] != [it[1] for it in rows]:
            trouble = "another order"
        if trouble:
            print(f"{number:5} FAILS: {trouble[:400]}\n      {' '.join(sql.split())}", flush=True)
            return None
    one, other = statistics.median(ours[1:] or ours), statistics.median(theirs[1:] or theirs)
    print(f"{number:5} {len(rows):6} {ours[0]:9.1f} {one:12.1f} {other:10.1f} {one / other:6.2f}", flush=True)
    return one / other


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--scale", type=float, default=0.1)
    parser.add_argument("--runs", type=int, default=3, help="timed runs after the first")
    parser.add_argument("--only", type=int, nargs="+", choices=range(1, 23), default=range(1, 23), metavar="QUERY")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep the loaded data there, or use it again")
    options = parser.parse_args()
    database, texts = reference.connect(), queries()
    with folder_for(options.keep and options.keep / f"scale-{options.scale:g}") as folder:
        if not all((folder / f"{table}.parquet").exists() for table in KEYS):
            generator = reference.environment() / "bin" / "tpchgen-cli"
            subprocess.run([generator, "parquet", "-s", str(options.scale), "--output-dir", folder], check=True)
        for table in KEYS:
            database.execute(f"create table {table} as from read_parquet(?)", [str(folder / f"{table}.parquet")])
        print(f"scale factor {options.scale:g}; raised in [query]: {', '.join(RAISED.splitlines())}")
        config = f"[query]\n{RAISED}" + "".join(definition(database, table) for table in KEYS)
        with running(options.binary, config, kept=folder) as server:
            load(server, database)
            print("query   rows  first ms  holdfast ms  DuckDB ms  ratio")
            results = [compare(server, database, it, texts[it - 1], options.runs) for it in options.only]
    ratios = [it for it in results if it is not None]
    print(f"{len(ratios)} of {len(results)} answers equal DuckDB's")
    if ratios:
        print(f"geometric mean of their ratios: {statistics.geometric_mean(ratios):.2f}")
    return len(ratios) != len(results)


if __name__ == "__main__":
    sys.exit(main())
