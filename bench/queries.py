"""Times one query of each kind, with tokens, from one client. Prints the medians in microseconds.

Each kind takes another way through a node's workers and threads. `python3 -m bench.versions` compares two builds.
"""

import argparse
import statistics
import tempfile
import time
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from tests.checks.harness import CSV, FailureError, Server

ROWS = 200_000
SECONDS_EACH = 1
BACKEND = "backend".ljust(40, "0")
SELLER = "seller".ljust(40, "0")
CONFIG = f"""
[http]
tokens = [
    {{ name = "backend", token = "{BACKEND}", scopes = ["ingest", "rows"] }},
    {{ name = "seller", token = "{SELLER}", scopes = ["query"], key = 7 }},
]
"""


@dataclass
class Kind:
    name: str
    token: str
    sql: str = ""
    path: str = "/api/v1/query"


KINDS = [
    Kind("no table", SELLER, "select 1"),
    Kind("point query", SELLER, "select channel, sum(gmv) from gmv_day group by 1"),
    Kind("join", SELLER, "select count(*) from gmv_day a join gmv_day b on a.window_start = b.window_start"),
    Kind("dashboard", SELLER, path="/api/v1/dashboards/gmv"),
    Kind("all merchants", BACKEND, "select merchant_id, sum(gmv) from gmv_day group by 1 order by 2 desc limit 10"),
    Kind("scan of rows", BACKEND, "select channel, sum(amount) from orders group by 1"),
]


def load(server: Server) -> None:
    times = [f"{datetime.now(UTC) - timedelta(hours=hours):%FT%TZ}" for hours in range(23)]
    rows = [f"{n},{n % 200},paid,c{n % 3},{n % 90}.50,{n % 7001},{times[n % len(times)]}" for n in range(ROWS)]
    csv = "\n".join(["order_id,merchant_id,status,channel,amount,buyer_id,paid_at", *rows])
    server.request("POST", "/api/v1/ingest/orders?wait=50s", csv, CSV | {"Authorization": f"Bearer {BACKEND}"})
    server.come_to_rest()


def median_us(server: Server, kind: Kind) -> float:
    body = {"sql": kind.sql, "require": "exact"} if kind.sql else None
    headers = {"Authorization": f"Bearer {kind.token}"}
    times: list[float] = []
    end = time.perf_counter() + SECONDS_EACH
    with closing(server.connect()) as connection:
        while (began := time.perf_counter()) < end:
            status, content = server.exchange("POST" if body else "GET", kind.path, body, headers, kept=connection)
            times.append(time.perf_counter() - began)
            if status != 200 or b'"problem"' in content:
                raise FailureError(f"{kind.name}: {status} {content[:500]!r}")
    return 1e6 * statistics.median(times)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    binary = parser.parse_args().binary
    with tempfile.TemporaryDirectory(prefix="queries-") as folder, Server(binary, Path(folder), CONFIG) as server:
        server.start()
        load(server)
        for kind in KINDS:
            print(f"{kind.name}, us: {median_us(server, kind):.0f}", flush=True)


if __name__ == "__main__":
    main()
