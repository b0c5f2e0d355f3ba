"""Checks that a server stays within `[node] memory` while it loads generated orders, and answers about them.

    python3 -m tests.checks.memory BINARY
    python3 -m tests.checks.memory BINARY --rows 30000000 --may-not-fit
    python3 -m tests.checks.memory BINARY --memory none --limit 1GiB --wrap 'systemd-run --scope -p MemoryMax=1G'

The server has the shipped table and metric. Each query is asked alone, and then all at once. After each phase the
server's peak resident memory is printed. The exit code is 0 if the peak is within the limit, and each answer is exact
and equals DuckDB's. With --may-not-fit an answer from the metric may say instead that it is stopped for its memory.

Needs Linux and python3 with venv: DuckDB is installed in the folder duckdb of cargo's target folder.
"""

import argparse
import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import sys
import tempfile
import time
import tomllib
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from decimal import Decimal
from pathlib import Path

from tests.checks.harness import FailureError, Json, RequestError, Server, proc_number
from tests.checks.orders_file import COLUMNS, DUCKDB, Shape, in_new_process, orders_file
from tests.checks.virtual_env import enter_venv

UNITS = {"KiB": 2**10, "MiB": 2**20, "GiB": 2**30, "KB": 10**3, "MB": 10**6, "GB": 10**9}
# No answer, or one that asks to come back later.
PASSING_STATUSES = (0, 429, 503, 504)
STOPPED = re.compile(r"is stopped[^\"]*memory")
OF_METRIC = {
    "totals of the metric": "select sum(orders), sum(gmv), min(smallest), max(largest), sum(buyers) from gmv_day",
    "top 10 merchants": """select merchant_id, sum(gmv) as total from gmv_day
        group by merchant_id order by total desc, 1 limit 10""",
    "one merchant's hours": """select window_start, channel, orders, gmv, buyers from gmv_hour
        where merchant_id = 0 order by window_start, channel""",
    "a window over merchants": """select merchant_id, total, rank() over (order by total desc) as place
        from (select merchant_id, sum(gmv) as total from gmv_day group by merchant_id) t order by place, 1 limit 10""",
}
OF_ROWS = {
    "one merchant's rows": "select order_id, amount from orders where merchant_id = 0 order by order_id limit 50000",
    "totals of all rows": "select count(*), sum(amount) from orders",
    "groups of all rows": """select status, channel, count(*), sum(amount) from orders
        group by status, channel order by status, channel""",
    "a join of two merchants": """select count(*), sum(a.amount) from orders a join orders b on a.amount = b.amount
        where a.merchant_id = 0 and b.merchant_id = 1""",
}
QUERIES = OF_METRIC | OF_ROWS

Rows = list[list[str]]


def comparable(rows: Sequence[Sequence[object]]) -> Rows:
    """The two systems write numbers and times differently."""

    def text(value: str) -> str:
        if re.fullmatch(r"[\d.]+", value):
            return f"{Decimal(value).normalize():f}"
        return value[:19].replace("T", " ") if re.match(r"\d{4}-", value) else value

    return [[text(str(value)) for value in row] for row in rows]


def ask_duckdb(file: Path) -> dict[str, Rows]:
    """The right answers, by their SQL."""
    import duckdb

    duckdb.execute(f"set enable_progress_bar = false; set temp_directory = '{file}.tmp'")
    duckdb.execute(f"create table orders as from read_csv('{file}', header = true, columns = {COLUMNS})")
    for window in ("hour", "day"):
        duckdb.execute(f"""create view gmv_{window} as select merchant_id, channel,
            date_trunc('{window}', paid_at) as window_start, count(*) as orders, sum(amount) as gmv,
            min(amount) as smallest, max(amount) as largest, count(distinct buyer_id) as buyers
            from orders where status = 'paid' group by all""")
    return {sql: comparable(duckdb.execute(sql).fetchall()) for sql in QUERIES.values()}


def expected_of(file: Path) -> dict[str, Rows]:
    kept = file.with_suffix(".json")
    expected: dict[str, Rows] = json.loads(kept.read_text()) if kept.exists() else {}
    if set(expected) != set(QUERIES.values()):
        expected = in_new_process(ask_duckdb, file)
        kept.write_text(json.dumps(expected))
    return expected


def family(pid: int) -> Iterator[int]:
    """A process and its descendants, the youngest first. A wrapper may have the server as its child."""
    for other in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if proc_number(int(other.name), "PPid") == pid:
                yield from family(int(other.name))
    yield pid


@contextlib.contextmanager
def started(server: Server, wrapper: list[str]) -> Iterator[int]:
    """Gives the id of holdfast's own process."""
    try:
        server.start(wrapper=wrapper)
        program = os.fsencode(server.binary) + b"\0"
        own = [pid for pid in family(server.pid) if Path(f"/proc/{pid}/cmdline").read_bytes().startswith(program)]
        if not own:
            raise FailureError("holdfast is no child of --wrap, so end it by hand; give systemd-run --scope")
        yield own[0]
    finally:
        for pid in list(family(server.pid)) if server.processes and not server.has_ended() else []:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def says_stopped(quality: Json) -> bool:
    return not quality["exact"] and any(STOPPED.search(gap["reason"]) for gap in quality["missing"])


class Check:
    """A running server, and what it has shown so far."""

    def __init__(self, server: Server, pid: int, expected: dict[str, Rows], attempts: int) -> None:
        self.server, self.pid, self.expected, self.attempts = server, pid, expected, attempts
        self.peak, self.is_stopped, self.since = 0, False, time.monotonic()
        self.faults: list[str] = []

    def report(self, phase: str, outcome: str = "") -> None:
        try:
            peak, now = (proc_number(self.pid, name) * 1024 for name in ("VmHWM", "VmRSS"))
        except (OSError, IndexError):
            raise FailureError(f"holdfast has ended in '{phase}'; dmesg says whether for its memory") from None
        took, self.since, self.peak = time.monotonic() - self.since, time.monotonic(), max(self.peak, peak)
        sizes = f"peak {self.peak / 2**20:6,.0f} MiB, now {now / 2**20:6,.0f} MiB"
        print(f"{phase:26}{took:7.1f} s   {sizes}   {outcome}".rstrip(), flush=True)

    def wait_until_counted(self) -> None:
        loaded = time.time()

        def trouble() -> str | None:
            try:
                sql = "select sum(orders) from gmv_day where window_start >= current_date"
                quality = self.server.query(sql)["quality"]
                if says_stopped(quality):
                    self.is_stopped = True
                    quality = self.server.query("select count(*) from orders")["quality"]
            except RequestError as error:
                if error.status in PASSING_STATUSES:
                    raise
                raise FailureError(f"the rows cannot be counted: {error}") from None
            is_counted = quality["exact"] and datetime.fromisoformat(quality["as_of"]).timestamp() >= loaded
            return None if is_counted else str(quality)[:600]

        self.server.wait("the rows to be counted (--patience waits longer)", trouble, every=0.5)

    def ask(self, name: str, attempt: int = 1) -> str:
        """Gives the outcome. That of a failure is in capitals."""
        try:
            answer = self.server.query(QUERIES[name])
            found, expected, quality = comparable(answer["rows"]), self.expected[QUERIES[name]], answer["quality"]
            if name in OF_METRIC and says_stopped(quality):
                self.is_stopped = True
                return "says that the metric is stopped"
            if not quality["exact"]:
                outcome, detail, may_pass = "NOT EXACT", str(quality)[:600], True
            elif found != expected:
                outcome, detail, may_pass = "WRONG", f"{str(found)[:300]}; DuckDB has {str(expected)[:300]}", False
            else:
                return "right" if attempt == 1 else f"right at attempt {attempt}"
        except RequestError as error:
            outcome, detail, may_pass = "REFUSED", str(error)[:600], error.status in PASSING_STATUSES
        if may_pass and attempt < self.attempts:
            time.sleep(1)
            return self.ask(name, attempt + 1)
        self.faults.append(f"{name}: {outcome}: {detail}")
        return outcome

    def run(self, file: Path) -> None:
        self.report("started")
        try:
            self.server.command("ingest", "orders", file, "--no-wait")
        finally:
            self.report("the load")
        try:
            self.wait_until_counted()
        finally:
            self.report("the counting")
        for name in QUERIES:
            self.report(name, self.ask(name))
        with ThreadPoolExecutor(len(QUERIES)) as pool:
            outcomes = list(pool.map(self.ask, QUERIES))
        self.report("all at once", ", ".join(f"{outcomes.count(it)} {it}" for it in sorted(set(outcomes))))


def dotted(table: Json, prefix: str = "") -> Iterator[str]:
    """Lines of TOML without sections, so that several texts may name the same one."""
    for key, value in table.items():
        if isinstance(value, dict):
            yield from dotted(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key} = {json.dumps(value)}\n"


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--memory", default="1GiB", help="[node] memory; none leaves that line out [1GiB]")
    parser.add_argument("--limit", help="the size that the peak is compared with [that of --memory]")
    for name, default in {"rows": 10_000_000, "merchants": 10_000, "days": 1}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"[{default}]")
    parser.add_argument("--set", action="append", default=[], metavar="TOML", help="such as 'query.deadline = \"60s\"'")
    parser.add_argument("--wrap", default="", metavar="COMMAND", help="runs the server, in its place or as its child")
    parser.add_argument("--keep-rows", type=Path, metavar="FOLDER", help="keep the file and the right answers there")
    parser.add_argument("--may-not-fit", action="store_true", help="the metric may be stopped, if its answers say so")
    parser.add_argument("--attempts", type=int, default=1, help="for an answer that is late or not exact [1]")
    parser.add_argument("--patience", type=float, default=900, help="seconds for each phase [900]")
    options = parser.parse_args()
    if min(options.rows, options.merchants, options.days, options.attempts, options.patience) <= 0:
        parser.error("all numbers must be positive")
    if options.wrap and not shutil.which(shlex.split(options.wrap)[0]):
        parser.error(f"--wrap '{options.wrap}' begins with no program on the PATH")
    options.limit = options.limit or options.memory
    if not (size := re.fullmatch(rf"(\d+(?:\.\d+)?) ?({'|'.join(UNITS)})", options.limit)):
        parser.error(f"'{options.limit}' is no size to compare with; give one such as --limit 1GiB")
    options.limit_bytes = float(size[1]) * UNITS[size[2]]
    texts = options.set + ([] if options.memory == "none" else [f'node.memory = "{options.memory}"'])
    try:
        options.config = "".join(line for text in texts for line in dotted(tomllib.loads(text)))
    except tomllib.TOMLDecodeError as error:
        parser.error(f"--set is no TOML: {error}; write it as 'query.deadline = \"60s\"'")
    return options


def main() -> None:
    options = parse_options()
    enter_venv("duckdb", [DUCKDB])
    # As an exception, so that the server is ended.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with (
        tempfile.TemporaryDirectory(prefix="check-memory-") as folder,
        Server(options.binary, Path(folder), options.config, options.patience) as server,
    ):
        shape = Shape(options.days, is_skewed=False)
        file = orders_file(options.keep_rows or Path(folder), shape, options.rows, options.merchants)
        expected = expected_of(file)
        with started(server, shlex.split(options.wrap)) as pid:
            check = Check(server, pid, expected, options.attempts)
            check.run(file)
    if check.is_stopped:
        print("THE METRIC IS STOPPED: it does not fit in memory; see [slave] results_memory")
        if not options.may_not_fit:
            check.faults.append("the metric does not fit; give it more --memory, or allow that with --may-not-fit")
    peak = f"{options.rows:,} rows: the peak of {check.peak / 2**20:,.0f} MiB"
    if check.peak > options.limit_bytes:
        check.faults.append(f"{peak} is ABOVE {options.limit}")
    else:
        print(f"{peak} is within {options.limit}")
    sys.exit("\n".join(check.faults) or 0)


if __name__ == "__main__":
    main()
