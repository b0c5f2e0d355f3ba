"""Folders with large groups, nested items and a large load; changes that need them, and what the release answered."""

import json
import random
import shutil
import time
from pathlib import Path
from typing import NamedTuple

from compat.process import Node, now
from compat.steps import Json, leaves, send
from making.embedded import hold
from making.made import HERE, pack, write_lists

# The state of the first is in a file of closed days. The second stays open, so its state is in a snapshot.
DAYS = ["2026-03-02T10:00:00Z", "2100-03-02T10:00:00Z"]
SPANS = "from=2026-03-02&to=2026-03-02&previous_from=2026-03-01&previous_to=2026-03-01"
# Fields of documents that depend on the time of asking, or may grow.
PASSING = {"quality", "today", "grains"}


class Sample(NamedTuple):
    name: str
    stored: dict[str, list[Json]]
    steps: dict[str, dict[str, list[Json]]]
    # Each with a query that computes the same from rows, so that no wrong answer becomes a promise.
    queries: dict[str, str]
    documents: tuple[str, ...] = ()


def deleted(rows: list[Json]) -> list[Json]:
    return [{"_op": "delete", "id": row["id"], "shop": row["shop"]} for row in rows]


def groups() -> Sample:
    """All extremes are at the ends of the list. Sets are dense, sparse, wide and repeated, each a form of its own."""
    rng = random.Random(5)
    sales = [
        {
            "id": it,
            "shop": 1,
            "paid": DAYS[it % 2],
            "price": f"{it - 100}.25",
            "code": f"c-{it:05}",
            "buyer": it * 300_007 - 10**9,
            # A sum that was stored rounded has lost the small ones once the large ones are gone.
            "weight": it / 10 if it < 9_000 else it * 1e25,
        }
        for it in range(10_000)
    ]
    steps = {
        "candidates are enough": {"sales": deleted(sales[:6] + sales[-6:])},
        "known values again": {"sales": [row | {"id": -row["id"]} for row in rng.sample(sales[4_500:5_500], 200)]},
        # More than the 4,096 candidates that a group can have.
        "candidates are used up": {"sales": deleted(sales[6:4_500] + sales[5_500:-6])},
    }
    by_day = "from sales group by date(paid) order by date(paid)"
    queries = {
        "select least, most, first_code, heaviest, weight from extremes_day order by window_start": (
            f"select min(price), max(price), min(code), max(weight), sum(weight) {by_day}"
        ),
        "select dense, sparse, wide, repeated, matching from sets_day order by window_start": (
            "select count(distinct id), count(distinct buyer), count(distinct buyer * 1000003),"
            f" count(distinct id % 701), count(*) filter (where regexp_like(code, '[37]0?$')) {by_day}"
        ),
    }
    return Sample("groups", {"sales": sales}, steps, queries)


def orders() -> Sample:
    """Earlier items can be taken back only from the stored arrays."""
    rng = random.Random(6)

    def order(number: int) -> Json:
        items = [
            {"id": it, "product": rng.randrange(6), "price": f"{rng.randrange(900)}.50"}
            for it in range(rng.randrange(4))
        ]
        return {"id": number, "shop": number % 3, "paid": f"2026-03-0{rng.randint(1, 2)}T10:00:00Z", "lines": items}

    first = [order(it) for it in range(150)]
    products = [{"id": it, "category": ["tea", "书"][it % 2]} for it in range(6)]
    steps = {
        "replaced and deleted": {"orders": [order(it) for it in range(50)] + deleted(first[100:])},
        "another category": {"products": [{"id": 1, "category": "toys"}]},
    }
    queries = {
        "select shop, date(window_start) as day, product, revenue from sold_day order by 1, 2, 3": (
            "select shop, date(paid), product, sum(price) from items group by 1, 2, 3 order by 1, 2, 3"
        ),
        "select category, sum(revenue) as revenue from categories group by 1 order by 1": (
            "select category, sum(price) from items i join products p on p.id = i.product group by 1 order by 1"
        ),
        "select shop, measure(revenue) as revenue, measure(dear) as dear from measures_day group by 1 order by 1": (
            "select shop, sum(price), count(*) filter (where price > 500) from items group by 1 order by 1"
        ),
    }
    documents = (f"/api/v1/dashboards/seller?{SPANS}&lang=zh",)
    return Sample("orders", {"products": products, "orders": first}, steps, queries, documents)


def history() -> Sample:
    """Each row makes a block in three windows: more than the 50,000 of a large load."""
    sales = [
        {"id": it, "shop": it % 900, "paid": f"2026-03-{1 + it // 900:02}T10:00:00Z", "price": it % 7}
        for it in range(18_000)
    ]
    steps = {"late changes": {"sales": [*deleted(sales[:9]), sales[-893] | {"price": 100}]}}
    # One shop's days would be read from hot, if its records did not say that it lacks them.
    queries = {
        f"select date(window_start) as day, sum(total) as total from {table} {where} group by 1 order by 1": (
            f"select date(paid), sum(price) from sales {where} group by 1 order by 1"
        )
        for table, where in [("sold_hour", "where shop = 7"), ("sold_day", "where shop = 8"), ("sold_day", "")]
    }
    return Sample("history", {"sales": sales}, steps, queries)


def take_step(node: Node, sample: Sample, name: str, rows: dict[str, list[Json]]) -> Json:
    send(node, rows)
    queries, since = [], now()
    for sql, from_rows in sample.queries.items():
        answer, truth = node.settled(sql, since), node.settled(from_rows, since)
        assert answer["rows"] and answer["rows"] == truth["rows"], (name, sql, answer["rows"], truth["rows"])
        queries.append({"sql": sql, "columns": answer["columns"], "rows": answer["rows"]})
    return {"name": name, "rows": rows, "queries": queries, "texts": [], "documents": {}}


def read_document(node: Node, path: str) -> Json:
    status, body = node.get(path)
    assert status == 200 and b'"detail"' not in body, body
    return {name: value for name, value in leaves(json.loads(body)).items() if PASSING.isdisjoint(name.split("/"))}


def make_sample(binary: Path, release: Path, scratch: Path, sample: Sample) -> None:
    folder = scratch / f"steps-{sample.name}"
    folder.mkdir()
    (folder / "config.toml").write_text((HERE / "steps.toml").read_text() + (HERE / f"{folder.name}.toml").read_text())
    node = Node(binary, folder)
    take_step(node, sample, "stored", sample.stored)
    if sample.name == "history":
        # A start fills the cache with these days again, and then nothing would read hot.
        hold(node, "cache", "degraded")
    # Several times the intervals of steps.toml.
    time.sleep(20)
    node.stop()
    node = Node(binary, shutil.copytree(folder, scratch / f"{folder.name}-continued"))
    opened = take_step(node, sample, "opened", {})
    if sample.name == "history":
        quality = node.settled(next(iter(sample.queries)), now())["quality"]
        assert "cold" in quality["served_by"], f"hot should omit the load: {quality}"
    opened["documents"] = {path: read_document(node, path) for path in sample.documents}
    steps = [take_step(node, sample, name, rows) for name, rows in sample.steps.items()]
    node.stop()
    write_lists(folder / "answers.json", {"steps": [opened, *steps]})
    pack(folder, release)


def make_steps(binary: Path, release: Path, scratch: Path) -> None:
    for sample in [groups(), orders(), history()]:
        make_sample(binary, release, scratch, sample)
