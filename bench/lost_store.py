"""Measures the work that the loss of the store's machine causes on the other two, with a short and a long history.

    python3 -m bench.lost_store BINARY [--runs N]

Both histories have as many order lines a day. The work is the processor time of the two nodes after the loss, net of
what they need when all is done. It includes the lost machine's partitions. Needs Linux, and python3 with venv.
"""

import argparse
import tempfile
import time
from pathlib import Path

from bench.peers import PACKAGES
from bench.sellers.__main__ import spread
from bench.sellers.cluster import Cluster
from bench.sellers.shapes import Shape, write_lines
from tests.checks.harness import RELEASE_BINARY, document
from tests.checks.machines import bucket
from tests.checks.orders_file import in_new_process
from tests.checks.virtual_env import enter_venv

SHORT, LONG = 30, 720
SELLERS, LINES_A_DAY = 400, 2_000
WINDOW_S = 20
# After a large load, sinks omit the old days anyway. With this they get all, as when a history grows day by day.
AS_IF_GROWN = "[tiers.hot]\nkeep_days = 0\n"


def processor_seconds(cluster: Cluster) -> float:
    before = cluster.cpu_seconds()
    time.sleep(WINDOW_S)
    return cluster.cpu_seconds() - before


def work_after_loss(binary: Path, folder: Path, proxy: bucket.Proxy, days: int) -> float:
    shape, file = Shape(sellers=SELLERS, days=days), folder / "lines.csv"
    with Cluster(binary, folder, shape, AS_IF_GROWN, proxy) as cluster:
        in_new_process(write_lines, file, shape, days * LINES_A_DAY)
        cluster.start_nodes()
        cluster.load(file)
        cluster.config.write_text(cluster.config.read_text().replace(AS_IF_GROWN, ""))
        for name in list(cluster.processes):
            cluster.end(name, gently=True)
            (folder / f"{name}.log").unlink()
        cluster.start_nodes()
        # Until the standbys have their copies.
        time.sleep(WINDOW_S)
        tasks = document(cluster.request("GET", "/api/v1/cluster"))["tasks"]
        store = next(task["owner"] for task in tasks if task["kind"] == "store")
        del cluster.nodes[list(cluster.processes).index(store)]
        cluster.end(store)
        work = processor_seconds(cluster) - processor_seconds(cluster)
        if not cluster.visit(0, days):
            raise SystemExit("the dashboard is not exact after the loss")
        return work


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", nargs="?", type=Path, default=RELEASE_BINARY)
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    enter_venv("bench-sellers", [PACKAGES[0], "psycopg[binary]==3.3.11"])
    seconds: dict[int, list[float]] = {SHORT: [], LONG: []}
    with tempfile.TemporaryDirectory() as name, bucket.services(Path(name, "services")) as ports:
        proxy = bucket.Proxy(ports)
        for run in range(options.runs):
            for days, own in seconds.items():
                own.append(work_after_loss(options.binary, Path(name, f"run-{run}-{days}"), proxy, days))
    for days, own in seconds.items():
        print(f"{days} days: {spread(own)} processor seconds")
    print(f"ratio: {spread([long / short for short, long in zip(seconds[SHORT], seconds[LONG], strict=True)])}")


if __name__ == "__main__":
    main()
