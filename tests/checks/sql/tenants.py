"""Asks a tenant's generated queries of two servers that differ only in the data of other tenants.

All responses must be the same: rows, plans, listings and errors. On one server the others have values on which casts
and sums fail. An analyst asks the same, to show that these queries can tell the two servers apart.
"""

import json
import sys
from collections import Counter

from tests.checks.sql import small_shop
from tests.checks.sql.running import Findings, Holdfast, Json, arguments, kind_of, running
from tests.checks.sql.selects import Generator, Term

ANALYST, TENANT, WITHOUT_ROWS = (f"{it}-token-of-this-check-on-loopback" for it in ("analyst", "tenant", "metrics"))
TOKENS = f"""[http]
tokens = [
    {{ name = "analyst", token = "{ANALYST}", scopes = ["admin"] }},
    {{ name = "tenant", token = "{TENANT}", scopes = ["rows"], key = 1 }},
    {{ name = "metrics", token = "{WITHOUT_ROWS}", scopes = ["query"], key = 1 }},
]
"""
LINES = "from orders o join items i using (order_id)"
# In each view a restriction could come too late, or not at all.
OWNED = {
    "all_items": "select merchant_id, i.code, quantity from items i left join orders o using (order_id)",
    "both_sides": "select merchant_id, i.code, quantity from items i full join orders o using (order_id)",
    "codes": "select merchant_id, code, quantity from sales union all select merchant_id, code, 1 from orders",
    "casting": f"select merchant_id, i.code, quantity {LINES} where cast(i.code as int) > 0",
    "computing": "select merchant_id, i.code, quantity from orders "
    "join (select order_id, code, quantity + 1 as quantity from items) i using (order_id)",
    "grouped": "select merchant_id, i.code, quantity from orders "
    "join (select order_id, code, max(quantity) as quantity from items group by 1, 2) i using (order_id)",
    "looked_up": "select merchant_id, code, "
    "(select max(cast(code as int)) from items where order_id = o.order_id) as quantity from orders o",
    "counted": f"select merchant_id, i.code, count(*) over () as quantity {LINES}",
    "largest": f"select merchant_id, i.code, quantity {LINES} order by 3 desc nulls last, 2 limit 5",
    "totals": f"select merchant_id, max(i.code) as code, count(*) as quantity {LINES} group by rollup (merchant_id)",
}
VIEWS = "".join(f'[[view]]\nname = "{it}"\nowner = "merchant_id"\nsql = "{sql}"\n' for it, sql in OWNED.items())
VIEWS += '[[view]]\nname = "everybody"\nsql = "select count(*) as orders, max(code) as code from orders"\n'
WRITTEN = [
    *(f"select * from {it}" for it in [*small_shop.SOURCES, "everybody", *OWNED]),
    *(f"select * from information_schema.{it}" for it in ["tables", "columns", "views", "schemata", "statistics"]),
    *(f"select count(*) from {it} where cast(code as int) > 0" for it in ["orders", "sales", *OWNED]),
    *(f"select count(*) from {it} where quantity + 1 > 0" for it in ["items", "sales", *OWNED]),
    "select * from all_items where merchant_id is null or merchant_id <> 1",
    "select * from sales where order_id = 900 and cast(code as int) = 1",
    "select (select code from sales where order_id = 900)",
    "select (select order_id from orders where merchant_id = 2)",
    "select count(*) from orders o join sales s on cast(s.code as int) = o.buyer_id",
    "select count(*) from sales s join items i on i.order_id > s.order_id",
    "with orders as (select 900 as order_id, 1 as merchant_id, date '2026-03-27' as paid_at) select * from sales",
    "with sales as (select * from items) select * from sales",
    "select * from (values (900), (901)) v(n) left join sales s on s.order_id = v.n",
    "select t.table_name, (select count(*) from orders) from information_schema.tables t",
]
LARGEST = 2**63 - 1


class Curious(Generator):
    """Adds conditions that fail only on the values of others."""

    def condition(self, scope: list[Term]) -> str:
        forms = [f"cast({name} as int) >= 0" for name, _ in scope if name.endswith(".code")]
        forms += [f"{name} + 1 > 0" for name, _ in scope if name.endswith((".buyer_id", ".quantity"))]
        forms += [f"cast({it} as decimal(7,2)) > 0" for it, _ in scope if it.endswith((".amount", ".price", ".gmv"))]
        return self.pick(forms) if forms and self.chance(0.4) else super().condition(scope)


def others(seed: int) -> small_shop.Shop:
    shop = small_shop.Shop(seed, range(100, 140), range(2, 14))
    # So many that some share the tenant's partition.
    for order, merchant in enumerate(range(2, 14), 900):
        both = {"order_id": order, "code": "secret"}
        paid = {"amount": "9876543210.00", "paid_at": "2026-03-28T10:00:00Z"}
        shop.add("orders", both | paid | {"merchant_id": merchant, "buyer_id": LARGEST})
        shop.add("items", both | {"line": 0, "product_id": 1, "quantity": LARGEST, "price": "9876543210.00"})
        shop.add("disputes", {"dispute_id": order, "merchant_id": merchant})
    return shop


def seen(server: Holdfast, sql: str, caller: Json) -> Json:
    """A response without what changes from one moment to the next."""
    answer = server.ask(sql, **caller)
    answer.pop("took_us", None)
    if "rows" in answer:
        if not sql.startswith("explain"):
            answer["rows"].sort(key=json.dumps)
        for name in ("as_of", "as_of_newest", "age_ms", "served_by"):
            answer["quality"].pop(name, None)
    return answer


def questions(seed: int, count: int) -> list[tuple[str, Json]]:
    callers: list[Json] = [{"token": TENANT}, {"token": ANALYST, "keys": [1]}, {"token": WITHOUT_ROWS}]
    texts = [*WRITTEN, *(f"explain {it}" for it in WRITTEN), "show tables", "describe sales", "describe items"]
    asked = [(sql, caller) for sql in texts for caller in callers]
    sources = [*small_shop.SOURCES, *["orders", "sales", "sales", "customers", "refunds", "gmv_day"] * 5]
    for number in range(count):
        generator = Curious(f"{seed} {number}", sources)
        sql = ("explain " if generator.chance(0.1) else "") + generator.query().sql
        asked.append((sql, generator.random.choices(callers, [15, 4, 1])[0]))
    return asked


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--queries", type=int, default=3_000)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    config, findings = TOKENS + small_shop.config() + VIEWS, Findings()
    asked = questions(options.seed, options.queries)
    own = small_shop.Shop(options.seed, range(20), range(1, 2)).with_products()
    # So that no range of the tenant's orders leaves the others out.
    own.add("orders", {"order_id": 1000, "merchant_id": 1})
    outcomes: Counter[str] = Counter()
    with running(options.binary, config) as alone, running(options.binary, config) as shared:
        for server in (alone, shared):
            server.token = ANALYST
            own.send(server)
        others(options.seed).send(shared)
        for sql, caller in asked:
            one, other = seen(alone, sql, caller), seen(shared, sql, caller)
            outcomes[one.get("code", "answered")] += 1
            if one != other or one.get("status", 200) >= 500:
                shown = [str(it.get("rows", it))[:250] for it in (one, other)]
                findings.add(kind_of(other), sql, f"{caller}\n    alone  {shown[0]}\n    shared {shown[1]}")
        control = [(seen(alone, sql, {}), seen(shared, sql, {})) for sql, _ in asked[-100:]]
    told_apart = [other for one, other in control if one != other]
    by_errors = sum(it.get("code") == "sql-value" for it in told_apart)
    findings.show("DIFFERENT", 6)
    print(f"seed {options.seed}: {len(findings)} of {len(asked)} responses differ; {dict(outcomes)}")
    print(f"for an analyst {len(told_apart)} of {len(control)} differ, {by_errors} of them by errors on values")
    return len(findings) > 0 or outcomes["answered"] < len(asked) / 2 or not 0 < by_errors < len(told_apart)


if __name__ == "__main__":
    sys.exit(main())
