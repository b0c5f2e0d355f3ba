"""Compares generated requests for generated measures with DuckDB, with tiles, SQL and alerts, and with limited tokens.

    python3 -m tests.checks.requests.check target/release/holdfast --requests 20000

Each shop has its own seed, cluster and definitions. Some of its rows are near the present, so they depend on the date.
"""

import argparse
import json
import random
import sys
import tempfile
import zoneinfo
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from tests.checks.harness import Json
from tests.checks.requests.cluster import Cluster, configuration
from tests.checks.requests.definitions import Definitions
from tests.checks.requests.expected import Expectation, periods_of
from tests.checks.requests.questions import Question, Questions
from tests.checks.requests.reference import Reference
from tests.checks.requests.refusals import MONTHLY, check_refusals
from tests.checks.requests.shop import Shop
from tests.checks.requests.tokens import SECRETS, check_tokens
from tests.checks.requests.twins import Twin, Twins
from tests.checks.requests.verdicts import Tally, WrongError, judge
from tests.checks.sql.reference import environment

ALERTS = 3


@dataclass
class Asked:
    question: Question
    status: int
    answer: Json
    expectation: Expectation
    # Of the same figure in another way.
    trouble: WrongError | None = None


class ShopCheck:
    def __init__(self, seed: int, factors: list[str]) -> None:
        self.seed, self.tally, self.factors = seed, Tally(), factors
        self.shop = Shop(seed, datetime.now(UTC))
        self.definitions = Definitions(self.shop, seed)
        self.dice = random.Random(f"requests {seed}")
        self.questions = Questions(self.shop, self.definitions.measures, self.dice)
        self.twins = Twins(self.questions, self.dice)

    def ask(self, cluster: Cluster, question: Question, twin: Twin | None) -> Asked:
        """Again if a minute has ended meanwhile, since hours and days end with one."""
        for _ in range(5):
            now, trouble, is_compared = datetime.now(UTC), None, False
            status, answer = cluster.call("measures", question.body)
            try:
                is_compared = twin is not None and status == 200 and twin.compare(answer)
            except WrongError as error:
                trouble = error
            if datetime.now(UTC).minute == now.minute:
                break
        self.tally.checks.update([twin.way] if twin and is_compared else [])
        periods = periods_of(question, self.shop, now)
        period = next((it for it in periods if it.header()["until"] == answer.get("until")), periods[0])
        return Asked(question, status, answer, Expectation(question, period, self.shop), trouble)

    def example(self, question: Question, detail: object) -> str:
        """With the definitions that it names, and those that they name."""
        every = {it.name: it.definition for it in self.definitions.measures if it.definition}
        every |= {it["name"]: it for it in self.definitions.metrics}
        every |= {it.source.name: it.definition for it in self.definitions.views if it.definition}
        lines = [f"seed {self.seed}, {self.shop.zone}, {self.shop.money}", str(detail), json.dumps(question.body)]
        while named := [name for name in every if name in " ".join(lines[2:])]:
            lines += [f"{name} = {every.pop(name)}" for name in named]
        return "\n    ".join(lines)

    def count(self, asked: Asked) -> None:
        detail = asked.answer.get("detail", "")
        try:
            verdict, cause = judge(asked.status, asked.answer, asked.expectation)
            if asked.trouble:
                raise asked.trouble
        except WrongError as error:
            verdict, cause, detail = "wrong", error.cause, error
        self.tally.count(verdict, cause, "" if verdict == "equal" else self.example(asked.question, detail))

    def check_requests(self, cluster: Cluster, count: int) -> None:
        asked = []
        for number in range(count):
            make = {0: self.twins.alone, 3: self.twins.tile, 6: self.twins.sql}.get(number % 10)
            twin = make(cluster) if make else None
            asked.append(self.ask(cluster, twin.question if twin else self.questions.any(), twin))
        Reference(self.shop, cluster.folder).compute([it.expectation.task for it in asked])
        for it in asked:
            self.count(it)

    def run(self, binary: Path, count: int) -> None:
        config = configuration(self.shop, self.definitions, self.factors) + self.twins.dashboards() + SECRETS + MONTHLY
        with tempfile.TemporaryDirectory() as folder, Cluster(binary, Path(folder), config) as cluster:
            cluster.start()
            cluster.load(self.shop.tables)
            metrics = [f"{it['name']}_{window}" for it in self.definitions.metrics for window in it["windows"]]
            cluster.wait_until_exact([*self.shop.tables, *metrics])
            self.check_requests(cluster, count)
            with self.counting_faults():
                self.tally.checks["invalid requests"] += check_refusals(cluster, self.questions)
            with self.counting_faults():
                self.tally.checks["by an alert"] += self.twins.check_alerts(cluster, ALERTS)
            with self.counting_faults():
                check_tokens(cluster, self.definitions, self.twins, max(count // 25, 8), self.tally)

    @contextmanager
    def counting_faults(self) -> Iterator[None]:
        try:
            yield
        except WrongError as error:
            self.tally.count("wrong", error.cause, f"seed {self.seed}: {error}")


def check_shop(binary: Path, count: int, factors: list[str], seed: int) -> Tally:
    # The system's rules of time zones may be older than those of this environment, and holdfast's.
    environment()
    zoneinfo.reset_tzpath([])
    check = ShopCheck(seed, factors)
    check.run(binary, count)
    return check.tally


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--requests", type=int, default=2500, help="in all")
    parser.add_argument("--per-shop", type=int, default=500, help="requests for each shop")
    parser.add_argument("--seed", type=int, default=0, help="of the first shop; five in a row have all kinds of money")
    parser.add_argument("--jobs", type=int, default=1, help="shops at once")
    parser.add_argument("--unanswered", type=float, default=2, help="at most so many per cent are doubted or refused")
    parser.add_argument("--factors", action="store_true", help="the shops say which fractions are no exchange rates")
    parser.add_argument("--examples", action="store_true", help="also of what is doubted or refused")
    arguments = parser.parse_args()
    environment()
    count = min(arguments.per_shop, arguments.requests)
    seeds = range(arguments.seed, arguments.seed - arguments.requests // -count)
    factors = ["kg", "effort"] if arguments.factors else []
    tally = Tally()
    with ProcessPoolExecutor(arguments.jobs) as pool:
        for own in pool.map(partial(check_shop, arguments.binary, count, factors), seeds):
            tally.add(own)
    for (verdict, cause), examples in sorted(tally.examples.items()):
        for example in examples if verdict == "wrong" or arguments.examples else []:
            print(f"{verdict} ({cause}): {example}")
    print(tally.summary())
    if tally.total("wrong") or 100 * tally.unanswered_share() > arguments.unanswered:
        sys.exit(
            f"to repeat a shop: python3 -m {__spec__.name} {arguments.binary} --requests {count} --examples --seed N"
        )


if __name__ == "__main__":
    main()
