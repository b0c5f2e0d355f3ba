"""A bucket and a source database that lie outside the machines, behind a proxy that delays and counts requests."""

import asyncio
import base64
import multiprocessing
import os
import re
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from tests.checks.harness import SERVICES, free_port

USUAL_DELAY = 0.03
# Dollars for a million requests, at Amazon. Removals are free.
PRICES = {"PUT": 5.0, "LIST": 5.0, "GET": 0.4}
Relay = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


@contextmanager
def services(folder: Path, store: str = "s3") -> Iterator[tuple[int, int]]:
    """Yields the ports of the store, s3 or azure, and of MariaDB."""
    env = os.environ | {"HOLDFAST_SERVICES": str(folder)}
    try:
        subprocess.run([SERVICES, "start", store, "mariadb"], env=env, check=True, stdout=subprocess.DEVNULL)
        bucket, mariadb = (int((folder / name / "ports").read_text().split()[0]) for name in (store, "mariadb"))
        yield bucket, mariadb
    finally:
        subprocess.run([SERVICES, "stop", store, "mariadb"], env=env, check=False, stdout=subprocess.DEVNULL)


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while part := await reader.read(1 << 20):
        writer.write(part)
        await writer.drain()


async def connect(port: int, relay: Relay, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    async def one_way(work: Relay, source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with suppress(OSError, EOFError):
            await work(source, target)
        target.close()

    with suppress(OSError):
        answers, requests = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(one_way(relay, reader, requests), one_way(copy, answers, writer))
    writer.close()


class Proxy:
    """In a process of its own, which ends with the script."""

    def __init__(self, ports: tuple[int, int], hosts: tuple[str, str] = ("127.0.0.1", "127.0.0.1")) -> None:
        self.bucket, self.source = (f"{host}:{free_port()}" for host in hosts)
        context = multiprocessing.get_context("fork")
        # In seconds. It also applies to requests that wait, so those of an outage arrive late.
        self.delay = context.Value("d", USUAL_DELAY)
        self.counts = {kind: context.Value("q", 0) for kind in PRICES}
        context.Process(target=lambda: asyncio.run(self.serve(ports)), daemon=True).start()

    def cold(self, folder: str, store: str = "s3") -> str:
        scheme, endpoint, key = "s3", f"http://{self.bucket}", "holdfast-secret"
        if store == "azure":
            scheme, endpoint, key = "az", f"{endpoint}/holdfast", base64.b64encode(key.encode()).decode()
        return f"""[tiers.cold]
kind = "s3"
url = "{scheme}://holdfast/{folder}"
s3 = {{ endpoint = "{endpoint}", access_key = "holdfast", secret_key = "{key}" }}
"""

    def requests(self) -> dict[str, int]:
        return {kind: count.value for kind, count in self.counts.items()}

    async def serve(self, ports: tuple[int, int]) -> None:
        relays: tuple[Relay, Relay] = (self.relay_requests, copy)
        for address, port, relay in zip((self.bucket, self.source), ports, relays, strict=True):
            host, own_port = address.split(":")
            await asyncio.start_server(partial(connect, port, relay), host, own_port, backlog=1024)
        await asyncio.Event().wait()

    async def relay_requests(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while head := await reader.readuntil(b"\r\n\r\n"):
            length = re.search(rb"\ncontent-length: *(\d+)", head, re.IGNORECASE)
            body = await reader.readexactly(int(length[1]) if length else 0)
            method, target, _ = head.decode().split(" ", 2)
            if (kind := "LIST" if "list-type" in target else method.replace("HEAD", "GET")) in self.counts:
                self.counts[kind].value += 1
            waited = 0.0
            while waited < self.delay.value:
                await asyncio.sleep(USUAL_DELAY)
                waited += USUAL_DELAY
            writer.write(head + body)
            await writer.drain()
