"""Measures answers that require whole transactions, and what other queries pay for them.

    python3 -m bench.consistent [--earlier BINARY]

Each transaction on a captured MariaDB moves an amount between two merchants, so all amounts add up to zero.
With --earlier, the two binaries take turns on the same load, and queries that require nothing are compared.

It starts the database of scripts/services, and stops it. The exit code is 0 if the database has kept the rate, no
consistent answer has another sum, 99 % of the queries are answered, and 99 % of those are at most 1 s old.
"""

import argparse
import json
import random
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

from tests.checks.harness import RELEASE_BINARY, SERVICES, Server

# One alone would wait for the disk after each transaction.
SESSIONS = 16
CONFIG = """
[cluster]
partitions = {partitions}
[[table]]
name = "transfers"
key = ["id"]
partition_by = "merchant"
time = "at"
columns = {{ id = "int", merchant = "int", amount = "int", at = "timestamp" }}
[[metric]]
name = "balance"
table = "transfers"
select = ["sum(amount) as amount"]
windows = ["day"]
[[source]]
name = "shop"
kind = "mysql"
url = "mysql://holdfast@127.0.0.1:{port}"
password = "holdfast"
tables = ["shop.transfers"]
"""
ONE = "select sum(amount) from balance_day where merchant = {merchant}"
# All but the first give zero.
QUERIES = {
    "one merchant, metric": ONE,
    "one merchant, metric and rows": f"select ({ONE}) - sum(amount) from transfers where merchant = {{merchant}}",
    "all merchants, metric": "select sum(amount) from balance_day",
    "all merchants, rows": "select sum(amount) from transfers",
}


@dataclass
class Answers:
    """To one query in one turn."""

    took_ms: list[float] = field(default_factory=list)
    ages_ms: list[int] = field(default_factory=list)
    broken: int = 0


def client(port: int) -> list[str]:
    return ["mariadb", "--no-defaults", "--protocol=tcp", "-h127.0.0.1", f"-P{port}", "-uroot", "shop"]


def write(port: int, wanted: argparse.Namespace) -> float:
    """Gives the transactions a second."""
    choices, began, count = random.Random(1), time.monotonic(), int(wanted.seconds * wanted.rate)
    with ExitStack() as stack:
        started = (subprocess.Popen(client(port), stdin=subprocess.PIPE, text=True) for _ in range(SESSIONS))
        sessions = [stack.enter_context(session) for session in started]
        for number in range(count):
            time.sleep(max(0, began + number / wanted.rate - time.monotonic()))
            (one, other), amount = choices.sample(range(wanted.merchants), 2), choices.randrange(1, 1000)
            rows = f"(null, {one}, {amount}, now()), (null, {other}, {-amount}, now())"
            print(f"insert into transfers values {rows};", file=sessions[number % SESSIONS].stdin, flush=True)
    if any(session.returncode for session in sessions):
        sys.exit("bench-consistent: the database has refused a transaction")
    return count / (time.monotonic() - began)


def turn(binary: Path, require: str, port: int, wanted: argparse.Namespace) -> tuple[dict[str, Answers], float]:
    """With a new table and a new server. Also gives the transactions a second."""
    fill = (
        "set global sync_binlog = 1, global innodb_flush_log_at_trx_commit = 2; create or replace table transfers"
        " (id int auto_increment primary key, merchant int not null, amount int, at datetime);"
        f"insert into transfers select null, seq % {wanted.merchants}, 0, now() from seq_1_to_{wanted.rows}"
    )
    subprocess.run([*client(port), "-e", fill], check=True)
    found, choices = {name: Answers() for name in QUERIES}, random.Random(2)
    with (
        tempfile.TemporaryDirectory() as folder,
        Server(binary, Path(folder), CONFIG.format(partitions=wanted.partitions, port=port)) as server,
        ThreadPoolExecutor(1) as pool,
    ):
        server.start()
        for sql in QUERIES.values():
            server.exact(sql.format(merchant=0), 0.1, require=require)
        writer, connection = pool.submit(write, port, wanted), server.connect()
        while not writer.done():
            name, sql = choices.choice(list(QUERIES.items()))
            body = {"sql": sql.format(merchant=choices.randrange(wanted.merchants)), "require": require}
            began = time.monotonic()
            status, content = server.exchange("POST", "/api/v1/query", body, kept=connection)
            found[name].took_ms.append((time.monotonic() - began) * 1e3)
            if status == 200 and (answer := json.loads(content))["quality"].get("consistent"):
                found[name].ages_ms.append(answer["quality"]["age_ms"])
                found[name].broken += sql != ONE and int(answer["rows"][0][0] or 0) != 0
            time.sleep(choices.uniform(0, 0.02))
        return found, writer.result()


def spread(values: list[float], digits: int = 2) -> str:
    return f"{median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def report_required(name: str, turns: list[Answers]) -> bool:
    ages = sorted(age for answers in turns for age in answers.ages_ms)
    asked, broken = sum(len(it.took_ms) for it in turns), sum(it.broken for it in turns)
    middle, p99 = (ages[len(ages) * percent // 100] if ages else 0 for percent in (50, 99))
    took = spread([median(it.took_ms) for it in turns])
    print(f"  {name:30} {len(ages)} of {asked} answered, {broken} broken; age {middle} ms, p99 {p99} ms; {took} ms")
    return broken == 0 and len(ages) >= 0.99 * asked and p99 <= 1_000


def main() -> None:
    """See the text at the top."""
    about = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    about.add_argument("--binary", type=Path, default=RELEASE_BINARY)
    about.add_argument("--earlier", type=Path)
    about.add_argument("--rate", type=int, default=1_000, help="transactions a second")
    about.add_argument("--seconds", type=float, default=10, help="of each turn")
    about.add_argument("--rounds", type=int, default=3)
    about.add_argument("--partitions", type=int, default=64)
    about.add_argument("--merchants", type=int, default=1_000)
    about.add_argument("--rows", type=int, default=100_000, help="before the first transaction")
    wanted = about.parse_args()
    kinds = [("required", wanted.binary, "consistent")]
    kinds += [("now", wanted.binary, "any"), ("earlier", wanted.earlier, "any")] if wanted.earlier else []
    turns: dict[tuple[str, str], list[Answers]] = defaultdict(list)
    rates = []
    said = subprocess.run([SERVICES, "start", "mariadb"], check=True, capture_output=True, text=True)
    try:
        port = int(said.stdout.split("runs at 127.0.0.1:")[1].split()[0])
        for kind, binary, require in kinds * wanted.rounds:
            found, rate = turn(binary, require, port, wanted)
            rates.append(rate)
            for name, answers in found.items():
                turns[kind, name].append(answers)
    finally:
        subprocess.run([SERVICES, "stop", "mariadb"], check=True, stdout=subprocess.DEVNULL)
    print(f"{spread(rates, 0)} transactions a second, {wanted.partitions} partitions. Requiring consistent:")
    holds = [report_required(name, turns["required", name]) for name in QUERIES]
    if wanted.earlier:
        print("Requiring nothing:")
        for name in QUERIES:
            now, earlier = ([median(it.took_ms) for it in turns[kind, name]] for kind in ("now", "earlier"))
            ratios = [one / other for one, other in zip(now, earlier, strict=True)]
            print(f"  {name:30} {median(now):.2f} ms, earlier {median(earlier):.2f} ms; ratio {spread(ratios)}")
            holds.append(not any(it.broken for it in turns["now", name]))
    sys.exit(0 if all(holds) and median(rates) >= 0.95 * wanted.rate else 1)


if __name__ == "__main__":
    main()
