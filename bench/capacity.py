"""Measures what each part costs at ten billion changes a day: one node on its own Kafka, Redis, MariaDB and S3.

It has the shipped table and metric. First it is idle, then it gets one request a second. A machine that cannot keep
up takes longer, and the rate says so. Exits with 1 unless an exact answer has all rows in the end.
"""

import argparse
import contextlib
import os
import random
import re
import socket
import socketserver
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from tests.checks.harness import CSV, SERVICES, cpu_seconds, proc_number
from tests.checks.sql.running import Holdfast, arguments, folder_for, running

STARTED = ["mariadb", "redis", "kafka", "s3"]
FOLDERS = {"Kafka": "kafka", "Redis for kv": "redis/kv", "Redis for the cache": "redis/cache", "MariaDB": "mariadb"}
TODAY = time.strftime("%Y-%m-%d", time.gmtime())
TOTAL = f"select sum(orders) from gmv_day where window_start = '{TODAY}'"
REQUEST = re.compile(rb"(GET|PUT|POST|DELETE|HEAD) /\S* HTTP")
IDLE_S = 15
# So many different requests take turns, each time with new keys.
TEMPLATES = 8

Readings = dict[str, float]


def count_requests(port: int, counts: Counter[str]) -> int:
    """Starts a proxy before the S3 store; gives its port."""

    def copy(source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 20):
                if request := REQUEST.match(data):
                    counts["LIST" if b"list-type" in request[0] else request[1].decode()] += 1
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    class Proxy(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.create_connection(("127.0.0.1", port)) as store:
                threading.Thread(target=copy, args=(self.request, store), daemon=True).start()
                copy(store, self.request)

    class Server(socketserver.ThreadingTCPServer):
        daemon_threads, request_queue_size = True, 1024

    server = Server(("127.0.0.1", 0), Proxy)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_address[1]


@contextlib.contextmanager
def services(folder: Path, counts: Counter[str]) -> Iterator[str]:
    """Gives the configuration of the tiers."""
    environment = os.environ | {"HOLDFAST_SERVICES": str(folder)}
    try:
        said = subprocess.check_output([SERVICES, "start", *STARTED], env=environment, text=True)
        port = ports(folder / "s3")[0]
        config = "\n".join(line for line in said.splitlines() if line.startswith("    "))
        yield config.replace(f':{port}"', f':{count_requests(port, counts)}"')
    finally:
        subprocess.run([SERVICES, "stop", *STARTED], env=environment, capture_output=True, check=False)


def ports(service: Path) -> list[int]:
    return [int(port) for port in (service / "ports").read_text().split()]


def redis_bytes(port: int) -> int:
    info = subprocess.check_output(["redis-cli", "-h", "127.0.0.1", "-p", str(port), "info", "memory"], text=True)
    return int(info.partition("used_memory:")[2].split()[0])


def read(server: Holdfast, folder: Path, counts: Counter[str]) -> Readings:
    pids = {"holdfast": server.pid}
    pids |= {name: int((folder / place / "pid").read_text()) for name, place in FOLDERS.items()}
    kv, cache = map(redis_bytes, ports(folder / "redis"))
    kafka, s3 = (sum(it.stat().st_size for it in folder.glob(files)) for files in ("kafka/**/0*.log", "s3/data/*.dat"))
    sizes = {"Kafka": kafka, "Redis for kv": kv, "Redis for the cache": cache, "S3": s3}
    return (
        {"seconds": time.monotonic()}
        | {f"{name}, CPU µs": cpu_seconds(pid) * 1e6 for name, pid in pids.items()}
        | {f"{name}, bytes": float(size) for name, size in sizes.items()}
        | {f"S3, {method} requests": float(counts[method]) for method in ("PUT", "LIST", "GET")}
    )


def template(options: argparse.Namespace) -> bytes:
    """A request, with `@` for its number."""
    rows = (
        f"@{row:07},{random.randrange(options.merchants)},paid,{random.choice(['web', 'app', 'pos', 'partner'])},"
        f"{random.random() * 500:.2f},{random.randrange(1_000_000)},{TODAY}T00:00:00Z\n"
        for row in range(options.rate)
    )
    return ("order_id,merchant_id,status,channel,amount,buyer_id,paid_at\n" + "".join(rows)).encode()


def send(server: Holdfast, number: int, rows: bytes) -> None:
    path, headers = "/api/v1/ingest/orders", CSV | {"idempotency-key": str(number)}
    server.until(f"request {number} to be taken", lambda: server.request("POST", path, rows, headers, timeout=60))


def load(server: Holdfast, templates: list[bytes], seconds: int) -> None:
    begun, ages = time.monotonic(), []
    for number in range(1, seconds + 1):
        send(server, number, templates[number % TEMPLATES].replace(b"@", b"%d" % number))
        quality = server.ask(f"{TOTAL} and merchant_id = {number}").get("quality", {})
        ages += [quality["age_ms"]] if quality.get("exact") else []
        time.sleep(max(0.0, begun + number - time.monotonic()))
    print(f"{len(ages)} of {seconds} answers were exact", flush=True)
    if ages:
        print(f"their age: p50 {sorted(ages)[len(ages) // 2]} ms, the oldest {max(ages)} ms")


def has_counted(server: Holdfast, rows: int) -> bool:
    """Slowly, since this query would add to the costs. It waits for one partition before it reads all."""
    time.sleep(1)
    is_fresh = "rows" in server.ask(f"{TOTAL} and merchant_id = 1", max_age_ms=3_000)
    return is_fresh and server.ask(TOTAL, require="exact").get("rows") == [[str(rows)]]


def report(start: Readings, idle: Readings, end: Readings, rows: int) -> None:
    idle_s, busy_s = idle["seconds"] - start["seconds"], end["seconds"] - idle["seconds"]
    print(f"{rows:,} rows were exact after {busy_s:.0f} s: {rows / busy_s:,.0f} a second")
    print(f"{'':30}{'idle, a second':>16}{'busy, a second':>16}{'a row':>10}")
    for name in list(end)[1:]:
        quiet, busy = idle[name] - start[name], end[name] - idle[name]
        print(f"{name:30}{quiet / idle_s:16,.0f}{busy / busy_s:16,.0f}{busy / rows:10.2f}")


def main() -> None:
    parser = arguments(__doc__)
    for name, default in {"partitions": 1024, "merchants": 100_000, "rate": 116_000, "seconds": 120}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"[{default}]")
    options, counts = parser.parse_args(), Counter[str]()
    random.seed(1)
    templates, rows = [template(options) for _ in range(TEMPLATES)], options.rate * options.seconds
    with (
        folder_for(None) as folder,
        services(folder, counts) as tiers,
        running(options.binary, f"[cluster]\npartitions = {options.partitions}\n{tiers}") as server,
    ):
        server.until("an exact answer", lambda: "rows" in server.ask(TOTAL, require="exact"))
        start = read(server, folder, counts)
        time.sleep(IDLE_S)
        idle = read(server, folder, counts)
        load(server, templates, options.seconds)
        server.until("all rows", lambda: has_counted(server, rows))
        report(start, idle, read(server, folder, counts), rows)
        print(f"holdfast's peak memory: {proc_number(server.pid, 'VmHWM') / 1024:,.0f} MiB")


if __name__ == "__main__":
    main()
