"""Sellers open their dashboards, or keep them open, and check their payouts. Every exact figure is compared."""

import base64
import hmac
import http.client
import itertools
import json
import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import datetime

from tests.checks.harness import Json, document
from tests.checks.machines.balancer import NOT_IN_USE, Backend, Balancer
from tests.checks.machines.marketplace import Marketplace, some_seller

JWT_SECRET = "the secret with which this marketplace signs its tokens"
DASHBOARDS_PER_SECOND = 15
# For a dashboard. The first node gets half of it.
WHOLE_SECONDS = 2.0
SUBSCRIBERS = range(0, 60, 5)
# A stream has an event at least every 15 s.
SILENCE_SECONDS = 20
VIEWS_SALES = "joined.cents"


def access(seller: int) -> dict[str, str]:
    def encoded(part: bytes) -> bytes:
        return base64.urlsafe_b64encode(part).rstrip(b"=")

    claims = {"sub": f"seller-{seller}", "exp": int(time.time()) + 86_400, "scope": "query rows", "keys": [seller]}
    signed = b".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    signature = encoded(hmac.digest(JWT_SECRET.encode(), signed, "sha256"))
    return {"Authorization": f"Bearer {signed.decode()}.{signature.decode()}"}


def lack(status: int, dashboard: Json) -> str | None:
    """Why it is not whole. An older answer is whole."""
    if status != 200:
        return f"{status} {dashboard}"
    for tile in dashboard["tiles"]:
        if "problem" in tile or any(doubt["kind"] != "missing" for doubt in tile["quality"]["doubts"]):
            return f"tile {tile['index']}: {tile.get('problem') or tile['quality']}"
    return None


def has_some_changes(cents: int, states: list[int]) -> bool:
    """Is it the first state, with any of the changes that follow?"""
    changes = [after - before for before, after in itertools.pairwise(states)]
    above_least = cents - states[0] - sum(change for change in changes if change < 0)
    # Each bit stands for one sum.
    sums = 1
    for change in changes:
        sums |= sums << abs(change)
    return above_least >= 0 and bool(sums >> above_least & 1)


def unix_time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


class Sellers:
    def __init__(self, balancer: Balancer, marketplace: Marketplace) -> None:
        self.balancer, self.marketplace = balancer, marketplace
        self.is_over = threading.Event()
        self.counts: Counter[str] = Counter()
        self.seconds: list[float] = []
        self.missed: list[str] = []
        self.wrong: list[str] = []
        # Figures of the view that lack more than one stretch of the later changes.
        self.scattered: list[str] = []
        # The last dashboard of each subscription.
        self.shown: dict[int, Json] = {}

    def start(self) -> None:
        for work in (self.keep_visiting, self.check_payouts):
            threading.Thread(target=work, daemon=True).start()
        for seller in SUBSCRIBERS:
            threading.Thread(target=self.subscribe, args=(seller,), daemon=True).start()

    def keep_visiting(self) -> None:
        """At a fixed rate, whether or not earlier sellers were served."""
        began = time.time()
        with ThreadPoolExecutor(8 * DASHBOARDS_PER_SECOND) as pool:
            for number in itertools.count():
                due = began + number / DASHBOARDS_PER_SECOND
                if self.is_over.wait(max(0, due - time.time())):
                    return
                pool.submit(self.visit, due).add_done_callback(lambda it: self.note_crash(it.exception()))

    def note_crash(self, error: BaseException | None) -> None:
        if error:
            self.wrong.append(f"a dashboard cannot be read: {error!r}")

    def visit(self, due: float) -> None:
        seller, days = some_seller(), 365 if random.random() < 0.1 else 30
        change, troubles = self.balancer.planned_change, list[str]()
        for node in self.balancer.in_random_order():
            left = due + WHOLE_SECONDS - time.time()
            timeout = max(0.01, left) if troubles else WHOLE_SECONDS / 2
            status, content = node.exchange(
                "GET", f"/api/v1/dashboards/seller?span={days}d", None, access(seller), timeout
            )
            if content == NOT_IN_USE:
                continue
            dashboard = document(content)
            if status == 200:
                self.compare(seller, dashboard)
            if not (trouble := lack(status, dashboard)):
                break
            if status == 200:
                self.balancer.note_failure(change, f"{node.address} seller {seller}: {trouble}")
            troubles.append(f"{node.address}: {trouble}")
            if len(troubles) == 2:
                break
        took = time.time() - due
        self.seconds.append(took)
        if len(troubles) == 2 or took > WHOLE_SECONDS:
            at = time.strftime("%T", time.localtime(due))
            self.missed.append(f"{at} seller {seller}, {days} days, {took:.2f} s: {troubles}")
        else:
            self.counts["exact"] += all(tile["quality"]["exact"] for tile in dashboard["tiles"])
            self.counts["retried"] += len(troubles)

    def compare(self, seller: int, dashboard: Json) -> None:
        """The first two figures are the sales: by inherited columns, and by a maintained view."""
        for tile in dashboard["tiles"][:2]:
            self.compare_sales(seller, tile, dashboard["from"], dashboard["to"])

    def compare_sales(self, seller: int, tile: Json, first_day: str, last_day: str) -> None:
        """It has all commits until its time. Of later ones it may lack a stretch (I1).

        The view reads baskets from all partitions, and each of those may lack a stretch of its own.
        """
        if "problem" in tile or not tile["quality"]["exact"]:
            return
        states = self.marketplace.states(seller, first_day, last_day, unix_time(tile["quality"]["as_of"]))
        cents, known = int(tile["sets"][0]["value"] or 0), set(states)
        holes = (to - start for start, to in itertools.combinations(states, 2))
        is_right = any(cents + hole in known for hole in itertools.chain([0], holes))
        if not is_right and tile["measure"] == VIEWS_SALES and has_some_changes(cents, states):
            as_of = tile["quality"]["as_of"]
            self.scattered.append(
                f"seller {seller} is shown {cents} as of {as_of}, with {len(states) - 1} later changes"
            )
        elif not is_right:
            self.wrong.append(f"seller {seller} has one of {states[:20]}, and is shown from {first_day} on {tile}")

    def subscribe(self, seller: int) -> None:
        while not self.is_over.wait(0.2):
            with suppress(OSError, http.client.HTTPException):
                self.follow(self.balancer.in_random_order()[0], seller)

    def follow(self, node: Backend, seller: int) -> None:
        headers = access(seller) | {"Accept": "text/event-stream"}
        with closing(node.connect(SILENCE_SECONDS)) as connection:
            connection.request("GET", "/api/v1/dashboards/seller?span=30d", headers=headers)
            for line in connection.getresponse():
                if self.is_over.is_set() or not line.endswith(b"\n"):
                    return
                if line.startswith(b"data:") and "tiles" in (dashboard := json.loads(line[5:])):
                    self.compare(seller, dashboard)
                    self.shown[seller] = dashboard
                    self.counts["events"] += 1

    def outdated_subscription(self) -> str | None:
        """Once the marketplace is closed."""
        for seller in SUBSCRIBERS:
            if not (dashboard := self.shown.get(seller)) or lack(200, dashboard):
                return f"seller {seller} is shown {dashboard}"
            (cents,) = self.marketplace.states(seller, dashboard["from"], dashboard["to"], time.time())
            for tile in dashboard["tiles"][:2]:
                if not tile["quality"]["exact"] or int(tile["sets"][0]["value"] or 0) != cents:
                    return f"seller {seller} has {cents}, and is shown {tile}"
        return None

    def check_payouts(self) -> None:
        """Sales and payouts change in one transaction, so a consistent answer has both changes or none."""
        while not self.is_over.wait(0.5):
            sales = random.choice(["sold_day", "joined_day"])
            sql = f"select (select sum(cents) from {sales}) as sold, (select sum(cents) from paid_out_day) as paid_out"
            seller, node = some_seller(), self.balancer.in_random_order()[0]
            status, content = node.exchange(
                "POST", "/api/v1/query", {"sql": sql, "require": "consistent"}, access(seller)
            )
            if status != 200:
                continue
            answer = document(content)
            sold, paid_out = (int(cents or 0) for cents in answer["rows"][0])
            states = self.marketplace.states(seller, "", "9", unix_time(answer["quality"]["as_of"]))
            if sold not in states or sold - paid_out != sum(self.marketplace.history[seller].values()):
                self.wrong.append(f"seller {seller} has one of {states[:20]}, and gets {answer}")
            self.counts["consistent"] += 1
