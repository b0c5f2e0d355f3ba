"""Measures one merchant's revenue of 30 days by category, through a view over orders, their lines and products.

    python3 -m bench.order_lines BINARY [--lines N] [--merchants N] [--days N] [--queries N]

Loads N order lines [10000000] of N merchants [1000] and N days [90] into a new server with the shipped settings. Lines
have no merchant and no time. Then it asks N times [200], each time about another merchant. An answer that is not
exact is printed and asked for again, and all attempts count as its time. The exit code is 0 if each exact answer
equals DuckDB's. Needs python3 with venv: DuckDB is installed in the folder duckdb of cargo's target folder.
"""

import argparse
import datetime
import json
import random
import tempfile
import time
from decimal import Decimal
from pathlib import Path
from typing import Any

from tests.checks.harness import Server
from tests.checks.orders_file import DUCKDB
from tests.checks.virtual_env import enter_venv

LINES_PER_ORDER = 4
PRODUCTS = 10_000
TIMEOUT_S = 900
ATTEMPTS = 10
VIEW = """select o.merchant_id, o.paid_at, p.category, i.quantity * i.price as revenue
from orders o join order_items i on i.order_id = o.order_id join products p on p.product_id = i.product_id"""
CONFIG = f"""
[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = {{ order_id = "int", merchant_id = "int", paid_at = "timestamp" }}

[[table]]
name = "order_items"
key = ["order_id", "line"]
columns = {{ order_id = "int", line = "int", product_id = "int", quantity = "int", price = "decimal(12,2)" }}

[[table]]
name = "products"
key = ["product_id"]
columns = {{ product_id = "int", category = "text" }}

[[view]]
name = "order_lines"
owner = "merchant_id"
sql = '''{VIEW}'''
"""


def generate(folder: Path, options: argparse.Namespace, today: datetime.date) -> dict[str, Path]:
    """Makes each table in DuckDB, and as a file."""
    import duckdb

    duckdb.execute("set enable_progress_bar = false")
    orders = -(-options.lines // LINES_PER_ORDER)
    tables = {
        "products": f"select i as product_id, 'category ' || hash(i) % 20 as category from range({PRODUCTS}) t(i)",
        "orders": f"""select i as order_id, (hash(i) % {options.merchants})::int as merchant_id,
            timestamp '{today}' - to_seconds(({orders} - i) * {options.days * 86_400} // {orders}) as paid_at
            from range({orders}) t(i)""",
        "order_items": f"""select i // {LINES_PER_ORDER} as order_id, i % {LINES_PER_ORDER} as line,
            (hash(i) % {PRODUCTS})::int as product_id, (1 + hash(i + 1) % 5)::int as quantity,
            ((hash(i + 2) % 20000)::int * 0.01)::decimal(12,2) as price from range({options.lines}) t(i)""",
    }
    files = {name: folder / f"{name}.csv" for name in tables}
    for name, sql in tables.items():
        duckdb.execute(f"create table {name} as {sql}")
        duckdb.table(name).write_csv(str(files[name]))
    duckdb.execute(f"create view order_lines as {VIEW}")
    return files


def load(server: Server, table: str, file: Path) -> None:
    """Returns once the rows are counted."""
    import duckdb

    begun = time.monotonic()
    server.command("ingest", table, file)
    print(f"{table}: {len(duckdb.table(table)):,} rows loaded in {time.monotonic() - begun:.1f} s", flush=True)


def ask(server: Server, sql: str) -> list[tuple[Any, ...]]:
    """The rows of an exact answer. After a load, an owner may be too busy to answer in time."""
    for _ in range(ATTEMPTS):
        answer = server.query(sql, timeout=60)
        if answer["quality"]["exact"]:
            return [(category, int(lines), Decimal(revenue)) for category, lines, revenue in answer["rows"]]
        print(f"not exact: {json.dumps(answer['quality'])[:300]}", flush=True)
    raise SystemExit(f"{sql}: no exact answer in {ATTEMPTS} attempts")


def measure(server: Server, merchants: list[int], since: datetime.date) -> None:
    """Asks about each merchant once."""
    import duckdb

    sums, recent = "category, count(*), sum(revenue) from order_lines", f"paid_at >= '{since}'"
    expected: dict[int, list[tuple[Any, ...]]] = {}
    for row in duckdb.sql(f"select merchant_id, {sums} where {recent} group by all order by all").fetchall():
        expected.setdefault(row[0], []).append(row[1:])
    times, lines = [], 0
    for merchant in merchants:
        sql = f"select {sums} where merchant_id = {merchant} and {recent} group by category order by category"
        begun = time.perf_counter()
        rows = ask(server, sql)
        times.append((time.perf_counter() - begun) * 1000)
        if rows != expected.get(merchant, []):
            raise SystemExit(f"{sql}\nholdfast: {rows}\nDuckDB:   {expected.get(merchant)}")
        lines += sum(row[1] for row in rows)
    first, count = times[0], len(times)
    times.sort()
    print(f"{count} answers equal DuckDB's, over {lines // count:,} lines each on average")
    print(f"first {first:.0f} ms, p50 {times[count // 2]:.1f} ms, p99 {times[count * 99 // 100]:.1f} ms")


def main() -> None:
    """Generates, loads and measures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    for name, default in {"lines": 10_000_000, "merchants": 1_000, "days": 90, "queries": 200}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    if min(options.lines, options.days, options.queries) < 1 or options.queries > options.merchants:
        parser.error("all numbers must be positive, and --queries at most --merchants")
    enter_venv("duckdb", [DUCKDB])
    today = datetime.datetime.now(datetime.UTC).date()
    with tempfile.TemporaryDirectory() as folder, Server(options.binary, Path(folder), CONFIG, TIMEOUT_S) as server:
        server.start()
        for table, file in generate(Path(folder), options, today).items():
            load(server, table, file)
        merchants = random.Random(1).sample(range(options.merchants), options.queries)
        measure(server, merchants, today - datetime.timedelta(30))


if __name__ == "__main__":
    main()
