"""Spoils valid requests in ways that the manual forbids. Each must be refused, and never answered as another."""

from tests.checks.harness import Json
from tests.checks.requests.cluster import Cluster, section
from tests.checks.requests.questions import Questions
from tests.checks.requests.verdicts import same

MONTHLY = section(
    "[[metric]]", {"name": "monthly", "table": "orders", "select": ["count(*) as n"], "windows": ["month"]}
)
SPAN_KEYS = dict.fromkeys(["span", "from", "to", "compare", "previous_from", "previous_to", "grain", "order"])


def spoilers(questions: Questions) -> list[Json]:
    own_spans: list[Json] = [
        {"span": "7d", "from": "2024-02-01", "to": "2024-02-07"},
        {"from": "2023-02-29", "to": "2023-03-01"},
        {"from": "2024-03-02", "to": "2024-03-01"},
        {"span": "3d", "grain": "minute"},
        {"previous_from": "2024-02-01"},
        {"measures": ["monthly.n"], "from": "2024-02-01", "to": "2024-02-28", "by": None, "filters": None}
        | {"timezone": None, "currency": None},
    ]
    others: list[Json] = [
        {"measures": []},
        {"by": ["absent"]},
        {"order": ["absent"]},
        {"filters": [{"column": "seller", "in": ["1 or true"]}]},
        {"filters": [{"column": "seller"}]},
        {"timezone": "Europe/Nowhere"},
        {"week_start": 8},
        {"limit": 10**6},
        {"group_by": ["seller"]},
    ]
    return [SPAN_KEYS | it for it in own_spans] + others + [{"currency": "EUR"}] * (not questions.shop.money.has_rates)


def check_refusals(cluster: Cluster, questions: Questions) -> int:
    """Gives how many it has tried."""
    bodies = [questions.any().changed(**keys).body for keys in spoilers(questions)]
    for body in bodies:
        status, problem = cluster.call("measures", body)
        same("an invalid request", (status, bool(problem.get("detail"))), (400, True), f"for {body}")
    return len(bodies)
