"""Runs the fenced blocks of the README and docs/, each page in a temporary folder and on its own servers.

sh is executed, and its output compared with the `# ` lines below each command. sql is queried, toml must pass
`holdfast config check`, and json must parse. A block is skipped only if the line before it is
`<!-- not run: REASON -->` or `<!-- tested by: PATH -->`. Needs bash, curl and openssl.
"""

import argparse
import os
import sys
import tempfile
import textwrap
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

from tests.checks.harness import REPOSITORY
from tests.checks.manual.blocks import Block, ExampleError, blocks_of
from tests.checks.manual.runner import run_block
from tests.checks.manual.setups import SETUPS, Setup
from tests.checks.manual.terminal import Terminal

PARALLEL_PAGES = 3


def check_block(block: Block, setup: Setup, terminal: Terminal) -> str:
    if block.not_run:
        return "not run"
    if block.tested_by:
        if not (REPOSITORY / block.tested_by).is_file():
            raise ExampleError(f"there is no file {block.tested_by}")
        return "tested elsewhere"
    run_block(block, setup, terminal)
    return "run"


def check_page(binary: Path, page: Path) -> Counter[str]:
    """Counts the outcomes. Stops at the first failure, because later blocks build on earlier ones."""
    counts: Counter[str] = Counter()
    setup = SETUPS.get(page.name, Setup())
    line = 1
    with tempfile.TemporaryDirectory(prefix="manual-") as folder, closing(Terminal(binary, Path(folder))) as terminal:
        try:
            for command in setup.first:
                terminal.run(command)
            for block in blocks_of(page.read_text(encoding="utf-8")):
                line = block.line
                counts[check_block(block, setup, terminal)] += 1
        except ExampleError as error:
            sys.stdout.write(f"{os.path.relpath(page)}:{line}:\n{textwrap.indent(str(error), '    ')}\n")
            counts["failed"] += 1
    return counts


def existing_file(name: str) -> Path:
    if not Path(name).is_file():
        raise argparse.ArgumentTypeError(f"there is no file {name}")
    return Path(name).resolve()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=existing_file)
    parser.add_argument("pages", type=existing_file, nargs="*", help="default: all")
    arguments = parser.parse_args()
    pages = arguments.pages or [REPOSITORY / "README.md", *sorted((REPOSITORY / "docs").rglob("*.md"))]
    with ThreadPoolExecutor(PARALLEL_PAGES) as pool:
        counts = sum(pool.map(partial(check_page, arguments.binary), pages), Counter[str]())
    print(", ".join(f"{counts[outcome]} {outcome}" for outcome in ("run", "tested elsewhere", "not run", "failed")))
    return 1 if counts["failed"] else 0


if __name__ == "__main__":
    sys.exit(main())
