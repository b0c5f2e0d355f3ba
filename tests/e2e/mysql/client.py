"""PyMySQL, SQLAlchemy and pandas: prints the tables, and one order."""

import itertools
import os
from datetime import UTC

import pandas
import sqlalchemy as sa

url = f"mysql+pymysql://bi:{os.environ['MYSQL_PWD']}@127.0.0.1:{os.environ['MYSQL_TCP_PORT']}/shop"
engine = sa.create_engine(url, pool_pre_ping=True, connect_args={"init_command": "set time_zone = 'UTC'"})
inspector = sa.inspect(engine)
print(*inspector.get_table_names(), *inspector.get_view_names(), sep="\n")
assert not inspector.has_table("absent")
assert [column["name"] for column in inspector.get_columns("sales")] == ["merchant_id", "amount"]

orders = sa.Table("orders", sa.MetaData(), autoload_with=engine)
assert str(orders.c.amount.type) == "DECIMAL(12, 2)"
assert orders.primary_key.columns.keys() == ["merchant_id", "order_id"]
with engine.connect() as connection:
    for order in connection.execute(sa.select(orders).where(orders.c.channel == "it's a \\")):
        paid = order.paid_at.replace(tzinfo=UTC).isoformat(timespec="milliseconds")
        print(paid.replace("+00:00", "Z"), order.channel, order.amount)

assert pandas.read_sql("sales", engine).amount.max() == 30
assert list(pandas.read_sql(sa.select(orders).order_by("order_id").offset(2), engine).order_id) == [3, 4]
sums = pandas.read_sql("select sum(gmv) from gmv_day where merchant_id = %(m)s", engine, params={"m": 42})
assert sums.to_dict("list") == {"sum(gmv)": [65.0]}

# PyMySQL writes parameters into the text.
cursor = engine.raw_connection().cursor()
signs = ["'", '"', "\\", "`", "\0", "\n", "\x1a", "%", "?", "$1", "-- ", "/*", ";", "ä😀"]
for first in signs:
    texts = tuple(first + "".join(rest) for rest in itertools.product(signs, repeat=2))
    cursor.execute("select " + ", ".join(["%s"] * len(texts)), texts)
    assert cursor.fetchall() == (texts,)
