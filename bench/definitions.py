"""Adds, changes and drops a metric while rows come, and watches the answers of another one.

    python3 -m bench.definitions [--rows N] [--rate N] [--binary PATH]

First N rows of four weeks [10,000,000] are counted. Then, while N rows of the last day come each second [0], a metric
is added, changed, dropped, and added once more. Prints how long it takes until it has all rows from before, and how old
the answers of the other one are: usually, and meanwhile. Then it is changed again, with a kill -9 of all roles in the
middle. In the end both have to have the totals of all rows.
"""

import argparse
import json
import random
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.checks.harness import CSV, RELEASE_BINARY, Server, kill, wait

TABLE = """
[[table]]
name = "orders"
key = []
partition_by = "merchant_id"
time = "paid_at"
columns = { merchant_id = "int", status = "text", channel = "text", amount = "decimal(12,2)", paid_at = "timestamp" }
[[metric]]
name = "gmv"
table = "orders"
select = ["count(*) as orders", "sum(amount) as gmv"]
windows = ["day"]
"""
ADDED = """
[[metric]]
name = "channels"
table = "orders"
group_by = ["channel"]
select = ["count(*) as orders", "sum(amount) as gmv"]
windows = ["day"]
"""
CHANGED = ADDED.replace('"channel"', '"channel", "status"')
ROWS = 5_000
APPLY_TIMEOUT_S = 3_600
WATCHED_SECONDS = 10.0


class Cluster(Server):
    """All roles in one process."""

    def post(self, path: str, body: bytes, headers: dict[str, str] | None = None) -> bytes:
        """Sends a request, and again while the process is away."""
        answers: list[bytes] = []
        wait(path, lambda: answers.append(self.request("POST", path, body, headers)), self.patience, every=0.05)
        return answers[0]

    def totals(self, metric: str, since: str) -> tuple[tuple[int, int], dict[str, object]]:
        """Orders and cents of a metric, and how good the answer is."""
        sql = f"select sum(orders), sum(gmv) from {metric}_day where window_start >= '{since}'"
        answer = json.loads(self.post("/api/v1/query", json.dumps({"sql": sql}).encode()))
        orders, gmv = answer["rows"][0] if answer["rows"] else (0, 0)
        return (int(orders or 0), round(float(gmv or 0) * 100)), answer["quality"]

    def wait_exact(self, metric: str, expected: tuple[int, int] | None = None) -> None:
        """Until a metric has all rows."""
        found = None
        for _ in range(6_000):
            found, quality = self.totals(metric, "2026-11-01" if expected else "2026-11-28")
            # A note says that the earlier definition answers.
            if quality["exact"] and "notes" not in quality and expected in (None, found):
                return
            time.sleep(0.05)
        raise SystemExit(f"{metric} has {found} after five minutes instead of {expected}")

    def define(self, metrics: str) -> subprocess.Popen[bytes]:
        """Begins to apply definitions."""
        (self.folder / "wanted.toml").write_text(TABLE + metrics)
        command = [str(self.binary), "definitions", "apply", "--yes", "--config", "wanted.toml", "--server", self.url]
        return subprocess.Popen(command, cwd=self.folder, stdout=subprocess.DEVNULL)


class Load:
    """Sends the same batches over and over, so that it needs little of the processors."""

    def __init__(self, cluster: Cluster) -> None:
        """Makes the batches: of four weeks, and of their last day."""
        chance = random.Random(1)
        self.cluster, self.sent, self.cents, self.late = cluster, 0, 0, 0.0
        self.lock = threading.Lock()
        self.of_weeks = [self.batch(chance, 1) for _ in range(40)]
        self.of_last_day = [self.batch(chance, 28) for _ in range(40)]

    def batch(self, chance: random.Random, first_day: int) -> tuple[bytes, int]:
        """A batch, and the cents in it."""
        lines, total = ["merchant_id,status,channel,amount,paid_at\n"], 0
        for _ in range(ROWS):
            cents, day = chance.randrange(1, 10_000), chance.randrange(first_day, 29)
            merchant, status, channel = chance.randrange(1_000), chance.choice("abc"), chance.choice("wxyz")
            lines.append(f"{merchant},{status},{channel},{cents / 100:.2f},2026-11-{day:02}T10:00:00Z\n")
            total += cents
        return "".join(lines).encode(), total

    def send(self, batches: list[tuple[bytes, int]]) -> None:
        """Sends the next batch."""
        with self.lock:
            body, cents = batches[self.sent % len(batches)]
            self.sent += 1
            self.cents += cents
            key = {"idempotency-key": str(self.sent)} if batches is self.of_last_day else {}
        self.cluster.post("/api/v1/ingest/orders", body, CSV | key)

    def send_steadily(self, rate: int, stop: threading.Event) -> None:
        """Sends so many rows a second."""
        due = time.monotonic()
        while not stop.is_set():
            self.send(self.of_last_day)
            due += ROWS / rate
            self.late = max(self.late, time.monotonic() - due)
            time.sleep(max(0.0, due - time.monotonic()))

    def totals(self) -> tuple[int, int]:
        """Orders and cents of all that was sent."""
        return self.sent * ROWS, self.cents


class Watch:
    """Asks for the last day's totals of the metric that does not change, all the time."""

    def __init__(self, cluster: Cluster) -> None:
        """Nothing is known yet."""
        self.cluster, self.ages, self.inexact = cluster, list[int](), 0

    def run(self, stop: threading.Event) -> None:
        """Asks until the end."""
        while not stop.is_set():
            _, quality = self.cluster.totals("gmv", "2026-11-28")
            self.ages.append(int(str(quality["age_ms"] or 0)))
            self.inexact += not quality["exact"]
            time.sleep(0.02)

    def report(self, what: str) -> None:
        """Prints what was seen since the last report."""
        ages, inexact = sorted(self.ages), self.inexact
        self.ages, self.inexact = [], 0
        middle, late = ages[len(ages) // 2], ages[len(ages) * 99 // 100]
        print(f"{what}: answers are {middle} ms old, p99 {late} ms; {inexact} of {len(ages)} not exact", flush=True)


def run(cluster: Cluster, rows: int, rate: int) -> None:
    """Measures."""
    cluster.wait_exact("gmv")
    load, watch, stop = Load(cluster), Watch(cluster), threading.Event()
    with ThreadPoolExecutor(4) as senders:
        list(senders.map(load.send, [load.of_weeks] * (rows // ROWS)))
    cluster.wait_exact("gmv", load.totals())
    threads = [threading.Thread(target=watch.run, args=(stop,))]
    if rate:
        threads.append(threading.Thread(target=load.send_steadily, args=(rate, stop)))
    for thread in threads:
        thread.start()
    try:
        time.sleep(WATCHED_SECONDS)
        watch.ages, watch.inexact = [], 0
        time.sleep(WATCHED_SECONDS)
        watch.report("usually")
        for what, metrics in (("added", ADDED), ("changed", CHANGED), ("dropped", ""), ("added again", ADDED)):
            counted, begun = load.sent * ROWS, time.monotonic()
            if cluster.define(metrics).wait(APPLY_TIMEOUT_S):
                raise SystemExit(1)
            print(f"{what}: in force after {time.monotonic() - begun:.1f} s")
            if metrics:
                cluster.wait_exact("channels")
                print(f"{what}: has {counted:,} rows after {time.monotonic() - begun:.1f} s")
            time.sleep(max(WATCHED_SECONDS / 2, WATCHED_SECONDS - (time.monotonic() - begun)))
            watch.report(what)
        print(f"the load was {load.late:.1f} s late at most")
        changing = cluster.define(CHANGED)
        while "notes" not in cluster.totals("channels", "2026-11-28")[1] and changing.poll() is None:
            time.sleep(0.5)
        kill(changing)
        cluster.end()
        cluster.launch()
        cluster.wait_exact("channels")
        watch.report("changed and killed")
        stop.set()
        for thread in threads:
            thread.join()
        for metric in ("gmv", "channels"):
            cluster.wait_exact(metric, load.totals())
        print(f"both metrics have the totals of {load.totals()[0]:,} rows")
    finally:
        stop.set()


def main() -> None:
    """Runs the measurement."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rows", type=int, default=10_000_000)
    parser.add_argument("--rate", type=int, default=0)
    parser.add_argument("--binary", default=RELEASE_BINARY)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Cluster(options.binary, Path(folder), TABLE) as cluster:
        cluster.launch()
        run(cluster, options.rows, options.rate)


if __name__ == "__main__":
    main()
