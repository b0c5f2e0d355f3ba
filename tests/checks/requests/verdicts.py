"""Judges an answer by what is expected, and counts the verdicts."""

import re
from collections import Counter
from dataclasses import dataclass, field
from fractions import Fraction

from tests.checks.harness import Json
from tests.checks.requests.expected import FIELDS, Expectation, Row
from tests.checks.requests.formulas import Figure

DEFAULT_LIMIT = 1000
MOST_EXAMPLES = 3
# An answer has at most twelve digits after the point.
LAST_DIGIT = Fraction(1, 10**12)


class WrongError(Exception):
    def __init__(self, cause: str, detail: object) -> None:
        super().__init__(f"{cause}: {detail}")
        self.cause = cause


def same(cause: str, found: object, wanted: object, where: object = "") -> None:
    if found != wanted:
        raise WrongError(cause, f"{found} in place of {wanted} {where}")


def is_near(found: str | None, figure: Figure) -> bool:
    if found is None or figure.value is None:
        return found is None and figure.value is None
    return abs(Fraction(found) - figure.value) <= figure.error + LAST_DIGIT / 2


def key_of(row: Json) -> tuple[object, ...]:
    return (row.get("window"), tuple(it["value"] for it in row["groups"]), row["currency"])


def check_cells(found: Json, row: Row, expectation: Expectation) -> None:
    previous = row.line.previous_window
    same("previous_window", found.get("previous_window"), previous and previous.name, row.key())
    for measure, shown, cell in zip(expectation.question.measures, found["values"], row.cells, strict=True):
        for name in FIELDS:
            if not is_near(shown[name], cell[name]):
                raise WrongError(name, f"{shown[name]} in place of {cell[name]} for {measure.name} in {row.key()}")
        if shown["value"] is not None and shown["currency"] not in expectation.currencies_of(measure, row):
            raise WrongError("currency", f"{shown['currency']} for {measure.name} in {row.key()}")


def may_swap(one: Row, other: Row, expectation: Expectation) -> bool:
    """Only where rounding may decide their order."""
    names: list[str] = expectation.question.body["measures"]
    for name in (term.removeprefix("-") for term in expectation.order()):
        if name in names:
            ours, theirs = (row.cells[names.index(name)]["value"] for row in (one, other))
            if ours.value is not None and theirs.value is not None and (ours.error or theirs.error):
                return bool(abs(ours.value - theirs.value) <= ours.error + theirs.error)
        if expectation.sort_value(one, name) != expectation.sort_value(other, name):
            break
    return False


def check_rows(answer: Json, rows: list[Row], expectation: Expectation) -> None:
    body = expectation.question.body
    start = body.get("offset", 0)
    end = start + body.get("limit", DEFAULT_LIMIT)
    shown, keys = Counter(map(key_of, answer["rows"])), Counter(row.key() for row in rows)
    same("rows that are too many", list(shown - keys)[:5], [])
    same("row_count", answer["row_count"], len(rows), f"such as {list(keys - shown)[:5]}")
    same("the page", (len(answer["rows"]), answer["more"]), (len(rows[start:end]), end < len(rows)))
    for found, row in zip(answer["rows"], rows[start:end], strict=True):
        # An hour that comes twice has one name.
        namesakes = [row] if row.key() == key_of(found) and keys[row.key()] == 1 else rows
        troubles = []
        for meant in (it for it in namesakes if it.key() == key_of(found)):
            try:
                check_cells(found, meant, expectation)
                if meant is not row and not may_swap(meant, row, expectation):
                    raise WrongError("order", f"{meant.key()} in the place of {row.key()}")
                break
            except WrongError as error:
                troubles.append(error)
        else:
            raise troubles[0]


def doubts_of(quality: Json) -> list[str]:
    same("exact", quality["exact"], not quality["doubts"])
    return sorted({it["kind"] for it in quality["doubts"]})


def lacks_rates(expectation: Expectation) -> bool:
    return any(it.lacks_rate for figures in expectation.task.figures.values() for it in figures.values())


def refusal(status: int, problem: Json) -> str:
    """Its cause, without the names and numbers in it."""
    if not 400 <= status < 500 or not problem.get("detail"):
        raise WrongError(f"status {status}", problem)
    return re.sub(r"'[^']*'|\d+", "…", problem["detail"])[:100]


def judge(status: int, answer: Json, expectation: Expectation) -> tuple[str, str]:
    """The verdict and its cause. A wrong answer is a WrongError."""
    if status != 200:
        return "refused", refusal(status, answer)
    header = expectation.period.header()
    same("the period", {key: answer[key] for key in header}, header)
    doubts = doubts_of(answer["quality"])
    own_doubts = {kind for measure in answer["measures"] for kind in doubts_of(measure["quality"])}
    same("the doubts of all measures", doubts, sorted(own_doubts))
    is_unknown = lacks_rates(expectation)
    if doubts and not (is_unknown and doubts == ["no_rate"]):
        return "doubted", ", ".join(doubts)
    check_rows(answer, expectation.rows(), expectation)
    return ("unknown", "a rate is missing") if is_unknown else ("equal", "")


@dataclass
class Tally:
    verdicts: Counter[tuple[str, str]] = field(default_factory=Counter)
    # The other comparisons that were made.
    checks: Counter[str] = field(default_factory=Counter)
    examples: dict[tuple[str, str], list[str]] = field(default_factory=dict)

    def count(self, verdict: str, cause: str, example: str) -> None:
        self.verdicts[verdict, cause] += 1
        if verdict not in ("equal", "unknown") and len(self.examples.setdefault((verdict, cause), [])) < MOST_EXAMPLES:
            self.examples[verdict, cause].append(example)

    def add(self, other: "Tally") -> None:
        self.verdicts += other.verdicts
        self.checks += other.checks
        for key, examples in other.examples.items():
            self.examples[key] = (self.examples.get(key, []) + examples)[:MOST_EXAMPLES]

    def total(self, *verdicts: str) -> int:
        return sum(count for (verdict, _), count in self.verdicts.items() if verdict in verdicts)

    def unanswered_share(self) -> float:
        """Of the requests whose truth is known."""
        return self.total("doubted", "refused") / max(1, self.total("equal", "doubted", "refused"))

    def summary(self) -> str:
        lines = []
        for verdict in "equal", "unknown", "doubted", "refused", "wrong":
            lines.append(f"{self.total(verdict):6} {verdict}")
            causes = [(count, cause) for (of, cause), count in self.verdicts.most_common() if of == verdict and cause]
            lines += [f"{count:12} {cause}" for count, cause in causes]
        lines.append(f"doubted or refused: {self.unanswered_share():.2%}")
        lines.append("also compared: " + ", ".join(f"{count} {what}" for what, count in sorted(self.checks.items())))
        return "\n".join(lines)
