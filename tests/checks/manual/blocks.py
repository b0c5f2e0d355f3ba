"""Finds the fenced blocks of a page, and the commands of a shell block."""

import re
import subprocess
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass, field

FENCE = re.compile(r"\s*(`{3,}|~{3,})\s*(.*)")
MARKER = re.compile(r"<!-- (not run|tested by): (\S.*) -->")


class ExampleError(Exception):
    """An example does not do what its page says."""


@dataclass
class Block:
    line: int
    kind: str
    text: str
    not_run: str | None
    tested_by: str | None


@dataclass
class Command:
    text: str
    shown: list[str] = field(default_factory=list)

    def compare(self, printed: str) -> None:
        """Fails unless this is the output that the page shows. `…` matches any text within a line."""
        shown = "\n".join(self.shown)
        printed = "\n".join(line.rstrip() for line in printed.splitlines())
        if shown and not re.fullmatch(".*".join(map(re.escape, shown.split("…"))), printed):
            raise ExampleError(f"{self.text}printed\n{printed}\nbut the page shows\n{shown}")


def blocks_of(page: str) -> Iterator[Block]:
    lines = page.splitlines()
    remaining = enumerate(lines)
    for start, line in remaining:
        if fence := FENCE.fullmatch(line):
            end = next((index for index, later in remaining if later.strip() == fence[1]), None)
            if end is None:
                raise ExampleError(f"the block in line {start + 1} is not closed")
            marker = dict(MARKER.findall(lines[start - 1])) if start else {}
            text = textwrap.dedent("\n".join(lines[start + 1 : end]))
            yield Block(start + 1, fence[2], text, marker.get("not run"), marker.get("tested by"))


def commands_of(block: Block) -> list[Command]:
    commands: list[Command] = []
    pending = ""
    for line in block.text.splitlines():
        if not pending and commands and line.startswith("# "):
            commands[-1].shown.append(line[2:].rstrip())
        elif pending or (line and not line.startswith("#")):
            pending += line + "\n"
            if not line.endswith("\\") and is_complete(pending):
                commands.append(Command(pending))
                pending = ""
    if pending:
        raise ExampleError(f"not a complete command:\n{pending}")
    return commands


def is_complete(command: str) -> bool:
    # An open here-document is only a warning, so the exit code does not show it.
    parsed = subprocess.run(["env", "-u", "LC_ALL", "bash", "-nc", command], capture_output=True, check=False)
    return not parsed.stderr
