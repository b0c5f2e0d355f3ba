"""Measures holdfast beside Flink: Debezium's messages from Kafka, the shipped metric, and results in MariaDB.

They take turns. Each gets an empty database, and a new topic with the same changes. Two thirds of them are updates.

warm-up    a backlog that is not measured, so that Java has compiled its code
backlog    appears all at once. It is done when the totals of both tables in MariaDB are right
freshness  at --rate: from sending an order until MariaDB's gmv_day has it
recovery   from SIGKILL and an immediate start, until MariaDB has 1,000 changes that were sent just after it

holdfast   `holdfast up` with hot in MariaDB, and a snapshot interval of 10 s; all else as shipped. So it also keeps all
           rows, ignores repeated messages, and fills its cache. The whole process is killed
Flink      a job manager and a task manager, with mini-batches, state on the heap, batched writes, and checkpoints every
           10 s (bench/flink/systems.py). It trusts that no message is repeated. Only the task manager is killed

CPU time is that of a system's own processes, without Java's compilers. Kafka's and MariaDB's, with this script's
polling, is shown separately. Memory is the resident peak before the kill; Flink's depends on --flink-heap.
Figures are medians, with ranges. The exit code is 0 if all rows of both tables are right, before and after each kill.
Needs Linux and python3 with venv. scripts/services installs Kafka, MariaDB and Flink.
"""

import argparse
import contextlib
import gc
import itertools
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path

from bench.flink.orders import KAFKA_CLIENT, TIMEOUT_S, WINDOWS_MS, Order, OrdersTopic, changes
from bench.flink.systems import Flink, Holdfast, Setup
from tests.checks.ddl.wire import Connection
from tests.checks.harness import SERVICES, FailureError, cpu_seconds, proc_number, wait
from tests.checks.virtual_env import enter_venv

SYSTEMS: dict[str, type[Holdfast | Flink]] = {"holdfast": Holdfast, "Flink": Flink}
SERVERS = {"kafka": "Kafka", "mariadb": "MariaDB"}
STEP_S = 0.02
START_MS = (int(time.time()) // 86_400 - 1) * 86_400_000

Figures = dict[str, float]


def compiling_seconds(pid: int) -> float:
    """Of Java's compilers. They would be done in a job that runs for days."""
    ticks = 0
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            name, _, fields = (thread / "stat").read_text().rpartition(")")
            ticks += sum(map(int, fields.split()[11:13])) if "CompilerThre" in name else 0
    return ticks / os.sysconf("SC_CLK_TCK")


class Turn:
    """One system's run."""

    def __init__(self, system: Holdfast | Flink, setup: Setup) -> None:
        self.system, self.topic, self.options = system, setup.topic, setup.options
        self.changes = changes(self.options.merchants, START_MS)
        self.servers = {name: int((setup.folder.parent / it / "pid").read_text()) for it, name in SERVERS.items()}
        self.database = Connection(setup.database_port)
        fresh = ["drop database holdfast", "reset master", "create database holdfast", "use holdfast"]
        for statement in [*fresh, *system.tables()]:
            self.database.run(statement)

    def next_changes(self, count: int) -> Iterator[Order]:
        return itertools.islice(self.changes, count)

    def wait_for_totals(self) -> None:
        def trouble() -> str | None:
            for name, process in self.system.processes.items():
                if process.poll() is not None:
                    raise FailureError(f"{name} has ended with {process.returncode}")
            for window in WINDOWS_MS:
                [totals] = self.database.texts(f"select sum(orders), sum(gmv) * 100 from gmv_{window}")
                if [Decimal(total or 0) for total in totals] != expected:
                    return f"gmv_{window} has {totals} orders and cents, not {expected}"
            return None

        expected = [Decimal(self.topic.paid_orders), Decimal(self.topic.paid_cents)]
        wait("the results", trouble, TIMEOUT_S, every=0.25)

    def compare(self) -> None:
        for window in WINDOWS_MS:
            rows = self.database.texts(f"""select merchant_id, timestampdiff(second, '1970-01-01', window_start) * 1000,
                channel, orders, gmv, smallest, largest, buyers, abs(basket - gmv / orders) < 0.0001
                from gmv_{window}""")
            found = {(int(row[0]), int(row[1]), row[2]): tuple(Decimal(it or "NaN") for it in row[3:]) for row in rows}
            truth = {group: (*values, 1) for group, values in self.topic.truth(window).items()}
            if wrong := [group for group in found.keys() | truth.keys() if found.get(group) != truth.get(group)]:
                example = f"{wrong[0]} has {found.get(wrong[0])}, not {truth.get(wrong[0])}"
                raise FailureError(f"{len(wrong)} rows of gmv_{window} are wrong: {example}")

    def cpu(self) -> list[float]:
        """Seconds of the system, then of each server."""
        own = sum(cpu_seconds(it.pid) - compiling_seconds(it.pid) for it in self.system.processes.values())
        return [own, *map(cpu_seconds, self.servers.values())]

    def backlog(self, count: int) -> Figures:
        self.topic.hold(self.next_changes(count))
        before, begun = self.cpu(), time.monotonic()
        self.topic.release()
        self.wait_for_totals()
        own, *servers = (now - then for now, then in zip(self.cpu(), before, strict=True))
        return {
            "changes a second and core": count / own,
            "  with Kafka's and MariaDB's cores": count / (own + sum(servers)),
            "changes a second": count / (time.monotonic() - begun),
            **{f"{name}, ns a change": used / count * 1e9 for name, used in zip(self.servers, servers, strict=True)},
        }

    def freshness(self) -> Figures:
        """Each step sends an order of a merchant that has no others. So its count says how many have arrived."""
        merchant, seconds = self.options.merchants, self.options.seconds
        probe = Order(-1, merchant, "paid", "web", 100, 1, START_MS)
        self.topic.send([probe])
        self.wait_for_totals()
        count_of_probes = f"select orders - 1 from gmv_day where {self.primary_key_of(merchant)}"
        sent: list[float] = []
        ages: list[float] = []
        before, begun, first = self.cpu()[0], time.monotonic(), self.topic.sent
        while (elapsed := time.monotonic() - begun) < seconds or len(ages) < len(sent):
            if elapsed > seconds + TIMEOUT_S:
                raise FailureError(f"only {len(ages)} of {len(sent)} orders of merchant {merchant} have arrived")
            due = list(self.next_changes(max(0, int(elapsed * self.options.rate) - (self.topic.sent - first))))
            if elapsed < seconds:
                due.append(probe._replace(order_id=-2 - len(sent)))
                sent.append(time.monotonic())
            self.topic.send(due)
            time.sleep(STEP_S)
            arrived = sum(int(count) for [count] in self.database.texts(count_of_probes))
            ages += [(time.monotonic() - at) * 1000 for at in sent[len(ages) : arrived]]
        return {
            "freshness, p50, ms": statistics.median(ages),
            "freshness, p99, ms": sorted(ages)[len(ages) * 99 // 100],
            "meanwhile, % of a core": (self.cpu()[0] - before) / elapsed * 100,
        }

    def primary_key_of(self, merchant: int) -> str:
        """A condition for its only row in gmv_day. The systems' tables have different keys."""
        names = [row[4] for row in self.database.texts("show index from gmv_day where key_name = 'PRIMARY'")]
        [values] = self.database.texts(f"select {', '.join(names)} from gmv_day where merchant_id = {merchant}")
        return " and ".join(f"{name} = '{value}'" for name, value in zip(names, values, strict=True))

    def memory(self) -> Figures:
        peaks = [proc_number(process.pid, "VmHWM") / 1024 for process in self.system.processes.values()]
        return {"peak memory, MiB": sum(peaks), "  of the largest process": max(peaks)}

    def recovery(self) -> Figures:
        self.system.crash()
        begun = time.monotonic()
        self.topic.send(self.next_changes(1_000))
        self.wait_for_totals()
        return {"recovery, ms": (time.monotonic() - begun) * 1000}

    def run(self) -> Figures:
        self.system.start()
        self.backlog(self.options.warm_up)
        figures = self.backlog(self.options.changes)
        self.compare()
        figures |= self.freshness() | self.memory() | self.recovery()
        self.system.check()
        self.compare()
        return figures


@contextlib.contextmanager
def servers(folder: Path) -> Iterator[list[int]]:
    """Their ports."""
    env = os.environ | {"HOLDFAST_SERVICES": str(folder)}
    try:
        subprocess.run([SERVICES, "start", *SERVERS], env=env, stdout=subprocess.DEVNULL, check=True)
        yield [int((folder / name / "ports").read_text().split()[0]) for name in SERVERS]
    finally:
        subprocess.run([SERVICES, "stop", *SERVERS], env=env, stdout=subprocess.DEVNULL, check=True)


def take_turn(name: str, setup: Setup) -> Figures:
    setup.folder.mkdir()
    try:
        with contextlib.closing(setup.topic), contextlib.closing(SYSTEMS[name](setup)) as system:
            return Turn(system, setup).run()
    except FailureError as error:
        logs = [f"the end of {it.name}:\n{it.read_text(errors='replace')[-2000:]}" for it in setup.folder.glob("*.log")]
        raise SystemExit("\n".join([*logs, f"{name}: {error}"])) from None
    finally:
        shutil.rmtree(setup.folder)


def report(runs: dict[str, list[Figures]]) -> None:
    print(f"\n{'':36}" + "".join(f"{system:>30}" for system in runs) + ("   ratio" if len(runs) > 1 else ""))
    for name in next(iter(runs.values()))[0]:
        values = [[figures[name] for figures in own] for own in runs.values()]
        cells = [f"{statistics.median(own):,.0f} ({min(own):,.0f}–{max(own):,.0f})" for own in values]
        ours, *peers = map(statistics.median, values)
        print(f"{name:36}" + "".join([*(f"{it:>30}" for it in cells), *(f"{ours / it:8.2f}" for it in peers if it)]))
    print("\nAll results are right.")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    numbers = {
        "runs": (5, "of each system"),
        "warm-up": (500_000, "changes"),
        "changes": (1_000_000, "of the backlog"),
        "merchants": (10_000, "few large ones and many small ones"),
        "rate": (1_000, "changes a second, for freshness"),
        "seconds": (10, "at that rate"),
        "flink-heap": (1_024, "of the task manager, in MiB"),
    }
    for name, (default, meaning) in numbers.items():
        parser.add_argument(f"--{name}", type=int, default=default, metavar="N", help=f"{meaning} [{default}]")
    parser.add_argument("--flink", action="append", default=[], metavar="KEY=VALUE", help="a setting; may be repeated")
    parser.add_argument("--only", choices=SYSTEMS)
    options = parser.parse_args()
    if min(getattr(options, name.replace("-", "_")) for name in numbers) < 1 or options.changes < 10_000:
        parser.error("all numbers must be positive, and --changes at least 10000")
    if not all("=" in setting for setting in options.flink):
        parser.error("write a setting as --flink state.backend.type=rocksdb")
    if not options.binary.is_file():
        parser.error(f"there is no file {options.binary}; `cargo build --release` makes target/release/holdfast")
    return options


def main() -> None:
    options = parse_options()
    enter_venv("flink", [KAFKA_CLIENT])
    # Its pauses over a million orders would count as the systems' delay.
    gc.disable()
    runs: dict[str, list[Figures]] = {name: [] for name in SYSTEMS if options.only in (None, name)}
    with tempfile.TemporaryDirectory() as folder, servers(Path(folder)) as (kafka_port, database_port):
        for run, name in itertools.product(range(1, 1 + options.runs), runs):
            topic = OrdersTopic(f"127.0.0.1:{kafka_port}", f"{name}{run}.shop.orders")
            runs[name].append(take_turn(name, Setup(options, Path(folder) / "turn", topic, database_port)))
            print(f"run {run} of {name}:", *(f"{figure:,.0f}" for figure in runs[name][-1].values()), flush=True)
            gc.collect()
    report(runs)


if __name__ == "__main__":
    main()
