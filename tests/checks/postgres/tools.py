"""Random histories under the real pg_partman and pg_repack. The server needs both, so they run only when named:

apt-get install postgresql-15-partman postgresql-15-repack
HOLDFAST_HISTORIES=100 python3 -m tests.checks.postgres.traps BINARY postgres tools.
"""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from random import Random

from tests.checks.postgres.captured_shop import COLUMNS, PUBLISH, ROWS, Shop, case, require

# Trade begins at the id 100, and the first partitions have nothing else than the three first rows.
MANAGED = f"""create schema partman; create extension pg_partman schema partman; create extension pg_repack;
    create table orders ({COLUMNS}, primary key (id)) partition by range (id);
    select partman.create_parent('public.orders', 'id', 'native', '50', p_premake := 4); {ROWS} {PUBLISH}"""
PARTS = "select relname from pg_class join pg_inherits on inhrelid = oid where inhparent = 'orders'::regclass"


class ToolHistory:
    def __init__(self, shop: Shop, seed: int) -> None:
        self.shop, self.dice = shop, Random(seed)
        self.has_full_identity = seed % 2 == 0

    def give_identity(self) -> None:
        """pg_partman 4 does not hand it on."""
        for (name,) in self.shop.db.sql(f"{PARTS} and relreplident <> 'f'") if self.has_full_identity else []:
            self.shop.run(f"alter table {name} replica identity full")

    def sell(self) -> None:
        shop, first = self.shop, self.shop.last_id + 1
        shop.last_id += self.dice.randrange(2, 50)
        shop.run(
            f"insert into orders select n, 1 + n % 3, 'paid', n from generate_series({first}, {shop.last_id}) n",
            f"update orders set amount = amount + 1, shop = 1 + shop % 3 where id % 7 = {first % 7}",
            f"delete from orders where id % 23 = {first % 23}",
        )

    def maintain(self) -> None:
        self.shop.run("select partman.run_maintenance()")
        if self.dice.random() < 0.7:
            self.give_identity()

    def expire(self) -> None:
        """It drops old partitions, or only detaches them."""
        keeps = self.dice.choice(["true", "false"])
        self.shop.run(f"update partman.part_config set retention = '100', retention_keep_table = {keeps}")
        self.maintain()

    def repack(self) -> None:
        (name,) = self.dice.choice(self.shop.db.sql(f"{PARTS} order by 1"))
        tables = self.dice.choice([["--table", name], ["--parent-table", "orders"]])
        server = ["--host", "127.0.0.1", "--port", str(self.shop.db.port), "--username", "postgres", "--dbname", "shop"]
        # Without the last flag it would end holdfast's sessions rather than wait for them.
        command = ["pg_repack", *server, *tables, "--no-kill-backend"]
        with ThreadPoolExecutor() as pool:
            repacking = pool.submit(subprocess.run, command, capture_output=True, text=True, check=False, timeout=90)
            self.shop.trade()
            done = repacking.result()
        require(done.returncode == 0 and "WARNING" not in done.stderr, f"pg_repack has failed: {done.stderr}")

    def happen(self) -> None:
        self.sell()
        self.maintain()
        self.dice.choices([self.sell, self.expire, self.repack], [2, 1, 2])[0]()

    def run(self, events: int) -> None:
        shop = self.shop
        shop.capture["batch_rows"] = self.dice.choice([16, 1000])
        shop.witness.splits_transactions = shop.capture["batch_rows"] == 16
        self.give_identity()
        shop.start()
        for _ in range(events):
            if self.dice.random() < 0.25:
                with shop.killed():
                    self.happen()
            else:
                self.happen()
            if self.dice.random() < 0.6:
                shop.agrees()


def random_history(seed: int) -> None:
    @case(MANAGED, f"random history {seed}")
    def steps(shop: Shop) -> None:
        ToolHistory(shop, seed).run(6)


for history in range(int(os.environ.get("HOLDFAST_HISTORIES", "2"))):
    random_history(history)
