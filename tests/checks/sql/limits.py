"""Shows that queries which are too large end at their limits, and that point queries go on beside them.

Each must end within a second of its deadline or of KILL, or at its memory budget, and leave the CPU idle. The p99 of
point queries beside it may be twice that of the seconds before and after. Needs Linux, and a machine at rest.
"""

import multiprocessing
import re
import statistics
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.checks.ddl.wire import Connection, RefusedError
from tests.checks.sql import reference
from tests.checks.sql.running import Holdfast, arguments, running

DEADLINE_S = 4
TABLE = """[[table]]
name = "{}"
key = []
partition_by = "merchant_id"
time = "at"
columns = {{ id = "int", merchant_id = "int", n = "int", at = "timestamp" }}
"""
METRIC = '[[metric]]\nname = "sums"\ntable = "a"\nselect = ["sum(n) as n"]\nwindows = ["day"]\n'
CROSS = "select count(*) from a cross join b where (a.n + b.n) % 7 = 3"
UNEQUAL = "select count(*) from a join b on a.n + b.n < 0"
DISTINCT = "select count(distinct a.id * 1000000 + b.id) from a cross join b"
WINDOW = "select max(s) from (select sum(n) over (order by n, id) as s from large) t"
# What happened, and whether that is right.
Outcome = tuple[str, bool]


def load(server: Holdfast, sizes: dict[str, int]) -> None:
    database, mark = reference.connect(), server.folder / "data" / "limits-loaded"
    for table, count in sizes.items():
        if not mark.exists():
            columns = "i as id, i % 1000 as merchant_id, i * 7919 % 1000003 as n, current_date::timestamp as at"
            server.ingest(table, database.sql(f"select {columns} from range({count}) t(i)"))
        server.wait_for_rows(table, count)
    mark.touch()


def point_times(server: Holdfast, is_over: Callable[[], bool]) -> list[float]:
    times: list[float] = []
    while not is_over():
        started = time.perf_counter()
        answer = server.ask(f"select n from sums_day where merchant_id = {len(times) % 1000}")
        times.append(1000 * (time.perf_counter() - started))
        if not answer.get("rows"):
            raise SystemExit(f"a point query fails: {answer}")
        time.sleep(0.001)
    return times


def usual_times(server: Holdfast) -> list[float]:
    end = time.monotonic() + 2
    return point_times(server, lambda: time.monotonic() > end)


def stopped(server: Holdfast, sql: str, limit: str) -> Outcome:
    """Asks again if it ends soon, so that there are enough point queries beside it."""
    end = time.monotonic() + 2
    while True:
        started = time.monotonic()
        answer = server.ask(sql)
        took, said = time.monotonic() - started, f"{answer.get('code')}: {answer.get('detail', 'it is answered')}"
        is_right = re.search(limit, said) is not None and took < DEADLINE_S + 1
        if not is_right or time.monotonic() > end:
            return f"after {took:.2f} s: {said[:150]}", is_right


def killed(port: int, sql: str, after_s: float) -> Outcome:
    asking, killing = Connection(port), Connection(port)
    number = asking.texts("select connection_id()")[0][0]
    with ThreadPoolExecutor() as pool:
        query = pool.submit(asking.run, sql)
        time.sleep(after_s)
        was_running, started = not query.done(), time.monotonic()
        killing.run(f"kill query {number}")
        error, took = query.exception(), time.monotonic() - started
    is_right = was_running and isinstance(error, RefusedError) and took < 1 and asking.texts("select 1") == [["1"]]
    return f"{took:.3f} s after KILL: {error}", is_right


def check(server: Holdfast, name: str, run: Callable[[], Outcome]) -> bool:
    usual, idle = usual_times(server), server.busy_cores(0.5)
    resident = [server.memory_mib("VmRSS")]
    # A thread would take the interpreter's lock from the point queries.
    outcome, sender = multiprocessing.Pipe()

    def run_alone() -> None:
        server.of_thread = threading.local()
        sender.send(run())

    def is_over() -> bool:
        resident.append(server.memory_mib("VmRSS"))
        return not large.is_alive()

    large = multiprocessing.get_context("fork").Process(target=run_alone)
    large.start()
    beside = point_times(server, is_over)
    said, has_ended = outcome.recv() if outcome.poll() else ("its client has failed", False)
    time.sleep(0.5)
    busy = server.busy_cores(0.5)
    print(f"{name}: {said}")
    if not has_ended:
        print("  FAILS: it does not end at its limit")
        return False
    p99, usual_p99 = (statistics.quantiles(it, n=100)[98] for it in (beside, usual + usual_times(server)))
    print(f"  memory +{max(resident) - resident[0]} MiB; busy cores {idle:.2f} before, {busy:.2f} after", end="; ")
    print(f"p99 of {len(beside)} point queries {p99:.2f} ms, {p99 / usual_p99:.2f} times the usual", flush=True)
    troubles = {"it goes on computing": busy > idle + 0.4, "point queries are slowed": p99 > 2 * usual_p99}
    for trouble in filter(troubles.get, troubles):
        print(f"  FAILS: {trouble}")
    return not any(troubles.values())


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--rows", type=int, default=20_000_000, help="under the window")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep the loaded data there, or use it again")
    parser.add_argument("--work-memory", default="256MiB", help="with 4GiB, the window runs until its deadline")
    parser.add_argument("--only", default="", metavar="CASE", help="the cases whose names begin so")
    options = parser.parse_args()
    settings = f'deadline = "{DEADLINE_S}s"\nwork_memory = "{options.work_memory}"\nscan_limit = "8GiB"\n'
    sizes = {"a": 1_000_000, "b": 1_000_000, "large": options.rows}
    config = f"[query]\n{settings}{''.join(map(TABLE.format, sizes))}{METRIC}"
    print(f"set in [query]: {', '.join(settings.splitlines())}")
    kept = options.keep and options.keep / f"rows-{options.rows}"
    with running(options.binary, config, kept=kept) as server:
        load(server, sizes)
        server.until("the end of the load's work", lambda: server.busy_cores(1) < 0.4)
        cases = {
            "cross join": partial(stopped, server, CROSS, "query-deadline"),
            "join without a match": partial(stopped, server, UNEQUAL, "query-deadline"),
            "distinct values of a cross join": partial(stopped, server, DISTINCT, "work_memory"),
            "window": partial(stopped, server, WINDOW, "work_memory|query-deadline"),
            "cross join, killed": partial(killed, server.mysql_port, CROSS, 2),
        }
        results = [check(server, name, run) for name, run in cases.items() if name.startswith(options.only)]
    return not all(results)


if __name__ == "__main__":
    sys.exit(main())
