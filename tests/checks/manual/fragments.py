"""Completes the TOML blocks that show only part of a configuration."""

TABLE = '[[table]]\nname = "example"\nkey = ["id"]\n'
ORDERS = """
[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
columns = { order_id = "int", merchant_id = "int", paid_at = "timestamp" }
"""
FLIGHTS = """
[[table]]
name = "flights"
key = ["id"]
partition_by = "carrier"
time = "at"
columns = { id = "int", carrier = "text", origin = "text", distance = "int", delay = "decimal(6,1)", at = "timestamp" }
"""
SOURCE = '[[source]]\nname = "shop"\nkind = "mysql"\nurl = "mysql://holdfast@127.0.0.1:3306"\n'
METRIC_BODY = '\ntable = "orders"\nselect = ["count(*) as orders"]\nwindows = ["day"]\n'

# By how a block begins: the text before it, and the text after it.
CONTEXTS = {
    "columns =": (TABLE, ""),
    "parent =": (ORDERS + TABLE, 'columns = { id = "int", order_id = "int" }'),
    "tables =": (SOURCE, ""),
    "archived_after_days =": (ORDERS, SOURCE + 'tables = ["shop.orders"]'),
    '[[table]]\nname = "products"': (ORDERS, ""),
    '[[table]]\nname = "items"\nkey = ["id"] ': (ORDERS.replace(" }", ', line_items = "text" }'), ""),
    '[[metric]]\nname = "punctuality"': (FLIGHTS, ""),
    '[[metric]]\nname = "gmv"': ("", METRIC_BODY),
}


def complete(block: str, previous: str) -> str:
    """A whole configuration. A view reads the tables of the page's previous one."""
    if block.startswith("[[view]]"):
        return f"{previous}\n{block}\n"
    before, after = next((context for start, context in CONTEXTS.items() if block.startswith(start)), ("", ""))
    return f"{before}{block}\n{after}\n"
