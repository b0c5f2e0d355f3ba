"""An address at which one of holdfast's connections can be held at a statement, so that a race has one outcome."""

import contextlib
import re
import threading
from collections.abc import Iterator

from tests.checks.sources.database import Address


class Barrier(Address):
    def __init__(self) -> None:
        self.wanted: tuple[bytes, bytes, bool] | None = None
        self.connection, self.reached, self.lifted = threading.local(), threading.Event(), threading.Event()
        super().__init__()

    def hold(self, *, at: bytes = b"", after: bytes = b"", is_request: bool = True) -> threading.Event:
        """Moves on to the first data that matches `at` and follows a request that matches `after`."""
        former = self.lifted
        self.reached, self.lifted, self.wanted = threading.Event(), threading.Event(), (at, after, is_request)
        former.set()
        return self.reached

    @contextlib.contextmanager
    def holding(self, *, at: bytes = b"", after: bytes = b"", is_request: bool = True) -> Iterator[threading.Event]:
        try:
            yield self.hold(at=at, after=after, is_request=is_request)
        finally:
            self.wanted = None
            self.lifted.set()

    def delay(self, data: bytes, /, *, is_request: bool) -> None:
        previous = getattr(self.connection, "request", b"")
        if is_request:
            self.connection.request = data
        wanted = self.wanted
        if not wanted or wanted[2] != is_request:
            return
        if re.search(wanted[0], data, re.I) and re.search(wanted[1], previous, re.I):
            self.wanted, lifted = None, self.lifted
            self.reached.set()
            lifted.wait()
