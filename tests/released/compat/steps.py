"""Changes that need the stored state: after each step, the answers are those that the release gave."""

import json
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from compat.process import Node, now
from compat.stored import check_answers, unpack

Json = dict[str, Any]
Say = Callable[[str], None]


def send(node: Node, tables: dict[str, list[Json]]) -> None:
    for table, rows in tables.items():
        node.send(table, "".join(json.dumps(row) + "\n" for row in rows))


def leaves(value: object, path: str = "") -> Json:
    """A document's values by their paths, so that later versions may add fields."""
    if not isinstance(value, dict | list):
        return {path: value}
    found = {f"{path}/#": len(value)} if isinstance(value, list) else {}
    for name, part in value.items() if isinstance(value, dict) else enumerate(value):
        found |= leaves(part, f"{path}/{name}")
    return found


def check_document(node: Node, path: str, want: Json, say: Say) -> None:
    # Just after a start, a tile may not be exact yet.
    end = time.monotonic() + node.patience
    while True:
        got = leaves(json.loads(node.get(path)[1]))
        wrong = [name for name, value in want.items() if (name, value) not in got.items()]
        if not wrong or time.monotonic() > end:
            break
        time.sleep(0.2)
    for name in wrong[:3]:
        say(f"{path}: {name} is {got.get(name)!r} instead of {want[name]!r}")


def check_step(node: Node, step: Json, say: Say) -> None:
    send(node, step["rows"])
    check_answers(node, step, now(), lambda text: say(f"{step['name']}: {text}"))
    for path, want in step["documents"].items():
        check_document(node, path, want, say)


def check_steps(binary: Path, archive: Path, scratch: Path, say: Say, tell: Say) -> None:
    stored = unpack(archive, scratch)
    steps, node = stored.answers["steps"], Node(binary, stored.folder)
    try:
        for step in steps:
            check_step(node, step, say)
            tell(step["name"])
        node.stop()
        node.start()
        check_step(node, steps[-1] | {"name": "another start", "rows": {}}, say)
    finally:
        node.stop(signal.SIGKILL)
