"""A shop's database with a holdfast that captures it, and the words in which cases are written."""

import contextlib
import itertools
import json
import re
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from tests.checks.ddl.wire import RefusedError
from tests.checks.harness import FailureError, Json, RequestError, Server
from tests.checks.postgres.barrier import Barrier
from tests.checks.postgres.witness import State, Witness, as_of, grouped
from tests.checks.sources.postgres import PASSWORD, Postgres
from tests.checks.sources.shop import Rows, rows_of

COLUMNS = (
    "id int not null, shop int not null, status text, amount numeric(12,2), at timestamptz default now(), note text"
)
ROWS = "insert into orders values (1, 1, 'paid', 10.10), (2, 1, 'new', 20.20), (3, 2, 'paid', 30.30);"
ENUM = "create type state as enum ('new', 'paid'); alter table orders alter status type state using status::state;"
PUBLISH = "create publication holdfast for table orders;"


def full(*tables: str) -> str:
    return "".join(f"alter table {table} replica identity full;" for table in tables)


def partition(number: int) -> str:
    return f"create table orders_{number} partition of orders for values in ({number});"


TABLE = f"create table orders ({COLUMNS}, primary key (id)); {ROWS}"
PARTITIONS = f"""create table orders ({COLUMNS}, primary key (id, shop)) partition by list (shop);
    {partition(1)} {partition(2)} {ROWS}"""
PLAIN = TABLE + full("orders") + PUBLISH
PARTITIONED = PARTITIONS + full("orders", "orders_1", "orders_2") + PUBLISH
SLOT = "from pg_replication_slots where slot_name = 'holdfast_shop'"
STREAM = """from pg_stat_replication join pg_replication_slots on active_pid = pid
    where slot_type = 'logical' and not temporary and state <> 'startup'"""

# Each with the same query of the database.
QUERIES = {
    "select shop, id, status, amount from orders": "select shop, id, status::text, round(amount, 2) from {}",
    "select shop, status, sum(n), sum(total) from sales_day where shop in (1, 2, 3) group by 1, 2": (
        "select shop, status::text, count(*), round(sum(amount), 2) from (select * from {}) sales"
        " where shop in (1, 2, 3) group by 1, 2"
    ),
}
CONFIG = """
cluster.partitions = 2
slave.heartbeat = "200ms"
[[metric]]
name = "sales"
table = "orders"
group_by = {groups}
select = ["count(*) as n", "sum(amount) as total"]
windows = ["day"]
[[table]]
name = "orders"
key = ["id"]
time = "at"
"""


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise FailureError(otherwise)


class Shop(contextlib.ExitStack):
    """Cases change `columns`, `capture` and `source`, the sections of the configuration, before they call `start`."""

    def __init__(self, binary: str, db: Postgres, patience: float) -> None:
        super().__init__()
        self.db, self.holdfast = db, Server(binary, db.folder / "holdfast", patience=patience)
        self.columns: Json = {
            "id": "int",
            "shop": "int",
            "status": "text",
            "amount": "decimal(12,2)",
            "at": "timestamp",
        }
        self.capture: Json = {
            "verify_every": "0s",
            "flush": "100ms",
            "heartbeat": "200ms",
            "save": "200ms",
            "retry_most": "1s",
        }
        self.source: Json = {"name": "shop", "kind": "postgres", "tables": ["public.orders"], "into": "orders"}
        self.owner = "shop"
        self.table_keys = ""
        self.tiers = ""
        self.other_tables = ""
        self.connect_to(db.port)
        self.set_password(PASSWORD)
        # Where the shop writes, and what holdfast has to equal.
        self.table = self.truth = "orders"
        self.witness, self.last_id, self.is_over = Witness(), 100, threading.Event()
        db.sql("alter default privileges grant select on tables to holdfast")
        # SCRAM would take most of the processor's time.
        self.admit("host", "trust")
        self.callback(self.holdfast.end_all)
        self.callback(self.is_over.set)
        threading.Thread(target=self.keep_asking, daemon=True).start()

    # The database

    def admit(self, connection: str, method: str) -> None:
        rules = f"{connection} all holdfast 127.0.0.1/32 {method}\nhost all,replication postgres 127.0.0.1/32 trust\n"
        (self.db.data / "pg_hba.conf").write_text(rules)
        self.db.configure()

    def run(self, *statements: str) -> None:
        """Each is one transaction."""
        for statement in statements:
            with self.changing():
                self.db.sql(statement)

    @contextlib.contextmanager
    def changing(self) -> Iterator[None]:
        """Around one commit."""
        earliest = time.time()
        yield
        latest = time.time()
        rows = {ours: grouped(self.true_rows(theirs)) for ours, theirs in QUERIES.items()}
        self.witness.states.append(State(earliest, latest, rows))

    def true_rows(self, query: str) -> Rows:
        try:
            return sorted(self.db.sql(query.format(self.truth)))
        except RefusedError as error:
            require("does not exist" in str(error), str(error))
            return []

    def trade(self) -> None:
        """Inserts, updates and deletes. It changes old rows too, which shows whether they were counted as they are."""
        self.last_id += 2
        rows = f"({self.last_id - 1}, 2, 'new', 1.01), ({self.last_id}, 2, 'new', 2.02)"
        self.run(
            f"insert into {self.table} (id, shop, status, amount) values {rows}",
            f"update {self.table} set amount = amount + 1 where id < 200",
            f"delete from {self.table} where id = {self.last_id}",
        )

    def write_log(self, megabytes: int) -> None:
        """From another database."""
        with self.db.session("postgres") as other:
            other.sql(f"select pg_logical_emit_message(true, 'other', repeat('x', {megabytes} << 20))")

    def until(self, condition: str, nudge: str = "") -> None:
        self.holdfast.until(condition, lambda: self.db.sql(nudge, f"select {condition}") == [["t"]])

    def until_confirmed(self) -> None:
        self.until(f"confirmed_flush_lsn >= '{self.db.one('select pg_current_wal_lsn()')}' {SLOT}")

    # holdfast

    def connect_to(self, port: int, database: str = "shop") -> None:
        self.source["url"] = f"postgres://holdfast@127.0.0.1:{port}/{database}"

    def barrier(self) -> Barrier:
        barrier = Barrier()
        barrier.lead_to(self.db)
        self.connect_to(barrier.port)
        return barrier

    def set_password(self, password: str) -> None:
        (self.holdfast.folder / "password").write_text(password)

    def configure(self) -> None:
        source = self.source | {"password.file": "password"}
        groups = ["status"] if self.owner == "shop" else ["shop", "status"]
        lines = [CONFIG.format(groups=groups), f'partition_by = "{self.owner}"', self.table_keys, self.tiers]
        for heading, keys in ("[table.columns]", self.columns), ("[capture]", self.capture), ("[[source]]", source):
            lines += [heading, *(f"{key} = {json.dumps(value)}" for key, value in keys.items())]
        self.holdfast.config.write_text("\n".join([*lines, self.other_tables]))

    def launch(self) -> None:
        # The case may have chosen another `truth`.
        with self.changing():
            self.configure()
        self.holdfast.launch()

    def start(self) -> None:
        self.launch()
        self.agrees()
        # The snapshot alone gives an exact answer. Cases go on to disturb the log's connection, which comes later.
        self.until(f"count(*) > 0 {STREAM}")

    @contextlib.contextmanager
    def killed(self) -> Iterator[None]:
        self.holdfast.end()
        yield
        self.launch()

    def doctor(self) -> tuple[bool, str]:
        """Is all well, and what it says."""
        self.configure()
        done = self.holdfast.run("doctor", "--config", self.holdfast.config)
        return done.returncode == 0, (done.stdout + done.stderr).partition("\n\n")[2] or done.stderr

    def follow_advice(self) -> bool:
        """Runs the SQL that `doctor` prints, while the shop trades. Is all well then?"""
        for _ in range(6):
            is_well, said = self.doctor()
            statements = re.findall(r"`((?:alter|create|drop|grant|select|set) [^`]+)`", said)
            if is_well or not statements:
                return is_well
            for statement in filter(None, ";".join(statements).split(";")):
                self.run(statement)
                self.trade()
        raise FailureError(f"doctor's advice does not help: {said}")

    def get(self, path: str) -> str:
        return self.holdfast.request("GET", path).decode()

    def incidents(self) -> str:
        return "\n".join(incident["text"] for incident in json.loads(self.get("/api/v1/incidents"))["open"])

    def ask(self, query: str) -> Json:
        answer = self.holdfast.query(query)
        self.witness.note_answer(query, answer)
        return answer

    def keep_asking(self) -> None:
        queries = itertools.cycle(QUERIES)
        while not self.is_over.wait(0.2):
            with contextlib.suppress(RequestError):
                self.ask(next(queries))

    def logs(self) -> str:
        ours = [line for line in self.holdfast.log().splitlines() if re.search("capture|WARN|ERROR|panic", line)]
        return "\n".join([*ours[-8:], *self.db.log().splitlines()[-6:]])

    # What has to hold

    def agrees(self) -> None:
        """Answers become exact as of now, and none has been wrong."""
        now = time.time()

        def trouble() -> str | None:
            self.witness.judge()
            answers = (self.ask(query) for query in QUERIES)
            return next((str(it["quality"]) for it in answers if not it["quality"]["exact"] or as_of(it) <= now), None)

        self.holdfast.wait("a fresh and exact answer", trouble)
        self.witness.judge()

    def is_corrected(self) -> None:
        """Like `agrees`, for changes that only verification can find: answers until then are forgiven."""
        self.holdfast.until(
            "the correction",
            lambda: all(rows_of(self.ask(ours)) == self.true_rows(theirs) for ours, theirs in QUERIES.items()),
        )
        self.witness.forgiven_until = time.time()
        self.agrees()

    def reports(self, pattern: str) -> None:
        def trouble() -> str | None:
            said = self.get("/api/v1/sources") + self.incidents()
            return None if re.search(pattern, said) else said

        self.holdfast.wait(f"a report of '{pattern}'", trouble)

    def is_refused(self, pattern: str) -> None:
        is_well, said = self.doctor()
        require(not is_well and re.search(pattern, said), f"doctor does not refuse it for '{pattern}': {said}")

    def is_repaired_by_advice(self) -> None:
        if not self.follow_advice():
            raise FailureError(f"doctor prints no SQL: {self.doctor()[1]}")

    @contextlib.contextmanager
    def without_reread(self) -> Iterator[None]:
        # Else a restart might rightly repeat the first reading.
        self.trade()
        self.until_confirmed()
        earlier, readings = len(self.db.log()), self.readings()
        yield
        self.trade()
        self.agrees()
        require("CREATE_REPLICATION_SLOT" not in self.db.log()[earlier:], "a snapshot was taken")
        require(self.readings() == readings, "the table was read again")

    def readings(self) -> int:
        return self.holdfast.log().count("reads tables again")

    def finish(self) -> None:
        """A case that cannot end with an exact answer ends holdfast itself."""
        if self.holdfast.processes:
            self.agrees()
            self.trade()
            self.agrees()
        self.witness.judge()
        require("panicked" not in self.holdfast.log(), "holdfast has panicked")


Steps = Callable[[Shop], None]


@dataclass
class Case:
    name: str
    steps: Steps
    schema: str
    since: int
    settings: dict[str, str]


CASES: list[Case] = []


def case(schema: str = PLAIN, name: str = "", since: int = 15, **settings: str) -> Callable[[Steps], None]:
    """`since`: the first version that has the trap. `settings` are the server's."""

    def register(steps: Steps) -> None:
        whole_name = f"{steps.__module__.rpartition('.')[2]}.{name.replace(' ', '_') or steps.__name__}"
        CASES.append(Case(whole_name, steps, schema, since, {"log_replication_commands": "on"} | settings))

    return register
