"""Measures a server that has a long history.

    python3 -m bench.history [--days N] [--merchants N] [--settle N] [--rate N] [--seconds N] [--binary PATH]
    python3 -m bench.history --compare SHORT LONG [--merchants N] [--partitions N] [--settle N] [--binary PATH]

Fills one server with 6 orders a day for N merchants [1000] on N days [400]; another one stays empty. After N seconds
[660], in which that load gets to cold, each gets N rows a second [200] for N seconds [600]. Prints what each writes to
the disk, the memory, the time until answers are exact again after kill -9, and, for a metric that is added at a
restart, the time until it is exact for the whole history.

--compare: one server gets SHORT million rows of history, a million a day, and then another gets LONG million. Each
settles, and gets a million rows of today. Prints what ingest, today's queries, snapshots and a restart cost in each,
and the ratios. A million rows need about 100 MB of disk.
"""

import argparse
import datetime
import functools
import json
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from tests.checks.harness import CSV, RELEASE_BINARY, Server, cpu_seconds, proc_number

CONFIG = """
[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", status = "text", amount = "decimal(12,2)", paid_at = "timestamp" }
[[metric]]
name = "gmv"
table = "orders"
select = ["count(*) as orders", "sum(amount) as gmv"]
windows = ["hour", "day"]
"""
LATER = """
[[metric]]
name = "later"
table = "orders"
group_by = ["status"]
select = ["count(*) as orders"]
windows = ["month"]
"""
# A day passes in a second, so what is kept for hours must go sooner, too.
QUICK_DAYS = """
[gate]
mq_keep = "5s"
[slave]
cold_interval = "5s"
snapshot_interval = "5s"
kv_keep = "5s"
archive_grace = "10s"
"""
HEADER = "order_id,merchant_id,status,amount,paid_at\n"
FIRST_DAY = datetime.date(2025, 1, 1)
DAY_ROWS = 1_000_000
REQUEST_ROWS = 100_000
RESTARTS = 5
PATIENCE_S = 600


class Shop(Server):
    """A server whose answers have all orders that it was sent."""

    token: str | None = None

    def send(self, rows: str) -> None:
        """Sends orders."""
        self.token = json.loads(self.request("POST", "/api/v1/ingest/orders", HEADER + rows, CSV, timeout=60))["token"]

    def time_exact(self, sql: str, expected: int | None = None) -> float:
        """Waits for an exact answer, which has to be this number; gives the seconds."""
        started = time.monotonic()
        found = int(self.exact(sql, every=0.02, timeout=20, after=self.token)[0][0] or 0)
        assert expected in (None, found), f"{found} says exact, and is not {expected}"
        return time.monotonic() - started

    def disk_use(self) -> str:
        """The sizes of its tiers."""
        found = subprocess.run(
            ["du", "-sm", "mq", "kv", "hot", "cold"],
            cwd=self.data,
            capture_output=True,
            text=True,
            check=False,
        )
        return ", ".join(" MiB ".join(line.split()) for line in found.stdout.splitlines())


def load(servers: dict[str, Shop], seconds: int, merchants: int, rate: int) -> None:
    """Sends the same rows to all, and prints what they write to the disk."""
    before = {name: proc_number(server.pid, "write_bytes", "io") for name, server in servers.items()}
    begun, sent = time.monotonic(), 0
    for second in range(seconds):
        now, first = f"{datetime.datetime.now(datetime.UTC):%Y-%m-%dT%H:%M:%SZ}", 10**9 + second * rate
        rows = "".join(f"{first + row},{(second * 7 + row) % merchants},paid,1.00,{now}\n" for row in range(rate))
        sent += len(rows)
        for server in servers.values():
            server.send(rows)
        if (second + 1) % max(1, seconds // 5) == 0:
            for name, server in servers.items():
                print(f"{name:8} after {second + 1} s: {server.disk_use()}", flush=True)
        time.sleep(max(0.0, begun + second + 1 - time.monotonic()))
    for name, server in servers.items():
        written = proc_number(server.pid, "write_bytes", "io") - before[name]
        resident = proc_number(server.pid, "VmRSS")
        print(f"{name:8} writes {written / seconds / 1e6:.2f} MB/s, {written / sent:.1f} for each byte that came in")
        print(f"{name:8} has {resident / 1024:,.0f} MiB resident")


@functools.cache
def request_of(hour: int, merchants: int) -> str:
    """With `#` for the day's number, and `@` for its date."""
    rows = range(hour * REQUEST_ROWS, (hour + 1) * REQUEST_ROWS)
    return "".join(f"#{it:06},{it % merchants},paid,{it % 997}.90,@T{hour:02}:00:00Z\n" for it in rows)


def send_day(server: Shop, date: datetime.date, merchants: int) -> None:
    """Sends a day's orders, whose keys grow with the days, and waits until they count."""
    for hour in range(DAY_ROWS // REQUEST_ROWS):
        server.send(request_of(hour, merchants).replace("#", str(date.toordinal())).replace("@", str(date)))
    server.time_exact(f"select sum(orders) from gmv_day where window_start = '{date}'", DAY_ROWS)


def costs(server: Shop, days: int, options: argparse.Namespace) -> dict[str, float]:
    """What today costs after so many days, which are all closed."""
    today = datetime.datetime.now(datetime.UTC).date()
    server.time_exact("select sum(orders) from gmv_day")
    for day in range(days, 0, -1):
        send_day(server, today - datetime.timedelta(day + 10), options.merchants)
    time.sleep(options.settle)
    before = cpu_seconds(server.pid)
    send_day(server, today, options.merchants)
    found = {"ingest, CPU ns a row": (cpu_seconds(server.pid) - before) * 1e9 / DAY_ROWS}
    server.end(gently=True)
    found["snapshots, MB"] = sum(file.stat().st_size for file in server.folder.glob("data/kv/large/*")) / 1e6
    metric = f"select sum(orders) from gmv_day where window_start = '{today}'"
    rows = f"select count(*) from orders where paid_at >= '{today}'"
    restarts, resident, first_rows = [], [], []
    for _ in range(RESTARTS):
        if server.processes:
            server.end(gently=True)
        server.launch()
        restarts.append(server.time_exact(metric, DAY_ROWS) * 1e3)
        resident.append(proc_number(server.pid, "VmRSS") / 1024)
        first_rows.append(server.time_exact(rows, DAY_ROWS) * 1e3)
    server.token = None
    found["the first restart, ms"] = restarts[0]
    found["restart, ms"] = statistics.median(restarts)
    found["resident after it, MiB"] = statistics.median(resident)
    found["today's rows, first, ms"] = statistics.median(first_rows)
    for name, sql in {"rows": rows, "rows of a merchant": f"{rows} and merchant_id = 7", "metric": metric}.items():
        found[f"today's {name}, ms"] = statistics.median(server.time_exact(sql) for _ in range(51)) * 1e3
    return found


def compare(options: argparse.Namespace) -> None:
    """Prints the costs after a short history and after a long one."""
    config, both = f"[cluster]\npartitions = {options.partitions}\n{QUICK_DAYS}{CONFIG}", []
    for days in options.compare:
        with tempfile.TemporaryDirectory() as folder, Shop(options.binary, Path(folder), config, PATIENCE_S) as server:
            server.launch()
            both.append(costs(server, days, options))
    short, long = both
    print(f"{'million rows of history':32}{options.compare[0]:10}{options.compare[1]:10}{'ratio':>10}")
    for name, cost in short.items():
        print(f"{name:32}{cost:10.1f}{long[name]:10.1f}{long[name] / cost:10.2f}")


def main() -> None:
    """Runs the measurement."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--days", type=int, default=400)
    parser.add_argument("--merchants", type=int, default=1000)
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--settle", type=int, default=660)
    parser.add_argument("--rate", type=int, default=200)
    parser.add_argument("--binary", default=RELEASE_BINARY)
    parser.add_argument("--compare", type=int, nargs=2, metavar=("SHORT", "LONG"))
    parser.add_argument("--partitions", type=int, default=64)
    options = parser.parse_args()
    if options.compare:
        compare(options)
        return
    with (
        tempfile.TemporaryDirectory() as folder,
        Shop(options.binary, Path(folder) / "empty", CONFIG, PATIENCE_S) as empty,
        Shop(options.binary, Path(folder) / "history", CONFIG, PATIENCE_S) as history,
    ):
        empty.launch()
        history.launch()
        measure({"empty": empty, "history": history}, options)


def measure(servers: dict[str, Shop], options: argparse.Namespace) -> None:
    """Prints the figures."""
    days, merchants, seconds, rate = options.days, options.merchants, options.seconds, options.rate
    for server in servers.values():
        server.time_exact("select sum(orders) from gmv_day")
    history, number = servers["history"], 0
    for day in range(days):
        date, rows = FIRST_DAY + datetime.timedelta(day), []
        for merchant in range(merchants):
            for hour in (1, 5, 9, 13, 17, 21):
                number += 1
                rows.append(f"{number},{merchant},paid,9.90,{date}T{hour:02}:00:00Z\n")
        history.send("".join(rows))
    time.sleep(options.settle)
    load(servers, seconds, merchants, rate)
    history.end()
    history.launch()
    print(f"exact {history.time_exact('select sum(orders) from gmv_day where merchant_id = 7'):.1f} s after kill -9")
    history.end(gently=True)
    history.config.write_text(CONFIG + LATER)
    history.launch()
    seconds_later = history.time_exact("select sum(orders) from later_month", number + seconds * rate)
    print(f"a new metric is exact after {seconds_later:.1f} s, over {number:,} rows")


if __name__ == "__main__":
    main()
