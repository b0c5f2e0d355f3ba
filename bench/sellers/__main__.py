"""Measures what sellers get: nine tiles over their order lines, beside six queries on a plain table in PostgreSQL.

    python3 -m bench.sellers BINARY [--shape NAME]… [--three-nodes] [--clickhouse] [--concurrent]

The systems take turns. While holdfast is asked, 50 lines a second arrive; the peers get none meanwhile. In the end
holdfast's figures are compared with PostgreSQL's. The exit code is 0 if they are equal, and every tile was exact.
Needs Linux, and python3 with venv.
"""

import argparse
import asyncio
import functools
import itertools
import random
import resource
import statistics
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

from bench.peers import PACKAGES
from bench.sellers import visits
from bench.sellers.cluster import Cluster
from bench.sellers.peers import SETTINGS, ClickHousePeer, PostgresPeer
from bench.sellers.sales import Sales
from bench.sellers.shapes import SHAPES, Shape, write_lines
from bench.sellers.visits import Figures
from tests.checks.harness import RELEASE_BINARY, proc_number, wait
from tests.checks.machines import bucket
from tests.checks.orders_file import in_new_process
from tests.checks.sources.postgres import SOURCE, Postgres
from tests.checks.virtual_env import enter_venv

LOAD = "the load: processor s"
COMPARED_SELLERS = 20
ONE, THREE, POSTGRES, CLICKHOUSE = "one process", "three nodes", "PostgreSQL", "ClickHouse"


def of_clickhouse(folder: Path, shape: Shape, file: Path) -> Figures:
    peer, before = ClickHousePeer(folder, shape), time.process_time()
    peer.load(file)
    return {LOAD: time.process_time() - before} | visits.one_by_one(shape, peer.visit, time.process_time)


class Run:
    """All systems once, on one file."""

    def __init__(self, options: argparse.Namespace, shape: Shape, file: Path, postgres: PostgresPeer) -> None:
        self.options, self.shape, self.file, self.postgres = options, shape, file, postgres

    def of_postgres(self) -> Figures:
        self.postgres.load(self.file)
        figures = {LOAD: self.postgres.cpu_seconds()}
        figures |= visits.one_by_one(self.shape, self.postgres.visit, self.postgres.cpu_seconds)
        return figures | (visits.at_once(self.shape, self.postgres.visit) if self.options.concurrent else {})

    def of_holdfast(self, folder: Path, proxy: bucket.Proxy | None) -> Figures:
        more = f'[node]\nmemory = "{self.options.memory}"\n' if self.options.memory else ""
        if self.shape.is_captured:
            self.postgres.server.publish("lines")
            source = SOURCE.format(port=self.postgres.server.port)
            more += f'[[source]]\nname = "shop"\n{source}\ntables = ["public.lines"]\n'
        with Cluster(self.options.binary, folder, self.shape, more, proxy) as cluster:
            cluster.start_nodes()
            cluster.load(self.file)
            figures = {LOAD: cluster.cpu_seconds()}
            send = self.postgres.upsert if self.shape.is_captured else cluster.push
            with Sales(self.file, self.shape, self.options.rows, send) as sales:
                time.sleep(self.options.settle)
                before = cluster.cpu_seconds()
                time.sleep(10)
                figures["cores for 50 lines a second"] = (cluster.cpu_seconds() - before) / 10
                figures |= visits.one_by_one(self.shape, cluster.visit, cluster.cpu_seconds)
                figures |= visits.at_once(self.shape, cluster.visit) if self.options.concurrent else {}
            self.compare(cluster, sales)
            figures |= asyncio.run(visits.live(cluster, sales)) if self.options.concurrent else {}
            peaks = [proc_number(process.pid, "VmHWM") for process in cluster.processes.values()]
            return figures | {"peak memory of a node, MiB": max(peaks) / 1024}

    def compare(self, cluster: Cluster, sales: Sales) -> None:
        def trouble(seller: int, days: int) -> str | None:
            tiles = cluster.tiles(seller, days, grain="day")
            return "; ".join(self.postgres.differences(seller, days, tiles)[:5]) or None

        dice = random.Random(4)
        sellers = [0, *(self.shape.some_seller(dice) for _ in range(COMPARED_SELLERS))]
        # The next cluster begins with the file again.
        with self.postgres.connection.transaction(force_rollback=True):
            self.postgres.upsert([] if self.shape.is_captured else sales.sent)
            for seller, days in itertools.product(sellers, (30, 365)):
                # The last lines may be on their way.
                wait("PostgreSQL's figures", functools.partial(trouble, seller, days), 10)


def measure(options: argparse.Namespace, shape: Shape, folder: Path) -> dict[str, Figures]:
    file = folder / "lines.csv"
    in_new_process(write_lines, file, shape, options.rows)
    with ExitStack() as ending:
        server = ending.enter_context(Postgres("postgres", None, **SETTINGS))
        run = Run(options, shape, file, PostgresPeer(server, shape))
        figures = {POSTGRES: run.of_postgres()}
        if options.clickhouse:
            figures[CLICKHOUSE] = in_new_process(of_clickhouse, folder / "clickhouse", shape, file)
        figures[ONE] = run.of_holdfast(folder / "one", None)
        if options.three_nodes:
            ports = ending.enter_context(bucket.services(folder / "services"))
            figures[THREE] = run.of_holdfast(folder / "three", bucket.Proxy(ports))
    return figures


def spread(values: list[float]) -> str:
    def written(value: float) -> str:
        return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"

    median = written(statistics.median(values))
    return f"{median} ({written(min(values))} to {written(max(values))})" if len(values) > 1 else median


def report(runs: list[dict[str, Figures]]) -> None:
    """Ratios are taken within a run."""
    for name in dict.fromkeys(name for figures in runs[0].values() for name in figures):
        values = defaultdict(list)
        for run in runs:
            known = {system: figures[name] for system, figures in run.items() if name in figures}
            for system, value in known.items():
                values[system].append(value)
            for system, other in ((ONE, POSTGRES), (ONE, CLICKHOUSE), (THREE, ONE)):
                if system in known and known.get(other):
                    values[f"{system} / {other}"].append(known[system] / known[other])
        print(f"  {name}: " + "; ".join(f"{system} {spread(own)}" for system, own in values.items()), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", nargs="?", type=Path, default=RELEASE_BINARY)
    parser.add_argument("--shape", action="append", choices=SHAPES, help="default: usual")
    parser.add_argument("--rows", type=int, default=3_000_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--settle", type=float, default=30, help="seconds between the load and the first dashboard")
    parser.add_argument("--memory", help="[node] memory, such as 2GiB")
    parser.add_argument("--three-nodes", action="store_true", help="also with a bucket that is 30 ms away")
    parser.add_argument("--clickhouse", action="store_true", help="also beside one sorted table in ClickHouse")
    parser.add_argument("--concurrent", action="store_true", help="also 64 sellers at once, and 2,000 live dashboards")
    options = parser.parse_args()
    options.shape = options.shape or ["usual"]
    if options.shape != ["usual"] and (options.three_nodes or options.clickhouse or options.concurrent):
        parser.error("--three-nodes, --clickhouse and --concurrent are for the usual shape alone")
    enter_venv("bench-sellers", [*PACKAGES[: None if options.clickhouse else 1], "psycopg[binary]==3.3.11"])
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    has_bad = False
    for name in options.shape:
        runs = []
        for _ in range(options.runs):
            with tempfile.TemporaryDirectory() as folder:
                runs.append(measure(options, SHAPES[name], Path(folder)))
        print(f"{name}, {options.rows:,} lines:")
        report(runs)
        figures = (figure for run in runs for own in run.values() for figure in own.items())
        has_bad |= any(value for what, value in figures if what.endswith(visits.BAD))
    raise SystemExit(has_bad)


if __name__ == "__main__":
    main()
