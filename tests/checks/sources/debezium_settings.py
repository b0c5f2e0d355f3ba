"""A real Debezium with random settings sends a changing table of PostgreSQL to a real Kafka.

Each run must end exact and equal to the database, or not exact with the name of a setting that has to change. Several
connectors share a worker and a database, since starting those takes most of the time.

    python3 -m tests.checks.sources.debezium_settings BINARY --runs 100
"""

import argparse
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from random import Random

from tests.checks.harness import FailureError, Server, free_address, kill, spawn, wait
from tests.checks.kafka_server import Kafka, java
from tests.checks.sources.connector_setups import ON_POSTGRES, WORKER
from tests.checks.sources.connectors import TABLE, Load
from tests.checks.sources.postgres import Postgres

SHARING_A_WORKER = 10
JSON = "org.apache.kafka.connect.json.JsonConverter"
MORE_COLUMNS = """alter table orders add sent_at timestamptz default clock_timestamp(),
    add due_on date default current_date + (random() * 900)::int,
    add token bytea default sha224(random()::text::bytea)"""
MERCHANTS_STAY = """create function stay() returns trigger language plpgsql as
    'begin new.merchant_id = old.merchant_id; return new; end';
    create trigger stay before update on orders for each row execute function stay()"""
CHOICES = {
    "time.precision.mode": [
        "adaptive",
        "adaptive_time_microseconds",
        "connect",
        "isostring",
        "microseconds",
        "nanoseconds",
    ],
    "decimal.handling.mode": ["precise", "double", "string"],
    "binary.handling.mode": ["bytes", "base64", "base64-url-safe", "hex"],
    "snapshot.mode": ["initial", "always", "when_needed"],
    "tombstones.on.delete": ["true", "false"],
    "provide.transaction.metadata": ["true", "false"],
    "schema.name.adjustment.mode": ["none", "avro"],
    "heartbeat.interval.ms": ["0", "500"],
    "value.converter.schemas.enable": ["true", "false"],
    "value.converter.decimal.format": ["BASE64", "NUMERIC"],
}
ROUTERS = [
    {},
    {"type": "io.debezium.transforms.ByLogicalTableRouter", "topic.regex": "(.*).public.orders"},
    {"type": "org.apache.kafka.connect.transforms.RegexRouter", "regex": "(.*).public.orders"},
]
UNITS = {"connect": "local_ms", "isostring": "local", "nanoseconds": "local_ns"}
CONFIG = """cluster.partitions = 2
[[table]]
name = "orders"
key = ["order_id"]
partition_by = "merchant_id"
time = "paid_at"
datetime_zone = "Asia/Shanghai"
[table.columns]
order_id = "int"
merchant_id = "int"
channel = "text"
amount = "decimal(12,2)"
paid_at = "timestamp"
sent_at = "timestamp"
due_on = "date"
token = "text"
[[source]]
name = "shop"
kind = "kafka"
url = "kafka://{broker}"
tables = ["{topic}"]
into = "orders"
[source.kafka]
format = "{format}"
units = {{ {units} }}
keep_owners = {keeps}
"""
ROWS = """select order_id, merchant_id, coalesce(channel, '-'), amount, floor(extract(epoch from {paid_at})),
    floor(extract(epoch from sent_at)), due_on, {token} from orders"""
BASE64 = "encode(token, 'base64')"
TOKENS = {"hex": "encode(token, 'hex')", "base64": BASE64, "base64-url-safe": f"translate({BASE64}, '+/', '-_')"}


class Run:
    """The settings of one connector, and holdfast's as the manual gives them."""

    def __init__(self, seed: int, *, is_unwrapped: bool, has_old_rows: bool) -> None:
        self.has_old_rows = has_old_rows
        dice, self.name, self.is_unwrapped = Random(seed), f"run{seed}", is_unwrapped
        self.settings = {name: dice.choice(values) for name, values in CHOICES.items()}
        self.has_schemas = self.settings["value.converter.schemas.enable"] == "true"
        self.topic, transforms = f"{self.name}.public.orders", {}
        if router := dice.choice(ROUTERS):
            self.topic = f"{self.name}.all"
            transforms["route"] = router | {"topic.replacement" if "topic.regex" in router else "replacement": "$1.all"}
        if is_unwrapped:
            transforms["unwrap"] = {
                "type": "io.debezium.transforms.ExtractNewRecordState",
                "delete.tombstone.handling.mode": dice.choice(["rewrite", "rewrite-with-tombstone", "tombstone"]),
                "add.fields": dice.choice(["", "op,table,source.ts_ms"]),
                "replace.null.with.default": "false",
            }
        self.settings["transforms"] = ",".join(transforms)
        for name, keys in transforms.items():
            self.settings |= {f"transforms.{name}.{key}": value for key, value in keys.items()}

    def properties(self, port: int) -> str:
        fixed = {"name": self.name, "topic.prefix": self.name, "slot.name": self.name, "skipped.operations": "none"}
        fixed |= {"database.hostname": "127.0.0.1", "database.port": str(port), "poll.interval.ms": "100"}
        fixed |= {"value.converter": JSON, "value.converter.replace.null.with.default": "false", "key.converter": JSON}
        fixed["key.converter.schemas.enable"] = str(self.has_schemas)
        return ON_POSTGRES + "".join(f"{key}={value}\n" for key, value in (fixed | self.settings).items())

    def config(self, broker: str) -> str:
        mode, units = self.settings["time.precision.mode"], {}
        if not self.has_schemas:
            units = {"paid_at": UNITS.get(mode, "local_us"), "due_on": "days"}
        elif self.is_unwrapped and mode == "connect":
            units = {"paid_at": "local_ms"}
        listed = ", ".join(f'"orders.{column}" = "{unit}"' for column, unit in units.items())
        form, keeps = "json" if self.is_unwrapped else "debezium", str(not self.has_old_rows).lower()
        return CONFIG.format(broker=broker, topic=self.topic, format=form, units=listed, keeps=keeps)

    def true_rows(self, database: Postgres) -> Counter[tuple[str, ...]]:
        # A text is a text, whatever it encodes. Only a schema says that Base64 stands for bytes.
        token = TOKENS.get(self.settings["binary.handling.mode"], TOKENS["hex"] if self.has_schemas else BASE64)
        rows = database.sql(ROWS.format(paid_at="paid_at at time zone 'Asia/Shanghai'", token=token))
        return Counter(map(tuple, rows))

    def outcome(self, holdfast: Server, database: Postgres, written_at: float) -> str:
        wanted, found_outcome = self.true_rows(database), []

        def trouble() -> str | None:
            answer = holdfast.query(ROWS.format(paid_at="paid_at", token="token"))
            found = Counter(tuple(map(str, row)) for row in answer["rows"])
            if answer["quality"]["exact"]:
                found_outcome.append("equal")
                extra, lacking = list(found - wanted), list(wanted - found)
                return None if found == wanted else f"exact, with {extra[:2]} for {lacking[:2]}"
            said = holdfast.request("GET", "/api/v1/sources").decode()
            named = [name for name in self.settings if "." in name and name.rpartition("unwrap.")[2] in said]
            found_outcome.append(f"refused for {', '.join(named)}")
            return None if named else f"not exact {time.time() - written_at:.0f} s after the last change: {said}"

        holdfast.wait("an outcome", trouble, 0.5)
        return found_outcome[-1]


def start_worker(runs: list[Run], kafka: Kafka, database: Postgres, folder: Path, stack: ExitStack) -> None:
    worker = WORKER.format(broker=kafka.address, address=free_address(), codec="lz4")
    (folder / "worker.properties").write_text(f"{worker}key.converter={JSON}\nvalue.converter={JSON}\n")
    for run in runs:
        (folder / f"{run.name}.properties").write_text(run.properties(database.port))
    files = ["worker.properties", *(f"{run.name}.properties" for run in runs)]
    log = folder / "worker.log"
    stack.callback(kill, spawn(java("debezium", "org.apache.kafka.connect.cli.ConnectStandalone", *files), log, folder))
    streaming = "select count(*) from pg_stat_replication where state = 'streaming'"
    wait("the connectors", lambda: None if database.one(streaming) == str(len(runs)) else log.read_text()[-1500:], 240)


def outcomes(seeds: range, kafka: Kafka, options: argparse.Namespace) -> list[str]:
    is_unwrapped = seeds.start // SHARING_A_WORKER % 3 == 1
    has_old_rows = seeds.start // SHARING_A_WORKER % 2 == 0
    runs = [Run(seed, is_unwrapped=is_unwrapped, has_old_rows=has_old_rows) for seed in seeds]
    folder = kafka.folder.with_name(str(seeds.start))
    folder.mkdir()
    with ExitStack() as stack:
        database = stack.enter_context(Postgres("postgres", max_wal_senders="30", max_replication_slots="30"))
        database.sql(TABLE.format(time="timestamp"), MORE_COLUMNS, "create publication dbz_publication for all tables")
        if has_old_rows:
            database.sql("alter table orders replica identity full")
        # Without keep_owners, unwrapped messages cannot show that a row has left its merchant, as the manual says.
        if is_unwrapped and has_old_rows:
            database.sql(MERCHANTS_STAY)
        load = Load(database, seeds.start, changes_keys=True)
        load.write(60)
        start_worker(runs, kafka, database, folder, stack)
        load.write(100)
        written_at, found = time.time(), []
        for run in runs:
            with Server(options.binary, folder / run.name, run.config(kafka.address), options.patience) as holdfast:
                holdfast.start()
                try:
                    found.append(run.outcome(holdfast, database, written_at))
                    print(f"{run.name}: {found[-1]}", flush=True)
                except FailureError as error:
                    found.append("failed")
                    print(f"{run.name}: FAILED with {run.settings}: {str(error)[:900]}", flush=True)
        return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--first", type=int, default=0, help=f"the first seed, a multiple of {SHARING_A_WORKER}")
    parser.add_argument("--runs", type=int, default=20)
    parser.add_argument("--patience", type=float, default=30, help="seconds")
    options, counts = parser.parse_args(), Counter[str]()
    end = options.first + options.runs
    with (
        tempfile.TemporaryDirectory(prefix="holdfast-debezium-") as folder,
        Kafka(Path(folder), "num.partitions=3") as kafka,
    ):
        for first in range(options.first, end, SHARING_A_WORKER):
            counts.update(outcomes(range(first, min(first + SHARING_A_WORKER, end)), kafka, options))
    print(", ".join(f"{count} {outcome}" for outcome, count in counts.most_common()))
    raise SystemExit("failed" in counts)


if __name__ == "__main__":
    main()
