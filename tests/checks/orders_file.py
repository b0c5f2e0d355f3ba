"""The orders that bench/peers.py and memory.py load: a CSV file for the shipped table, which DuckDB makes."""

import concurrent.futures
import dataclasses
import datetime
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

DUCKDB = "duckdb==2.0.0"
COLUMNS = {
    "order_id": "bigint",
    "merchant_id": "bigint",
    "status": "text",
    "channel": "text",
    "amount": "decimal(12,2)",
    "buyer_id": "bigint",
    "paid_at": "timestamp",
}

T = TypeVar("T")


@dataclasses.dataclass(frozen=True)
class Shape:
    """How the orders of a file are spread, and in which order."""

    days: int = 365
    # Few large merchants and many small ones: floor(u³ × merchants) for a uniform u.
    is_skewed: bool = True
    # As in a database's snapshot. Else in the order of time.
    is_by_merchant: bool = False
    has_uuids: bool = False
    # An order has three rows: it is open, is paid within an hour, and within two weeks is reduced or refunded.
    has_changes: bool = False

    @property
    def columns(self) -> dict[str, str]:
        return COLUMNS | ({"order_id": "text"} if self.has_uuids else {})


SHAPES = {
    "day": Shape(days=1, is_skewed=False),
    "year": Shape(),
    "by-merchant": Shape(is_by_merchant=True),
    "uuid": Shape(has_uuids=True),
    "changed": Shape(has_changes=True),
}
WITH_CHANGES = """select orders.* replace (
    case when step = 0 then 'open' when step = 2 and hash(order_id || 'r') % 10 = 0 then 'refunded' else status end
    as status, (amount - if(step = 2, 0.5, 0))::decimal(12,2) as amount) from orders, range(3) steps(step)
    order by paid_at + to_seconds((1 + hash(order_id || 'd') % 3600)::int * [0, 1, 336][1 + step]), order_id"""


def in_new_process(work: Callable[..., T], *arguments: object) -> T:
    """So that no system's memory or background work outlives its turn."""
    with concurrent.futures.ProcessPoolExecutor(1) as pool:
        return pool.submit(work, *arguments).result()


def generate(file: Path, shape: Shape, rows: int, merchants: int, today: datetime.date) -> None:
    """Orders until the end of today. Nine in ten are paid."""
    import duckdb

    start, unfinished = today - datetime.timedelta(shape.days - 1), file.with_suffix(".part")
    count = rows // 3 if shape.has_changes else rows
    key = "md5(i::text)::uuid::text" if shape.has_uuids else "i"
    skewed = f"floor(pow(hash(i) % 1000000000 / 1e9, 3) * {merchants})::bigint"
    duckdb.execute("set enable_progress_bar = false")
    duckdb.execute(f"""create view orders as select {key} as order_id,
        {skewed if shape.is_skewed else f"hash(i) % {merchants}"} as merchant_id,
        if(hash(i || 's') % 10 = 0, 'open', 'paid') as status,
        ['web', 'app', 'shop', 'phone'][1 + (hash(i || 'c') % 4)::int] as channel,
        ((100 + hash(i || 'a') % 50000)::int * 0.01)::decimal(12,2) as amount, hash(i || 'b') % 1000000 as buyer_id,
        timestamp '{start}' + to_seconds(i * {shape.days * 86_400} // {count}) as paid_at
        from range({count}) t(i)""")
    ordered = "from orders order by merchant_id, order_id" if shape.is_by_merchant else "from orders"
    duckdb.sql(WITH_CHANGES if shape.has_changes else ordered).write_csv(str(unfinished))
    unfinished.rename(file)


def orders_file(folder: Path, shape: Shape, rows: int, merchants: int) -> Path:
    """A file that was made today is used again."""
    today = datetime.datetime.now(datetime.UTC).date()
    folder.mkdir(parents=True, exist_ok=True)
    traits = "-".join(str(int(trait)) for trait in dataclasses.astuple(shape))
    file = folder.resolve() / f"orders-{rows}-{merchants}-{traits}-{today}.csv"
    if not file.exists():
        in_new_process(generate, file, shape, rows, merchants, today)
    return file
