#!/usr/bin/env python3
"""Runs a source and hot on servers with random variables, grants, character sets and keys, through random events.

It fails on a wrong exact answer, on rows that verification changes, and on a source that needs an operator. `doctor`
may refuse a server if it names what to change.
"""

import argparse
import contextlib
import shutil
import tempfile
from collections import Counter
from pathlib import Path

from database import KINDS, Address, Database
from harness import FailureError, Server
from history import History, Site
from variables import Variables
from wire import RefusedError

FIRST_EVENTS = ["lag", "stop_replica", "promote_unseen", "throttle", "connect_slowly", "reconfigure", "change_password"]


def has_passed(site: Site, folder: Path, seed: int, options: argparse.Namespace) -> bool:
    with Server(options.binary, folder, patience=options.patience) as holdfast:
        history = History(site, holdfast, seed)
        try:
            history.run(options.events, options.variables, options.first)
        except (FailureError, RefusedError, OSError) as error:
            lines = [line[:400] for line in holdfast.log().splitlines() if " INFO " not in line]
            print(
                f"seed {seed}: {error!r}", history.events, site.variables.changed, *lines[-6:], sep="\n  ", flush=True
            )
            return False
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("kind", help=KINDS)
    parser.add_argument("--histories", type=int, default=300)
    parser.add_argument("--seed", type=int, default=1, help="of the first history")
    parser.add_argument("--events", type=int, default=2, help="in each history")
    parser.add_argument("--first", choices=FIRST_EVENTS, help="event, on a replica")
    parser.add_argument("--variables", type=int, default=20, help="in each history")
    parser.add_argument("--patience", type=float, default=90, help="seconds")
    options, counts, addresses = parser.parse_args(), Counter[str](), (Address(), Address())
    seeds = list(range(options.seed, options.seed + options.histories))
    while seeds:
        with contextlib.ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            databases = [stack.enter_context(Database(options.kind, folder / str(it), it)) for it in (1, 2)]
            site, is_sound = Site(databases, Variables(databases[0]), *addresses, counts), True
            # After a failure the servers may be in any state.
            while seeds and is_sound:
                is_sound = has_passed(site, folder / "holdfast", seeds.pop(0), options)
                counts["passed" if is_sound else "failed"] += 1
                shutil.rmtree(folder / "holdfast")
                print(f"{counts['passed']} passed, {counts['failed']} failed", flush=True)
    print(f"of {len(site.variables.first)} variables:", ", ".join(f"{what} {n}" for what, n in sorted(counts.items())))
    raise SystemExit(counts["failed"] > 0)


if __name__ == "__main__":
    main()
