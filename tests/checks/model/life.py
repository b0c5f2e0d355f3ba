"""One life of a cluster: what users and failures do to it, decided by a seed."""

import json
import shutil
import threading
import time
from collections.abc import Callable
from copy import deepcopy
from dataclasses import asdict, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from random import Random
from zoneinfo import ZoneInfo

from tests.checks.harness import FailureError
from tests.checks.model.judge import AGES, MERCHANTS, Judge, World, promised_questions, random_question
from tests.checks.model.server import ModelServer
from tests.checks.model.truth import FILTERS, Calendar, Json, Ledger, Metric, Order, Question, Request

# Short intervals and little memory: days close, files are merged and snapshots are saved within a second.
SETTINGS = """
[cluster]
partitions = {partitions}
timezone = "{zone}"
[gate]
heartbeat = "100ms"
retry_most = "200ms"
[slave]
patch_rows = 2
threads = 1
emit_interval = "20ms"
hot_interval = "50ms"
cold_interval = "{cold_interval}"
snapshot_interval = "{snapshot_interval}"
archive_memory = "{archive_memory}"
archive_grace = "1s"
open_days = 2
heartbeat = "100ms"
retry = {{ first = "20ms", most = "200ms" }}
[query]
deadline = "2s"
state_deadline = "200ms"
[http]
workers = 1
"""
COLUMNS = {
    "order_id": "int",
    "merchant_id": "int",
    "version": "int",
    "status": "text",
    "channel": "text",
    "amount": "decimal(12,2)",
    "buyer_id": "int",
    "code": "text",
    "paid_at": "timestamp",
}
# By name: is it grouped by channel, and its windows.
SHAPES = {"sales": (True, ("hour", "day")), "totals": (False, ("day", "week", "month")), "daily": (False, ("day",))}
TIERS = ("mq", "kv", "hot", "cache", "cold", "cold")
KEEP_DAYS = (None, None, 1, 7, 30, 100)


def toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {toml(it)}" for key, it in value.items()) + " }"
    return json.dumps(value)


def calendar_of(random: Random) -> Calendar:
    """Of a zone in which the day does not end during the test."""
    zones = [ZoneInfo(name) for name in ("UTC", "Europe/Berlin", "Asia/Shanghai", "America/New_York")]
    random.shuffle(zones)
    zone = next(zone for zone in zones if datetime.now(zone).hour != 23)
    return Calendar(zone, datetime.now(zone).date())


class Life:
    def __init__(self, seed: int, server: ModelServer, left_out: set[str]) -> None:
        self.random, self.server, self.judge, self.left_out = Random(seed), server, Judge(server), left_out
        # How many questions are asked depends on timing. The steps must not.
        self.asking = Random(seed)
        self.kind = self.random.choice(["by arrival", "by arrival", "by version", "by version", "without key"])
        self.world = World(calendar_of(self.random), Ledger(self.kind == "by version"))
        self.settings = SETTINGS.format(
            partitions=self.random.choice([1, 2, 4]),
            zone=self.world.calendar.zone,
            cold_interval=self.random.choice(["100ms", "100ms", "500ms"]),
            snapshot_interval=self.random.choice(["100ms", "1s"]),
            archive_memory=self.random.choice(["16KiB", "1MiB"]),
        )
        self.has_retention = self.random.random() < 0.6 and "retention" not in left_out
        self.has_casts = self.random.random() < 0.5 and "casts" not in left_out
        self.has_defined = False
        # The world when the newest backup began, and the request that was sent while it ran.
        self.backed_up: tuple[World, list[Order], str] | None = None
        self.held: set[str] = set()
        self.last: tuple[Request, str] | None = None
        self.numbers = iter(range(1, 1 << 60))
        self.steps: list[str] = []
        self.began = time.monotonic()

    def say(self, step: str) -> None:
        self.steps.append(f"{time.monotonic() - self.began:6.2f} s  {step}")

    def live(self, steps: int) -> None:
        weights: dict[Callable[[], None], int] = {
            self.send: 10,
            self.define: 5,
            self.hold: 3,
            self.pause: 2,
            self.kill: 1,
            self.slave: 1,
            self.erase: 1,
            self.settle: 1,
            self.backup: 2,
        }
        weights = {step: weight for step, weight in weights.items() if step.__name__ not in self.left_out}
        self.put_metric(self.new_metric("sales"))
        self.write_config()
        self.say(f"start: rows {self.kind}, in {self.world.calendar.zone}, {self.world.metrics}")
        self.server.start_answering()
        self.deliver([self.new_order(age) for age in range(400)])
        for _ in range(steps):
            self.random.choices(list(weights), list(weights.values()))[0]()
            self.ask_some()
        self.settle()

    def ask_some(self) -> None:
        for _ in range(4):
            # Without these tiers it may wait for its whole deadline.
            may_wait = not self.held & {"mq", "kv", "cold"} and self.asking.random() < 0.5
            self.judge.ask(self.world, random_question(self.world, self.asking), self.last if may_wait else None)

    def pause(self) -> None:
        self.say("pause")
        end = time.monotonic() + 0.25
        while time.monotonic() < end:
            self.ask_some()
            time.sleep(0.05)

    # Rows

    def new_order(self, age: int | None = None) -> Order:
        random, calendar = self.random, self.world.calendar
        if age is None:
            age = random.choice([random.choice(AGES), random.randrange(-2, 400)])
        minute = random.choice([0, 1439, random.randrange(1440)])
        paid_at = calendar.start(calendar.today - timedelta(age)) + timedelta(minutes=minute)
        return Order(
            order_id=next(self.numbers),
            merchant_id=random.choice(MERCHANTS),
            version=random.randrange(1, 4),
            status=random.choice(["paid", "paid", "paid", "open", "refunded"]),
            channel=random.choice(["web", "app", None]),
            amount=None if random.random() < 0.1 else Decimal(random.randrange(10_000)).scaleb(-2),
            buyer_id=random.choice([None, *range(5)]),
            code="x" if self.has_casts and random.random() < 0.01 else str(random.randrange(200)),
            paid_at=None if random.random() < 0.02 else paid_at.astimezone(UTC),
        )

    def orders(self) -> list[Order]:
        return [order for merchant in MERCHANTS for order in self.world.ledger.orders(merchant)]

    def replaced(self, old: Order, new: Order) -> list[Order]:
        """The changes that put `new` in the place of `old`."""
        if self.kind == "without key" or old.merchant_id != new.merchant_id:
            return [replace(old, is_removal=True), new]
        return [new]

    def random_changes(self) -> list[Order]:
        random, orders = self.random, self.orders()
        changes = [self.new_order() for _ in range(random.choice([0, 1, 10, 60]))]
        for old in random.sample(orders, random.choice([1, 3, 30])):
            new = replace(self.new_order(), order_id=old.order_id, version=old.version + random.randrange(-1, 3))
            what = random.random()
            if what < 0.15:
                changes.append(
                    replace(old, is_removal=True, version=new.version if self.kind == "by version" else old.version)
                )
            elif what < 0.3:
                changes += self.replaced(old, new)
            else:
                paid_at = new.paid_at if what < 0.5 else old.paid_at
                changes += self.replaced(old, replace(new, merchant_id=old.merchant_id, paid_at=paid_at))
        if self.kind != "without key":
            # Webhooks come again, long after.
            earlier = random.choice(self.world.ledger.requests).changes
            changes += random.sample(earlier, min(len(earlier), random.choice([0, 0, 5])))
        return changes

    def send(self) -> None:
        self.deliver(self.random_changes())

    def deliver(self, changes: list[Order], meanwhile: Callable[[], None] | None = None, key: str = "") -> None:
        def line(change: Order) -> str:
            row = asdict(change)
            return json.dumps(row | ({"_op": "delete"} if row.pop("is_removal") else {}), default=str) + "\n"

        request, key = Request(changes), key or f"request-{next(self.numbers)}"
        self.world.ledger.requests.append(request)
        self.say(f"send {len(changes)} changes, of merchants {sorted({it.merchant_id for it in changes})}")
        post = partial(self.server.call, "POST", "/api/v1/ingest/orders", "".join(map(line, changes)), key)

        def trouble() -> str | None:
            status, answer = post()
            if status not in (0, 200, 429, 503):
                raise FailureError(f"rows are refused: {status} {answer}")
            if status != 200 or answer["shed"]:
                return f"{status} {answer}"
            request.acknowledged_ms = min(request.acknowledged_ms, time.time() * 1000)
            self.last = (request, answer["token"])
            return None

        if meanwhile:
            sender = threading.Thread(target=post)
            sender.start()
            meanwhile()
            sender.join()
        for _ in range(self.random.choice([1, 1, 1, 2])):
            self.server.wait("rows to be accepted", trouble)

    def erase(self) -> None:
        merchant = self.random.choice(MERCHANTS[:3])
        self.say(f"delete merchant {merchant}")
        self.world.leaving |= {merchant} - self.world.gone
        self.server.put(f"/api/v1/deleted-keys/{merchant}")

    # Definitions

    def new_metric(self, name: str) -> Metric:
        casts = self.has_casts and self.random.random() < 0.5
        return Metric(name, self.random.choice(list(FILTERS)), *SHAPES[name], casts, self.keep_days())

    def keep_days(self) -> int | None:
        return self.random.choice(KEEP_DAYS) if self.has_retention else None

    def put_metric(self, metric: Metric) -> None:
        self.world.metrics[metric.name] = metric
        self.world.earlier.setdefault(metric.name, []).append(metric)

    def definitions(self) -> dict[str, list[Json]]:
        table: Json = {"name": "orders", "key": [] if self.kind == "without key" else ["order_id"]}
        table |= {"partition_by": "merchant_id", "time": "paid_at", "columns": COLUMNS}
        table |= {"version": "version"} if self.kind == "by version" else {}
        table |= {"keep_days": self.world.keep_rows} if self.world.keep_rows else {}
        return {"table": [table], "metric": [metric.definition() for metric in self.world.metrics.values()]}

    def write_config(self) -> None:
        parts = ((kind, it) for kind, all_of in self.definitions().items() for it in all_of)
        lines = (
            f"[[{kind}]]\n" + "".join(f"{key} = {toml(value)}\n" for key, value in it.items()) for kind, it in parts
        )
        self.server.config.write_text(self.settings + "".join(lines))

    def define(self) -> None:
        world, name, what = self.world, self.random.choice(list(SHAPES)), self.random.random()
        if self.has_defined:
            # Without kv the change before may not reach all slaves, and the next one is refused.
            self.release({"kv"})
        self.has_defined = True
        if what < 0.12 and self.has_retention:
            world.keep_rows = self.random.choice([None, 30, 100])
            world.fewest_rows = min(filter(None, [world.fewest_rows, world.keep_rows]), default=None)
            self.say(f"keep the rows of {world.keep_rows or 'all'} days")
        elif what < 0.3 and name in world.metrics and len(world.metrics) > 1:
            del world.metrics[name], world.earlier[name]
            self.say(f"drop {name}")
        else:
            is_retention = what < 0.65 and name in world.metrics and self.has_retention
            metric = replace(world.metrics[name], keep_days=self.keep_days()) if is_retention else self.new_metric(name)
            self.put_metric(metric)
            self.say(f"define {metric}")
        self.server.define(self.definitions())

    # Failures

    def hold(self) -> None:
        tier = self.random.choice([*TIERS, *sorted(self.held) * 4])
        # Without both, rows are refused.
        if {"mq", "kv"} <= self.held | {tier}:
            return
        self.held ^= {tier}
        self.set_mode(tier)

    def set_mode(self, tier: str) -> None:
        mode = "degraded" if tier in self.held else "auto"
        self.say(f"tier {tier} {mode}")
        self.server.put(f"/api/v1/tiers/{tier}", {"mode": mode})

    def release(self, tiers: set[str]) -> None:
        for tier in sorted(self.held & tiers):
            self.held.remove(tier)
            self.set_mode(tier)

    def kill(self) -> None:
        gently, after = self.random.random() < 0.25, self.random.random() * 0.02

        def restart() -> None:
            time.sleep(after)
            self.say("stop, and start" if gently else "kill -9, and start")
            self.server.end("up", gently=gently)
            self.server.start_answering()

        self.deliver(self.random_changes(), restart)

    def slave(self) -> None:
        if "slave" in self.server.processes:
            self.say("kill -9 the other slave")
            self.server.end("slave")
        else:
            self.say("start another slave")
            self.server.start_slave()

    def backup(self) -> None:
        """Makes one while rows come, or loses everything and restores the newest."""
        server, target = self.server, self.server.folder / "backups"
        self.release(set(TIERS))
        if self.backed_up and self.random.random() < 0.7:
            self.say("lose everything, and restore")
            server.end_all()
            for folder in (server.data, server.folder / "slave"):
                shutil.rmtree(folder, ignore_errors=True)
            # The masters may have known of the request that came during the backup. It is sent again below.
            server.command("restore", target, "--gap", "never", "--config", server.config, "--data", server.data)
            server.start_answering()
            world, changes, key = self.backed_up
            self.world, self.last = deepcopy(world), None
            # The backup may have a part of it.
            self.deliver(changes, key=key)
            return
        self.say("backup")
        self.backed_up = _, changes, key = deepcopy(self.world), self.random_changes(), f"request-{next(self.numbers)}"
        self.deliver(changes, lambda: server.command("backup", target, "--server", server.url), key)

    def settle(self) -> None:
        """Ends all failures. Then all answers must become exact, and have everything."""
        world = self.world
        self.release(set(TIERS))
        bad = [it for it in self.orders() if not it.code.isdigit() and it.merchant_id not in world.leaving | world.gone]
        mended = [change for it in bad for change in self.replaced(it, replace(it, code="7", version=it.version + 1))]
        if mended:
            self.say("mend the rows that a metric cannot compute")
            self.deliver(mended)
        self.say("wait for exact answers")
        since_ms = time.time() * 1000

        def trouble(question: Question) -> str | None:
            quality = self.judge.ask(world, question)
            if isinstance(quality, str):
                return quality
            is_done = quality["as_of_ms"] > since_ms and not quality["is_earlier"]
            return None if is_done and not quality["merchants"] & world.leaving else f"{question}: {quality}"

        self.server.wait("the node to be ready", lambda: self.server.trouble("/readyz"))
        for question in promised_questions(world):
            self.server.wait("an exact and fresh answer", partial(trouble, question))
        world.gone |= world.leaving
        world.leaving, self.has_defined = set(), False
