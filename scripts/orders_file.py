"""The orders that bench-peers and check-memory load: a CSV file for the shipped table, which DuckDB makes."""

import argparse
import concurrent.futures
import datetime
import fcntl
import os
import subprocess
import sys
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


def enter_venv(name: str, packages: list[str]) -> None:
    """Runs the script again where the packages are installed: in this folder of cargo's target folder."""
    folder = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parent.parent / "target")).resolve() / name
    venv, installed, wanted = folder / "python", folder / ".installed", f"{sys.version} {packages}"
    if Path(sys.prefix) == venv:
        return
    folder.mkdir(parents=True, exist_ok=True)
    python = str(venv / "bin/python")
    with (folder / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not installed.exists() or installed.read_text() != wanted:
            installed.unlink(missing_ok=True)
            subprocess.run([sys.executable, "-m", "venv", "--clear", venv], check=True)
            pip = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
            subprocess.run([*pip, "--only-binary", ":all:", *packages], check=True)
            installed.write_text(wanted)
    os.execv(python, [python, *sys.argv])


def in_new_process(work: Callable[..., T], *arguments: object) -> T:
    """So that no system's memory or background work outlives its turn."""
    with concurrent.futures.ProcessPoolExecutor(1) as pool:
        return pool.submit(work, *arguments).result()


def generate(file: Path, options: argparse.Namespace, today: datetime.date) -> None:
    """Orders in the order of their time, until the end of today. Nine in ten are paid."""
    import duckdb

    start, unfinished = today - datetime.timedelta(options.days - 1), file.with_suffix(".part")
    duckdb.execute("set enable_progress_bar = false")
    duckdb.sql(f"""select i as order_id, hash(i) % {options.merchants} as merchant_id,
        if(hash(i || 's') % 10 = 0, 'open', 'paid') as status,
        ['web', 'app', 'shop', 'phone'][1 + (hash(i || 'c') % 4)::int] as channel,
        ((100 + hash(i || 'a') % 50000)::int * 0.01)::decimal(12,2) as amount, hash(i || 'b') % 1000000 as buyer_id,
        timestamp '{start}' + to_seconds(i * {options.days * 86_400} // {options.rows}) as paid_at
        from range({options.rows}) t(i)""").write_csv(str(unfinished))
    unfinished.rename(file)


def orders_file(folder: Path, options: argparse.Namespace) -> Path:
    """The file for --rows, --merchants and --days. One that was made today is used again."""
    today = datetime.datetime.now(datetime.UTC).date()
    folder.mkdir(parents=True, exist_ok=True)
    file = folder.resolve() / f"orders-{options.rows}-{options.merchants}-{options.days}-{today}.csv"
    if not file.exists():
        in_new_process(generate, file, options, today)
    return file
