"""The order lines that arrive while sellers look: 50 a second, a tenth of them returns of the last two months."""

import collections
import random
import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Self

from bench.sellers.shapes import Shape

Lines = list[list[str]]
PAUSE_S = 0.2
NEW_LINES = 9


class Sales:
    """They arrive within `with`."""

    def __init__(self, file: Path, shape: Shape, rows: int, send: Callable[[Lines], None]) -> None:
        with file.open() as lines:
            next(lines)
            self.recent = list(collections.deque(lines, maxlen=min(500_000, rows * 60 // shape.days)))
        self.columns, self.last_id, self.send = list(shape.columns), rows, send
        self.dice, self.sent = random.Random(2), Lines()
        self.is_over, self.pool = threading.Event(), ThreadPoolExecutor(16)

    def __enter__(self) -> Self:
        self.selling = self.pool.submit(self.sell)
        return self

    def __exit__(self, *_: object) -> None:
        self.is_over.set()
        self.selling.result()

    def changed(self, **cells: str) -> list[str]:
        """One of the recent lines."""
        line = dict(zip(self.columns, self.dice.choice(self.recent).rstrip().split(","), strict=True))
        return list((line | cells).values())

    def new_line(self, **cells: str) -> list[str]:
        self.last_id += 1
        now = time.strftime("%F %T", time.gmtime())
        return self.changed(line_id=str(self.last_id), order_id=str(uuid.uuid4()), ordered_at=now, **cells)

    def sell(self) -> None:
        requests = []
        while not self.is_over.wait(PAUSE_S):
            lines = [self.changed(status="returned"), *(self.new_line() for _ in range(NEW_LINES))]
            self.sent += lines
            # A slow acknowledgement does not lower the rate.
            requests.append(self.pool.submit(self.send, lines))
        for request in requests:
            request.result()
