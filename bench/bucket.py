"""Measures three nodes with mq in a bucket, whose requests take 30 ms longer than on loopback.

age    of one merchant's answers, at 200 rows a second
load   a file until exact answers, beside three nodes with an embedded mq; both have cold in the bucket
cost   of a month's requests: idle, with a quiet source, and with 300 changes a second. It takes twelve minutes
"""

import argparse
import random
import statistics
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.checks.harness import RELEASE_BINARY, Client, Server, free_address
from tests.checks.machines import bucket, load
from tests.checks.orders_file import DUCKDB, SHAPES, orders_file
from tests.checks.virtual_env import enter_venv

MONTH = 30 * 86_400
# As [slave] cold_interval, so that all periodic requests count once.
COUNTED_SECONDS = 300


class Cluster(Server):
    def __init__(self, binary: Path, folder: Path, proxy: bucket.Proxy, more: str = "", mq: str = "s3") -> None:
        self.masters, self.mq = [free_address() for _ in range(3)], mq
        config = f'[cluster]\nmasters = {self.masters}\n[tiers.mq]\nkind = "{mq}"\n{proxy.cold(folder.name)}{more}'
        super().__init__(binary, folder, config, patience=300)
        self.addresses = [self.address, free_address(), free_address()]

    def start_nodes(self) -> None:
        for number, (listen, http) in enumerate(zip(self.masters, self.addresses, strict=True)):
            name, roles = f"node-{number}", "all" if self.mq == "s3" or number == 0 else "master,gate,slave,query"
            self.spawn(name, "node", "--name", name, "--role", roles, "--listen", listen, "--http", http)
        self.until("the start", lambda: all("is ready" in self.log(name) for name in self.processes))
        # Until the tasks are spread.
        time.sleep(5)


def age(options: argparse.Namespace, folder: Path, ports: tuple[int, int]) -> None:
    with Cluster(options.binary, folder / "age", bucket.Proxy(ports), load.definitions()) as cluster:
        cluster.start_nodes()
        running = load.Load([Client(it, load.TIMEOUT) for it in cluster.addresses], None)
        time.sleep(5)
        for _ in range(options.runs):
            ages, end = [], time.time() + 20
            while time.time() < end:
                node = Client(random.choice(cluster.addresses))
                as_of = running.compare(node, load.UPSERTED, random.choice(load.MERCHANTS))
                ages.append(1000 * (time.time() - as_of))
                time.sleep(0.02)
            p50, p99 = statistics.median(ages), statistics.quantiles(ages, n=100)[98]
            print(f"age of {len(ages)} answers: median {p50:.0f} ms, p99 {p99:.0f} ms; {len(running.wrong)} wrong")
        running.is_writing = False


def load_seconds(cluster: Cluster, file: Path) -> float:
    with cluster:
        cluster.start_nodes()
        began = time.monotonic()
        cluster.command("ingest", "orders", file)
        return time.monotonic() - began


def bulk_load(options: argparse.Namespace, folder: Path, ports: tuple[int, int]) -> None:
    file = orders_file(options.keep_rows or folder, SHAPES["day"], options.rows, 10_000)
    proxy, ratios = bucket.Proxy(ports), []
    for run in range(options.runs):
        embedded, s3 = (
            load_seconds(Cluster(options.binary, folder / f"{mq}-{run}", proxy, mq=mq), file)
            for mq in ("embedded", "s3")
        )
        print(f"{options.rows:,} rows: embedded {embedded:.1f} s, bucket {s3:.1f} s")
        ratios.append(embedded / s3)
    print(f"the bucket's speed: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


def cost(options: argparse.Namespace, folder: Path, ports: tuple[int, int]) -> None:
    proxies = {name: bucket.Proxy(ports) for name in ("idle", "quiet", "busy")}
    with ExitStack() as ending:
        for name, proxy in proxies.items():
            source, tables = load.Source(ports[1], name), load.definitions("" if name == "idle" else proxy.source, name)
            cluster = ending.enter_context(Cluster(options.binary, folder / name, proxy, tables))
            cluster.start_nodes()
            running = load.Load(
                [Client(it, load.TIMEOUT) for it in cluster.addresses], source if name == "busy" else None
            )
            # The others have had some rows.
            time.sleep(2)
            running.is_writing = name == "busy"
        # Until cold has those rows.
        time.sleep(COUNTED_SECONDS + 60)
        before = {name: proxy.requests() for name, proxy in proxies.items()}
        time.sleep(COUNTED_SECONDS)
        for name, proxy in proxies.items():
            rates = {kind: (count - before[name][kind]) / COUNTED_SECONDS for kind, count in proxy.requests().items()}
            dollars = sum(rate * MONTH * bucket.PRICES[kind] / 1e6 for kind, rate in rates.items())
            print(f"{name}: ${dollars:.0f} a month; a second:", *(f"{rate:.2f} {kind}" for kind, rate in rates.items()))
        running.is_writing = False


def main() -> None:
    measures = {"age": age, "load": bulk_load, "cost": cost}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", nargs="?", type=Path, default=RELEASE_BINARY)
    parser.add_argument("--only", nargs="+", choices=measures, default=list(measures))
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--rows", type=int, default=3_000_000)
    parser.add_argument("--keep-rows", type=Path, help="a folder that keeps the file for the next run")
    options = parser.parse_args()
    enter_venv("bench-bucket", [DUCKDB])
    with tempfile.TemporaryDirectory() as folder, bucket.services(Path(folder, "services")) as ports:
        for name in options.only:
            measures[name](options, Path(folder), ports)


if __name__ == "__main__":
    main()
