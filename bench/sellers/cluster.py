"""holdfast as one process, or as three nodes and a bucket."""

import random
import sys
import time
from pathlib import Path
from urllib.parse import urlencode

from bench.sellers.shapes import RATES, Shape
from tests.checks.harness import CSV, Client, Json, Server, cpu_seconds, document, free_address
from tests.checks.machines.bucket import Proxy

# All requests come from one address, which is one client.
ONE_CLIENT = "[query]\nclient_subscriptions = 10_000\nclient_in_flight = 1_024\n"


class Cluster(Server):
    def __init__(self, binary: Path, folder: Path, shape: Shape, more: str, bucket: Proxy | None) -> None:
        self.masters = [free_address() for _ in range(3 if bucket else 0)]
        if bucket:
            more += f'[cluster]\nmasters = {self.masters}\n[tiers.mq]\nkind = "s3"\n{bucket.cold(folder.name)}'
        super().__init__(binary, folder, ONE_CLIENT + shape.definitions() + more, patience=3_600)
        self.shape = shape
        self.nodes = [Client(it) for it in [self.address, *(free_address() for _ in self.masters[1:])]]

    def start_nodes(self) -> None:
        if not self.masters:
            self.start()
            return
        for number, (listen, node) in enumerate(zip(self.masters, self.nodes, strict=True)):
            name, addresses = f"node-{number}", ["--listen", listen, "--http", node.address]
            self.spawn(name, "node", "--name", name, "--data", name, "--role", "all", *addresses)
        self.until("the start", lambda: all("is ready" in self.log(name) for name in self.processes))
        # Until the tasks are spread.
        time.sleep(5)

    def cpu_seconds(self) -> float:
        return sum(cpu_seconds(process.pid) for process in self.processes.values())

    def load(self, file: Path) -> None:
        if self.shape.has_currencies:
            rates = "".join(f"{code},{rate}\n" for code, rate in RATES.items())
            self.request("POST", "/api/v1/ingest/rates?wait=30s", f"currency,rate\n{rates}", CSV)
        if not self.shape.is_captured:
            self.command("ingest", "lines", file)
        self.exact("select sum(amount) from cities_day where window_start = current_date", every=0.5)

    def push(self, lines: list[list[str]]) -> None:
        rows = "\n".join(",".join(cells) for cells in [list(self.shape.columns), *lines])
        random.choice(self.nodes).request("POST", "/api/v1/ingest/lines", rows, CSV)

    def path(self, seller: int, days: int, **more: str) -> str:
        more |= {"filter": "channel:web"} if self.shape.is_filtered else {}
        more |= {"timezone": self.shape.zone(seller)} if self.shape.has_zones else {}
        return "/api/v1/dashboards/seller?" + urlencode({"span": f"{days}d", "key": self.shape.key(seller), **more})

    def tiles(self, seller: int, days: int, **more: str) -> list[Json]:
        return list(document(random.choice(self.nodes).request("GET", self.path(seller, days, **more)))["tiles"])

    def visit(self, seller: int, days: int) -> bool:
        """Is each tile there, and exact? If not, it prints why."""
        bad = [tile for tile in self.tiles(seller, days) if "problem" in tile or not tile["quality"]["exact"]]
        if bad:
            print(f"seller {seller}, {days} days: {bad[0].get('problem') or bad[0]['quality']}", file=sys.stderr)
        return not bad
