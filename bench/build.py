"""Measures what a newcomer waits for, in a fresh clone of each commit. Ratios are to the first commit.

demo    the README's first command, until the demo has its history and its dashboard shows it
ci      .ci/run with an empty target folder, and no folder beside the clone

Times are the processor time of the whole machine, so that servers which tests start count, too. Keep it idle.
Downloads of crates and servers are not counted. Allow two hours for each commit on two cores.
"""

import argparse
import json
import os
import re
import shlex
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from tests.checks.harness import REPOSITORY, Client, FailureError, free_address, kill, spawn, wait

PATIENCE_S = 3 * 3600
SERVICES = "mariadb redis redis-cluster kafka mysql mysql8 postgres postgres18 pgbouncer s3 opensearch hbase"


def busy_seconds() -> float:
    user, nice, system, _idle, _waiting, interrupts, soft = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + interrupts + soft) / os.sysconf("SC_CLK_TCK")


def environment(clone: Path) -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if name not in {"RUSTC_WRAPPER", "CI"}}
    return inherited | {"CARGO_TARGET_DIR": str(clone / "target")}


def demo(clone: Path, log: Path) -> None:
    command = re.search(r"^cargo [^#\n]*demo", (clone / "README.md").read_text(), re.MULTILINE)
    if not command:
        raise FailureError("the README has no command that runs the demo")
    node = Client(free_address())
    flags = ["--http", node.address, "--listen", free_address(), "--data", str(clone / "holdfast-demo")]
    process = spawn([*shlex.split(command[0]), *flags], log, clone, environment(clone))

    def trouble() -> str | None:
        if process.poll() is not None:
            raise FailureError(f"'{command[0]}' has ended: {log.read_text()[-2000:]}")
        if "has sent its history" not in log.read_text():
            return "the history is not sent"
        tiles = json.loads(node.request("GET", "/api/v1/dashboards/shop?key=3"))["tiles"]
        return next((str(tile)[:500] for tile in tiles if "problem" in tile or not tile["quality"]["exact"]), None)

    try:
        wait("the demo's dashboard", trouble, PATIENCE_S, every=1)
    finally:
        kill(process)


def ci(clone: Path, log: Path) -> None:
    if spawn([".ci/run"], log, clone, environment(clone)).wait(PATIENCE_S) != 0:
        raise FailureError(f".ci/run has failed: {log.read_text()[-2000:]}")


STEPS: dict[str, Callable[[Path, Path], None]] = {"demo": demo, "ci": ci}


def fresh_clone(commit: str, folder: Path) -> Path:
    clone = folder / "holdfast"
    subprocess.run(["git", "clone", "--quiet", "--no-checkout", REPOSITORY, clone], check=True)
    for command in (["git", "checkout", "--quiet", commit], ["cargo", "fetch", "--quiet", "--locked"]):
        subprocess.run(command, cwd=clone, check=True)
    subprocess.run(["scripts/services", "install", *SERVICES.split()], cwd=clone, check=True, capture_output=True)
    return clone


def resolved(name: str) -> str:
    command = ["git", "-C", str(REPOSITORY), "rev-parse", "--quiet", "--verify", "--short", f"{name}^{{commit}}"]
    found = subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    if not found:
        raise argparse.ArgumentTypeError(f"there is no commit '{name}'")
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commits", nargs="+", type=resolved, metavar="COMMIT", help="such as 5641a5b HEAD")
    parser.add_argument("--only", choices=STEPS)
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="for the clones and logs")
    options = parser.parse_args()
    root: Path = options.keep or Path(tempfile.mkdtemp(prefix="bench-build-"))
    first: dict[str, float] = {}
    try:
        for commit in options.commits:
            for name in [options.only] if options.only else STEPS:
                folder = root.resolve() / f"{commit}-{name}"
                clone = fresh_clone(commit, folder)
                busy, began = busy_seconds(), time.monotonic()
                STEPS[name](clone, folder / "log")
                seconds, clock = busy_seconds() - busy, time.monotonic() - began
                ratio = seconds / first.setdefault(name, seconds)
                print(f"{commit}  {name:4} {seconds:6.0f} s  {ratio:.2f}  ({clock:.0f} s on the clock)", flush=True)
    except FailureError as error:
        raise SystemExit(str(error)) from None
    finally:
        if not options.keep:
            shutil.rmtree(root)


if __name__ == "__main__":
    main()
