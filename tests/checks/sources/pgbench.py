"""Captures pgbench's own load.

failures   kills holdfast and the server, and promotes standbys. In each consistent answer, accounts, tellers,
           branches and history must have one sum. In the end all must equal the database.
cost       runs pgbench alone, with pg_recvlogical and with holdfast, in turns. holdfast may cost 10 % more of its
           transactions than pg_recvlogical does.
"""

import argparse
import contextlib
import os
import random
import signal
import statistics
import subprocess
import tempfile
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from tests.checks.harness import FailureError, Server, cpu_seconds, kill, spawn
from tests.checks.sources.database import Address
from tests.checks.sources.postgres import POSTGRES_KINDS, SOURCE, Postgres
from tests.checks.sources.shop import rows_of

CONFIG = """
[capture]
verify_every = "0s"
retry_most = "1s"
[[table]]
name = "pgbench_accounts"
key = ["aid"]
columns = { aid = "int", bid = "int", abalance = "int" }
[[table]]
name = "pgbench_tellers"
key = ["tid"]
columns = { tid = "int", bid = "int", tbalance = "int" }
[[table]]
name = "pgbench_branches"
key = ["bid"]
columns = { bid = "int", bbalance = "int" }
[[table]]
name = "pgbench_history"
key = []
partition_by = "tid"
time = "mtime"
columns = { tid = "int", bid = "int", aid = "int", delta = "int", mtime = "timestamp" }
[[metric]]
name = "moved"
table = "pgbench_history"
select = ["count(*) as n", "sum(delta) as total"]
windows = ["day"]
[[source]]
name = "bank"
tables = ["public.pgbench_accounts", "public.pgbench_tellers", "public.pgbench_branches", "public.pgbench_history"]
"""
# By table: an id, and the amount.
TABLES = {
    "pgbench_accounts": ("aid", "abalance"),
    "pgbench_tellers": ("tid", "tbalance"),
    "pgbench_branches": ("bid", "bbalance"),
    "pgbench_history": ("aid", "delta"),
}
SUMS = " union all ".join(
    f"select coalesce(sum({amount}), 0) from {table}"
    for table, (_, amount) in (TABLES | {"moved_day": ("", "total")}).items()
)
MOST_LOSS = 0.1


class Bank:
    def __init__(self, options: argparse.Namespace, database: Postgres, holdfast: Server) -> None:
        self.options, self.database, self.holdfast = options, database, holdfast
        subprocess.run(self.client("pgbench", "-i", f"-s{options.scale}", "shop"), capture_output=True, check=True)
        database.publish(*TABLES)

    def client(self, program: str, *arguments: str) -> list[str]:
        return [
            str(self.database.programs / program),
            "-h127.0.0.1",
            f"-p{self.database.port}",
            "-Upostgres",
            *arguments,
        ]

    @contextlib.contextmanager
    def running(self, program: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
        process = spawn(self.client(program, *arguments), self.holdfast.folder / f"{program}.log", self.holdfast.folder)
        try:
            yield process
        finally:
            kill(process)

    def capture(self, port: int) -> None:
        cluster = f"[cluster]\npartitions = {self.options.partitions}"
        self.holdfast.config.write_text(cluster + CONFIG + SOURCE.format(port=port))
        self.holdfast.start()
        self.compare()

    def compare(self) -> None:
        for table, (key, amount) in TABLES.items():
            self.expect(f"select {key} % 500, count(*), sum({amount}) from {table} group by 1")
        self.expect_history()

    def expect_history(self) -> None:
        theirs = "select tid, count(*), sum(delta) from pgbench_history group by 1"
        self.expect("select tid, sum(n), sum(total) from moved_day group by 1", theirs)

    def expect(self, ours: str, theirs: str = "") -> None:
        """The first exact answer as of now equals the idle database's."""
        self.database.until("not exists (select from pg_stat_activity where application_name = 'pgbench')")
        since = datetime.now(UTC)

        def trouble() -> str | None:
            quality = (answer := self.holdfast.query(ours))["quality"]
            if not (quality["exact"] and quality["as_of"] and datetime.fromisoformat(quality["as_of"]) > since):
                return str(quality)
            if rows_of(answer) != sorted(self.database.sql(theirs or ours)):
                raise FailureError(f"a wrong exact answer to '{ours}': {quality}")
            return None

        self.holdfast.wait(f"an exact answer to '{ours}'", trouble, 0.3)


class Failures:
    def __init__(self, bank: Bank, servers: contextlib.ExitStack) -> None:
        self.bank, self.holdfast, self.servers, self.address = bank, bank.holdfast, servers, Address()
        self.dice, self.counts, self.sums = random.Random(bank.options.seed), Counter[str](), set[int]()

    def run(self) -> bool:
        bank, events = self.bank, [self.kill_holdfast, self.kill_server, self.promote, self.promote_with_loss]
        self.address.lead_to(bank.database)
        bank.capture(self.address.port)
        for event in [*self.dice.sample(events * bank.options.rounds, len(events) * bank.options.rounds), None]:
            with bank.running("pgbench", "-n", f"-c{bank.options.clients}", f"-R{bank.options.rate}", "-T3600", "shop"):
                self.watch(10)
                if event:
                    print(f"{event.__name__}, after {self.counts['consistent answers']} consistent answers", flush=True)
                    self.counts[event.__name__] += 1
                    event()
        bank.compare()
        self.holdfast.command("verify")
        if "differed from the database" in self.holdfast.log():
            raise FailureError("verification has changed rows, though all changes were logged")
        transactions = bank.database.one("select count(*) from pgbench_history")
        print(", ".join(f"{count} {what}" for what, count in sorted(self.counts.items())))
        print(f"each had one sum, of {len(self.sums)} different ones; after {transactions} transactions all is equal")
        return True

    def watch(self, states: int) -> None:
        """Until consistent answers have shown this many new sums."""
        enough = len(self.sums) + states

        def trouble() -> str | None:
            more = self.dice.choice([{}, {"require": "consistent"}])
            answer = self.holdfast.query(SUMS, 0, **more)
            if more or answer["quality"]["consistent"]:
                if len(sums := {total for (total,) in answer["rows"]}) != 1:
                    raise FailureError(f"a consistent answer has several sums: {answer}")
                self.counts["consistent answers"] += 1
                self.sums |= sums
            return None if len(self.sums) >= enough else str(answer)

        self.holdfast.wait("consistent answers that follow the load", trouble, 0.1)

    def kill_holdfast(self) -> None:
        self.holdfast.end()
        self.holdfast.launch()

    def kill_server(self) -> None:
        self.bank.database.restart()

    def promote(self, *, is_whole: bool = True) -> None:
        old = self.bank.database
        standby = self.servers.enter_context(Postgres(old.kind, old, hot_standby_feedback="on"))
        if self.dice.random() < 0.5:
            standby.copy_slot(old, "holdfast_bank")
        standby.catch_up(old)
        if not is_whole:
            standby.stop_following()
        self.watch(3)
        old.kill()
        self.address.lead_to(standby)
        standby.promote()
        self.bank.database = standby

    def promote_with_loss(self) -> None:
        self.promote(is_whole=False)


class Cost:
    """Each way has a server of its own, so that no reader has to catch up with the others' turns."""

    def __init__(self, banks: dict[str, Bank], stack: contextlib.ExitStack) -> None:
        self.banks, plain, ours = banks, banks["pg_recvlogical"], banks["holdfast"]
        plain.database.sql("select pg_create_logical_replication_slot('plain', 'pgoutput')")
        stream = ["-dshop", "-Splain", "--start", "-oproto_version=1", "-opublication_names=holdfast", "-F0", "-s1"]
        self.readers = {
            "pg_recvlogical": stack.enter_context(plain.running("pg_recvlogical", *stream, f"-f{os.devnull}")).pid
        }
        ours.capture(ours.database.port)
        self.readers["holdfast"] = ours.holdfast.pid

    def used(self, way: str) -> tuple[float, float]:
        return self.banks[way].database.cpu_seconds(), cpu_seconds(self.readers[way]) if way in self.readers else 0

    @contextlib.contextmanager
    def without_holdfast(self) -> Iterator[None]:
        """Its work in the background would slow the other ways down."""
        os.kill(self.readers["holdfast"], signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.readers["holdfast"], signal.SIGCONT)

    def turn(self, way: str) -> tuple[float, ...]:
        """Transactions a second, and microseconds of the server and of the reader for each, until all is read."""
        if way == "holdfast":
            self.banks[way].expect_history()
        bank, before = self.banks[way], self.used(way)
        command = bank.client("pgbench", "-n", f"-c{bank.options.clients}", f"-T{bank.options.seconds}", "shop")
        with contextlib.nullcontext() if way == "holdfast" else self.without_holdfast():
            said = subprocess.check_output(command, text=True)
        count, rate = (float(said.partition(it)[2].split()[0]) for it in ("actually processed:", "tps ="))
        if way in self.readers:
            end = bank.database.one("select pg_current_wal_flush_lsn()")
            bank.database.until(f"max(sent_lsn) >= '{end}' from pg_stat_replication")
        server = self.used(way)[0]
        if way == "holdfast":
            bank.expect_history()
        return rate, (server - before[0]) / count * 1e6, (self.used(way)[1] - before[1]) / count * 1e6

    def run(self, rounds: int) -> bool:
        turns: dict[str, list[tuple[float, ...]]] = {way: [] for way in self.banks}
        for number in range(rounds):
            for way in list(turns)[:: -1 if number % 2 else 1]:
                turns[way].append(self.turn(way))
        print(f"medians (least to most) of {rounds} turns on {len(os.sched_getaffinity(0))} shared cores")
        print(f"{'':16}{'transactions/s':28}{'server, µs each':28}reader, µs each")
        for way, own in turns.items():
            spreads = (
                f"{statistics.median(it):,.0f} ({min(it):,.0f} to {max(it):,.0f})" for it in zip(*own, strict=True)
            )
            print(f"{way:16}" + "".join(f"{spread:28}" for spread in spreads))
        alone, plain, ours = (statistics.median(turn[0] for turn in own) for own in turns.values())
        print(f"pgbench loses {1 - plain / alone:.1%} to pg_recvlogical, {(plain - ours) / alone:.1%} more to holdfast")
        return (plain - ours) / alone <= MOST_LOSS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("kind", choices=POSTGRES_KINDS)
    parser.add_argument("check", choices=["failures", "cost"])
    parser.add_argument("--rounds", type=int, default=5, help="of all failures, or of all turns")
    parser.add_argument("--seconds", type=int, default=8, help="of a turn")
    parser.add_argument("--rate", type=int, default=300, help="transactions a second, among failures")
    parser.add_argument("--clients", type=int, default=4)
    parser.add_argument("--scale", type=int, default=1, help="100,000 accounts each")
    parser.add_argument("--partitions", type=int, default=4)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        holdfast = stack.enter_context(Server(options.binary, folder, patience=180))

        def bank(**settings: str) -> Bank:
            return Bank(options, stack.enter_context(Postgres(options.kind, None, **settings)), holdfast)

        if options.check == "failures":
            holds = Failures(bank(), stack).run()
        else:
            banks = {way: bank(fsync="on", shared_buffers="128MB") for way in ("alone", "pg_recvlogical", "holdfast")}
            holds = Cost(banks, stack).run(options.rounds)
    raise SystemExit(not holds)


if __name__ == "__main__":
    main()
