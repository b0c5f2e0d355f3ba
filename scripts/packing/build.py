"""Builds a tar archive, a .deb and SHA256SUMS for this machine's architecture, and prints their paths.

Needs cargo, perl, strip and GNU tar; for the .deb also dpkg-dev. DEBFULLNAME and DEBEMAIL name its maintainer. Files
get the time of the last commit, or SOURCE_DATE_EPOCH, so the same binaries give the same packages.
"""

import argparse
import gzip
import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from email.utils import formatdate
from pathlib import Path
from string import Template

from scripts.packing import manpage, notices
from scripts.packing.features import PACKAGED_FEATURES, has_kafka_tls

REPOSITORY = Path(__file__).resolve().parents[2]
PACKAGING = REPOSITORY / "packaging"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or REPOSITORY / "target").resolve()
PROGRAMS = ("holdfast", "holdfast-bench")
CONFIGURATION = ("holdfast.toml", "environment")
COMPLETIONS = {
    "bash": "bash-completion/completions/holdfast",
    "zsh": "zsh/site-functions/_holdfast",
    "fish": "fish/vendor_completions.d/holdfast.fish",
}
# Only these, because trying an example leaves secrets in its folder.
DOCUMENTS = (".md", ".png", ".svg", ".toml", ".yaml", ".json", ".sql", ".py", ".js", ".html", "Containerfile")


@dataclass
class Release:
    version: str
    build: str
    epoch: int


def output(*command: str | Path, cwd: Path = REPOSITORY) -> str:
    return subprocess.check_output(command, cwd=cwd, encoding="utf-8")


def write(file: Path, content: str | bytes) -> None:
    data = content.encode() if isinstance(content, str) else content
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(gzip.compress(data, mtime=0) if file.suffix == ".gz" else data)


def checksums(algorithm: str, folder: Path, files: list[Path]) -> str:
    return "".join(f"{hashlib.new(algorithm, it.read_bytes()).hexdigest()}  {it.relative_to(folder)}\n" for it in files)


def identify(binaries: Path) -> Release:
    for program in PROGRAMS:
        if not (binaries / program).is_file():
            sys.exit(f"package: {binaries} has no {program}; `cargo build --release` builds it")
    said = output(binaries / "holdfast", "--version").strip()
    # Packages are named without the commit: apt would order builds by it, and take half of them for downgrades.
    found = re.fullmatch(r"holdfast ((\d[\w.-]*)(?:\+\S+)?)", said)
    if not found:
        sys.exit(f"package: no version in '{said}'")
    if said.endswith(".dirty"):
        print(f"package: warning: {said} has uncommitted changes", file=sys.stderr)
    epoch = os.environ.get("SOURCE_DATE_EPOCH")
    if not epoch and (REPOSITORY / ".git").exists():
        epoch = output("git", "log", "-1", "--format=%ct")
    return Release(found[2], found[1], int(epoch or time.time()))


def stage(prefix: Path, binaries: Path, release: Release, features: str) -> None:
    """Writes what both packages have."""
    (prefix / "bin").mkdir(parents=True)
    for program in PROGRAMS:
        output("strip", "--remove-section=.comment", "-o", prefix / "bin" / program, binaries / program)
        (prefix / "bin" / program).chmod(0o755)
    binary, share = prefix / "bin/holdfast", prefix / "share"
    for shell, path in COMPLETIONS.items():
        write(share / path, output(binary, "completions", shell))
    date = time.strftime("%Y-%m-%d", time.gmtime(release.epoch))
    write(share / "man/man1/holdfast.1.gz", manpage.render(binary, release.version, date))
    (share / "man/man1/holdfast-bench.1.gz").symlink_to("holdfast.1.gz")
    for kind in ("sysusers", "tmpfiles"):
        write(prefix / f"lib/{kind}.d/holdfast.conf", (PACKAGING / f"{kind}.conf").read_bytes())

    # Laid out as in the repository, so that links between them work.
    files = [REPOSITORY / name for name in ("README.md", "CHANGELOG.md", "LICENSE", "cluster.toml")]
    files.append(REPOSITORY / "src/config/tuning.toml")
    for pattern in ("CONTRIBUTING.md", "SECURITY.md", "docs/**/*", "examples/*/*"):
        files += [it for it in REPOSITORY.glob(pattern) if it.name.endswith(DOCUMENTS)]
    for file in files:
        write(share / "doc/holdfast" / file.relative_to(REPOSITORY), file.read_bytes())
    write(share / "doc/holdfast/THIRD-PARTY.txt", notices.render(REPOSITORY, features))


def build_archive(staged: Path, release: Release) -> Path:
    prefix = staged.with_name(f"holdfast-{release.version}-linux-{platform.machine()}")
    shutil.copytree(staged, prefix, symlinks=True, copy_function=os.link)
    unit = (PACKAGING / "holdfast.service").read_text()
    write(prefix / "lib/systemd/system/holdfast.service", unit.replace("/usr/bin/", "/usr/local/bin/"))
    # Templates only, so that unpacking the next version replaces no configuration.
    for name in CONFIGURATION:
        write(prefix / "share/holdfast" / name, (PACKAGING / name).read_bytes())
    archive = prefix.with_name(f"{prefix.name}.tar.gz")
    reproducible = ["--sort=name", "--owner=0", "--group=0", "--numeric-owner", f"--mtime=@{release.epoch}"]
    output("tar", *reproducible, "-czf", archive, prefix.name, cwd=prefix.parent)
    return archive


def needed_libraries(staged: Path) -> str:
    # dpkg-shlibdeps only runs in what looks like a source package.
    write(staged.parent / "debian/control", "Source: holdfast\n")
    (staged.parent / "DEBIAN").mkdir()
    found = output("dpkg-shlibdeps", "-O", *(staged / "bin" / it for it in PROGRAMS), cwd=staged.parent)
    return found.strip().removeprefix("shlibs:Depends=")


def build_deb(staged: Path, release: Release) -> Path:
    tree = staged.with_name("deb")
    shutil.copytree(staged, tree / "usr", symlinks=True, copy_function=os.link)
    (tree / "usr/share/zsh/site-functions").rename(tree / "usr/share/zsh/vendor-completions")
    write(tree / "usr/lib/systemd/system/holdfast.service", (PACKAGING / "holdfast.service").read_bytes())
    for name in CONFIGURATION:
        write(tree / "etc/holdfast" / name, (PACKAGING / name).read_bytes())

    # With a tilde, 1.0.0-rc.1 sorts before 1.0.0.
    version = release.version.replace("-", "~")
    # The format demands an address; .invalid is reserved for those that do not exist.
    address = os.environ.get("DEBEMAIL", "nobody@holdfast.invalid")
    maintainer = f"{os.environ.get('DEBFULLNAME', 'holdfast contributors')} <{address}>"
    entry = f"holdfast ({version}) stable; urgency=medium\n\n  * See CHANGELOG.md.\n\n"
    write(tree / "usr/share/doc/holdfast/changelog.gz", f"{entry} -- {maintainer}  {formatdate(release.epoch)}\n")
    write(tree / "usr/share/doc/holdfast/copyright", (PACKAGING / "debian/copyright").read_bytes())

    files = sorted(it for it in (tree / "usr").rglob("*") if it.is_file() and not it.is_symlink())
    architecture = output("dpkg", "--print-architecture").strip()
    control = Template((PACKAGING / "debian/control").read_text()).substitute(
        version=version,
        build=release.build,
        architecture=architecture,
        maintainer=maintainer,
        size=sum(it.stat().st_size // 1024 + 1 for it in files),
        libraries=needed_libraries(staged),
    )
    write(tree / "DEBIAN/control", control)
    write(tree / "DEBIAN/md5sums", checksums("md5", tree, files))
    write(tree / "DEBIAN/conffiles", "".join(f"/etc/holdfast/{name}\n" for name in CONFIGURATION))
    for script in ("postinst", "prerm", "postrm"):
        shutil.copyfile(PACKAGING / "debian" / script, tree / "DEBIAN" / script).chmod(0o755)
    deb = tree.with_name(f"holdfast_{version}_{architecture}.deb")
    # Every dpkg reads gzip, and it is fast enough for tests/checks/package.py to build the real thing.
    build = ["dpkg-deb", "--root-owner-group", "-Zgzip", "-z6", "--build"]
    output("env", f"SOURCE_DATE_EPOCH={release.epoch}", *build, tree, deb)
    return deb


def main() -> None:
    parser = argparse.ArgumentParser("scripts/package", description=__doc__)
    parser.add_argument("--binaries", type=Path, metavar="DIR", help="package the programs in DIR; build nothing")
    parser.add_argument("--out", type=Path, metavar="DIR", default=TARGET / "dist", help="default: %(default)s")
    parser.add_argument("--features", default=PACKAGED_FEATURES, help="cargo's features; default: %(default)s")
    arguments = parser.parse_args()
    os.umask(0o022)
    arguments.out.mkdir(parents=True, exist_ok=True)
    if not arguments.binaries:
        output("cargo", "build", "--release", "--locked", "--target-dir", TARGET, "--features", arguments.features)
    binaries = (arguments.binaries or TARGET / "release").resolve()
    release = identify(binaries)
    if not has_kafka_tls(binaries / "holdfast"):
        print(f"package: warning: no TLS for Kafka; build with --features {PACKAGED_FEATURES}", file=sys.stderr)
    with tempfile.TemporaryDirectory(prefix="holdfast-package-") as folder:
        staged = Path(folder) / "staged"
        stage(staged, binaries, release, arguments.features)
        packages = [build_archive(staged, release)]
        if shutil.which("dpkg-shlibdeps"):
            packages.append(build_deb(staged, release))
        else:
            print("package: no .deb is built: dpkg-dev is not installed", file=sys.stderr)
        sums = Path(folder) / "SHA256SUMS"
        write(sums, checksums("sha256", Path(folder), packages))
        for file in [*packages, sums]:
            print(shutil.move(file, arguments.out / file.name))


if __name__ == "__main__":
    try:
        main()
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"package: {error}")
