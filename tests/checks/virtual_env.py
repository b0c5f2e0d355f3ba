"""Gives a check or a benchmark its packages from PyPI. The system's Python is never changed."""

import fcntl
import os
import subprocess
import sys
from pathlib import Path

from tests.checks.harness import TARGET


def enter_venv(name: str, packages: list[str]) -> None:
    """Runs the script again where the packages are installed: in this folder of cargo's target folder."""
    folder = TARGET / name
    venv, installed, wanted = folder / "python", folder / ".installed", f"{sys.version} {packages}"
    if Path(sys.prefix) == venv:
        return
    folder.mkdir(parents=True, exist_ok=True)
    python = str(venv / "bin/python")
    with (folder / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not installed.exists() or installed.read_text() != wanted:
            installed.unlink(missing_ok=True)
            subprocess.run([sys.executable, "-m", "venv", "--clear", venv], check=True)
            pip = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
            subprocess.run([*pip, "--only-binary", ":all:", *packages], check=True)
            installed.write_text(wanted)
    os.execv(python, [python, *sys.orig_argv[1:]])
