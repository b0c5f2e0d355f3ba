"""Breaks one of three machines after the other while sellers look at their dashboards, and compares with a model.

The cluster has a captured marketplace with a year of history, pushed rows, subscriptions, an alert and consistent
queries. Each machine is a network namespace with a disk and one node. Nobody repairs the cluster: machines only
come back. Needs root, iproute2, loop devices and libfaketime.

It fails if an exact answer or an alert is wrong, a row is lost, a planned change fails a request, or the cluster does
not recover. From 50,000 dashboards on it also fails if a goal is missed: 99.99 % are whole within 2 s, with one retry
on another node, and answers are fresh again within 5 s (median) and 10 s (slowest).
"""

import argparse
import itertools
import json
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from tests.checks.harness import RELEASE_BINARY, SERVICES, FailureError, wait
from tests.checks.machines import bucket, load
from tests.checks.machines.cluster import PATIENCE, Cluster, client
from tests.checks.machines.machine import BUCKET_HOST, HOSTS, NUMBERS, SOURCE_HOST, SPARE, Machine, become_router, ip
from tests.checks.machines.marketplace import Marketplace
from tests.checks.machines.sellers import WHOLE_SECONDS, Sellers
from tests.checks.machines.webhook import Webhook

FAULT_SECONDS = 10
# Before the first fault, partitions save the year that they have just read.
CALM_SECONDS = 30
# Fewer dashboards cannot show the goals.
FULL_RUN = 50_000
MISSED_SHARE = 0.0001
FRESH_MEDIAN, FRESH_WORST = 5, 10


def others(machine: Machine) -> list[str]:
    return [host for host in HOSTS if host != machine.host]


def vanish(machine: Machine) -> None:
    machine.unplug()
    machine.wipe()


def boot_with_wrong_clock(machine: Machine) -> None:
    machine.kill()
    machine.set_clock(random.choice(["+5m", "-5m"]))
    machine.start()


FAULTS: dict[str, Callable[[Machine], None]] = {
    "unplugged": Machine.unplug,
    "paused": lambda it: it.send_signal(signal.SIGSTOP),
    "killed": Machine.kill,
    "wiped": vanish,
    "one-way-to-all": lambda it: it.drop_to(*others(it)),
    "one-way-to-one": lambda it: it.drop_to(random.choice(others(it))),
    "no-bucket": lambda it: it.drop_to(BUCKET_HOST),
    "clock-jumps": lambda it: it.set_clock(random.choice(["+5m", "-5m", "+10", "-10"])),
    "clock-at-boot": boot_with_wrong_clock,
    "full-disk": lambda it: it.disk.fill(),
    "slow-disk": lambda it: it.disk.slow_down(),
}
# Delays of each request, in seconds. The time until answers are fresh counts from the fault's end.
BUCKET_FAULTS = {"bucket-slow": 0.5, "bucket-slower": 2.3, "bucket-away": 1e9}
PLANNED_CHANGES: dict[str, Callable[[Cluster], None]] = {
    "restart": Cluster.restart,
    "new-node": Cluster.add_and_remove_node,
    "new-definitions": Cluster.change_definitions,
}


class Run:
    def __init__(self, options: argparse.Namespace, folder: Path, ending: ExitStack) -> None:
        self.options = options
        ports = ending.enter_context(bucket.services(folder / "services"))
        self.proxy, source = bucket.Proxy(ports, (BUCKET_HOST, SOURCE_HOST)), load.Source(ports[1])
        self.marketplace, self.webhook = (
            Marketplace(ports[1], options.items),
            Webhook(SOURCE_HOST, folder / "notices.log"),
        )
        self.cluster = Cluster(options, folder, self.proxy, self.webhook.url)
        self.cluster.start(ending)
        self.cluster.wait_counted("select sum(cents) from sold_day")
        self.load = load.Load(self.cluster.balancer.backends, source)
        self.sellers = Sellers(self.cluster.balancer, self.marketplace)
        for end in (self.load.stop, self.sellers.is_over.set, self.marketplace.close):
            ending.callback(end)
        self.marketplace.writer.start()
        self.load.start_asking()
        # By kind: the longest time without rows or fresh answers, in each fault.
        self.gaps: dict[str, list[float]] = defaultdict(list)
        if options.keep:
            threading.Thread(target=self.record_outages, args=(folder / "outages.jsonl",), daemon=True).start()

    def record_outages(self, path: Path) -> None:
        """Logs do not say who had which task, or why an answer was not fresh."""
        with path.open("w", buffering=1) as log:
            for machine in itertools.cycle(self.cluster.machines):
                time.sleep(0.5)
                if trouble := self.load.trouble(time.time() - 4):
                    seen = {"at": time.strftime("%T"), "trouble": trouble, "qualities": dict(self.load.qualities)}
                    print(json.dumps(seen | {"view": load.get(client(machine), "/api/v1/cluster")}), file=log)

    def settle(self) -> None:
        def trouble() -> str | None:
            return self.cluster.trouble() or self.load.trouble(time.time() - 1)

        # Tasks move back, which may interrupt the service, too.
        for _ in range(2):
            time.sleep(2)
            wait("a cluster that survives the next loss", trouble, PATIENCE, 0.5)

    def break_machine(self, kind: str) -> str:
        """Gives the machine's name and jobs."""
        view = self.cluster.view()
        stores = [it["owner"] for it in view["tasks"] if it["kind"] == "store" and self.options.store]
        machine = random.choice([it for it in self.cluster.machines if it.name in stores] or self.cluster.machines)
        jobs = [
            it["kind"] for it in view["tasks"] if it["owner"] == machine.name and it["kind"] in ("store", "capture")
        ]
        jobs += ["master"] * (view["active_master"] == machine.name)
        FAULTS[kind](machine)
        self.marketplace.add_newcomer()
        time.sleep(FAULT_SECONDS)
        wait("service without that machine", lambda: self.load.trouble(time.time() - 1), PATIENCE, 0.2)
        machine.mend()
        return " ".join([machine.name, *jobs])

    def one_fault(self, kind: str) -> None:
        time.sleep(self.options.pause)
        print(f"{time.strftime('%T')} {kind:16}", end="", flush=True)
        began, missed, whom = time.time(), len(self.sellers.missed), ""
        if kind in PLANNED_CHANGES:
            with self.cluster.balancer.planned(kind):
                PLANNED_CHANGES[kind](self.cluster)
                self.settle()
        else:
            if kind in BUCKET_FAULTS:
                self.proxy.delay.value = BUCKET_FAULTS[kind]
                time.sleep(FAULT_SECONDS)
                self.proxy.delay.value, began = bucket.USUAL_DELAY, time.time()
            else:
                whom = self.break_machine(kind)
            self.settle()
        rows, answers = self.load.gaps(began)
        self.gaps[kind].append(max(rows, answers))
        print(f"{whom:24} no rows {rows:4.1f} s, no fresh answers {answers:4.1f} s", flush=True)
        for miss in self.sellers.missed[missed:][:10]:
            print(f"    missed: {miss}", flush=True)

    def check_totals(self) -> None:
        """An answer from after the last acknowledgement can have only one value."""
        self.load.stop()
        self.marketplace.close()
        wait("the last rows", lambda: "no answer" if any(it.is_alive() for it in self.load.writers) else None, PATIENCE)
        wait("the subscriptions", self.sellers.outdated_subscription, PATIENCE)
        self.sellers.is_over.set()
        wait("the alert", lambda: self.webhook.untold(self.marketplace.newcomers), PATIENCE)
        ended = time.time()
        for node in self.load.nodes:
            node.patience = PATIENCE
        asked = [
            (node, table, rows) for node in self.load.nodes for table in self.load.histories for rows in (False, True)
        ]

        def trouble() -> str | None:
            is_late = any(self.load.compare(node, table, of_rows=rows) <= ended for node, table, rows in asked)
            return str(self.load.qualities) if is_late else self.uncounted_sales()

        wait("the final answers", trouble, PATIENCE)

    def uncounted_sales(self) -> str | None:
        for sales in ("sold_day", "items where status = 'paid'"):
            sql = f"select merchant, sum(cents) from {sales} group by merchant"
            answer = load.get(self.load.nodes[0], "/api/v1/query", {"sql": sql, "require": "exact"})
            found = {seller: int(cents) for seller, cents in answer.get("rows", [])}
            for seller in self.marketplace.changes:
                if [found.get(seller, 0)] != self.marketplace.states(seller, "", "9", time.time()):
                    return f"{sql}: seller {seller} has {found.get(seller)}; {answer.get('quality', answer)}"
        return None

    def run(self) -> None:
        self.settle()
        self.sellers.start()
        time.sleep(CALM_SECONDS)
        end, kinds = time.time() + 60 * self.options.minutes, list[str]()
        while self.cluster.not_upgraded:
            self.one_fault("restart")
        while time.time() < end and not self.load.wrong and not self.sellers.wrong:
            kinds = kinds or random.sample(self.options.faults, len(self.options.faults))
            self.one_fault(kinds.pop())
        self.check_totals()

    def report(self) -> list[str]:
        """Prints the figures, and gives the failures."""
        sellers, counts, newcomers = self.sellers, self.sellers.counts, self.marketplace.newcomers
        wrong = self.load.wrong + sellers.wrong + self.webhook.wrong(newcomers)
        failed = self.cluster.balancer.failed_in_planned_changes
        changes = sum(len(it.acknowledged) for it in self.load.histories.values()) * len(load.MERCHANTS)
        changes += sum(map(len, self.marketplace.changes.values()))
        print(f"{changes:,} changes; {len(wrong)} wrong among {self.load.compared:,} exact answers, the dashboards,")
        print(f"  {counts['events']:,} events, {counts['consistent']:,} consistent answers and {len(newcomers)} alerts")
        print(f"  {len(sellers.scattered):,} of the view's figures lacked several stretches after their as_of")
        for figure in sellers.scattered[:10]:
            print(f"    {figure}")
        asked, missed = max(1, len(sellers.seconds)), len(sellers.missed)
        print(f"{asked:,} dashboards: {100 - 100 * missed / asked:.3f} % whole within {WHOLE_SECONDS:.0f} s,", end=" ")
        print(f"{missed} not; {100 * counts['exact'] / asked:.2f} % exact; {counts['retried']:,} after a retry")
        planned = sum(len(gaps) for kind, gaps in self.gaps.items() if kind in PLANNED_CHANGES)
        print(f"{planned} planned changes: {len(failed)} requests failed")
        of_machines = [gap for kind, gaps in self.gaps.items() if kind in FAULTS for gap in gaps]
        all_gaps = [gap for gaps in self.gaps.values() for gap in gaps]
        median, worst = statistics.median(of_machines or [0]), max(all_gaps, default=0)
        print(f"{len(all_gaps) - planned} faults, {len(of_machines)} of machines:", end=" ")
        print(f"fresh again after {median:.1f} s, at worst {worst:.1f} s")
        if delays := [delay for _, delay in sorted(self.webhook.delays(newcomers).items())]:
            print(f"an alert at a fault's start: after {statistics.median(delays):.1f} s; in the faults' order:")
            print("  " + " ".join(f"{delay:.1f}" for delay in delays))
        goals = {
            "too many dashboards were not whole in time": missed <= asked * MISSED_SHARE,
            "answers were fresh again too late": median <= FRESH_MEDIAN and worst <= FRESH_WORST,
        }
        return wrong[:10] + failed[:10] + [goal for goal, is_met in goals.items() if asked >= FULL_RUN and not is_met]


def in_namespaces() -> int:
    """Runs the script again as the router. Nothing that it starts can reach another network."""
    prefix = f"holdfast-{os.getpid()}"
    with ExitStack() as ending:
        for number in (0, *NUMBERS, SPARE):
            ip(f"netns add {prefix}-{number}")
            ending.callback(ip, f"netns delete {prefix}-{number}")
        # Ctrl-C reaches the router, too, which needs time to end its servers.
        signal.signal(signal.SIGINT, lambda *_: None)
        return subprocess.call(
            ["ip", "netns", "exec", f"{prefix}-0", sys.executable, *sys.orig_argv[1:], "--namespaces", prefix]
        )


def main() -> None:
    parser, kinds = argparse.ArgumentParser(description=__doc__), [*FAULTS, *BUCKET_FAULTS, *PLANNED_CHANGES]
    parser.add_argument("binary", nargs="?", type=Path, default=RELEASE_BINARY)
    parser.add_argument("--upgrade-from", type=Path, help="an earlier program; its upgrade is the first planned change")
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--items", type=int, default=1_000_000, help="of the marketplace's last year")
    parser.add_argument("--partitions", type=int, default=16)
    parser.add_argument("--large", action="store_true", help="each machine also has Kafka, Redis and MariaDB")
    parser.add_argument("--faults", nargs="+", choices=kinds, default=kinds)
    parser.add_argument("--store", action="store_true", help="always break the machine that is the store")
    parser.add_argument("--pause", type=float, default=0, help="seconds before each fault; more leave more to replay")
    parser.add_argument("--keep", type=Path, help="a new folder, which keeps logs and disk images")
    parser.add_argument("--namespaces", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if os.geteuid() != 0 or not options.binary.is_file():
        parser.error(f"it needs root, and the program {options.binary}")
    if not options.namespaces:
        subprocess.run([SERVICES, "install", "s3", "mariadb", *["kafka", "redis"] * options.large], check=True)
        sys.exit(in_namespaces())
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    become_router()
    with ExitStack() as ending:
        run = Run(options, Path(options.keep or ending.enter_context(tempfile.TemporaryDirectory())).resolve(), ending)
        try:
            run.run()
        except FailureError as error:
            print(f"\n{error}")
            sys.exit("\n".join([str(error), *run.report()]))
        sys.exit("\n".join(run.report()) or 0)


if __name__ == "__main__":
    main()
