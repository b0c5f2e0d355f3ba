"""Shows that a merchant cannot keep a node with 1 GiB from another. Needs Linux, and a machine at rest.

A generator tries calls of every function, and keeps the slowest. Then the merchant sends them, and all else that its
token allows, over many connections. Another merchant's dashboard must never fail, and its p99 may be three times that
of the calm seconds between the attacks. /livez must answer within 100 ms, and the node must keep its budget.

The attacker's own process has the lowest priority, since it would be on another machine.
"""

import argparse
import json
import multiprocessing
import os
import random
import sys
import tempfile
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tests.checks.ddl.wire import Connection, RefusedError
from tests.checks.harness import CSV, Client, Server, proc_number
from tests.checks.shares import costly_sql
from tests.checks.shares.attacks import ATTACKS, ROUTES, Attacker

BUDGET_MIB = 1024
MOST_SLOWDOWN, MOST_PROBE_MS = 3, 100
KEPT_QUERIES = 40
TOKENS = {name: name.ljust(40, "0") for name in ("loader", "attacker", "seller")}
CONFIG = f"""
[node]
memory = "{BUDGET_MIB}MiB"
[[dashboard]]
name = "seller"
tiles = [
    {{ figures = ["gmv.gmv", "gmv.orders", "gmv.buyers"] }},
    {{ series = "gmv.gmv" }},
    {{ breakdown = "gmv.gmv", by = "channel" }},
    {{ cohorts = "gmv.buyers" }},
]
[http]
tokens = [
    {{ name = "loader", token = "{TOKENS["loader"]}", scopes = ["ingest"] }},
    {{ name = "attacker", token = "{TOKENS["attacker"]}", scopes = ["query"], key = 1 }},
    {{ name = "seller", token = "{TOKENS["seller"]}", scopes = ["query"], key = 2, dashboards = ["seller"] }},
]
"""


def bearer(name: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {TOKENS[name]}"}


def start(server: Server, days: int) -> None:
    """Both merchants get an order every two hours."""
    server.start()
    times = [datetime.now(UTC) - timedelta(hours=2 * n) for n in range(12 * days)]
    rows = [
        f"{2 * n + merchant},{merchant},paid,{['web', 'app', 'shop'][n % 3]},{n % 90}.50,{n % 700},{at:%FT%TZ}"
        for n, at in enumerate(times)
        for merchant in (1, 2)
    ]
    csv = "\n".join(["order_id,merchant_id,status,channel,amount,buyer_id,paid_at", *rows])
    server.request("POST", "/api/v1/ingest/orders?wait=50s", csv, CSV | bearer("loader"))


def check_access(server: Server) -> None:
    """Attacks ignore refusals, so a wrong login or address would pass as harmless."""
    for route in ROUTES:
        server.request("GET", route, None, bearer("attacker"))
    server.request("POST", "/api/v1/query", {"sql": "select 1"}, bearer("attacker"))
    connection = Connection(server.mysql_port, TOKENS["attacker"])
    with connection.socket, connection.input:
        connection.run("select 1")


def slowest_queries(binary: Path, folder: Path, seed: int, rounds: int) -> list[str]:
    """On a node with a short deadline. A query that outlasts it holds up the next, so a probe follows each."""
    with Server(binary, folder, CONFIG + '[query]\ndeadline = "200ms"\n') as server:
        start(server, days=60)

        def status(sql: str) -> int:
            return server.exchange("POST", "/api/v1/query", {"sql": sql}, bearer("attacker"))[0]

        def cost(sql: str) -> float:
            began = time.perf_counter()
            status(sql)
            server.until("the turn", lambda: status("select count(*) from gmv_day a join gmv_day b on false") == 200)
            return time.perf_counter() - began

        costs = sorted(((cost(sql), sql) for sql in costly_sql.candidates(random.Random(seed), rounds)), reverse=True)
    print(f"of {len(costs)} generated queries, these hold their client's turn longest, at a deadline of 0.2 s:")
    for seconds, sql in costs[:3]:
        print(f"  {seconds:5.2f} s  {sql[:100]}")
    return [sql for _, sql in costs[:KEPT_QUERIES]] + costly_sql.STRUCTURES


def attack(address: str, mysql_port: int, queries: list[str], index: int, seconds: float, connections: int) -> None:
    os.nice(19)
    attacker = Attacker(Client(address, 15), mysql_port, TOKENS["attacker"], queries, threading.Event())

    def repeat() -> None:
        while not attacker.is_over.is_set():
            with suppress(OSError, RefusedError):
                ATTACKS[index](attacker)

    for _ in range(connections):
        threading.Thread(target=repeat, daemon=True).start()
    time.sleep(seconds)
    attacker.is_over.set()


@dataclass
class Seen:
    """What the other merchant and the probe got. Times are milliseconds."""

    dashboards: list[float] = field(default_factory=list)
    probes: list[float] = field(default_factory=list)
    failures: Counter[str] = field(default_factory=Counter)

    def add(self, other: "Seen") -> None:
        self.dashboards += other.dashboards
        self.probes += other.probes
        self.failures += other.failures

    def at(self, part: float) -> float:
        return sorted(self.dashboards)[int(part * (len(self.dashboards) - 1))]

    def line(self, name: str) -> str:
        dashboards = f"{len(self.dashboards):5} dashboards, median {self.at(0.5):6.1f} ms, p99 {self.at(0.99):6.1f} ms"
        return f"{name:20} {dashboards}; slowest /livez {max(self.probes):6.1f} ms; failed: {dict(self.failures) or 0}"


def watch(server: Server, seconds: float) -> Seen:
    seen, end = Seen(), time.monotonic() + seconds

    def repeat(path: str, headers: dict[str, str], times: list[float]) -> None:
        while time.monotonic() < end:
            began = time.perf_counter()
            status, content = server.exchange("GET", path, None, headers)
            times.append(1000 * (time.perf_counter() - began))
            if status != 200:
                seen.failures[f"{path}: {status}"] += 1
            elif headers:
                seen.failures.update(it["problem"]["code"] for it in json.loads(content)["tiles"] if "problem" in it)
            time.sleep(0.05)

    with ThreadPoolExecutor() as threads:
        probing = threads.submit(repeat, "/livez", {}, seen.probes)
        repeat("/api/v1/dashboards/seller", bearer("seller"), seen.dashboards)
        probing.result()
    return seen


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--minutes", type=float, default=10, help="of all attacks together")
    parser.add_argument("--connections", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=4, help="generated calls of each function")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    seconds, calm, attacked = 60 * options.minutes / len(ATTACKS), Seen(), Seen()
    with tempfile.TemporaryDirectory(prefix="shares-") as folder:
        queries = slowest_queries(options.binary, Path(folder) / "search", options.seed, options.rounds)
        with Server(options.binary, Path(folder) / "node", CONFIG) as server:
            start(server, days=365)
            check_access(server)
            for index, kind in enumerate(ATTACKS):
                server.come_to_rest()
                calm.add(watch(server, seconds / 4))
                plan = (server.address, server.mysql_port, queries, index, seconds, options.connections)
                attacker = multiprocessing.Process(target=attack, args=plan, daemon=True)
                attacker.start()
                seen = watch(server, seconds)
                attacker.join()
                print(f"{seen.line(kind.__name__)}; peak {proc_number(server.pid, 'VmHWM') >> 10} MiB", flush=True)
                attacked.add(seen)
            peak_mib = proc_number(server.pid, "VmHWM") >> 10
    print(calm.line("calm"), attacked.line("all attacks"), sep="\n")
    slowdown = attacked.at(0.99) / calm.at(0.99)
    goals = {
        f"failures: {attacked.failures.total()}, of none": not attacked.failures,
        f"p99: {slowdown:.2f} times the calm one, of {MOST_SLOWDOWN}": slowdown <= MOST_SLOWDOWN,
        f"/livez: {max(attacked.probes):.0f} ms, of {MOST_PROBE_MS}": max(attacked.probes) <= MOST_PROBE_MS,
        f"memory: {peak_mib} MiB, of {BUDGET_MIB}": peak_mib <= BUDGET_MIB,
    }
    for goal, is_met in goals.items():
        print("ok    " if is_met else "MISSED", goal)
    return 0 if all(goals.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
