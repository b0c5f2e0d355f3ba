"""Collects the licences of the libraries in the binaries: most must accompany every copy."""

import json
import subprocess
from pathlib import Path

NAMES = ("LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE")


def render(repository: Path, features: str) -> str:
    host = subprocess.check_output(["rustc", "--print", "host-tuple"], cwd=repository, text=True).strip()
    command = ["cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", host, "--features", features]
    metadata = json.loads(subprocess.check_output(command, cwd=repository))
    needs = {node["id"]: node["deps"] for node in metadata["resolve"]["nodes"]}
    used, waiting = set(), [metadata["resolve"]["root"]]
    while waiting:
        for need in needs[waiting.pop()]:
            # Build dependencies count: some bring files that are compiled in.
            if need["pkg"] not in used and any(kind["kind"] != "dev" for kind in need["dep_kinds"]):
                used.add(need["pkg"])
                waiting.append(need["pkg"])

    lines = ["holdfast is built with these crates. The licence texts that they ship follow the list.", ""]
    texts: dict[str, set[str]] = {}
    for crate in (it for it in metadata["packages"] if it["id"] in used and it["source"]):
        lines.append(f"{crate['name']} {crate['version']}: {crate['license'] or 'see its text'}")
        folder = Path(crate["manifest_path"]).parent
        # Bundled C libraries have theirs one folder down.
        for file in sorted([*folder.glob("*"), *folder.glob("*/*")]):
            if file.name.upper().startswith(NAMES) and file.suffix != ".rs" and file.is_file():
                texts.setdefault(file.read_text("utf-8", "replace").strip(), set()).add(crate["name"])
    for text, crates in texts.items():
        lines += ["", "=" * 80, ", ".join(sorted(crates)), "", text]
    return "\n".join(lines) + "\n"
