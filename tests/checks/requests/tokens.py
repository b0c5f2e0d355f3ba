"""Checks that a token with a list learns nothing from outside it, nor from outside its keys."""

import json
import random
import re
from dataclasses import dataclass
from datetime import UTC, datetime
from urllib.parse import urlencode

from tests.checks.harness import FailureError, Json
from tests.checks.requests.cluster import Cluster, section
from tests.checks.requests.definitions import Definitions, Measure
from tests.checks.requests.questions import Questions
from tests.checks.requests.shop import SECRET, Shop
from tests.checks.requests.twins import Twins
from tests.checks.requests.verdicts import Tally, WrongError, same

KEYS = [2, 3]
SECRET_COLUMNS = [f"{SECRET}_note", f"{SECRET}_cost"]
SECRET_MEASURE, SECRET_METRIC, SECRET_DASHBOARD = f"{SECRET}_margin", f"{SECRET}_costs", f"{SECRET}_board"
SECRET_METRICS_KEYS = {"table": "orders", "group_by": SECRET_COLUMNS[:1], "windows": ["day"]}
SECRETS = (
    section(f"[measure.{SECRET_MEASURE}]", {"from": "orders", "value": f"sum({SECRET}_cost)"})
    + section("[[metric]]", {"name": SECRET_METRIC, "select": [f"sum({SECRET}_cost) as total"]} | SECRET_METRICS_KEYS)
    + section(
        "[[dashboard]]", {"name": SECRET_DASHBOARD, "tiles": [{"ranking": SECRET_MEASURE, "by": SECRET_COLUMNS[0]}]}
    )
)
COLUMNS = ["channel", "status", "buyer", "product", "category", "gift", "qty", "currency", "seller"]
# They tell how fresh an answer is.
CHANGING = ("as_of", "delayed")


@dataclass(frozen=True)
class Call:
    path: str
    body: Json | None = None

    def with_name(self, name: str) -> "Call":
        """In the place of NAME."""
        return Call(self.path.replace("NAME", name), json.loads(json.dumps(self.body).replace("NAME", name)))


def lasting(value: object) -> object:
    if isinstance(value, dict):
        return {key: lasting(it) for key, it in value.items() if key not in CHANGING}
    return [lasting(it) for it in value] if isinstance(value, list) else value


class LimitedToken:
    def __init__(self, cluster: Cluster, definitions: Definitions, twins: Twins, dice: random.Random) -> None:
        self.cluster, self.shop, self.twins, self.dice = cluster, definitions.shop, twins, dice
        every = definitions.measures
        self.columns = dice.sample(COLUMNS, 4)
        self.metric = dice.choice(definitions.metrics)["name"]
        # As in SQL, the metric gives those that are computed from its results alone.
        self.over_metric = [it for it in every if all(part.source.name == self.metric for part in it.parts)]
        self.listed = dice.sample([it for it in every if it.definition and it not in self.over_metric], 8)
        self.of_metric = [it for it in every if it.name.startswith(f"{self.metric}.")]
        self.unlisted = [it for it in every if it not in self.listed + self.over_metric]
        self.on_dashboard = dice.choice([it for it in self.unlisted if it in twins.shown])
        self.dashboard = twins.dashboard_of(self.on_dashboard)
        self.keys = dice.sample(KEYS, dice.randint(1, 2))
        lists = {"measures": [it.name for it in self.listed], "columns": self.columns, "metrics": [self.metric]}
        claims = {"scope": "listed", "keys": self.keys, "holdfast": lists | {"dashboards": [self.dashboard]}}
        self.token = cluster.sign(claims)

    def send(self, call: Call, echo: str = "") -> tuple[int, str]:
        """The status and the response, in which NAME stands for `echo`."""
        status, answer = self.cluster.call(call.path, call.body, self.token)
        text = json.dumps(lasting(answer), default=str)
        text = re.sub(rf'\b{re.escape(echo)}\b(?!":)', "NAME", text) if echo else text
        same("a secret in a response", SECRET in text, False, f"for {call}: {text[:600]}")
        return status, text

    def allowed_columns(self, measure: Measure) -> list[str]:
        return measure.groups if measure in self.of_metric else [it for it in measure.columns if it in self.columns]

    def allowed_request(self) -> Json:
        measures = self.dice.choice([self.listed, self.listed, self.of_metric])
        columns = self.columns if measures is self.listed else measures[0].groups
        return Questions(self.shop, measures, self.dice).any(allowed_columns=columns).body

    def allowed_call(self) -> Call:
        if self.dice.random() < 0.2:
            column = self.dice.choice(self.twins.columns[self.on_dashboard.name])
            value = self.twins.questions.values(column)[0]
            test = column if value is None else f"{column}:{str(value).lower()}"
            return Call(f"dashboards/{self.dashboard}?{urlencode({'span': '400d', 'filter': test})}")
        return Call("measures", self.allowed_request())

    def check_like_administrators(self, call: Call, response: tuple[int, str]) -> None:
        same("a listed thing is refused", response[0] == 200 or call.body is not None, True, f"for {call}: {response}")
        if call.body is None:
            return
        keys = [it for it in self.keys if it in call.body.get("keys", self.keys)]
        if keys == call.body.get("keys", keys):
            status, answer = self.cluster.call(call.path, call.body | {"keys": keys})
            found = response[0], json.loads(response[1]).get("rows")
            same("another answer with a list", found, (status, answer.get("rows")), f"for {call}: {response[1][:300]}")

    def forbidden_call(self) -> tuple[Call, str]:
        """With NAME in it, and an unlisted name for that."""
        dice, body = self.dice, self.allowed_request()
        first, board = body["measures"][0], f"dashboards/{self.dashboard}"
        measure = next(it for it in self.listed + self.of_metric if it.name == first)
        sole = {"measures": [first], "span": "400d"}
        tests: list[Json] = [{"in": [1]}, {"in": ["x", None]}, {"not_in": [None]}, {"from": 1}, {"to": "2024-02-30"}]
        filters = [{"column": "NAME"} | dice.choice(tests)]
        by_column = [
            Call("measures", sole | {"by": ["NAME"]}),
            Call("measures", sole | {"filters": filters}),
            Call("measures", sole | {"order": ["-NAME"]}),
            Call("measures/rows", {"measure": first, "filters": filters}),
            Call(f"why?measure={first}&by=NAME"),
            Call(f"why?measure={first}&filter=NAME:1"),
        ]
        by_dashboards_column = [
            Call(f"{board}?filter=NAME:1"),
            Call(f"{board}?filter=NAME"),
            Call(f"{board}?tile=3&order=-NAME"),
            Call(f"why?dashboard={self.dashboard}&measure={self.on_dashboard.name}&filter=NAME:1"),
            Call(f"why?dashboard={self.dashboard}&measure={self.on_dashboard.name}&by=NAME"),
            Call("measures/rows", {"dashboard": self.dashboard, "measure": self.on_dashboard.name, "filters": filters}),
        ]
        by_measure = [
            Call("measures", body | {"measures": [*body["measures"], "NAME"]}),
            Call("measures", body | {"order": ["-NAME"]}),
            Call("measures", {"measures": ["NAME"], "currency": "EUR", "grain": "minute"}),
            Call("measures/rows", {"measure": "NAME"}),
            Call("why?measure=NAME"),
            Call("query", {"sql": "select measure(NAME) from measures_day"}),
        ]
        by_dashboard = [Call("dashboards/NAME"), Call("measures/rows", {"dashboard": "NAME", "measure": first})]
        # A metric's default dashboard shows the currencies of its amounts.
        allowed = [*self.allowed_columns(measure), *self.columns, *["currency"] * (measure in self.of_metric)]
        columns = [it for it in measure.columns if it not in allowed]
        unshown = [it for it in self.on_dashboard.columns if it not in self.twins.columns[self.on_dashboard.name]]
        measures = [SECRET_MEASURE, f"{SECRET_METRIC}.total", self.on_dashboard.name, dice.choice(self.unlisted).name]
        other = dice.choice([it for it in self.twins.shown if it != self.on_dashboard])
        calls, names = dice.choice(
            [
                (by_column, SECRET_COLUMNS + columns),
                (by_dashboards_column, SECRET_COLUMNS + unshown),
                (by_measure, measures),
                (by_dashboard, [SECRET_DASHBOARD, SECRET_METRIC, self.twins.dashboard_of(other)]),
            ]
        )
        return dice.choice(calls), dice.choice(names)

    def check_forbidden(self) -> None:
        call, name = self.forbidden_call()
        # It is as near to the listed names, and an error may suggest the unlisted one for it.
        absent = f"{name[:-1]}x"
        found, wanted = self.send(call.with_name(name), name), self.send(call.with_name(absent), absent)
        same("an unlisted name differs from an absent one", found, wanted, f"for {name} in {call}")
        same("an unlisted name is answered", 400 <= found[0] < 500, True, f"for {name} in {call}: {found}")

    def check_listings(self) -> None:
        for path in "dashboards", "metrics-catalog":
            self.send(Call(path))
        offered = json.loads(self.send(Call("measures"))[1])["measures"]
        found = {it["name"]: {column["name"] for column in it["columns"]} for it in offered}
        others = {name for name in found if not name.startswith(f"{self.metric}.")}
        derived = {it.name for it in self.over_metric}
        same("the list of measures", others - derived, {it.name for it in self.listed})
        for measure in self.listed + self.of_metric:
            # Rows that are apart by currency show it anyway.
            more = found[measure.name] - {*self.allowed_columns(measure), *self.columns, "currency"}
            same("unlisted columns are offered", more, set(), measure.name)
        rows = self.send(Call("measures/rows", {"measure": self.listed[0].name}))
        same("rows without the right to them", rows[0], 403, rows[1][:300])


def changed_outside(shop: Shop) -> dict[str, list[Json]]:
    """All rows of other merchants are others, some without a rate. So are the secret columns of all."""

    def changed(row: Json) -> Json:
        if row["seller"] in KEYS:
            return row | {column: shop.value(column) for column in SECRET_COLUMNS if column in row}
        new = {column: shop.value(column) for column in row if column not in ("id", "seller", "order_id", "zone")}
        return (
            row | new | {column: SECRET for column in ("currency", "channel") if column in row and row["id"] % 3 == 0}
        )

    return {name: [changed(row) for row in rows] for name, rows in shop.tables.items() if "seller" in rows[0]}


def check_tokens(cluster: Cluster, definitions: Definitions, twins: Twins, count: int, tally: Tally) -> None:
    """It changes the shop's rows, so it comes last."""
    tokens = [LimitedToken(cluster, definitions, twins, twins.dice) for _ in range(1 + count // 20)]
    for token in tokens:
        token.check_listings()
    for number in range(count * 2):
        tokens[number % len(tokens)].check_forbidden()
        tally.checks["unlisted names"] += 1
    calls = [(token, token.allowed_call()) for token in twins.dice.choices(tokens, k=count)]
    calls = [(token, call) for token, call in calls if (call.body or {}).get("grain") != "minute"]
    for _ in range(3):
        # An hour of any zone begins with a quarter of one.
        quarter = datetime.now(UTC).minute // 15
        try:
            check_unmoved(cluster, definitions.shop, calls)
        except WrongError:
            if datetime.now(UTC).minute // 15 == quarter:
                raise
        else:
            tally.checks["answers to limited tokens"] += len(calls)
            return
    raise FailureError("each comparison of the answers to limited tokens has crossed a quarter of an hour")


def check_unmoved(cluster: Cluster, shop: Shop, calls: list[tuple[LimitedToken, Call]]) -> None:
    before = [token.send(call) for token, call in calls]
    for (token, call), response in zip(calls, before, strict=True):
        token.check_like_administrators(call, response)
    cluster.load(changed_outside(shop))
    for (token, call), response in zip(calls, before, strict=True):
        same("an answer has changed with what its token may not read", token.send(call), response, call)
