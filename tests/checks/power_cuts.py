"""Cuts the power of a server under load, again and again. No acknowledged row may be lost, and every folder must open.

    python3 -m tests.checks.power_cuts [--cuts N] [--kinds KIND,...] [--seconds N] [--seed N] [--binary PATH]

The N cuts [200] are shared among these kinds. Each comes after up to N seconds [2] of load.

    plain     large rows without a key, which fill the queue's files quickly
    keys      rows with keys, and changes of earlier ones
    closed    the same on days that are closed, with little memory and short intervals
    backup    as keys, while backups are written to the same disk
    cluster   as keys, with three masters and two other nodes; an operator's last order must hold, too

The data lies on an ext4 image. A cut kills the processes, and shuts the file system down without writing its journal or
the pages that the kernel holds, as xfstests does. kill -9 alone loses none of those. A disk's own cache is not modelled
here; the simulated disk of `cargo test --lib power` does that.

Needs root, loop devices and mkfs.ext4.
"""

import argparse
import datetime
import fcntl
import json
import os
import random
import shutil
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.checks.harness import (
    CSV,
    RELEASE_BINARY,
    Body,
    FailureError,
    Process,
    RequestError,
    Server,
    free_address,
    spawn,
    wait,
)

KINDS = ["plain", "keys", "closed", "backup", "cluster"]
# So many cuts hit one folder, each the result of those before. Then the checks would grow slow.
CUTS_PER_DISK = 8
SENDERS = 4
MERCHANTS = 32
PATIENCE = 120
# From linux/ext4.h.
EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2
CONFIG = """
[cluster]
partitions = 8
[tiers.mq]
page_cache = "4MiB"
[tiers.kv]
page_cache = "1MiB"
[tiers.hot]
page_cache = "1MiB"
[[table]]
name = "orders"
key = {key}
partition_by = "merchant_id"
time = "paid_at"
columns = {{ order_id = "int", merchant_id = "int", lot = "int", amount = "int", note = "text", paid_at = "timestamp" }}
[[metric]]
name = "sales"
table = "orders"
group_by = ["lot"]
select = ["count(*) as orders", "sum(amount) as total"]
windows = ["day"]
"""
CLOSING = """
[slave]
patch_rows = 2
cold_interval = "1s"
snapshot_interval = "1s"
archive_memory = "256KiB"
"""


@dataclass
class Lot:
    """The orders of one request, each with the amount 1. A later request may change all amounts to 2."""

    rows: int
    day: datetime.date
    is_acknowledged: bool = False
    is_changed: bool = False
    is_change_acknowledged: bool = False

    def allows(self, orders: int, total: int) -> bool:
        """A request without an answer may count in part."""
        least = self.rows if self.is_acknowledged else 0
        least_total = 2 * orders if self.is_change_acknowledged else orders
        return least <= orders <= self.rows and least_total <= total <= (2 if self.is_changed else 1) * orders


def run(*command: str | Path) -> str:
    """Runs a command, which has to succeed."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=5 * PATIENCE)
    if done.returncode:
        raise FailureError(f"{' '.join(map(str, command))}: {done.stdout}{done.stderr}")
    return done.stdout


class Machine:
    """A disk, the processes on it, and what they have acknowledged."""

    def __init__(self, binary: str, kind: str, folder: Path, dice: random.Random) -> None:
        """Makes an empty disk."""
        self.binary, self.kind, self.folder, self.dice = binary, kind, folder, dice
        self.disk, self.image = folder / "disk", folder / "image"
        self.lots: list[Lot] = []
        self.lock, self.is_cut = threading.Lock(), threading.Event()
        self.backups, self.cache_mode = 0, "normal"
        key = "[]" if kind == "plain" else '["order_id"]'
        self.server = Server(binary, folder, CONFIG.format(key=key) + (CLOSING if kind == "closed" else ""), PATIENCE)
        self.addresses = [self.server.address, *(free_address() for _ in range(9))]
        self.disk.mkdir()
        run("truncate", "-s", "16G", self.image)
        run("mkfs.ext4", "-q", "-E", "lazy_itable_init=1,lazy_journal_init=1", self.image)

    def commands(self) -> dict[str, list[str]]:
        """The arguments of each process, by its name."""
        http, listen = self.addresses[:5], self.addresses[5:]
        if self.kind != "cluster":
            return {"up": ["up", "--http", http[0], "--listen", listen[0]]}
        roles = {"front": "gate,slave,query", "store": "store"} | {f"master-{n}": "master" for n in (1, 2, 3)}
        node = ["node", "--join", ",".join(listen[2:])]
        return {
            name: [*node, "--name", name, "--role", role, "--http", http[at], "--listen", listen[at]]
            for at, (name, role) in enumerate(roles.items())
        }

    def start(self) -> None:
        """Mounts the disk, and starts the processes."""
        run("mount", "-o", "loop,noinit_itable", self.image, self.disk)
        self.is_cut.clear()
        for name, arguments in self.commands().items():
            self.server.spawn(name, *arguments, "--data", self.disk / name)

    def cut(self, others: list[Process]) -> None:
        """Nothing is acknowledged, and nothing written, from now on."""
        disk = os.open(self.disk, os.O_RDONLY)
        for process in [*self.server.processes.values(), *others]:
            process.kill()
        if self.disk.is_mount():
            fcntl.ioctl(disk, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        os.close(disk)
        self.is_cut.set()
        for process in others:
            process.wait()
        self.server.end_all()
        if self.disk.is_mount():
            run("umount", self.disk)

    def call(self, method: str, path: str, body: Body = None, headers: dict[str, str] | None = None) -> Any:
        """One request."""
        return json.loads(self.server.request(method, f"/api/v1/{path}", body, headers) or "null")

    def send(self) -> None:
        """Sends lots and changes until the cut."""
        rows, note_bytes = (2_000, 150) if self.kind == "plain" else (500, 60)
        notes = [os.urandom(note_bytes).hex() for _ in range(rows)]
        while not self.is_cut.is_set():
            with self.lock:
                number = self.dice.randrange(3 * len(self.lots) + 1)
                lot = self.lots[number] if self.kind != "plain" and number < len(self.lots) else None
                if lot and lot.is_acknowledged and not lot.is_changed:
                    lot.is_changed = True
                else:
                    ago = datetime.timedelta(self.dice.randrange(20, 60) if self.kind == "closed" else 0)
                    number, lot = len(self.lots), Lot(rows, datetime.datetime.now(datetime.UTC).date() - ago)
                    self.lots.append(lot)
                amount = 2 if lot.is_changed else 1
            rest = f"{number},{amount},{lot.day}T00:00:00Z"
            lines = (f"{number * rows + row},{row % MERCHANTS},{rest},{note}\n" for row, note in enumerate(notes))
            body = "order_id,merchant_id,lot,amount,paid_at,note\n" + "".join(lines)
            try:
                answer = self.call("POST", "ingest/orders", body, CSV)
            except RequestError:
                self.is_cut.wait(0.05)
                continue
            if answer["accepted"] == rows:
                lot.is_acknowledged, lot.is_change_acknowledged = True, amount == 2

    def back_up(self) -> Process:
        """Starts a backup."""
        command = [self.binary, "backup", str(self.disk / "backups"), "--server", self.server.url]
        return spawn(command, self.folder / "backup.log", self.folder)

    def load_and_cut(self, seconds: float) -> None:
        """The time begins with the first acknowledged lot. One backup ends before a disk's first cut."""
        senders, first = [threading.Thread(target=self.send) for _ in range(SENDERS)], len(self.lots)
        backups: list[Process] = []
        for sender in senders:
            sender.start()
        try:
            self.until(lambda: "" if any(lot.is_acknowledged for lot in self.lots[first:]) else "no row is taken")
            end = time.monotonic() + seconds
            while time.monotonic() < end or (self.kind == "backup" and not self.backups and len(backups) < 2):
                if self.kind == "backup" and (not backups or backups[-1].poll() is not None):
                    if backups and backups[-1].returncode:
                        raise FailureError("a backup has failed")
                    backups.append(self.back_up())
                time.sleep(0.01)
            if self.kind == "cluster":
                self.cache_mode = "degraded" if self.cache_mode == "normal" else "normal"
                self.until(self.order)
        finally:
            self.cut(backups)
            for sender in senders:
                sender.join()
        self.backups += sum(backup.returncode == 0 for backup in backups)

    def order(self) -> str:
        """Something that only the masters' logs have."""
        self.call("PUT", "tiers/cache", {"mode": self.cache_mode})
        return ""

    def until(self, complaint: Callable[[], str]) -> None:
        """Waits until there is no complaint."""

        def trouble() -> str | None:
            if ended := list(filter(self.server.has_ended, self.server.processes)):
                raise FailureError(f"a process has ended: {', '.join(ended)}")
            return complaint() or None

        wait("the cluster", trouble, PATIENCE, every=0.1)

    def compare(self) -> str:
        """Holds the metric against the lots, and the rows against the metric."""
        answers = [
            self.server.query(sql)
            for sql in (
                "select lot, sum(orders), sum(total) from sales_day group by lot",
                "select lot, count(*), sum(amount) from orders group by lot",
            )
        ]
        metric, rows = ({int(lot): (int(count), int(total)) for lot, count, total in it["rows"]} for it in answers)
        wrong = [number for number, lot in enumerate(self.lots) if not lot.allows(*metric.get(number, (0, 0)))]
        if wrong:
            first = wrong[0]
            return f"{len(wrong)} lots are wrong, such as {first}: {self.lots[first]} has {metric.get(first)}"
        for answer in answers:
            if not answer["quality"]["exact"]:
                return f"not exact: {answer['quality']}"
        return "" if rows == metric else "the rows differ from the metric"

    def compare_order(self) -> str:
        """Holds the cache's mode against the last order."""
        mode = next(tier["mode"] for tier in self.call("GET", "cluster")["tiers"] if tier["tier"] == "cache")
        return "" if mode == self.cache_mode else f"the cache is {mode}, and was set to {self.cache_mode}"

    def check(self) -> None:
        """After a start."""
        self.until(self.compare)
        if self.kind == "cluster":
            self.until(self.compare_order)
        if self.backups:
            run(self.binary, "backup", "check", self.disk / "backups")
            # Each line begins with the backup's name, which is a time.
            lines = run(self.binary, "backup", "list", self.disk / "backups").splitlines()
            listed = sum(line.lstrip()[:4].isdigit() for line in lines)
            if listed < self.backups:
                raise FailureError(f"{self.backups} backups had ended well, and {listed} are there")
        for log in self.folder.glob("*.log"):
            for line in log.read_text(errors="replace").splitlines():
                if "panicked" in line or "damaged" in line:
                    raise FailureError(f"{log.name}: {line}")


def cut_one_disk(binary: str, kind: str, cuts: int, seconds: float, dice: random.Random) -> tuple[int, bool]:
    """Gives the number of cuts, and whether they did no harm. Otherwise logs and image stay."""
    folder = Path(tempfile.mkdtemp(prefix="power-cuts-"))
    machine, done = Machine(binary, kind, folder, dice), 0
    try:
        machine.start()
        while done < cuts:
            begun, done = time.monotonic(), done + 1
            machine.load_and_cut(dice.uniform(0.1, 1) * seconds)
            machine.start()
            machine.check()
            rows = sum(lot.rows for lot in machine.lots if lot.is_acknowledged)
            backups = f", {machine.backups} backups" if kind == "backup" else ""
            print(f"{kind:8} all {rows:,} rows are there{backups} ({time.monotonic() - begun:.1f} s)", flush=True)
    except FailureError as failure:
        print(f"{kind:8} FAILED: {failure}; see {folder}", flush=True)
        return max(done, 1), False
    finally:
        machine.cut([])
    shutil.rmtree(folder)
    return done, True


def main() -> None:
    """Takes the kinds in turns."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cuts", type=int, default=200)
    parser.add_argument("--kinds", default=",".join(KINDS))
    parser.add_argument("--seconds", type=float, default=2)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--binary", default=RELEASE_BINARY)
    arguments = parser.parse_args()
    kinds, binary = arguments.kinds.split(","), str(Path(arguments.binary).resolve())
    if unknown := set(kinds) - set(KINDS):
        parser.error(f"there is no kind {', '.join(sorted(unknown))}; there are {', '.join(KINDS)}")
    if os.geteuid() != 0 or not Path("/dev/loop-control").exists() or not shutil.which("mkfs.ext4"):
        raise SystemExit("power-cuts needs root, loop devices and mkfs.ext4 (apt-get install e2fsprogs)")
    if not Path(binary).is_file():
        raise SystemExit(f"there is no {binary}; run cargo build --release, or name one with --binary")
    if not os.environ.get("POWER_CUTS_UNSHARED"):
        # In the common namespace, a container that starts meanwhile would keep a dead file system mounted.
        os.execvpe(
            "unshare",
            ["unshare", "--mount", sys.executable, *sys.orig_argv[1:]],
            os.environ | {"POWER_CUTS_UNSHARED": "1"},
        )
    dice, per_disk = random.Random(arguments.seed), min(CUTS_PER_DISK, max(1, arguments.cuts // len(kinds)))
    done = failed = disks = 0
    while done < arguments.cuts:
        cuts = min(per_disk, arguments.cuts - done)
        cuts, is_sound = cut_one_disk(binary, kinds[disks % len(kinds)], cuts, arguments.seconds, dice)
        done, failed, disks = done + cuts, failed + (not is_sound), disks + 1
    print(f"{done} cuts, {failed} did harm")
    raise SystemExit(bool(failed))


if __name__ == "__main__":
    main()
