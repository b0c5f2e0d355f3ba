"""One life of a source under a shop's load and random events, and its checks, for every kind of database."""

import contextlib
import random
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Generic, TypeVar

from tests.checks.harness import RequestError, Server
from tests.checks.sources.dialect import AnyDatabase
from tests.checks.sources.shop import QUERIES, Shop, WrongAnswerError, rows_of

TUNING = """
[cluster]
partitions = 2
[capture]
retry_first = "50ms"
retry_most = "300ms"
heartbeat = "100ms"
"""
Event = Callable[[], None]
Kind = TypeVar("Kind", bound=AnyDatabase)


class History(ABC, Generic[Kind]):
    def __init__(self, primary: Kind, shop: Shop, holdfast: Server, seed: int, counts: Counter[str]) -> None:
        self.primary, self.shop, self.holdfast, self.counts = primary, shop, holdfast, counts
        self.dice, self.events = random.Random(seed), list[str]()

    @abstractmethod
    def choices(self) -> list[Event]:
        """What can happen next."""

    @abstractmethod
    def connect(self) -> None: ...

    @abstractmethod
    def disconnect(self) -> None: ...

    @abstractmethod
    def set_password(self) -> None: ...

    def after_outage(self) -> None:
        """Before the shop writes again."""

    def while_settling(self) -> None:
        """Before each look at the answers."""

    def doctor(self) -> tuple[bool, str]:
        """Whether it is content, and its words."""
        done = self.holdfast.run("doctor", "--config", self.holdfast.config)
        return done.returncode == 0, " ".join((done.stdout + done.stderr).split())

    def live(self, events: int, first: str | None) -> None:
        self.settle()
        for number in range(events):
            self.load(0.2)
            self.happen(getattr(self, first) if first and not number else self.dice.choice(self.choices()))
            self.load(0.3)
            self.settle()

    def happen(self, event: Event) -> None:
        self.events.append(event.__name__)
        self.counts[event.__name__] += 1
        event()

    def verify(self) -> None:
        self.holdfast.wait(
            "a verification",
            lambda: done.stdout + done.stderr if (done := self.holdfast.run("verify")).returncode else None,
        )
        if "differed from the database" in self.holdfast.log():
            raise WrongAnswerError("verification has changed rows, though all changes were logged")

    def ask(self) -> list[str]:
        """Judges exact answers. Gives the tiers that served them if all are of the last state, and else why not."""
        served: list[str] = []
        for query in QUERIES:
            asked, answer = time.time(), self.holdfast.query(query)
            quality, (began, state) = answer["quality"], self.shop.states[-1]
            if quality["exact"]:
                self.shop.judge(query, answer)
                self.counts["exact answers"] += 1
            is_fresh = quality["exact"] and quality["as_of"] and asked - quality["age_ms"] / 1000 > began
            served += quality["served_by"] if is_fresh and rows_of(answer) == state[query] else [f"? {quality}"]
        return served

    def load(self, seconds: float) -> None:
        for _ in range(round(seconds * 20)):
            self.shop.change(self.primary)
            with contextlib.suppress(RequestError):
                self.ask()
            time.sleep(0.04)

    def settle(self, *, by_hot: bool = False) -> None:
        def trouble() -> str | None:
            self.while_settling()
            served = self.ask()
            return str(served) if any(it[0] == "?" for it in served) or (by_hot and "hot" not in served) else None

        self.holdfast.wait("a fresh and exact answer", trouble, 0.1)

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        """Sometimes holdfast is killed, too. The shop is back before it."""
        self.disconnect()
        if is_killed := self.dice.random() < 0.2:
            self.events.append("(holdfast is killed)")
            self.holdfast.end()
        yield
        self.after_outage()
        self.shop.note_state(self.primary)
        for _ in range(self.dice.choice([0, 3, 30])):
            self.shop.change(self.primary)
        self.connect()
        if is_killed:
            self.holdfast.start()

    def change_password(self) -> None:
        with self.outage():
            self.set_password()
