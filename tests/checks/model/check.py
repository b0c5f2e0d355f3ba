"""A black-box test of holdfast against a model that knows only its documents.

Each seed is one life of a cluster: 400 days of orders that change, move and go; metrics that come, change, go or cannot
compute a row; retention, erasure, held tiers, kills, backups. Every answer that says `exact` is compared with the
model, and in the end all must become exact. The seed decides the steps, not their timing.

    python3 -m tests.checks.model.check target/release/holdfast --seeds 500 --jobs 4
"""

import argparse
import shutil
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from tests.checks.harness import FailureError
from tests.checks.model.life import Life
from tests.checks.model.server import ModelServer


def run(options: argparse.Namespace, seed: int) -> tuple[int, str | None]:
    """How many answers were compared, and what went wrong."""
    folder = Path(tempfile.mkdtemp(prefix=f"holdfast-model-{seed}-"))
    server = ModelServer(options.binary, folder, patience=options.patience)
    life = Life(seed, server, set(options.without))
    try:
        life.live(options.steps)
        for log in folder.glob("*.log"):
            if "panicked" in log.read_text():
                raise FailureError(f"{log.name} has a panic")
    except FailureError as failure:
        without = f" --without {' '.join(options.without)}" if options.without else ""
        flags = f"--first {seed} --seeds 1 --steps {options.steps}{without}"
        again = f"python3 -m tests.checks.model.check {options.binary} {flags}"
        # The reason comes first, since logs are often cut.
        lines = [f"seed {seed}: {failure}", f"logs and data: {folder}", f"again: {again}", *life.steps, ""]
        return life.judge.compared, "\n".join(lines)
    finally:
        server.end_all()
    shutil.rmtree(folder)
    if options.verbose:
        print(f"seed {seed}:", *life.steps, sep="\n", flush=True)
    return life.judge.compared, None


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=10)
    parser.add_argument("--jobs", type=int, default=1, help="seeds that run at once")
    parser.add_argument("--steps", type=int, default=20, help="of each seed")
    parser.add_argument("--patience", type=float, default=60, help="seconds for anything that must happen")
    kinds = ["define", "hold", "kill", "slave", "erase", "backup", "retention", "casts"]
    parser.add_argument("--without", nargs="+", default=[], choices=kinds, help="to narrow a difference down")
    parser.add_argument("--verbose", action="store_true", help="print the steps of all seeds")
    options = parser.parse_args()
    began, compared, failed = time.monotonic(), 0, 0
    with ProcessPoolExecutor(options.jobs) as pool:
        for count, failure in pool.map(partial(run, options), range(options.first, options.first + options.seeds)):
            compared += count
            if failure:
                failed += 1
                print(failure, flush=True)
    took = time.monotonic() - began
    print(f"{options.seeds} seeds in {took:.0f} s: {compared} exact answers compared, {failed} seeds with a difference")
    return 1 if failed or not compared else 0


if __name__ == "__main__":
    sys.exit(main())
