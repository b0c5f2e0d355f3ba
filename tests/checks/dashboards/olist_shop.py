"""Loads Olist into a database, moves it to the present, and adds what it lacks by a seed. Times are UTC."""

import random
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

from tests.checks.sources.database import Database
from tests.checks.sources.first_revenue import load_schema

SOLD = "order_items join orders using (order_id)"
# What one unit is worth in reais, about.
RATES = {"USD": 3.3, "JPY": 0.03}
TABLES = """
alter table orders add currency char(3) not null default 'BRL';
create table rates (currency char(3), day date, rate decimal(12,6) not null, primary key (currency, day));
create table refunds (refund_id int auto_increment primary key, order_id varchar(45) not null,
    order_item_id int not null, amount decimal(10,2) not null, refunded_at datetime not null,
    foreign key (order_id, order_item_id) references order_items (order_id, order_item_id))"""
# Each step of an order, the last first, and the status that it has until then.
STEPS = {
    "order_delivered_customer_date": "shipped",
    "order_delivered_carrier_date": "processing",
    "order_approved_at": "created",
}
DIGITS = "if(currency = 'JPY', 0, 2)"


def load(database: Database, folder: Path, seed: int) -> None:
    dice, now = random.Random(seed), datetime.now(UTC).replace(tzinfo=None, microsecond=0)
    load_sample(database, folder, dice, now)
    database.sql(*TABLES.split(";"))
    database.sql("begin")
    add_currencies(database, dice)
    add_rates(database, dice, now)
    add_refunds(database, dice, now)
    bring_buyers_back(database, dice)
    database.sql("commit")


def load_sample(database: Database, folder: Path, dice: random.Random, now: datetime) -> None:
    database.sql("create database shop character set utf8mb4", "use shop", "set time_zone = '+00:00'")
    load_schema(database, folder / "schema.sql", dice)
    move_to(database, now)


def move_to(database: Database, now: datetime) -> None:
    """The sample thins out in its last days. So the present is the end of its last busy day, and the rest is undone."""
    days = f"select max(order_purchase_timestamp) as last from {SOLD} group by date(order_purchase_timestamp)"
    [[last]] = database.sql(f"select max(last) from ({days} having count(*) >= 20) busy")
    shift = f"interval {(now - datetime.fromisoformat(last)).total_seconds():.0f} second"
    times = ["order_purchase_timestamp", "order_estimated_delivery_date", *STEPS]
    database.sql(
        f"delete order_items from {SOLD} where order_purchase_timestamp > '{last}'",
        f"delete from orders where order_purchase_timestamp > '{last}'",
        f"update orders set {', '.join(f'{time} = {time} + {shift}' for time in times)}",
        f"update order_items set shipping_limit_date = shipping_limit_date + {shift}",
    )
    for time, status in STEPS.items():
        earlier = f"if(order_status = 'canceled', order_status, '{status}')"
        database.sql(f"update orders set {time} = null, order_status = {earlier} where {time} > '{now}'")


def add_currencies(database: Database, dice: random.Random) -> None:
    orders = [order for (order,) in database.sql("select order_id from orders order by 1")]
    chosen = dice.choices(["BRL", "USD", "JPY"], [6, 3, 1], k=len(orders))
    for currency, rate in RATES.items():
        listed = ", ".join(f"'{order}'" for order, own in zip(orders, chosen, strict=True) if own == currency)
        amounts = ", ".join(f"{name} = round({name} / {rate}, {DIGITS})" for name in ("price", "freight_value"))
        database.sql(
            f"update orders set currency = '{currency}' where order_id in ({listed})",
            f"update {SOLD} set {amounts} where currency = '{currency}'",
        )


def add_rates(database: Database, dice: random.Random, now: datetime) -> None:
    """A random walk, without weekends."""
    [[first]] = database.sql("select min(order_purchase_timestamp) - interval 7 day from orders")
    days = [now.date() - timedelta(back) for back in range((now - datetime.fromisoformat(first)).days + 1)]
    rows = []
    for currency, usual in RATES.items():
        rate = usual
        for day in (day for day in days if day.weekday() < 5):
            rate *= dice.lognormvariate(0, 0.007)
            rows.append(f"('{currency}', '{day}', {rate:.6f})")
    database.sql(f"insert into rates values {', '.join(rows)}")


def add_refunds(database: Database, dice: random.Random, now: datetime) -> None:
    """Of one item in ten: whole, in part, or in two parts. Cancelled orders have some, too."""
    items = f"select order_id, order_item_id, price, {DIGITS}, order_purchase_timestamp from {SOLD} order by 1, 2"
    rows = []
    for order, item, price, digits, bought in database.sql(items):
        for percent in dice.choice([[100], [100], [30], [25, 50]]) if dice.random() < 0.1 else []:
            time = datetime.fromisoformat(bought) + timedelta(seconds=dice.randrange(3600, 30 * 86400))
            if time <= now:
                rows.append(f"('{order}', {item}, {round(Decimal(price) * percent / 100, int(digits))}, '{time}')")
    database.sql(f"insert into refunds (order_id, order_item_id, amount, refunded_at) values {', '.join(rows)}")


def bring_buyers_back(database: Database, dice: random.Random) -> None:
    """Hardly anyone in Olist buys twice from one seller, and a comparison of zeros would prove little."""
    orders = f"""select min(seller_id), customer_id, customer_unique_id from {SOLD} join customers using (customer_id)
        group by 2, 3 order by min(order_purchase_timestamp), 2"""
    known: dict[str, list[str]] = {}
    for seller, customer, buyer in database.sql(orders):
        earlier = known.setdefault(seller, [])
        if earlier and dice.random() < 0.15:
            back = dice.choice(earlier)
            database.sql(f"update customers set customer_unique_id = '{back}' where customer_id = '{customer}'")
        else:
            earlier.append(buyer)
