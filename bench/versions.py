"""Runs a benchmark with two builds in turns, and prints each figure of the new one as a multiple of the old one's.

    python3 -m bench.versions OLD/holdfast target/release/holdfast stages

A shared machine's speed drifts by more than most changes cost. So ratios are taken pair by pair, and the builds take
turns to go first. Each program needs its holdfast-bench beside it.
"""

import argparse
import re
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

RUNS_FLAG = {"stages": "--runs", "capture": "--runs", "http": "--rounds"}
# A name and a number, which ends the line or is followed by its range.
FIGURE = re.compile(r"^ *(\S.*?):? +(\d[\d,.]*)(?: \([\d±].*)?$", re.MULTILINE)

Figures = list[tuple[str, float]]


def measure(binary: Path, benchmark: str, folder: str) -> Figures:
    """One run."""
    if benchmark == "peers":
        flags = ["--alone", "--shape", "day", "--metric", "shipped", "--keep", folder, "--runs", "1"]
        command = [sys.executable, "-m", "bench.peers", str(binary), *flags]
    elif benchmark == "queries":
        command = [sys.executable, "-m", "bench.queries", str(binary)]
    else:
        command = [str(binary.resolve()), "bench", benchmark, RUNS_FLAG[benchmark], "1"]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    figures = [(name, float(number.replace(",", ""))) for name, number in FIGURE.findall(done.stdout)]
    if done.returncode != 0 or not figures:
        raise SystemExit(f"{done.stdout}bench.versions: `{' '.join(command)}` has failed, or printed no figure")
    return figures


def report(old: list[Figures], new: list[Figures]) -> None:
    """Prints medians, and the range of the ratios."""
    names = [name for name, _ in old[0]]
    if any([name for name, _ in run] != names for run in old + new):
        raise SystemExit("bench.versions: the runs print different figures; run the benchmark with each build alone")
    print(f"{f'{len(old)} pairs':44}{'old':>12}{'new':>12}  new / old")
    for index, name in enumerate(names):
        before, after = ([run[index][1] for run in runs] for runs in (old, new))
        ratios = [second / first for first, second in zip(before, after, strict=True) if first]
        ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})" if ratios else ""
        print(f"{name:44}{statistics.median(before):12,.2f}{statistics.median(after):12,.2f}  {ratio}")


def main() -> None:
    """Measures and compares."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", type=Path)
    parser.add_argument("new", type=Path)
    parser.add_argument("benchmark", choices=[*RUNS_FLAG, "peers", "queries"])
    parser.add_argument("--pairs", type=int, default=10, help="[10]")
    options = parser.parse_args()
    if options.pairs < 1:
        parser.error("--pairs must be positive")
    old: list[Figures] = []
    new: list[Figures] = []
    turns = [(options.old, old), (options.new, new)]
    for binary, _ in turns:
        if not binary.is_file():
            parser.error(f"there is no file {binary}; `cargo build --release` makes target/release/holdfast")
    with tempfile.TemporaryDirectory() as folder:
        for _ in range(options.pairs):
            for binary, runs in turns:
                runs.append(measure(binary, options.benchmark, folder))
            turns.reverse()
    report(old, new)


if __name__ == "__main__":
    main()
