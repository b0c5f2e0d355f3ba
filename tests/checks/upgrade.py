"""Upgrades three equal nodes of the last release one at a time, under captured changes, pushes and queries.

    python3 -m tests.checks.upgrade "$(tests/released/build-last-release)" target/release/holdfast

One node goes back and forward again while the cluster version is held. Then the version rises, every node restarts
from the new formats, and the former release is refused. It fails if a row is lost or counts twice, if an exact answer
is wrong, or if a node that is not being restarted fails a query.
"""

import argparse
import bisect
import itertools
import os
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from tests.checks.ddl.wire import Connection
from tests.checks.harness import (
    Client,
    FailureError,
    Json,
    Process,
    RequestError,
    document,
    free_address,
    kill,
    spawn,
    wait,
)
from tests.checks.machines.bucket import services

TIMEOUT = 120
SELLERS = 20
CONFIG = """
[cluster]
partitions = 8
secret = {{ file = "secret" }}

[slave]
cold_interval = "2s"

[tiers.mq]
kind = "s3"

[tiers.cold]
kind = "s3"
url = "s3://holdfast/upgrade"
s3 = {{ endpoint = "http://127.0.0.1:{s3}", access_key = "holdfast", secret_key = "holdfast-secret" }}

[[source]]
name = "shop"
kind = "mysql"
url = "mysql://holdfast@127.0.0.1:{mariadb}"
password = "holdfast"
tables = ["shop.orders", "shop.items"]

[[table]]
name = "orders"
key = ["id"]
time = "at"
columns = {{ id = "int", status = "text", at = "date" }}

[[table]]
name = "items"
key = ["id"]
parent = {{ table = "orders", column = "order_id" }}
partition_by = "seller"
time = "at"
columns.id = "int"
columns.order_id = "int"
columns.seller = "int"
columns.status = {{ type = "text", inherited = true }}
columns.at = {{ type = "date", inherited = true }}

[[table]]
name = "visits"
key = []
partition_by = "seller"
time = "at"
columns = {{ seller = "int", at = "date" }}

[[metric]]
name = "sold"
table = "items"
where = "status = 'paid'"
select = ["count(*) as n"]
windows = ["day"]

[[metric]]
name = "visited"
table = "visits"
select = ["count(*) as n"]
windows = ["day"]
"""


@dataclass
class Writes:
    """Each adds one to a metric."""

    table: str
    begun: int = 0
    done_at: list[float] = field(default_factory=list)

    def add(self, write: Callable[[int], None]) -> None:
        self.begun += 1
        write(self.begun)
        self.done_at.append(time.time())

    def ask(self, node: Client) -> tuple[int, Json]:
        answer = node.query(f"select coalesce(sum(n), 0) from {self.table}")
        return int(answer["rows"][0][0]), answer["quality"]

    def done_before(self, quality: Json) -> int:
        return bisect.bisect(self.done_at, datetime.fromisoformat(quality["as_of"]).timestamp())


class Node(Client):
    def __init__(self, name: str, folder: Path) -> None:
        super().__init__(free_address())
        self.name = name
        self.folder = folder
        self.listen = free_address()
        self.process: Process | None = None
        # Held during a restart, and during each query that must succeed.
        self.turn = threading.Lock()

    def launch(self, binary: Path, masters: str, version: int | None = None) -> Process:
        flags = f"--name {self.name} --data {self.name} --listen {self.listen} --http {self.address} --join {masters}"
        env = os.environ | {"HOLDFAST_MYSQL__LISTEN": "127.0.0.1:0"}
        env |= {"HOLDFAST_CLUSTER__VERSION": str(version)} if version else {}
        command = [str(binary), "node", "--role", "all", "--config", "holdfast.toml", *flags.split()]
        self.process = spawn(command, self.folder / f"{self.name}.log", self.folder, env)
        return self.process

    def stop(self) -> None:
        if self.process:
            self.process.terminate()
            if (code := self.process.wait(TIMEOUT)) != 0:
                raise FailureError(f"{self.name} has ended with {code}")

    def wait_ready(self) -> None:
        wait(self.name, lambda: None if self.exchange("GET", "/readyz")[0] == 200 else "it is not ready", TIMEOUT)

    def status(self) -> Json:
        return document(self.request("GET", "/api/v1/cluster"))

    def log(self) -> str:
        return (self.folder / f"{self.name}.log").read_text(errors="replace")


class Shop:
    """The nodes, and all that is sent to them."""

    def __init__(self, folder: Path, database: Connection) -> None:
        self.nodes = [Node(name, folder) for name in "abc"]
        self.masters = ",".join(node.listen for node in self.nodes)
        self.database = database
        self.sales = Writes("sold_day")
        self.visits = Writes("visited_day")
        self.answers: Counter[str] = Counter()
        self.faults: list[str] = []
        self.is_over = threading.Event()
        self.gates = itertools.cycle(self.nodes)
        self.today = datetime.now(UTC).date()
        self.ordered = 0
        database.run("drop database shop")
        database.run("create database shop")
        database.run("create table shop.orders (id int primary key, status varchar(9), at date)")
        database.run("create table shop.items (id int primary key, order_id int, seller int)")

    def sell(self, number: int) -> None:
        """An order is paid long after it is placed, so its item is in an index that another process has saved."""
        while self.ordered < number + 200:
            self.ordered += 1
            self.database.run(f"insert into shop.orders values ({self.ordered}, 'new', '{self.today}')")
            self.database.run(f"insert into shop.items values ({self.ordered}, {self.ordered}, {number % SELLERS})")
        self.database.run(f"update shop.orders set status = 'paid' where id = {number}")

    def visit(self, number: int) -> None:
        def push() -> None:
            row = {"seller": number % SELLERS, "at": str(self.today)}
            next(self.gates).request("POST", "/api/v1/ingest/visits", [row], {"Idempotency-Key": f"visit-{number}"})

        wait("a push", push, TIMEOUT)

    def judge(self, node: Node) -> None:
        for writes in (self.sales, self.visits):
            with node.turn:
                if self.is_over.is_set():
                    return
                try:
                    count, quality = writes.ask(node)
                except RequestError as error:
                    self.faults.append(f"{node.name} does not serve: {error}")
                    continue
            self.answers["exact" if quality["exact"] else "not exact"] += 1
            if quality["exact"] and not (least := writes.done_before(quality)) <= count <= writes.begun:
                self.faults.append(f"{node.name}: {writes.table} has {count}, not {least} to {writes.begun}: {quality}")

    def repeat(self, work: Callable[[], None]) -> None:
        while not self.is_over.wait(0.05):
            work()

    def wait_current(self) -> None:
        """Until each node's exact answers have all that is done now, and no more than has begun."""

        def trouble(node: Node, writes: Writes, done: int) -> str | None:
            count, quality = writes.ask(node)
            return None if quality["exact"] and done <= count <= writes.begun else f"{count} of {done}: {quality}"

        for node, writes in itertools.product(self.nodes, (self.sales, self.visits)):
            wait(f"{writes.table} on {node.name}", partial(trouble, node, writes, len(writes.done_at)), TIMEOUT)

    def restart(self, node: Node, binary: Path, version: int | None = None) -> None:
        with node.turn:
            node.stop()
            node.launch(binary, self.masters, version)
            node.wait_ready()
        self.wait_current()
        status = node.status()
        notes = [note["what"] for note in status["notes"]]
        print(f"{node.name}: {status['version']}, cluster version {status.get('cluster_version')}", *notes, sep="; ")


def upgrade(shop: Shop, earlier: Path, new: Path) -> None:
    a, b, c = shop.nodes
    shop.restart(b, new)
    former = int(b.status()["cluster_version"])
    shop.restart(a, new, former)
    status, content = a.exchange("POST", "/api/v1/confirm-rows")
    if status != 409 or f"upgrade of {c.name}" not in document(content)["detail"]:
        raise FailureError(f"a new feature is not refused with the name of the node that is behind: {content!r}")
    shop.restart(c, new, former + 1)
    shop.restart(b, earlier)
    shop.restart(b, new)
    if b.status()["cluster_version"] != former:
        raise FailureError("the cluster version has risen while it was held")
    shop.restart(a, new)
    wait("the next version", lambda: None if b.status()["cluster_version"] > former else "it stays", TIMEOUT)
    for node in shop.nodes:
        shop.restart(node, new)


def run(shop: Shop, earlier: Path, new: Path) -> None:
    for node in shop.nodes:
        node.launch(earlier, shop.masters)
    for node in shop.nodes:
        node.wait_ready()
    shop.wait_current()
    works = [partial(shop.sales.add, shop.sell), partial(shop.visits.add, shop.visit)]
    works += [partial(shop.judge, node) for node in shop.nodes]
    with ThreadPoolExecutor(len(works)) as threads:
        running = [threads.submit(shop.repeat, work) for work in works]
        try:
            wait("the first sales", lambda: None if shop.sales.begun > 100 else "too few", TIMEOUT)
            upgrade(shop, earlier, new)
        finally:
            shop.is_over.set()
    for work in running:
        work.result()
    shop.wait_current()
    print(f"{shop.sales.begun} sales and {shop.visits.begun} pushes count once; answers: {dict(shop.answers)}")
    last = shop.nodes[-1]
    last.stop()
    if last.launch(earlier, shop.masters).wait(TIMEOUT) == 0 or "this build reads formats" not in last.log():
        shop.faults.append("the former release has not refused its data folder")
    if shop.faults:
        raise FailureError("\n".join([f"{len(shop.faults)} faults:", *shop.faults[:10]]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("earlier", type=Path)
    parser.add_argument("new", type=Path)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, services(Path(name, "services")) as (s3, mariadb):
        folder = Path(name)
        (folder / "holdfast.toml").write_text(CONFIG.format(s3=s3, mariadb=mariadb))
        (folder / "secret").write_text(os.urandom(32).hex())
        shop = Shop(folder, Connection(mariadb))
        try:
            run(shop, arguments.earlier.resolve(), arguments.new.resolve())
        except FailureError as error:
            logs = [f"the end of {node.name}.log:\n{node.log()[-2000:]}" for node in shop.nodes]
            raise SystemExit("\n".join([str(error), *logs])) from None
        finally:
            for node in shop.nodes:
                if node.process:
                    kill(node.process)


if __name__ == "__main__":
    main()
