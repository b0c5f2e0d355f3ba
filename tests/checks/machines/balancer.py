"""The clients' load balancer. It learns of a planned stop beforehand, and of a fault never."""

import http.client
import json
import random
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from tests.checks.harness import Body, Client, wait

# No machine is silent during a planned change, so clients have no reason to give up early.
PLANNED_TIMEOUT = 10
NOT_IN_USE = json.dumps({"detail": "the load balancer does not use this node"}).encode()


class Backend(Client):
    """One node. While it is not in use, requests do not reach it."""

    def __init__(self, balancer: "Balancer", address: str, timeout: float) -> None:
        super().__init__(address, timeout)
        self.balancer, self.is_in_use = balancer, True
        # By the planned change during which they began, if any.
        self.in_flight: Counter[str] = Counter()
        self.lock = threading.Lock()

    def exchange(
        self,
        method: str,
        path: str,
        body: Body = None,
        headers: dict[str, str] | None = None,
        timeout: float = 0,
        kept: http.client.HTTPConnection | None = None,
    ) -> tuple[int, bytes]:
        with self.lock:
            if not self.is_in_use:
                return 0, NOT_IN_USE
            change = self.balancer.planned_change
            self.in_flight[change] += 1
        try:
            status, content = super().exchange(
                method, path, body, headers, PLANNED_TIMEOUT if change else timeout, kept
            )
        finally:
            with self.lock:
                self.in_flight[change] -= 1
        if status != 200:
            self.balancer.note_failure(change, f"{self.address} {path} {body!s:.120}: {status} {content[:500]!r}")
        return status, content

    def take_out(self) -> None:
        with self.lock:
            self.is_in_use = False
        for change in list(self.in_flight):
            self.finish(change)

    def finish(self, change: str) -> None:
        """Waits for the requests that began during that planned change."""
        wait("the last requests", lambda: "some are left" if self.in_flight[change] else None, 3 * PLANNED_TIMEOUT)


class Balancer:
    def __init__(self, addresses: list[str], timeout: float) -> None:
        self.backends = [Backend(self, address, timeout) for address in addresses]
        self.planned_change = ""
        self.failed_in_planned_changes: list[str] = []

    def in_random_order(self) -> list[Backend]:
        in_use = [it for it in self.backends if it.is_in_use]
        return random.sample(in_use, len(in_use))

    @contextmanager
    def planned(self, change: str) -> Iterator[None]:
        self.planned_change = change
        yield
        self.planned_change = ""
        # The next fault would fail them.
        for backend in self.backends:
            backend.finish(change)

    def note_failure(self, change: str, failure: str) -> None:
        """`change`: the planned change during which the request began, if any."""
        if change:
            self.failed_in_planned_changes.append(f"{time.strftime('%T')} {change}: {failure}")
