"""Measures whether a snapshot makes a database's writers wait.

    python3 -m bench.snapshot [--source NAME] [--rows N] [--seconds N] [--binary PATH]

Starts the database NAME of scripts/services [mysql8] and fills a table with N rows [10000000]. 8 clients write as
often as they can, while another query reads the table for all that time. After N seconds [30] holdfast begins to
capture the table. Prints writes per second, and the median, the 99.9th percentile and the maximum of their times,
before and during the snapshot.
"""

import argparse
import statistics
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from tests.checks.harness import RELEASE_BINARY, SERVICES, Server

WRITERS = 8
PATIENCE_S = 3_600
CONFIG = """
[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = {{ order_id = "int", merchant_id = "int", amount = "decimal(12,2)", paid_at = "timestamp" }}
[[metric]]
name = "m"
table = "orders"
select = ["count(*) as orders", "sum(amount) as total"]
windows = ["day"]
[[source]]
name = "bench"
kind = "mysql"
url = "mysql://holdfast@127.0.0.1:{port}"
password = "holdfast"
tables = ["shop.orders"]
"""


def client(port: int) -> subprocess.Popen[str]:
    """A client that prints each result at once."""
    command = [
        "mariadb",
        "--no-defaults",
        "--protocol=tcp",
        "-h127.0.0.1",
        f"-P{port}",
        "-uroot",
        "-N",
        "-B",
        "--unbuffered",
    ]
    return subprocess.Popen([*command, "shop"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)


def ask(to: subprocess.Popen[str], statements: str) -> str:
    """Runs statements whose last one selects one row."""
    assert to.stdin and to.stdout
    to.stdin.write(statements + "\n")
    return to.stdout.readline().strip()


def fill(port: int, rows: int) -> None:
    """Makes the table, doubling its rows."""
    sql = client(port)
    ask(
        sql,
        "drop table if exists orders; create table orders (order_id int primary key auto_increment, "
        "merchant_id int not null, amount decimal(12,2), paid_at datetime); "
        "insert into orders (merchant_id, amount, paid_at) values (1, 9.9, '2026-11-22 10:00:00'); select 1;",
    )
    made = 1
    while made < rows:
        more = min(made, rows - made, 500_000)
        ask(
            sql,
            "insert into orders (merchant_id, amount, paid_at) select order_id % 1000, order_id % 100, paid_at "
            f"from orders limit {more}; select 1;",
        )
        made += more
    sql.kill()


def write(port: int, times: list[tuple[float, float]], end: threading.Event) -> None:
    """Notes when each write began, and how long it took."""
    sql = client(port)
    while not end.is_set():
        begun = time.monotonic()
        ask(sql, "insert into orders (merchant_id, amount, paid_at) values (7, 1, '2026-11-22 10:00:00'); select 1;")
        times.append((begun, time.monotonic() - begun))
    sql.kill()


def captured(server: Server) -> bool:
    """Is everything of the snapshot in answers?"""
    answer = server.query("select sum(orders) as n from m_day", timeout=5, require="exact")
    return answer["rows"][0][0] is not None


def shown(name: str, times: list[float], seconds: float) -> None:
    """One line of figures."""
    ordered = sorted(times)
    late = ordered[int(len(ordered) * 0.999)]
    print(
        f"{name:<8} {len(times) / seconds:7.0f} writes/s   median {statistics.median(ordered) * 1e3:6.1f} ms   "
        f"p99.9 {late * 1e3:6.1f} ms   slowest {ordered[-1] * 1e3:6.1f} ms"
    )


def main() -> None:
    """See the text at the top."""
    about = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    about.add_argument("--source", default="mysql8")
    about.add_argument("--rows", type=int, default=10_000_000)
    about.add_argument("--seconds", type=int, default=30)
    about.add_argument("--binary", default=RELEASE_BINARY)
    wanted = about.parse_args()
    started = subprocess.run([SERVICES, "start", wanted.source], check=True, capture_output=True, text=True)
    port = int(started.stdout.split("runs at 127.0.0.1:")[1].split()[0])
    fill(port, wanted.rows)
    end = threading.Event()
    times: list[tuple[float, float]] = []
    writers = [threading.Thread(target=write, args=(port, times, end)) for _ in range(WRITERS)]
    for writer in writers:
        writer.start()
    reader = client(port)
    assert reader.stdin
    reader.stdin.write("select sleep(600) from orders limit 1;\n")
    time.sleep(wanted.seconds)
    try:
        with (
            tempfile.TemporaryDirectory() as folder,
            Server(wanted.binary, Path(folder), CONFIG.format(port=port), PATIENCE_S) as server,
        ):
            begun = time.monotonic()
            server.launch()
            server.until("the snapshot", lambda: captured(server), every=0.2)
            taken = time.monotonic() - begun
    finally:
        end.set()
        reader.kill()
        for writer in writers:
            writer.join()
    shown("before", [took for at, took in times if at < begun], wanted.seconds)
    shown("during", [took for at, took in times if begun <= at < begun + taken], taken)
    print(f"{wanted.rows} rows were in exact answers after {taken:.1f} s")
    subprocess.run([SERVICES, "stop", wanted.source], check=True, stdout=subprocess.DEVNULL)


if __name__ == "__main__":
    main()
