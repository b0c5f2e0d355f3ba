"""Runs one block, according to its kind."""

import json
import re
import shlex

from tests.checks.manual.blocks import Block, Command, ExampleError, commands_of
from tests.checks.manual.fragments import complete
from tests.checks.manual.setups import LATEST_CONFIG, Setup
from tests.checks.manual.terminal import Terminal

# Catches a forgotten marker before the block builds, installs or connects to something. This is not a sandbox.
NOT_LOCAL = re.compile(
    r"\b(cargo|sudo|apt|apt-get|dpkg|systemctl|docker|podman|kubectl) "
    r"|\w+://(?!127\.0\.0\.1:)\S+"
    r"|\b(?!127\.0\.0\.1:)\d+\.\d+\.\d+\.\d+"
)


def run_block(block: Block, setup: Setup, terminal: Terminal) -> None:
    match block.kind:
        case "sh":
            if found := NOT_LOCAL.search(block.text):
                raise ExampleError(f"a block with '{found[0].strip()}' is never run, and needs a marker")
            for command in commands_of(block):
                run_command(command, setup, terminal)
        case "sql":
            terminal.run(f"holdfast query -- {shlex.quote(block.text)}")
        case "toml":
            file = terminal.folder / LATEST_CONFIG
            file.write_text(complete(block.text, file.read_text() if file.exists() else ""))
            # The terminal's settings would override, and so hide, those of the example.
            terminal.run(f'(unset "${{!HOLDFAST_@}}"; holdfast config check --config {LATEST_CONFIG})')
        case "json":
            try:
                json.loads(block.text)
            except ValueError as error:
                raise ExampleError(f"invalid JSON: {error}") from None
        case _:
            raise ExampleError(f"a block of kind '{block.kind}' cannot be run, and needs a marker")


def run_command(command: Command, setup: Setup, terminal: Terminal) -> None:
    text = command.text
    for path, replacement in setup.paths.items():
        text = text.replace(path, replacement)
    for key, preparation in setup.before.items():
        if key in text:
            terminal.run(preparation)
    for key, condition in setup.wait_for.items():
        if key in text:
            terminal.wait_for(condition)
    exit_codes = next((codes for key, codes in setup.exit_codes.items() if key in text), (0,))
    command.compare(terminal.run(text, exit_codes))
