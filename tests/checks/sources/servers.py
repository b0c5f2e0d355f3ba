"""Runs a source on servers with random variables, grants, character sets and keys, through random events.

It fails on a wrong exact answer, on rows that verification changes, and on a source that needs an operator. `doctor`
may refuse a server if it names what to change. On MySQL and MariaDB, hot is on the same servers.
"""

import argparse
import contextlib
import tempfile
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from subprocess import CalledProcessError

from tests.checks.ddl.wire import RefusedError
from tests.checks.harness import FailureError, Server
from tests.checks.sources.database import KINDS, Address, Database
from tests.checks.sources.mysql_history import MysqlHistory, Site
from tests.checks.sources.postgres import POSTGRES_KINDS
from tests.checks.sources.postgres_history import PostgresHistory
from tests.checks.sources.shop import WrongAnswerError
from tests.checks.sources.variables import Variables

FAULTS = ["wrong exact answers", "dead ends", "errors of the database"]


@contextlib.contextmanager
def new_holdfast(options: argparse.Namespace) -> Iterator[Server]:
    with tempfile.TemporaryDirectory() as folder, Server(options.binary, Path(folder), "", options.patience) as server:
        yield server


def has_passed(history: MysqlHistory | PostgresHistory, seed: int, options: argparse.Namespace) -> bool:
    try:
        history.run(options.events, options.variables, options.first)
    except (FailureError, RefusedError, OSError, CalledProcessError) as error:
        kinds = zip([WrongAnswerError, FailureError, Exception], FAULTS, strict=True)
        history.counts[next(fault for kind, fault in kinds if isinstance(error, kind))] += 1
        lines = [line[:400] for line in history.holdfast.log().splitlines() if " INFO " not in line]
        print(f"seed {seed}: {error!r}", history, *lines[-6:], sep="\n  ", flush=True)
        return False
    history.counts["passed"] += 1
    print(f"seed {seed} passes", flush=True)
    return True


def on_mysql(options: argparse.Namespace, seeds: list[int]) -> Counter[str]:
    counts, addresses = Counter[str](), (Address(), Address())
    while seeds:
        with contextlib.ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            databases = [stack.enter_context(Database(options.kind, folder / str(it), it)) for it in (1, 2)]
            site, is_sound = Site(databases, Variables(databases[0]), *addresses, counts), True
            # After a failure the servers may be in any state.
            while seeds and is_sound:
                with new_holdfast(options) as holdfast:
                    seed = seeds.pop(0)
                    is_sound = has_passed(MysqlHistory(site, holdfast, seed), seed, options)
    return counts


def on_postgres(options: argparse.Namespace, seeds: list[int]) -> Counter[str]:
    counts, address = Counter[str](), Address()
    for seed in seeds:
        with new_holdfast(options) as holdfast:
            has_passed(PostgresHistory(options.kind, address, holdfast, seed, counts), seed, options)
    return counts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("kind", help=f"{', '.join(POSTGRES_KINDS)}; {KINDS}")
    parser.add_argument("--histories", type=int, default=300)
    parser.add_argument("--seed", type=int, default=1, help="of the first history")
    parser.add_argument("--events", type=int, default=2, help="in each history")
    parser.add_argument("--first", help="event, such as fail_over; MySQL and MariaDB are then captured on a replica")
    parser.add_argument("--variables", type=int, default=20, help="in each history")
    parser.add_argument("--patience", type=float, default=90, help="seconds")
    parser.add_argument("--jobs", type=int, default=1, help="histories at a time")
    options = parser.parse_args()
    work, history = (on_postgres, PostgresHistory) if options.kind in POSTGRES_KINDS else (on_mysql, MysqlHistory)
    if options.first and not hasattr(history, options.first):
        parser.error(f"{history.__module__} has no event {options.first}")
    seeds, jobs = list(range(options.seed, options.seed + options.histories)), options.jobs
    with ProcessPoolExecutor(jobs) as pool:
        counts = sum(pool.map(work, [options] * jobs, [seeds[job::jobs] for job in range(jobs)]), Counter[str]())
    outcomes = {what: counts.pop(what, 0) for what in ["passed", *FAULTS]}
    print(", ".join(f"{what} {count}" for what, count in sorted(counts.items())))
    print(", ".join(f"{count} {what}" for what, count in outcomes.items()))
    raise SystemExit(outcomes["passed"] < len(seeds))


if __name__ == "__main__":
    main()
