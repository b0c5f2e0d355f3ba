"""Asks three nodes for sellers' dashboards while they restart with new secrets, crash, and lose their bucket.

    python3 -m tests.checks.dashboards.availability target/release/holdfast [--store azure]

It fails if a dashboard lacks a tile, an exact figure is wrong, or a planned change or a slow bucket refuses a row.
"""

import argparse
import os
import random
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from tests.checks.ddl.wire import Connection
from tests.checks.harness import FailureError, document, kill, wait
from tests.checks.machines.bucket import USUAL_DELAY, Proxy, services
from tests.checks.upgrade import Node, Writes

TIMEOUT = 120
SELLERS = 6
DEFINITIONS = """
[slave]
cold_interval = "2s"
[query]
state_deadline = "5s"
[tiers.mq]
kind = "s3"

[[source]]
name = "shop"
kind = "mysql"
url = "mysql://holdfast@{source}"
password = "holdfast"
tables = ["shop.orders"]

[[table]]
name = "orders"
key = ["id"]
partition_by = "seller"
time = "at"
columns = {{ id = "int", seller = "int", at = "date" }}

[[table]]
name = "visits"
key = ["id"]
partition_by = "seller"
time = "at"
columns = {{ id = "int", seller = "int", at = "date" }}

[[metric]]
name = "sold"
table = "orders"
select = ["count(*) as n"]
windows = ["day"]

[[metric]]
name = "visited"
table = "visits"
select = ["count(distinct id) as visitors"]
windows = ["day"]

[[dashboard]]
name = "seller"
tiles = [{{ figures = ["visited.visitors"] }}, {{ rows = "visits", columns = ["at", "id"], limit = 3 }}]
"""


class Cluster:
    """The nodes, and their clients. These leave a node before it is stopped, as a load balancer has them do."""

    def __init__(self, binary: Path, folder: Path, proxy: Proxy, database: Connection, store: str) -> None:
        self.cold = proxy.cold("availability", store)
        self.binary, self.folder, self.proxy, self.database = binary, folder, proxy, database
        self.nodes = [Node(name, folder) for name in "abc"]
        self.in_use = list(self.nodes)
        self.visits = [Writes("visits") for _ in range(SELLERS)]
        self.sales = Writes("sold_day")
        self.today = datetime.now(UTC).date()
        self.phase = "the start"
        self.may_refuse_rows = False
        self.asked: Counter[str] = Counter()
        self.faults: list[str] = []
        self.is_over = threading.Event()

    def configure(self, secrets: str) -> None:
        rest = self.cold + DEFINITIONS.format(source=self.proxy.source)
        (self.folder / "holdfast.toml").write_text(f"[cluster]\npartitions = 4\n{secrets}\n{rest}")

    def launch(self, node: Node) -> None:
        node.launch(self.binary, ",".join(it.listen for it in self.nodes))

    def visit(self) -> None:
        seller = random.randrange(SELLERS)

        def push(number: int) -> str | None:
            row = {"id": number, "seller": seller, "at": str(self.today)}
            status, content = random.choice(self.in_use).exchange("POST", "/api/v1/ingest/visits", [row])
            if status != 200 and not self.may_refuse_rows:
                self.faults.append(f"in {self.phase}, a row is refused: {content!r}")
            return None if status == 200 else repr(content)

        self.visits[seller].add(lambda number: wait("a push", partial(push, number), TIMEOUT))

    def ask(self) -> None:
        seller = random.randrange(SELLERS)
        node, visits = random.choice(self.in_use), self.visits[seller]
        with node.turn:
            if node not in self.in_use:
                return
            status, content = node.exchange("GET", f"/api/v1/dashboards/seller?span=7d&key={seller}")
        tiles = document(content).get("tiles", [])
        doubts = {doubt["kind"] for tile in tiles for doubt in tile["quality"]["doubts"]}
        # A refused request leaves a gap until its gate has declared it empty.
        allowed = {"missing"} if self.may_refuse_rows else set()
        if status != 200 or any("problem" in tile for tile in tiles) or doubts - allowed:
            self.faults.append(f"in {self.phase}, {node.name} answers {content[-900:]!r}")
        elif not doubts:
            visitors = int(tiles[0]["sets"][0]["value"] or 0)
            if not visits.done_before(tiles[0]["quality"]) <= visitors <= visits.begun:
                self.faults.append(f"in {self.phase}, a figure is wrong after {visits.begun} visits: {tiles[0]}")
        self.asked[self.phase] += 1

    def repeat(self, work: Callable[[], None]) -> None:
        try:
            while not self.is_over.wait(0.03):
                work()
        finally:
            self.is_over.set()

    def pushes(self) -> int:
        return sum(len(visits.done_at) for visits in self.visits)

    def wait_for_clients(self, pushes: int, dashboards: int = 20) -> None:
        least = (self.pushes() + pushes, self.asked[self.phase] + dashboards)

        def trouble() -> str | None:
            is_done = self.pushes() >= least[0] and self.asked[self.phase] >= least[1]
            return None if is_done or self.is_over.is_set() else "too few requests"

        wait(f"clients in {self.phase}", trouble, TIMEOUT)

    def sell(self) -> None:
        """Until an exact answer has the sale."""

        def insert(number: int) -> None:
            self.database.run(f"insert into shop.orders values ({number}, 1, '{self.today}')")

        def trouble() -> str | None:
            count, quality = self.sales.ask(random.choice(self.in_use))
            return None if count == self.sales.begun and quality["exact"] else f"{count}: {quality}"

        self.sales.add(insert)
        wait(f"a sale in {self.phase}", trouble, TIMEOUT)

    def store(self) -> Node:
        name = next(task["owner"] for task in self.in_use[0].status()["tasks"] if task["kind"] == "store")
        return next(node for node in self.nodes if node.name == name)

    def restart(self, node: Node, end: Callable[[], None]) -> None:
        with node.turn:
            self.in_use = [it for it in self.nodes if it is not node]
        self.wait_for_clients(1, 1)
        end()
        self.wait_for_clients(2)
        self.launch(node)
        node.wait_ready()
        self.in_use = list(self.nodes)


def rotate_secret(cluster: Cluster) -> None:
    """The nodes have begun with the first step."""
    cluster.phase = "a rolling restart"
    cluster.configure('secret = { file = "new" }\naccepted_secret = { file = "old" }')
    for node in cluster.nodes:
        cluster.restart(node, node.stop)
    cluster.configure('secret = { file = "new" }')
    store = cluster.store()
    cluster.restart(store, store.stop)
    cluster.sell()


def slow_bucket(cluster: Cluster) -> None:
    cluster.phase, store = "a slow bucket", cluster.store()
    cluster.proxy.delay.value = 2.3
    cluster.wait_for_clients(3)
    cluster.proxy.delay.value = USUAL_DELAY
    cluster.wait_for_clients(3)
    if cluster.store() is not store:
        cluster.faults.append("the store has moved, though the bucket was slow for all")


def no_bucket(cluster: Cluster) -> None:
    cluster.phase, cluster.may_refuse_rows = "an outage of the bucket", True
    cluster.proxy.delay.value = 1e9
    cluster.sell()
    cluster.wait_for_clients(0, 100)
    cluster.proxy.delay.value = USUAL_DELAY
    cluster.wait_for_clients(10)
    cluster.sell()


def crash(cluster: Cluster) -> None:
    cluster.phase, cluster.may_refuse_rows, store = "a crash", True, cluster.store()
    cluster.restart(store, lambda: kill(store.process) if store.process else None)
    cluster.sell()


def run(cluster: Cluster) -> None:
    cluster.configure('secret = { file = "old" }\naccepted_secret = { file = "new" }')
    for node in cluster.nodes:
        cluster.launch(node)
    for node in cluster.nodes:
        node.wait_ready()
    cluster.sell()
    with ThreadPoolExecutor(2) as threads:
        running = [threads.submit(cluster.repeat, work) for work in (cluster.visit, cluster.ask)]
        try:
            cluster.wait_for_clients(10)
            for phase in (rotate_secret, slow_bucket, no_bucket, crash):
                began = time.monotonic()
                phase(cluster)
                print(f"{cluster.phase}: {cluster.asked[cluster.phase]} dashboards in {time.monotonic() - began:.0f} s")
        finally:
            cluster.is_over.set()
            for work in running:
                work.result()
    if cluster.faults:
        raise FailureError("\n".join([f"{len(cluster.faults)} faults:", *cluster.faults[:10]]))
    # The node that crashed has lost its last counts. The others have kept theirs through their restarts.
    shown, asked = cluster.nodes[0].status()["availability"], cluster.asked.total()
    if not asked / 2 < shown["dashboards"] <= asked or shown["failed"]:
        raise FailureError(f"after {asked} dashboards, the status says {shown}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--store", choices=["s3", "azure"], default="s3", help="of scripts/services")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, services(Path(name, "services"), options.store) as ports:
        folder, database = Path(name), Connection(ports[1])
        for secret in ("old", "new"):
            (folder / secret).write_text(os.urandom(32).hex())
        database.run("drop database shop")
        database.run("create database shop")
        database.run("create table shop.orders (id int primary key, seller int, at date)")
        cluster = Cluster(options.binary.resolve(), folder, Proxy(ports), database, options.store)
        try:
            run(cluster)
        except FailureError as error:
            logs = [f"the end of {node.name}.log:\n{node.log()[-3000:]}" for node in cluster.nodes]
            raise SystemExit("\n".join([str(error), *cluster.faults[:5], *logs])) from None
        finally:
            for node in cluster.nodes:
                if node.process:
                    kill(node.process)


if __name__ == "__main__":
    main()
