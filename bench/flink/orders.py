"""An endless stream of changed orders, as Debezium's messages in a topic, and the results that they must have."""

import heapq
import itertools
import random
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import NamedTuple

from tests.checks.harness import FailureError

KAFKA_CLIENT = "confluent-kafka==2.16.1"
LANES = 2
TIMEOUT_S = 600
WINDOWS_MS = {"day": 86_400_000, "hour": 3_600_000}
ORDER_EVERY_MS = 20
# An order is paid, and then changed, within so many later orders.
PAID_WITHIN, CHANGED_WITHIN = 3_000, 100_000
# As Debezium 3.4 writes them for MySQL, without schemas and with decimal.handling.mode=string.
ROW = '{"order_id":%d,"merchant_id":%d,"status":"%s","channel":"%s","amount":"%d.%02d","buyer_id":%d,"paid_at":%d}'
ENVELOPE = (
    '{"before":%s,"after":%s,"source":{"version":"3.4.1.Final","connector":"mysql","name":"shop","snapshot":"false",'
    '"db":"shop","sequence":null,%s,"table":"orders","server_id":1,"gtid":"5e27af2a-fda2-11f1-9cd0-02fc00000001:%d",'
    '"file":"binlog.000005","pos":%d,"row":0,"thread":17,"query":null},"transaction":null,"op":"%s",%s}'
)

# By merchant, the window's start in Unix milliseconds, and channel: orders, gmv, smallest, largest and buyers.
Results = dict[tuple[int, int, str], tuple[Decimal | int, ...]]


class Order(NamedTuple):
    order_id: int
    merchant_id: int
    status: str
    channel: str
    cents: int
    buyer_id: int
    paid_ms: int

    def json(self) -> str:
        return ROW % (*self[:4], *divmod(self.cents, 100), *self[5:])


def changes(merchants: int, start_ms: int) -> Iterator[Order]:
    """Always the same. An order is open, then paid, then reduced or, one in ten, refunded."""
    uniform = random.Random(1).random
    later: list[tuple[float, Order]] = []
    for number in itertools.count():
        merchant, channel = int(uniform() ** 3 * merchants), ("web", "app", "shop", "phone")[int(uniform() * 4)]
        cents, buyer, at_ms = 100 + int(uniform() * 50_000), int(uniform() * 1e6), start_ms + number * ORDER_EVERY_MS
        yield Order(number, merchant, "open", channel, cents, buyer, at_ms)
        paid, status = number + uniform() * PAID_WITHIN, "refunded" if uniform() < 0.1 else "paid"
        heapq.heappush(later, (paid, Order(number, merchant, "paid", channel, cents, buyer, at_ms)))
        changed = Order(number, merchant, status, channel, cents - 50, buyer, at_ms)
        heapq.heappush(later, (paid + 1 + uniform() * CHANGED_WITHIN, changed))
        while later[0][0] <= number:
            yield heapq.heappop(later)[1]


class OrdersTopic:
    """Creates the topic, and knows what it has been sent."""

    def __init__(self, broker: str, name: str) -> None:
        from confluent_kafka import Producer
        from confluent_kafka.admin import AdminClient, NewTopic

        self.broker, self.name, self.sent = broker, name, 0
        self.orders: dict[int, Order] = {}
        self.paid_orders = self.paid_cents = 0
        settings = {"bootstrap.servers": broker, "log_level": 3}
        self.admin = AdminClient(settings)
        self.admin.create_topics([NewTopic(name, LANES, 1)])[name].result(TIMEOUT_S)
        self.live = Producer(settings | {"enable.idempotence": True})
        self.live.list_topics(name, TIMEOUT_S)
        in_bulk = {"transactional.id": name, "transaction.timeout.ms": TIMEOUT_S * 1000, "linger.ms": 100}
        self.held = Producer(settings | in_bulk)
        self.held.init_transactions(TIMEOUT_S)

    def message(self, order: Order) -> tuple[str, str]:
        """Its value and key."""
        before, self.orders[order.order_id] = self.orders.get(order.order_id), order
        for row, weight in ((before, -1), (order, 1)):
            if row and row.status == "paid":
                self.paid_orders += weight
                self.paid_cents += weight * row.cents
        self.sent += 1
        now, (old, kind) = str(time.time_ns()), (before.json(), "u") if before else ("null", "c")
        times = f'"ts_ms":{now[:-6]},"ts_us":{now[:-3]},"ts_ns":{now}'
        value = ENVELOPE % (old, order.json(), times, self.sent, self.sent * 400, kind, times)
        return value, f'{{"order_id":{order.order_id}}}'

    def send(self, orders: Iterable[Order]) -> None:
        for order in orders:
            self.live.produce(self.name, *self.message(order))
        if self.live.flush(TIMEOUT_S):
            raise FailureError("Kafka does not take the messages")

    def hold(self, orders: Iterable[Order]) -> None:
        """Sends them in a transaction, so that a running reader meets them all at once on `release`."""
        self.held.begin_transaction()
        for order in orders:
            self.held.produce(self.name, *self.message(order))
            if self.sent % 50_000 == 0:
                self.held.flush(TIMEOUT_S)
        self.held.flush(TIMEOUT_S)

    def release(self) -> None:
        self.held.commit_transaction(TIMEOUT_S)

    def close(self) -> None:
        self.admin.delete_topics([self.name])[self.name].result(TIMEOUT_S)
        # Clients that outlive the broker print errors into the report.
        del self.admin, self.live, self.held

    def truth(self, window: str) -> Results:
        groups: dict[tuple[int, int, str], list[Order]] = defaultdict(list)
        for it in self.orders.values():
            if it.status == "paid":
                groups[it.merchant_id, it.paid_ms - it.paid_ms % WINDOWS_MS[window], it.channel].append(it)
        results: Results = {}
        for group, orders in groups.items():
            cents = [order.cents for order in orders]
            amounts = (Decimal(amount) / 100 for amount in (sum(cents), min(cents), max(cents)))
            results[group] = (len(orders), *amounts, len({order.buyer_id for order in orders}))
        return results
