"""Breaks one of three machines after the other, under pushed and captured load, and compares answers with a model.

Each machine is a network namespace with one node. Nobody operates the cluster: machines only come back. It fails if an
exact answer is wrong, a row is lost, or the cluster does not recover. Needs root, iproute2 and libfaketime.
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
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from tests.checks.harness import RELEASE_BINARY, SERVICES, FailureError, Json, wait
from tests.checks.machines import bucket, large, load
from tests.checks.machines.machine import BUCKET_HOST, HOSTS, NUMBERS, SOURCE_HOST, Machine, become_router, ip

FAULT_SECONDS = 10
PATIENCE = 90
# Delays of each request, in seconds. No goal for recovery applies to these.
BUCKET_FAULTS = {"bucket-slow": 0.5, "bucket-away": 1e9}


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
}


class Run:
    def __init__(self, options: argparse.Namespace, folder: Path, ending: ExitStack) -> None:
        self.options, self.config, self.is_running = options, folder / "cluster.toml", False
        ports = ending.enter_context(bucket.services(folder / "services"))
        self.proxy, source = bucket.Proxy(ports, (BUCKET_HOST, SOURCE_HOST)), load.Source(ports[1])
        tiers = large.TIERS if options.large else '[tiers.mq]\nkind = "s3"\n'
        self.config.write_text(f"""[cluster]
partitions = {options.partitions}
masters = {[f"{host}:7071" for host in HOSTS]}
secret = "the secret of these three machines"
{tiers}{self.proxy.cold("shop")}{load.definitions(self.proxy.source)}""")
        subprocess.run(
            [options.binary, "config", "check", "--config", self.config], check=True, stdout=subprocess.DEVNULL
        )
        self.machines = [Machine(number, options.namespaces, folder, self.boot) for number in NUMBERS]
        for machine in self.machines:
            ending.callback(machine.kill)
            machine.start()
        wait("the services", self.service_trouble, PATIENCE, 1)
        self.is_running = True
        for machine in self.machines:
            self.start_node(machine)
        self.load = load.Load([f"{host}:7070" for host in HOSTS], source)
        ending.callback(self.load.stop)
        self.load.start_asking()
        if options.keep:
            threading.Thread(target=self.record_outages, args=(folder / "outages.jsonl",), daemon=True).start()

    def record_outages(self, path: Path) -> None:
        """Logs do not say who had which task, or why an answer was not fresh."""
        with path.open("w", buffering=1) as log:
            for node in itertools.cycle(self.load.nodes):
                time.sleep(0.5)
                if trouble := self.load.trouble(time.time() - 4):
                    seen = {"at": time.strftime("%T"), "trouble": trouble, "qualities": dict(self.load.qualities)}
                    print(json.dumps(seen | {"view": load.get(node, "/api/v1/cluster")}), file=log)

    def boot(self, machine: Machine) -> None:
        if self.options.large:
            large.start(machine)
        if self.is_running:
            self.start_node(machine)

    def start_node(self, machine: Machine) -> None:
        roles = "master,capture,gate,slave,query" if self.options.large else "all"
        flags = ["--name", machine.name, "--listen", f"{machine.host}:7071", "--http", f"{machine.host}:7070"]
        node = [self.options.binary.resolve(), "node", "--role", roles, "--config", self.config, *flags]
        machine.spawn("node", *machine.with_own_clock(), *node)

    def service_trouble(self) -> str | None:
        return large.trouble(self.machines) if self.options.large else None

    def view(self) -> Json:
        return load.get(self.load.nodes[0], "/api/v1/cluster")

    def trouble(self) -> str | None:
        view = self.view()
        if not view.get("redundancy", {}).get("survives"):
            return f"{view.get('redundancy', view)} {view.get('complaints')}"
        if waiting := [it for it in view["tasks"] if it["state"] != "running"]:
            return str(waiting[0])
        return self.load.trouble(time.time() - 1) or self.service_trouble()

    def settle(self) -> None:
        # Tasks move back, which may interrupt the service, too.
        for _ in range(2):
            time.sleep(2)
            wait("a cluster that survives the next loss", self.trouble, PATIENCE, 0.5)

    def one_fault(self, kind: str) -> tuple[float, float]:
        """The longest times without rows and without answers, until all is well again."""
        time.sleep(self.options.pause)
        view = self.view()
        stores = [it["owner"] for it in view["tasks"] if it["kind"] == "store" and self.options.store]
        machine = random.choice([it for it in self.machines if it.name in stores] or self.machines)
        jobs = [
            it["kind"] for it in view["tasks"] if it["owner"] == machine.name and it["kind"] in ("store", "capture")
        ]
        jobs += ["master"] * (view["active_master"] == machine.name)
        whom = "" if kind in BUCKET_FAULTS else f"{machine.name} {' '.join(jobs)}"
        print(f"{time.strftime('%T')} {kind:15} {whom:24}", end="", flush=True)
        began = time.time()
        if kind in BUCKET_FAULTS:
            self.proxy.delay.value = BUCKET_FAULTS[kind]
            time.sleep(FAULT_SECONDS)
        else:
            FAULTS[kind](machine)
            time.sleep(FAULT_SECONDS)
            wait("service without that machine", lambda: self.load.trouble(time.time() - 1), PATIENCE, 0.2)
        self.proxy.delay.value = bucket.USUAL_DELAY
        machine.set_clock("+0")
        machine.plug_in()
        machine.send_signal(signal.SIGCONT)
        machine.start()
        self.settle()
        rows, answers = self.load.gaps(began)
        print(f"no rows {rows:4.1f} s, no fresh answers {answers:4.1f} s", flush=True)
        return rows, answers

    def check_totals(self) -> None:
        """An answer from after the last acknowledgement can have only one value."""
        self.load.stop()
        wait("the last rows", lambda: "no answer" if any(it.is_alive() for it in self.load.writers) else None, PATIENCE)
        ended = time.time()
        for node in self.load.nodes:
            node.patience = PATIENCE
        asked = [
            (node, table, rows) for node in self.load.nodes for table in self.load.histories for rows in (False, True)
        ]

        def trouble() -> str | None:
            is_late = any(self.load.compare(node, table, of_rows=rows) <= ended for node, table, rows in asked)
            return str(self.load.qualities) if is_late else None

        wait("the final answers", trouble, PATIENCE)

    def run(self) -> None:
        self.settle()
        end, kinds = time.time() + 60 * self.options.minutes, self.options.faults
        gaps: list[tuple[str, tuple[float, float]]] = []
        while time.time() < end and not self.load.wrong:
            if len(gaps) % len(kinds) == 0:
                random.shuffle(kinds)
            kind = kinds[len(gaps) % len(kinds)]
            gaps.append((kind, self.one_fault(kind)))
        self.check_totals()
        changes = sum(len(it.acknowledged) for it in self.load.histories.values()) * len(load.MERCHANTS)
        print(f"{changes:,} changes; {self.load.compared:,} exact answers, {len(self.load.wrong)} wrong")
        if times := [max(gap) for kind, gap in gaps if kind in FAULTS]:
            median, worst = statistics.median(times), max(times)
            print(f"{len(times)} faults of machines: back after {median:.1f} s, at worst {worst:.1f} s")


def in_namespaces() -> int:
    """Runs the script again as the router. Nothing that it starts can reach another network."""
    prefix = f"holdfast-{os.getpid()}"
    with ExitStack() as ending:
        for number in (0, *NUMBERS):
            ip(f"netns add {prefix}-{number}")
            ending.callback(ip, f"netns delete {prefix}-{number}")
        # Ctrl-C reaches the router, too, which needs time to end its servers.
        signal.signal(signal.SIGINT, lambda *_: None)
        return subprocess.call(
            ["ip", "netns", "exec", f"{prefix}-0", sys.executable, *sys.orig_argv[1:], "--namespaces", prefix]
        )


def main() -> None:
    parser, kinds = argparse.ArgumentParser(description=__doc__), [*FAULTS, *BUCKET_FAULTS]
    parser.add_argument("binary", nargs="?", type=Path, default=RELEASE_BINARY)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--partitions", type=int, default=16)
    parser.add_argument("--large", action="store_true", help="each machine also has Kafka, Redis and MariaDB")
    parser.add_argument("--faults", nargs="+", choices=kinds, default=kinds)
    parser.add_argument("--store", action="store_true", help="always break the machine that is the store")
    parser.add_argument("--pause", type=float, default=0, help="seconds before each fault; more leave more to replay")
    parser.add_argument("--keep", type=Path, help="a new folder, which keeps logs and data")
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
            run.load.wrong.insert(0, f"\n{error}")
        sys.exit("\n".join(run.load.wrong[:10]) or 0)


if __name__ == "__main__":
    main()
