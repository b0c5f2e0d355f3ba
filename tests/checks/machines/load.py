"""Pushed and captured changes, a model of them, and clients that compare every exact answer with it."""

import bisect
import datetime
import itertools
import random
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial

from tests.checks.harness import CSV, Client, Json, RequestError, document

MERCHANTS = range(64)
# Two pushed tables then get 200 rows a second.
STEP_SECONDS = 0.64
# A client tries the next node after so many seconds.
TIMEOUT = 1.5
FRESH_SECONDS = 2
# Beyond the days that slaves keep in memory.
DAYS = 12
TOKEN = "a-token-for-these-three-machines-only"
ACCESS = {"Authorization": f"Bearer {TOKEN}"}
UPSERTED, APPENDED, CAPTURED = "orders", "payments", "sales"
Row = tuple[int, int, int, str]


def definitions(source: str = "", database: str = "shop", more_tables: Sequence[str] = ()) -> str:
    """Without the address of a source, nothing is captured."""
    text = f'[http]\ntokens = [{{ name = "all", token = "{TOKEN}", scopes = ["admin"] }}]\n'
    for table in (UPSERTED, APPENDED, CAPTURED):
        text += f"""[[table]]
name = "{table}"
key = {[] if table == APPENDED else ["id"]}
partition_by = "merchant"
time = "paid_at"
columns = {{ id = "int", merchant = "int", cents = "int", paid_at = "timestamp" }}
[[metric]]
name = "all_{table}"
table = "{table}"
select = ["count(*) as n", "sum(cents) as total"]
windows = ["day"]
"""
    captured = f"""[[source]]
name = "{database}"
kind = "mysql"
url = "mysql://holdfast@{source}"
password = "holdfast"
tables = {[f"{database}.{table}" for table in (CAPTURED, *more_tables)]}
"""
    return text + (captured if source else "")


class Source:
    def __init__(self, port: int, database: str = "shop") -> None:
        command = ["mariadb", "--no-defaults", "-h127.0.0.1", f"-P{port}", "-uroot", "-N", "--unbuffered"]
        self.client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.run(f"""create database if not exists {database}; use {database};
            grant select on {database}.* to holdfast@'127.0.0.1';
            create table {CAPTURED} (id bigint primary key, merchant int not null, cents bigint, paid_at datetime)""")

    def run(self, sql: str) -> None:
        print(f"{sql}; select 1;", file=self.client.stdin, flush=True)
        if not (self.client.stdout and self.client.stdout.readline()):
            raise SystemExit(f"the source refuses: {sql[:80]}")

    def write(self, rows: list[Row], _key: str) -> None:
        values = ",".join(map(repr, rows))
        self.run(f"insert into {CAPTURED} values {values} on duplicate key update cents = values(cents)")


class History:
    """One table. Each step changes one row of every merchant, and begins after the last was acknowledged."""

    def __init__(self, table: str) -> None:
        self.table, self.random = table, random.Random(table)
        self.rows: list[tuple[int, str]] = []
        # A merchant's count and sum after each step. Its sum is this one times its number plus one.
        self.states = [(0, 0)]
        self.acknowledged: list[float] = []

    def step(self) -> list[Row]:
        more = self.random.randrange(1, 1 << 30)
        # Not the latest rows, so that steps in flight do not depend on each other.
        if self.table != APPENDED and len(self.rows) > 40 and self.random.random() < 0.5:
            row = self.random.randrange(len(self.rows) - 30)
        else:
            day = datetime.datetime.now(datetime.UTC) - datetime.timedelta(self.random.randrange(DAYS))
            row = len(self.rows)
            self.rows.append((0, f"{day:%F %T}"))
        cents, paid_at = self.rows[row] = (self.rows[row][0] + more, self.rows[row][1])
        self.states.append((len(self.rows), self.states[-1][1] + more))
        return [(row * len(MERCHANTS) + it, it, cents * (it + 1), paid_at) for it in MERCHANTS]

    def allows(self, merchant: int, count: int, total: int, as_of: float) -> bool:
        """It has all steps that were acknowledged by then. Of later ones it may lack a stretch (I1)."""
        later = self.states[bisect.bisect_left(self.acknowledged, as_of) :]
        cents, rest = divmod(total, merchant + 1)
        holes = ((to[0] - start[0], to[1] - start[1]) for start, to in itertools.combinations(later, 2))
        known = set(later)
        return not rest and any((count + n, cents + c) in known for n, c in itertools.chain([(0, 0)], holes))


class Load:
    def __init__(self, nodes: Sequence[Client], source: Source | None) -> None:
        self.nodes = nodes
        writers: dict[str, Callable[[list[Row], str], None]] = {
            table: partial(self.push, table, list(self.nodes)) for table in (UPSERTED, APPENDED)
        } | ({CAPTURED: source.write} if source else {})
        self.histories = {table: History(table) for table in writers}
        self.is_writing = self.is_asking = True
        # When a node gave a fresh exact answer over all merchants.
        self.fresh: list[float] = []
        self.compared = 0
        self.wrong: list[str] = []
        self.last_refusal = ""
        # Of each node's last answer over all merchants.
        self.qualities = {node.address: "" for node in nodes}
        self.writers = [threading.Thread(target=self.write, args=it, daemon=True) for it in writers.items()]
        for writer in self.writers:
            writer.start()

    def start_asking(self) -> None:
        for node in self.nodes:
            threading.Thread(target=self.ask, args=(node,), daemon=True).start()

    def stop(self) -> None:
        self.is_writing = self.is_asking = False

    def write(self, table: str, send: Callable[[list[Row], str], None]) -> None:
        history = self.histories[table]
        while self.is_writing:
            began = time.time()
            send(history.step(), f"step-{len(history.states)}")
            history.acknowledged.append(time.time())
            time.sleep(max(0, began + STEP_SECONDS - time.time()))

    def push(self, table: str, nodes: list[Client], rows: list[Row], key: str) -> None:
        body = "id,merchant,cents,paid_at\n" + "".join(",".join(map(str, row)) + "\n" for row in rows)
        while True:
            try:
                nodes[0].request("POST", f"/api/v1/ingest/{table}", body, CSV | ACCESS | {"Idempotency-Key": key})
                return
            except RequestError as error:
                self.last_refusal = str(error)[:400]
                # A node that answers is as good as any other, unless it is cut off from them.
                if error.status == 0 or random.random() < 0.1:
                    nodes.append(nodes.pop(0))
                time.sleep(0.1)

    def ask(self, node: Client) -> None:
        while self.is_asking:
            table = random.choice(list(self.histories))
            if time.time() - self.compare(node, table) < FRESH_SECONDS:
                self.fresh.append(time.time())
            # One merchant's answer can be later than that of all, and so be checked more strictly.
            self.compare(node, table, random.choice(MERCHANTS), of_rows=random.random() < 0.3)
            time.sleep(0.3)

    def compare(self, node: Client, table: str, merchant: int | None = None, *, of_rows: bool = False) -> float:
        """The as_of of an exact answer, or else 0."""
        what = f"count(*), sum(cents) from {table}" if of_rows else f"sum(n), sum(total) from all_{table}_day"
        sql = f"select merchant, {what} {'' if merchant is None else f'where merchant = {merchant}'} group by merchant"
        answer = get(node, "/api/v1/query", {"sql": sql})
        quality = answer.get("quality", answer)
        if merchant is None:
            self.qualities[node.address] = f"{table}: {quality}"[:700]
        if not quality.get("exact"):
            return 0
        as_of = datetime.datetime.fromisoformat(quality["as_of"]).timestamp()
        found = {row[0]: (int(row[1]), int(row[2])) for row in answer["rows"]}
        self.compared += 1
        for it in MERCHANTS if merchant is None else [merchant]:
            if not self.histories[table].allows(it, *found.get(it, (0, 0)), as_of):
                self.wrong.append(f"{node.address}: {sql}: merchant {it} has {found.get(it)}; {quality}")
                break
        return as_of

    def gaps(self, since: float) -> tuple[float, float]:
        """The longest times without an acknowledgement, and without a fresh exact answer."""

        def longest(times: list[float]) -> float:
            moments = [since, *sorted(it for it in times if it > since), time.time()]
            return max(b - a for a, b in itertools.pairwise(moments))

        return max(longest(self.histories[it].acknowledged) for it in (UPSERTED, APPENDED)), longest(self.fresh)

    def trouble(self, since: float) -> str | None:
        """None once rows were accepted and answers were fresh after that time."""
        if any(it.acknowledged[-1:] < [since] for it in self.histories.values()):
            return f"no rows: {self.last_refusal}"
        return f"no fresh exact answer: {self.qualities}" if self.fresh[-1:] < [since] else None


def get(node: Client, path: str, body: Json | None = None) -> Json:
    """The answer, or the problem."""
    return document(node.exchange("POST" if body else "GET", path, body, ACCESS)[1])
