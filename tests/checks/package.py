"""Builds the archive and the .deb, installs them into temporary folders, and uses them with no Rust on the path.

Installs dpkg-dev, man-db, systemd's tools, Java and Kafka if they are missing, and changes nothing else on the system.
"""

import argparse
import filecmp
import os
import re
import shlex
import shutil
import sys
from functools import partial
from pathlib import Path

from scripts.packing.features import has_kafka_tls
from tests.checks.harness import REPOSITORY
from tests.checks.packing import tools, trial
from tests.checks.packing.trial import Environment, expect, not_run, passed, run

UNIT = "lib/systemd/system/holdfast.service"


def without_rust(folder: Path) -> Path:
    """Links to the system's programs, since Rust may be installed among them."""
    folder.mkdir()
    programs = {it.name: it for place in ("/bin", "/usr/bin") for it in Path(place).iterdir()}
    for name, program in (programs | {"python3": Path(sys.executable)}).items():
        if not name.startswith(("cargo", "rust", "holdfast")):
            (folder / name).symlink_to(program)
    return folder


class Installation:
    def __init__(self, root: Path, prefix: str, programs: Path) -> None:
        root.mkdir()
        self.root, self.prefix = root, root / prefix
        self.binary = self.prefix / "bin/holdfast"
        self.env = {"PATH": f"{self.binary.parent}:{programs}", "HOME": str(root), "LANG": "C.UTF-8"}

    def unit(self) -> str:
        """The installed unit, with its paths moved into the temporary root."""
        return re.sub(r"=(?=/(usr|etc|var)/)", f"={self.root}", (self.prefix / UNIT).read_text())

    def settings(self, key: str) -> list[str]:
        return re.findall(rf"^{key}=(.*)", self.unit(), re.MULTILINE)

    def commands(self, key: str, env: Environment) -> list[list[str]]:
        return [re.sub(r"\$(\w+)", lambda name: env[name[1]], line).split() for line in self.settings(key)]


def check_programs(it: Installation) -> None:
    for program in it.binary.parent.iterdir():
        expect(".symtab" not in run("readelf", "--sections", program), f"{program} is not stripped")
        expect("libssl" not in run("readelf", "--dynamic", program), f"{program} needs the system's OpenSSL")
    env = it.env | trial.loopback()
    with trial.server(["holdfast", "up", "--demo"], env, it.root):
        trial.await_ready(env)
        query = ["holdfast", "query", "--output", "csv", "select sum(orders) as orders from gmv_day"]
        trial.eventually("the demo's orders", lambda: re.search(r"\n[1-9]", run(*query, env=env)))
    run("holdfast", "bench", "placement", "--runs", "1", env=it.env, cwd=it.root)
    passed(f"{it.root.name}: the demo and a benchmark")


def check_documents(it: Installation) -> None:
    share = it.prefix / "share"
    run("bash", "-ec", '. "$0"; complete -p holdfast', share / "bash-completion/completions/holdfast", quiet=True)
    for pattern in ("zsh/*/_holdfast", "fish/*/holdfast.fish"):
        expect(any("node-drain" in file.read_text() for file in share.glob(pattern)), f"no completions in {pattern}")
    if not tools.debian("groff", "groff-base") or not tools.debian("mandb", "man-db"):
        not_run(f"{it.root.name}: the manual page (needs man-db)")
        return
    env = {"PATH": os.environ["PATH"], "LANG": "C.UTF-8", "MANWIDTH": "80"}
    page = run("man", "--warnings", "-l", share / "man/man1/holdfast.1.gz", env=env, quiet=True)
    # Completions know every flag without parsing the help.
    flags = set(re.findall(r"complete .*? -l ([\w-]+)", run(it.binary, "completions", "fish")))
    missing = flags - set(re.findall(r"--([\w-]+)", page))
    expect(flags and not missing, f"the manual page lacks the flags {sorted(missing)}")
    passed(f"{it.root.name}: completions and the manual page")


def check_unit(it: Installation) -> None:
    if not (analyze := tools.debian("systemd-analyze", "systemd")):
        not_run(f"{it.root.name}: systemd-analyze (needs systemd)")
        return
    unit = it.root / "holdfast.service"
    unit.write_text(it.unit())
    run(analyze, "verify", "--man=no", "--recursive-errors=no", unit, quiet=True)
    run(analyze, "security", "--offline=yes", "--threshold=20", unit)
    passed(f"{it.root.name}: systemd-analyze verify and security")


def check_service(it: Installation, *, first_start: bool) -> None:
    """Does with the unit's lines what systemd would."""
    variables = shlex.split(Path(it.settings("EnvironmentFile")[0]).read_text(), comments=True)
    env = it.env | dict(line.split("=", 1) for line in it.settings("Environment") + variables) | trial.loopback()
    folder = Path(it.settings("WorkingDirectory")[0])
    folder.mkdir(parents=True, exist_ok=True)
    for command in it.commands("ExecStartPre", env):
        run(*command, env=env)
    with trial.server(it.commands("ExecStart", env)[0], env, folder) as process:
        trial.await_ready(env)
        for command in it.commands("ExecReload", env | {"MAINPID": str(process.pid)}):
            run(*command, env=env)
        if first_start:
            trial.send_order(it.binary, env)
        trial.await_turnover(it.binary, env)
        trial.stop(process)


def check_installation(it: Installation) -> None:
    check_programs(it)
    check_documents(it)
    check_unit(it)
    check_service(it, first_start=True)
    passed(f"{it.root.name}: the unit's start, reload and stop")


def check_archive(it: Installation, archive: Path) -> None:
    it.prefix.mkdir(parents=True)
    run("tar", "-xf", archive, "-C", it.prefix, "--strip-components=1", "--no-overwrite-dir")
    shutil.copytree(it.prefix / "share/holdfast", it.root / "etc/holdfast")
    check_installation(it)


def check_deb(it: Installation, deb: Path) -> None:
    expect("libc6 (>=" in run("dpkg-deb", "--field", deb, "Depends"), "the .deb does not depend on the C library")
    if os.geteuid() != 0:
        not_run("the .deb's scripts, upgrade and purge (need root)")
        run("dpkg-deb", "--extract", deb, it.root)
        check_installation(it)
        return
    (it.root / "var/lib/dpkg").mkdir(parents=True)
    # The package's scripts honour DPKG_ROOT. Its dependencies are on the system, not in this empty root.
    dpkg = partial(run, "dpkg", f"--root={it.root}", f"--log={os.devnull}", "--force-script-chrootless,depends")
    dpkg("--install", deb)
    user = re.findall(r"^holdfast:x:(\d+):(\d+)", (it.root / "etc/passwd").read_text(), re.MULTILINE)
    expect(user, "the .deb made no user")
    check_installation(it)

    config = it.root / "etc/holdfast/holdfast.toml"
    edited = config.read_text() + "# edited\n"
    config.write_text(edited)
    # dpkg takes the steps of an upgrade for the same version, too.
    dpkg("--install", deb)
    uid, gid = map(int, user[0])
    for path, owner in (("etc/holdfast", 0), ("var/lib/holdfast", uid)):
        found = (it.root / path).stat()
        expect((found.st_uid, found.st_gid, found.st_mode & 0o777) == (owner, gid, 0o750), f"wrong rights on /{path}")
    dpkg("--remove", "holdfast")
    expect(config.read_text() == edited, "upgrade or removal changed the configuration")
    dpkg("--purge", "holdfast")
    expect(not it.binary.exists() and not config.exists(), "the purge left files of the package")
    dpkg("--install", deb)
    check_service(it, first_start=False)
    passed("deb: the data outlives upgrade, removal and purge")


def check(binaries: Path | None, folder: Path) -> None:
    tools.debian("dpkg-shlibdeps", "dpkg-dev")
    tools.debian("kill", "procps")
    out = folder / "dist"
    run(REPOSITORY / "scripts/package", "--out", out, *([f"--binaries={binaries}"] if binaries else []))
    run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=out)
    passed("packages and checksums")
    programs = without_rust(folder / "programs")
    unpacked = Installation(folder / "archive", "usr/local", programs)
    check_archive(unpacked, next(out.glob("*.tar.gz")))
    if deb := next(out.glob("*.deb"), None):
        installed = Installation(folder / "deb", "usr", programs)
        check_deb(installed, deb)
        # So one run of the README's examples holds for both.
        expect(filecmp.cmp(unpacked.binary, installed.binary, shallow=False), "the packages have different programs")
    else:
        not_run("the .deb (needs dpkg-dev)")
    run(
        sys.executable,
        "-m",
        "tests.checks.manual.check",
        unpacked.binary,
        "README.md",
        env=unpacked.env,
        cwd=REPOSITORY,
    )
    passed("the README's examples")
    if binaries and not has_kafka_tls(unpacked.binary):
        not_run("TLS and SASL to Kafka (the given programs have none)")
    else:
        run(sys.executable, "-m", "tests.checks.kafka", unpacked.binary, cwd=REPOSITORY)
        passed("TLS, SASL and every codec with a real Kafka")
    not_run("the unit under a running systemd; completions in zsh and fish")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binaries", type=Path, metavar="DIR", help="package the programs in DIR; build nothing")
    trial.main(partial(check, parser.parse_args().binaries))
