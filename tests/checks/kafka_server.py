"""A Kafka of scripts/services with settings of its own, and other Java programs beside it."""

import os
import struct
import subprocess
from collections import Counter
from pathlib import Path
from typing import Self

from tests.checks.harness import SERVICES, free_port

# By their number in a batch's header.
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
# For programs that live a minute.
JAVA_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xmx384m", "-Dfile.encoding=UTF-8"]


def jars(service: str) -> Path:
    """Installs them if need be."""
    return Path(subprocess.check_output([SERVICES, "programs", service], text=True).strip())


def java(service: str, *arguments: str | Path) -> list[str | Path]:
    return ["java", *JAVA_OPTIONS, "-cp", jars(service) / "*", *arguments]


class Kafka:
    """`with` starts and stops it. `listeners` are protocols in addition to PLAINTEXT, which `address` speaks."""

    def __init__(self, folder: Path, properties: str, listeners: tuple[str, ...] = ()) -> None:
        self.folder = folder / "kafka"
        self.folder.mkdir()
        self.ports = {name: free_port() for name in ("PLAINTEXT", "CONTROLLER", *listeners)}
        self.address = f"127.0.0.1:{self.ports['PLAINTEXT']}"
        urls = ",".join(f"{name}://127.0.0.1:{port}" for name, port in self.ports.items())
        protocols = ",".join(f"{name}:{name.replace('CONTROLLER', 'PLAINTEXT')}" for name in self.ports)
        (self.folder / "ports").write_text(f"{self.ports['PLAINTEXT']} {self.ports['CONTROLLER']}\n")
        (self.folder / "own.properties").write_text(
            f"listeners={urls}\nadvertised.listeners={urls}\nlistener.security.protocol.map={protocols}\n"
            f"auto.create.topics.enable=true\n{properties}"
        )

    def __enter__(self) -> Self:
        try:
            self.services("start")
        except BaseException:
            self.services("stop")
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.services("stop")

    def services(self, verb: str) -> None:
        env = os.environ | {"HOLDFAST_SERVICES": str(self.folder.parent), "JDK_JAVA_OPTIONS": " ".join(JAVA_OPTIONS)}
        subprocess.run([SERVICES, verb, "kafka"], env=env, stdout=subprocess.DEVNULL, check=True)

    def messages(self, topic: str) -> Counter[str]:
        """How many the broker's files hold, by codec."""
        header, counts = struct.Struct(">8xi9xh34xi"), Counter[str]()
        for file in self.folder.glob(f"data/{topic}-[0-9]*/*.log"):
            log, at = file.read_bytes(), 0
            while at + header.size <= len(log):
                length, attributes, count = header.unpack_from(log, at)
                counts[CODECS[attributes & 7]] += count
                at += 12 + length
        return counts
