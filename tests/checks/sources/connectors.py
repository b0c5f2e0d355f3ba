"""Real connectors send a changing table to a real Kafka, while they and holdfast are killed at random.

It fails unless holdfast's rows and metrics end exact and equal to the database's. The seed decides the statements and
who is killed when; what a connector repeats also depends on timing.
"""

import argparse
import json
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from random import Random

from tests.checks.harness import SERVICES, FailureError, Server, kill, spawn
from tests.checks.kafka_server import Kafka
from tests.checks.sources.connector_setups import Connector, Pipeline, canal, debezium, maxwell
from tests.checks.sources.database import Database
from tests.checks.sources.postgres import Postgres

SETUPS: dict[str, Callable[[Pipeline], Connector]] = {
    f"debezium_{database}_{encoding}": partial(debezium, encoding)
    for database in ("mysql", "postgres")
    for encoding in ("json", "schemas", "avro")
}
SETUPS |= {"canal": partial(canal, 1), "canal_partitioned": partial(canal, 3), "maxwell": maxwell}
TABLE = """create table orders (order_id bigint primary key, merchant_id int not null, status varchar(16),
    channel varchar(16), amount decimal(12,2), buyer_id bigint, paid_at {time})"""
CONFIG = """
[cluster]
partitions = 4

[[source]]
name = "shop"
kind = "kafka"
url = "kafka://{broker}"
tables = ["{connector.table}"]

[source.kafka]
{connector.keys}
"""
ROWS = """select order_id, merchant_id, status, coalesce(channel, '-'), amount, buyer_id, cast(paid_at as date) as d,
    extract(hour from paid_at) as h, extract(minute from paid_at) as m from orders"""
# holdfast's query, and the database's.
COMPARISONS = {
    ROWS: ROWS,
    "select merchant_id, coalesce(channel, '-'), cast(window_start as date), orders, gmv, smallest from gmv_day": """
        select merchant_id, coalesce(channel, '-'), cast(paid_at as date), count(*), sum(amount), min(amount)
        from orders where status = 'paid' group by 1, 2, 3""",
}
# Few, so that deleted keys come back; enough, so that later changes do not hide a lost one.
KEYS = 2000


class Load:
    def __init__(self, database: Database | Postgres, seed: int, *, changes_keys: bool) -> None:
        self.database, self.random, self.keys = database, Random(seed), set[int]()
        self.kinds = ["insert"] * 3 + ["update", "update of many", "move", "delete"] + ["key change"] * changes_keys
        self.counts = Counter[str]()

    def values(self) -> dict[str, str]:
        random = self.random
        paid_at = datetime.now(UTC) - timedelta(seconds=random.randrange(3 * 86400))
        return {
            "merchant_id": str(random.randint(1, 12)),
            "status": random.choice(["'paid'", "'paid'", "'refunded'"]),
            "channel": random.choice(["'web'", "'门店 \"é\"'", "null"]),
            "amount": f"{random.randint(-5000, 10 ** random.randint(3, 11)) / 100:.2f}",
            "buyer_id": str(random.getrandbits(30)),
            "paid_at": f"'{paid_at:%F %T}'",
        }

    def statement(self, kind: str) -> str:
        free = [it for it in range(max(KEYS, 2 * len(self.keys))) if it not in self.keys]
        values, new = self.values(), self.random.choice(free)
        if kind == "insert":
            self.keys.add(new)
            return f"insert into orders (order_id, {', '.join(values)}) values ({new}, {', '.join(values.values())})"
        old = self.random.choice(sorted(self.keys))
        if kind == "delete":
            self.keys.remove(old)
            return f"delete from orders where order_id = {old}"
        columns = ["merchant_id"] if kind == "move" else self.random.sample(list(values), 2)
        changes = [f"{column} = {values[column]}" for column in columns]
        if kind == "key change":
            self.keys ^= {old, new}
            changes.append(f"order_id = {new}")
        last = old + 10 * (kind == "update of many")
        return f"update orders set {', '.join(changes)} where order_id between {old} and {last}"

    def write(self, transactions: int, pause: float = 0) -> None:
        for _ in range(transactions):
            self.database.sql("begin")
            for _ in range(self.random.randint(1, 4)):
                kind = self.random.choice(self.kinds) if self.keys else "insert"
                self.database.sql(self.statement(kind))
                self.counts[kind] += 1
            self.database.sql("commit")
            time.sleep(pause)


class Trial:
    def __init__(self, pipeline: Pipeline, options: argparse.Namespace) -> None:
        self.pipeline, self.connector = pipeline, SETUPS[pipeline.name](pipeline)
        self.random, self.events = Random(f"{options.seed} {pipeline.name}"), Counter[str]()
        self.load = Load(pipeline.database, options.seed, changes_keys=self.connector.allows_key_changes)
        config = CONFIG.format(broker=pipeline.kafka.address, connector=self.connector)
        self.holdfast = Server(options.binary, pipeline.folder / "holdfast", config, options.patience)
        pipeline.stack.callback(self.holdfast.end_all)

    def messages(self) -> int:
        return self.pipeline.kafka.messages(self.connector.table.partition("/")[0]).total()

    def start_connector(self) -> None:
        """Waits for its first message, so that the next kill finds it at work."""
        before, log = self.messages(), self.pipeline.folder / "connector.log"
        self.process = spawn(self.connector.command, log, self.pipeline.folder)
        self.pipeline.stack.callback(kill, self.process)

        def trouble() -> str | None:
            end = log.read_text(errors="replace")[-1500:]
            if self.process.poll() is not None:
                raise FailureError(f"the connector has ended: {end}")
            insert = "insert into orders (order_id, merchant_id) values (-1, 1)"
            self.pipeline.database.sql("begin", insert, "delete from orders where order_id = -1", "commit")
            return None if self.messages() > before else end

        self.holdfast.wait("the connector", trouble, 0.5)

    def difference(self) -> str | None:
        sources = json.loads(self.holdfast.request("GET", "/api/v1/sources"))
        # Debezium was killed after its snapshot and before it saved that. The manual asks an operator for this.
        if "another snapshot" in str(sources) and not self.events["rereads"]:
            self.holdfast.command("source", "shop", "reread")
            self.events["rereads"] += 1
        for ours, theirs in COMPARISONS.items():
            answer = self.holdfast.query(ours)
            found = Counter(tuple(map(str, row)) for row in answer["rows"])
            wanted = Counter(map(tuple, self.pipeline.database.sql(theirs)))
            if found != wanted or not answer["quality"]["exact"]:
                extra, lacking = sorted(found - wanted), sorted(wanted - found)
                rows = f"{len(extra)} rows too many, {extra[:3]}; {len(lacking)} lacking, {lacking[:3]}"
                return f"{rows}\n{answer['quality']}\n{sources}"
        return None

    def run(self, kills: int) -> str:
        if self.connector.takes_snapshot:
            self.load.write(200)
        self.start_connector()
        self.holdfast.start()
        victims = self.random.sample(["connector", "holdfast"] * kills, 2 * kills)
        for number, victim in enumerate(victims):
            if number == kills:
                self.pipeline.database.sql("alter table orders add column note varchar(20)")
            self.load.write(self.random.randint(10, 200), pause=0.02)
            self.events[f"kills of {victim}"] += 1
            if victim == "connector":
                kill(self.process)
                self.load.write(20)
                self.start_connector()
            else:
                self.holdfast.end()
                self.load.write(20)
                self.holdfast.start()
        # These come after all repeats, so equality cannot be a passing state.
        self.load.write(20)
        self.holdfast.wait("exact answers that equal the database's", self.difference, 1)
        counts = {"rows": len(self.load.keys), "statements": self.load.counts.total(), "messages": self.messages()}
        return ", ".join(f"{count} {what}" for what, count in (counts | self.events).items())


def start_database(name: str, folder: Path, stack: ExitStack) -> Database | Postgres:
    if "postgres" in name:
        postgres = stack.enter_context(Postgres("postgres"))
        postgres.sql(TABLE.format(time="timestamp"), "alter table orders replica identity full")
        return postgres
    subprocess.run([SERVICES, "install", "mysql8"], check=True)
    mysql = stack.enter_context(Database("mysql8", folder / "mysql"))
    mysql.sql("create user connector identified with mysql_native_password by 'connector'")
    mysql.sql("grant all on *.* to connector", "set global time_zone = '+00:00'")
    mysql.sql("create database shop", "use shop", TABLE.format(time="datetime"))
    return mysql


def has_passed(name: str, kafka: Kafka, options: argparse.Namespace) -> bool:
    folder = kafka.folder.with_name(name)
    folder.mkdir()
    with ExitStack() as stack:
        try:
            pipeline = Pipeline(name, start_database(name, folder, stack), kafka, folder, stack)
            print(f"{name}: equal and exact; {Trial(pipeline, options).run(options.kills)}", flush=True)
        except FailureError as error:
            print(
                f"{name}: {error}\nrepeat it with --only {name} --seed {options.seed} --kills {options.kills}",
                flush=True,
            )
            return False
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--only", nargs="+", choices=SETUPS, default=list(SETUPS), metavar="NAME", help="%(choices)s")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--kills", type=int, default=3, help="of each connector, and as many of holdfast")
    parser.add_argument("--patience", type=float, default=120, help="seconds")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="a new folder in which logs and data stay")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="holdfast-connectors-") as temporary:
        folder = Path(options.keep or temporary).resolve()
        folder.mkdir(exist_ok=True)
        with Kafka(folder, "num.partitions=3") as kafka:
            failed = [name for name in options.only if not has_passed(name, kafka, options)]
    if failed:
        raise SystemExit(f"failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
