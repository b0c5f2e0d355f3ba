"""Measures holdfast beside DuckDB and ClickHouse: the same CSV file, in turns, on this machine.

holdfast    `holdfast ingest` into a new server with the shipped settings, until an exact answer has all rows
DuckDB      one batch query of the file into a table in memory, with the metric's hours and days; nothing is durable
ClickHouse  an insert into a ReplacingMergeTree with a materialised view for hours and one for days; parts are synced

day          one day of equal merchants
year         a year in the order of time, of few large merchants and many small ones
by-merchant  the year, ordered by merchant
uuid         the year, with random UUIDs as keys
changed      the year, with a third of the orders, which change twice. The peers aggregate the last rows after the load

Then each answers the same queries: holdfast over HTTP, the peers within the process that asks. ClickHouse reads its
rows without FINAL. Figures are medians of the runs. The exit code is 0 if all answers are equal.
Needs Linux and python3 with venv: the peers are installed in the folder peers of cargo's target folder.
"""

import argparse
import contextlib
import csv
import dataclasses
import json
import os
import resource
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

from tests.checks.harness import FailureError, RequestError, Server, cpu_seconds, proc_number, wait
from tests.checks.orders_file import DUCKDB, SHAPES, Shape, in_new_process, orders_file
from tests.checks.virtual_env import enter_venv

PACKAGES = [DUCKDB, "chdb==4.5.1", "chdb-core==26.11.1"]
TIMEOUT_S = 60
LOAD_TIMEOUT_S = 3_600
REPEATS = 5
# Longer than holdfast answers from what it has just read.
PAUSE_S = 0.1
LOAD, CPU, CLIENT_CPU, MEMORY = "file to answers, ms", "its CPU time, ms", "of it the client's, ms", "peak memory, MB"
# Name, function and argument, as ClickHouse calls them.
LIGHT = [("orders", "count", ""), ("gmv", "sum", "amount"), ("basket", "avg", "amount")]
SHIPPED = [*LIGHT, ("smallest", "min", "amount"), ("largest", "max", "amount"), ("buyers", "uniqExact", "buyer_id")]
METRICS = {"shipped": SHIPPED, "light": LIGHT}
TOP = "top 10 of all merchants"
HOURS = "one merchant's hours"
QUERIES = {
    TOP: "select merchant_id, sum(gmv) as total from gmv_day group by merchant_id order by total desc, 1 limit 10",
    HOURS: """select sum(orders), sum(gmv) from gmv_hour where merchant_id = {merchant}
        group by window_start order by window_start""",
    "one merchant's rows": "select order_id, amount from orders where merchant_id = {merchant} order by 1 limit 100000",
    "a sum over all rows": "select count(*), sum(amount) from orders",
}

Rows = Sequence[Sequence[Any]]


class RefusedError(Exception):
    """holdfast gives no exact answer."""


@dataclasses.dataclass
class Case:
    """What each system is given."""

    binary: Path
    file: Path
    shape: Shape
    folder: Path
    aggregates: list[tuple[str, str, str]]

    def select(self) -> list[str]:
        """The aggregates in standard SQL."""
        calls = [f"{function}({argument or '*'}) as {name}" for name, function, argument in self.aggregates]
        return [call.replace("uniqExact(", "count(distinct ") for call in calls]

    def check(self, window: str) -> str:
        """A query over some merchants' results. The systems round averages differently."""
        sums = ", ".join(f"sum({name})" for name, function, _ in self.aggregates if function != "avg")
        return f"select count(*), {sums} from gmv_{window} where merchant_id in (0, 1, 2, 3, 4, 5, 6, 7)"


@dataclasses.dataclass
class Run:
    """What one system has shown in one run."""

    pid: int = dataclasses.field(default_factory=os.getpid)
    figures: dict[str, float] = dataclasses.field(default_factory=dict)
    answers: dict[str, Rows] = dataclasses.field(default_factory=dict)
    refusals: list[str] = dataclasses.field(default_factory=list)

    @contextlib.contextmanager
    def loading(self) -> Iterator[None]:
        """Measures a load."""
        cpu, begun = cpu_ms(self.pid), time.perf_counter()
        yield
        self.figures[LOAD] = (time.perf_counter() - begun) * 1000
        self.figures[MEMORY] = peak_mb(self.pid)
        self.figures[CPU] = cpu_ms(self.pid) - cpu

    def answer(self, name: str, ask: Callable[[str], Rows], sql: str) -> float:
        """Keeps the answer, and gives its time in ms."""
        time.sleep(PAUSE_S)
        begun = time.perf_counter()
        rows = ask(sql)
        elapsed = time.perf_counter() - begun
        self.answers[name] = [[comparable(value) for value in row] for row in rows]
        return elapsed * 1000

    def query(self, case: Case, ask: Callable[[str], Rows], queries: dict[str, str]) -> None:
        """Once right after the load, then repeatedly at rest. Each repetition is about another merchant."""
        for suffix, merchants in (("first, ms", range(1)), ("ms", range(1, 1 + REPEATS))):
            for name, sql in queries.items():
                try:
                    times = [self.answer(f"{name} {n}", ask, sql.format(merchant=n)) for n in merchants]
                    self.figures[f"{name}, {suffix}"] = statistics.median(times)
                except RefusedError as error:
                    self.refusals.append(str(error))
            wait_for_rest(self.pid)
        for window in ("hour", "day"):
            self.answer(f"results by {window}", ask, case.check(window))


def comparable(value: Decimal | int | str) -> Decimal | str:
    """A number, however it is written, or a UUID."""
    return str(value) if "-" in str(value)[1:] else Decimal(value)


def cpu_ms(pid: int) -> float:
    """User and system time of a process."""
    return cpu_seconds(pid) * 1000


def wait_for_rest(pid: int) -> None:
    """Until a process takes less than a tenth of a core, or the timeout."""
    for _ in range(2 * TIMEOUT_S):
        before = cpu_ms(pid)
        time.sleep(0.5)
        if cpu_ms(pid) - before < 50:
            return


def peak_mb(pid: int) -> float:
    """The most resident memory that a process has had."""
    return proc_number(pid, "VmHWM") * 1024 / 1e6


def run_duckdb(case: Case) -> Run:
    """The rows get a table only after the measured query."""
    import duckdb

    run, source = Run(), f"read_csv('{case.file}', header = true, columns = {case.shape.columns})"
    if case.shape.has_changes:
        numbered = f"(select *, row_number() over () as line from {source})"
        source = f"(from {numbered} qualify row_number() over (partition by order_id order by line desc) = 1)"
    duckdb.execute(f"set enable_progress_bar = false; set temp_directory = '{case.folder}'")
    with run.loading():
        duckdb.execute(f"""create table results as select merchant_id, channel, date_trunc('hour', paid_at) as hour,
            paid_at::date as day, {", ".join(case.select())} from {source} where status = 'paid'
            group by grouping sets ((merchant_id, channel, hour), (merchant_id, channel, day))""")
    for window in ("hour", "day"):
        rows = f"select *, {window} as window_start from results where {window} is not null"
        duckdb.execute(f"create table gmv_{window} as {rows}")
    duckdb.execute(f"create table orders as from {source}")
    run.query(case, lambda sql: duckdb.execute(sql).fetchall(), QUERIES)
    return run


def run_clickhouse(case: Case) -> Run:
    """Its views add up what is inserted: unlike holdfast's metrics, they would count a replaced row twice."""
    from chdb.session import Session

    run, session = Run(), Session(str(case.folder))
    columns = ", ".join(f"{name} {kind}" for name, kind in case.shape.columns.items())
    columns = columns.replace("timestamp", "DateTime('UTC')")
    synced, groups = "settings fsync_after_insert = 1, fsync_part_directory = 1", "merchant_id, window_start, channel"
    states = ", ".join(f"{function}State({argument}) as {name}" for name, function, argument in case.aggregates)
    merged = ", ".join(f"{function}Merge({name}) as {name}" for name, function, _ in case.aggregates)
    session.query("create database shop")
    session.query("use shop")
    session.query(
        f"create table orders ({columns}) engine ReplacingMergeTree order by (merchant_id, order_id) {synced}"
    )

    def aggregate(kind: str) -> None:
        for window in ("hour", "day"):
            session.query(f"""create {kind} {window}s engine AggregatingMergeTree order by ({groups}) {synced}
                as select merchant_id, date_trunc('{window}', paid_at) as window_start, channel, {states}
                from orders where status = 'paid' group by {groups}""")
            session.query(f"create view gmv_{window} as select {groups}, {merged} from {window}s group by {groups}")

    if case.shape.has_changes:
        # The last line wins only if the parts are written in order.
        session.query("set max_insert_threads = 1")
    else:
        aggregate("materialized view")
    with run.loading():
        session.query(f"insert into orders select * from file('{case.file}', CSVWithNames, $${columns}$$)")
        if case.shape.has_changes:
            session.query("optimize table orders final")
            aggregate("table")
    queries = dict(QUERIES)
    for name in (TOP, HOURS):
        of_states = QUERIES[name].replace("sum(orders", "countMerge(orders").replace("sum(", "sumMerge(")
        queries[name] = of_states.replace("gmv_day", "days").replace("gmv_hour", "hours")
    run.query(case, lambda sql: list(csv.reader(str(session.query(sql, "CSV")).splitlines())), queries)
    session.close()
    return run


def definitions(case: Case) -> str:
    """The table and the metric, as cluster.toml has them."""
    columns = ", ".join(f'{name} = "{kind}"' for name, kind in case.shape.columns.items()).replace("bigint", "int")
    return f"""[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = {{ {columns} }}

[[metric]]
name = "gmv"
table = "orders"
where = "status = 'paid'"
group_by = ["channel"]
select = {json.dumps(case.select())}
windows = ["hour", "day"]
"""


def ask_holdfast(server: Server, sql: str) -> Rows:
    """The rows of an exact answer."""
    try:
        answer = server.query(sql)
    except RequestError as error:
        if not error.status:
            raise
        raise RefusedError(f"{sql}: {str(error.problem)[:400]}") from None
    if not answer["quality"]["exact"]:
        raise RefusedError(f"{sql}: {str(answer['quality'])[:400]}")
    return list(answer["rows"])


def wait_until_current(server: Server, sql: str) -> None:
    """Until an answer has all that was accepted before this call."""
    now = datetime.now(UTC)

    def trouble() -> str | None:
        as_of = server.query(sql)["quality"]["as_of"]
        return None if as_of and datetime.fromisoformat(as_of) >= now else f"answers are as of {as_of}"

    wait("the load to be counted", trouble, LOAD_TIMEOUT_S, every=0.5)


def run_holdfast(case: Case) -> Run:
    """`holdfast ingest` returns once answers have its rows, or says after 30 s that they do not."""
    of_all_partitions = "select sum(orders) from gmv_day where window_start >= current_date"
    with Server(case.binary, case.folder, definitions(case), TIMEOUT_S) as server:
        server.launch()
        server.exact(of_all_partitions, every=0.02)
        run = Run(server.pid)
        with run.loading():
            done = server.run("ingest", "orders", case.file, timeout=LOAD_TIMEOUT_S)
            if done.returncode != 0:
                raise FailureError(f"holdfast ingest fails: {done.stderr}")
            if "answers do not have them" in done.stderr:
                wait_until_current(server, of_all_partitions)
            server.exact(of_all_partitions, every=0.02)
        client = resource.getrusage(resource.RUSAGE_CHILDREN)
        run.figures[CLIENT_CPU] = (client.ru_utime + client.ru_stime) * 1000
        run.figures[CPU] += run.figures[CLIENT_CPU]
        run.query(case, lambda sql: ask_holdfast(server, sql), QUERIES)
        run.figures["peak memory with queries, MB"] = peak_mb(server.pid)
    # With the key index, and with files that merges have replaced within `archive_grace`.
    archived = sum(file.stat().st_size for file in (server.data / "cold/archive").rglob("*") if file.is_file())
    run.figures["archive in cold, MB"] = archived / 1e6
    return run


def report(title: str, runs: dict[str, list[Run]]) -> None:
    """Prints medians, half of holdfast's range, and its median as a multiple of each peer's."""
    print(f"\n{title:38}" + "".join(f"{system:>12}{'':10}" for system in runs).rstrip())
    for name in runs["holdfast"][0].figures:
        values = [[run.figures[name] for run in own if name in run.figures] for own in runs.values()]
        ours, *peers = (statistics.median(own) for own in values if own)
        cells = "".join(f"{peer:12,.1f}{f' ({ours / peer:.2f} ×)' if peer else '':10}" for peer in peers)
        spread = f" (± {(max(values[0]) - min(values[0])) / 2 / ours:.0%})" if ours else ""
        print(f"{name:38}{ours:12,.1f}{spread:10}{cells}".rstrip(), flush=True)


def faults(runs: dict[str, list[Run]]) -> Iterator[str]:
    """Refusals, and answers that differ from the first one to the same query."""
    first: dict[str, tuple[str, Rows]] = {}
    for system, own in runs.items():
        for run in own:
            yield from run.refusals
            for name, rows in run.answers.items():
                other, expected = first.setdefault(name, (system, rows))
                if rows != expected:
                    yield f"{name}: {other} has {str(expected)[:300]}, {system} has {str(rows)[:300]}"


def measure(options: argparse.Namespace, file: Path, shape: Shape, metric: str) -> dict[str, list[Run]]:
    """The systems take turns, so that a slow minute of the machine hits all."""
    systems = {"holdfast": run_holdfast} | (
        {} if options.alone else {"DuckDB": run_duckdb, "ClickHouse": run_clickhouse}
    )
    runs: dict[str, list[Run]] = {system: [] for system in systems}
    for _ in range(options.runs):
        for system, work in systems.items():
            case = Case(options.binary.resolve(), file, shape, file.parent / f"run-of-{system}", METRICS[metric])
            shutil.rmtree(case.folder, ignore_errors=True)
            case.folder.mkdir()
            runs[system].append(in_new_process(work, case))
    return runs


def parse_options() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    for name, default in {"rows": 3_000_000, "merchants": 10_000, "runs": 5}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"[{default}]")
    parser.add_argument("--shape", choices=SHAPES, action="append", help="may be repeated [all]")
    parser.add_argument("--days", type=int, help="in place of the shape's")
    parser.add_argument("--metric", choices=METRICS, help="light has no extremes and no distinct count [both]")
    parser.add_argument("--alone", action="store_true", help="run only holdfast")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep the file and the last run's data there")
    options = parser.parse_args()
    if min(options.merchants, options.days or 1, options.runs) < 1 or options.rows < 10 * options.merchants:
        parser.error("all numbers must be positive, and --rows at least ten times --merchants")
    if not options.binary.is_file():
        parser.error(f"there is no file {options.binary}; `cargo build --release` makes target/release/holdfast")
    return options


def main() -> None:
    """Generates, measures and compares."""
    options = parse_options()
    enter_venv("peers", PACKAGES)
    found: list[str] = []
    with tempfile.TemporaryDirectory() as temporary:
        for name in options.shape or SHAPES:
            shape = dataclasses.replace(SHAPES[name], days=options.days or SHAPES[name].days)
            file = orders_file(options.keep or Path(temporary), shape, options.rows, options.merchants)
            for metric in [options.metric] if options.metric else METRICS:
                runs = measure(options, file, shape, metric)
                report(f"{name}, {options.rows:,} rows, {metric}", runs)
                found += faults(runs)
    if found:
        raise SystemExit("\n".join(found))
    if not options.alone:
        print("\nAll answers are equal. In parentheses: holdfast's figure as a multiple of the peer's.")


if __name__ == "__main__":
    main()
