"""A machine: a network namespace with a host name, a clock, a disk and processes. The script's namespace routes."""

import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

from tests.checks import harness
from tests.checks.machines.disk import Disk

BUCKET_HOST, SOURCE_HOST = "10.77.0.1", "10.77.0.2"
NUMBERS = (1, 2, 3)
# The machine of a node that joins later.
SPARE = 4
HOSTS = [f"10.77.{number}.2" for number in NUMBERS]
# Packets for it vanish without an error, as behind a pulled cable.
NOBODY = "02:00:00:00:00:99"


def ip(words: str) -> None:
    subprocess.run(["ip", *words.split()], check=True)


def become_router() -> None:
    # Otherwise other machines would keep a removed disk mounted. `ip netns exec` has made these mounts our own.
    subprocess.run(["mount", "--make-rshared", "/"], check=True)
    ip("link set lo up")
    for host in (BUCKET_HOST, SOURCE_HOST):
        ip(f"address add {host}/32 dev lo")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


class Machine:
    def __init__(self, number: int, namespaces: str, folder: Path, boot: Callable[["Machine"], None]) -> None:
        self.number, self.name, self.boot = number, f"m{number}", boot
        self.namespace, self.host, self.net = f"{namespaces}-{number}", f"10.77.{number}.2", f"10.77.{number}"
        self.folder, self.disk, self.clock = folder, Disk(folder / self.name), folder / f"{self.name}.clock"
        self.processes: list[harness.Process] = []
        self.lost_routes: list[str] = []
        ip(f"link add {self.name} type veth peer name eth0 netns {self.namespace}")
        ip(f"address add {self.net}.1/24 dev {self.name}")
        ip(f"link set {self.name} up")
        ip(f"neighbour add {self.net}.9 lladdr {NOBODY} dev {self.name}")
        for words in (
            "link set lo up",
            f"address add {self.host}/24 dev eth0",
            "link set eth0 up",
            f"route add default via {self.net}.1",
            f"neighbour add {self.net}.9 lladdr {NOBODY} dev eth0",
        ):
            ip(f"-n {self.namespace} {words}")
        self.set_clock("+0")

    def spawn(self, name: str, *command: str | Path) -> None:
        inside = ["ip", "netns", "exec", self.namespace, "unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"']
        log = self.folder / f"{self.name}-{name}.log"
        self.processes.append(harness.spawn([*inside, self.name, *command], log, self.disk.path))

    def with_own_clock(self) -> list[str]:
        """Goes before a command."""
        library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
        if not library:
            raise SystemExit("wrong clocks need the package libfaketime")
        settings = [
            f"FAKETIME_TIMESTAMP_FILE={self.clock}",
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        ]
        # With that fix, timed waits end at once, and the allocator's threads spin.
        settings.append("FAKETIME_FORCE_MONOTONIC_FIX=0")
        return ["env", f"LD_PRELOAD={library}", "NO_FAKE_STAT=1", *settings]

    def set_clock(self, offset: str) -> None:
        new = self.clock.with_suffix(".new")
        new.write_text(offset)
        new.replace(self.clock)

    def start(self) -> None:
        self.disk.mount()
        if not self.processes:
            self.boot(self)

    def send_signal(self, number: int) -> None:
        for process in self.processes:
            process.send_signal(number)

    def kill(self) -> None:
        while self.processes:
            harness.kill(self.processes.pop())

    def wipe(self) -> None:
        # A process cannot end while it waits for its disk.
        self.disk.mend()
        self.kill()
        self.disk.unmount()

    def stop_node(self, timeout: float) -> None:
        node = self.processes[-1]
        node.terminate()
        try:
            node.wait(timeout)
        except subprocess.TimeoutExpired:
            raise harness.FailureError(f"the node of {self.name} does not end on SIGTERM") from None
        self.processes.pop()

    def drop_to(self, *targets: str) -> None:
        """What it sends there is lost. What they send arrives."""
        for target in targets:
            self.lose_route(f"-n {self.namespace} route add {target} via {self.net}.9")

    def unplug(self) -> None:
        self.drop_to("10.77.0.0/16", f"{self.net}.1")
        self.lose_route(f"route add {self.host} via {self.net}.9")

    def lose_route(self, words: str) -> None:
        ip(words)
        self.lost_routes.append(words)

    def mend(self) -> None:
        """Ends every fault."""
        self.set_clock("+0")
        while self.lost_routes:
            ip(self.lost_routes.pop().replace(" add ", " del "))
        self.disk.mend()
        self.send_signal(signal.SIGCONT)
        self.start()
