"""Finds or installs the tools of the checks. One that this system has no installer for is None."""

import fcntl
import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

from tests.checks.harness import TARGET
from tests.checks.packing.trial import run

FOLDER = TARGET / "packing-tools"


def install_once(name: str, install: Callable[[Path], object]) -> Path:
    FOLDER.mkdir(parents=True, exist_ok=True)
    folder = FOLDER / name
    # Parallel runs share the folder: one installs, the others wait.
    with (FOLDER / ".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            print(f"installing {name}", flush=True)
            shutil.rmtree(folder, ignore_errors=True)
            install(folder)
            (folder / "complete").touch()
    return folder


def on_path(program: str) -> Path | None:
    found = shutil.which(program)
    return Path(found) if found else None


def apt(*arguments: str) -> None:
    sudo = [] if os.geteuid() == 0 else ["sudo"]
    run(*sudo, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-qy", "-o", "DPkg::Lock::Timeout=300", *arguments)


def debian(program: str, package: str) -> Path | None:
    if not on_path(program) and on_path("apt-get"):
        apt("update")
        apt("install", "--no-install-recommends", package)
    return on_path(program)


def prometheus(program: str) -> Path | None:
    def unpack(folder: Path) -> None:
        # Installing it would add a user and start a server.
        folder.mkdir()
        apt("update")
        # From Debian 13 on, promtool has its own package.
        separate = {"promtool"} & set(run("apt-cache", "pkgnames", "promtool").split())
        run("apt-get", "download", "prometheus", *separate, cwd=folder)
        for deb in list(folder.glob("*.deb")):
            run("dpkg-deb", "--extract", deb, folder)
            deb.unlink()

    if on_path(program) or not on_path("apt-get"):
        return on_path(program)
    return install_once("prometheus", unpack) / "usr/bin" / program


def conda(program: str, package: str, version: str) -> Path | None:
    if not on_path("micromamba"):
        return on_path(program)
    create = ["micromamba", "create", "-qy", "--override-channels", "-c", "conda-forge", f"{package}={version}", "-p"]
    return install_once(f"{package}-{version}", lambda folder: run(*create, folder)) / "bin" / program


def pypi(package: str, version: str) -> Path:
    """Returns the folder with the package's programs and its Python."""

    def install(folder: Path) -> None:
        run(sys.executable, "-m", "venv", folder)
        run(folder / "bin/pip", "install", "--only-binary", ":all:", f"{package}=={version}")

    return install_once(f"{package}-{version}", install) / "bin"
