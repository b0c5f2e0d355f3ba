"""Makes the manual page from the program's own help, so that the two cannot differ."""

import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

HEADING = re.compile(r"[A-Z][\w ]*:")
# Options without a short form are indented further. Descriptions follow after two spaces, or on the next lines.
ENTRY = re.compile(r"(?: {2}| {6}(?=--))(\S.*?)(?: {2,}(.*))?")
FILES = {
    "/etc/holdfast/holdfast.toml": "The service's configuration. Commands read it only if --config names it.",
    "/etc/holdfast/environment": "The service's roles and environment variables.",
    "/var/lib/holdfast": "The service's data.",
}
SIGNALS = {
    "SIGHUP": "Reload tokens, keys and certificates.",
    "SIGTERM, SIGINT": "Move tasks to other nodes, then stop. A second signal stops at once.",
}


@dataclass
class Help:
    about: list[str] = field(default_factory=list)
    usage: list[str] = field(default_factory=list)
    commands: dict[str, list[str]] = field(default_factory=dict)
    options: dict[str, list[str]] = field(default_factory=dict)
    after: list[str] = field(default_factory=list)


def read_help(binary: Path, command: list[str]) -> Help:
    # No inherited environment: help shows the values of variables.
    text = subprocess.check_output([binary, *command, "--help"], env={}, stdin=subprocess.DEVNULL, encoding="utf-8")
    about, rest = text.split("Usage: ", 1)
    usage, _, rest = rest.partition("\n\n")
    found = Help(about.strip().splitlines(), usage.splitlines())
    entries, lines = None, found.after
    for line in rest.splitlines():
        if HEADING.fullmatch(line):
            entries = found.commands if line == "Commands:" else found.options
        elif entries is not None and (entry := ENTRY.fullmatch(line)):
            lines = entries[entry[1]] = [entry[2] or ""]
        else:
            if line[:1].strip():
                entries, lines = None, found.after
            lines.append(line)
    found.commands.pop("help", None)
    return found


def escape(text: str) -> str:
    # Otherwise roff prints typographic dashes and quotes, which cannot be pasted into a shell.
    special = {"\\": r"\e", "-": r"\-", "'": r"\(aq", "`": r"\(ga", '"': r"\(dq", "~": r"\(ti", "^": r"\(ha"}
    return r"\&" + "".join(special.get(it, it) if it.isascii() else rf"\[u{ord(it):04X}]" for it in text.strip())


def paragraphs(lines: list[str]) -> Iterator[str]:
    return (escape(line) if line.strip() else ".PP" for line in lines)


def item(term: str, lines: list[str]) -> Iterator[str]:
    yield from (".TP", rf"\fB{escape(term)}\fR")
    for line in filter(None, map(str.strip, lines)):
        if line.startswith(("- ", "Possible values:")):
            yield ".br"
        yield escape(re.sub(r"(HOLDFAST_\w+)=\]", r"\1]", line))


def section(binary: Path, command: list[str]) -> Iterator[str]:
    found = read_help(binary, command)
    yield f'.SS "{escape(" ".join(["holdfast", *command]))}"'
    for usage in found.usage:
        yield from (escape(usage), ".br")
    yield from paragraphs(["", *found.about])
    for term, lines in found.options.items():
        if term != "-h, --help":
            yield from item(term, lines)
    if found.after:
        yield from paragraphs(["", *found.after])
    for name in found.commands:
        yield from section(binary, [*command, name])


def render(binary: Path, version: str, date: str) -> str:
    top = read_help(binary, [])
    page = [f'.TH HOLDFAST 1 {date} "holdfast {version}" "User Commands"', ".nh", ".ad l", ".ds AD l"]
    page += [".SH NAME", r"holdfast \- per-merchant metrics from row changes", ".SH SYNOPSIS", *paragraphs(top.usage)]
    page += [".SH DESCRIPTION", *paragraphs([*top.about, "", *top.after]), ".SH OPTIONS"]
    for term, lines in top.options.items():
        page += item(term, lines)
    page.append(".SH COMMANDS")
    for name in top.commands:
        page += section(binary, [name])
    for title, entries in (("SIGNALS", SIGNALS), ("FILES", FILES)):
        page.append(f".SH {title}")
        for term, text in entries.items():
            page += item(term, [text])
    page += ['.SH "SEE ALSO"', "The full manual is in share/doc/holdfast, below /usr or /usr/local."]
    return "\n".join(page) + "\n"
