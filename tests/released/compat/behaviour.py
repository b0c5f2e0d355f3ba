"""What the README of e767691 said that rows do, in a new folder with the shipped configuration."""

import itertools
import json
import signal

from .process import Node, now

PAID = {"order_id": 1, "status": "paid", "channel": "web", "amount": "10.00", "paid_at": "2026-11-22T10:00:00Z"}
CORRECTED = PAID | {"amount": "12.00"}
# The rows that one order goes through, and its turnover in the end.
HISTORIES = [
    ([PAID, CORRECTED, CORRECTED | {"status": "refunded"}], None),
    ([PAID, CORRECTED, CORRECTED | {"amount": "15.00"}], "15.00"),
    ([PAID, PAID | {"status": "disputed"}, PAID], "10.00"),
    ([PAID, CORRECTED, None], None),
]


def as_json(before, after):
    if before and after:
        return json.dumps({"_op": "update", "_before": before, **after}) + "\n"
    return json.dumps(after or {"_op": "delete", **before}) + "\n"


def as_csv(before, after):
    """An update is a removal and a row."""
    rows = [(operation, row) for operation, row in [("delete", before), ("insert", after)] if row]
    return "".join(",".join([operation, *map(str, row.values())]) + "\n" for operation, row in rows)


FORMS = [
    ("application/x-ndjson", "", as_json),
    ("text/csv", ",".join(["_op", *PAID, "merchant_id"]) + "\n", as_csv),
]


def check_any_order(binary, _, scratch, say, tell):
    """Changes with their whole old rows count in whatever order they arrive. Each order of arrival has its merchant."""
    cases = list(itertools.product(HISTORIES, itertools.permutations(range(3)), FORMS))
    node = Node(binary, scratch)
    try:
        for merchant, ((rows, _), order, (form, header, write)) in enumerate(cases):
            states = [row and row | {"merchant_id": merchant} for row in [None, *rows]]
            for at in order:
                node.send("orders", header + write(states[at], states[at + 1]), form=form)
        found = dict(node.settled("select merchant_id, gmv from gmv_day", now())["rows"])
    finally:
        node.stop(signal.SIGKILL)
    for merchant, ((rows, gmv), order, (form, *_)) in enumerate(cases):
        if found.get(merchant) != gmv:
            steps = [row and f"{row['status']} {row['amount']}" for row in rows]
            say(f"{steps} as {form} in the order {order}: {found.get(merchant)}, not {gmv}")
    tell("changes in any order")
