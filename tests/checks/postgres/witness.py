"""Remembers every state of the database and every exact answer of holdfast, and finds answers that were wrong."""

import time
from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime

from tests.checks.harness import FailureError, Json
from tests.checks.sources.shop import Rows, rows_of

# By the first two columns: a merchant, and a row's key or a metric's group.
Groups = defaultdict[tuple[str, ...], Rows]


def grouped(rows: Rows) -> Groups:
    groups: Groups = defaultdict(list)
    for row in sorted(rows):
        groups[tuple(row[:2])].append(row)
    return groups


def as_of(answer: Json) -> float:
    return datetime.fromisoformat(answer["quality"]["as_of"] or "1970-01-01T00:00Z").timestamp()


@dataclass
class State:
    """It was committed between the two times."""

    earliest: float
    latest: float
    by_query: dict[str, Groups]


class Witness:
    def __init__(self) -> None:
        self.states: list[State] = []
        self.answers: list[tuple[str, Json, float]] = []
        self.forgiven_until = -1.0
        # A transaction that is larger than a batch is counted in parts, so a sum may lie between two states.
        self.splits_transactions = False

    def note_answer(self, query: str, answer: Json) -> None:
        if answer["quality"]["exact"]:
            self.answers.append((query, answer, time.time()))

    def judge(self) -> None:
        """Each group of an exact answer is as the database had it at the answer's `as_of`, or since."""
        while self.answers:
            query, answer, received = self.answers.pop(0)
            if as_of(answer) < self.forgiven_until:
                continue
            first = max((at for at, state in enumerate(self.states) if state.latest < as_of(answer)), default=0)
            allowed = [state.by_query[query] for state in self.states[first:] if state.earliest < received]
            got = grouped(rows_of(answer))
            for key in {*got, *allowed[0]}:
                right = [groups[key] for groups in allowed]
                may_be_between = self.splits_transactions and "sum(" in query and any(it != right[0] for it in right)
                if got[key] not in right and not may_be_between:
                    raise FailureError(
                        f"a wrong exact answer to '{query}': {got[key]} for {right}; {answer['quality']}"
                    )
