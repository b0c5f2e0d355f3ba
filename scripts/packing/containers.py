"""Runs what the Containerfile and the compose file would, as processes on loopback."""

import json
import os
import re
import secrets
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from . import trial
from .trial import REPOSITORY, Environment, expect, passed, run

EXAMPLES = REPOSITORY / "examples"


def instructions(name: str) -> list[str]:
    return re.findall(rf"^{name} (.*)", (EXAMPLES / "container/Containerfile").read_text(), re.MULTILINE)


def image_environment(root: Path) -> Environment:
    return dict(line.replace("=/", f"={root}/").split("=", 1) for line in instructions("ENV"))


def mount(root: Path, path: str, text: str) -> None:
    file = root / path.lstrip("/")
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


def check_image(binary: Path, root: Path) -> None:
    allowed = (REPOSITORY / ".dockerignore").read_text().splitlines()
    for *sources, target in (line.split() for line in instructions("COPY") if not line.startswith("--from")):
        for source in sources:
            file = REPOSITORY / source
            expect(file.exists() and f"!{source}" in allowed, f"{source} is not in the image's build context")
            if target.startswith("/"):
                mount(root, target + file.name, file.read_text())
    env = image_environment(root) | trial.loopback() | {"HOLDFAST_TOKEN": secrets.token_hex(32)}
    with trial.server([binary, *json.loads(instructions("CMD")[0])], env, root) as process:
        trial.await_ready(env)
        health = instructions("HEALTHCHECK")[0].split(" CMD ")[1]
        run(*json.loads(health.replace("http://127.0.0.1:7070", env["HOLDFAST_SERVER"])))
        trial.send_order(binary, env)
        trial.await_turnover(binary, env)
        trial.stop(process)
    passed("Containerfile: its files, command, configuration and health check")


@contextmanager
def services(folder: Path) -> Iterator[dict[str, str]]:
    """Yields the loopback address for each address in the compose network."""
    script, names = REPOSITORY / "scripts/services", ("mariadb", "redis", "kafka")
    env = os.environ | {"HOLDFAST_SERVICES": str(folder)}
    try:
        lines = run(script, "start", *names, env=env).splitlines()
        tiers = tomllib.loads("\n".join(line for line in lines if line.startswith(" ")))["tiers"]
        hosts = {"mq": "kafka:9092", "kv": "redis-kv:6379", "cache": "redis-cache:6379", "hot": "mariadb:3306"}
        yield {host: re.findall(r"127\.0\.0\.1:\d+", str(tiers[tier]))[0] for tier, host in hosts.items()}
    finally:
        run(script, "stop", *names, env=env)


@contextmanager
def composed(binary: Path, compose: Path, root: Path) -> Iterator[Environment]:
    """Yields the environment for commands, while the compose file's holdfast runs."""
    # The password is the one that scripts/services sets.
    given = {"HOLDFAST_TOKEN": secrets.token_hex(32), "MARIADB_PASSWORD": "holdfast", "MARIADB_ROOT_PASSWORD": "unused"}
    model = json.loads(run(compose, "config", "--format=json", env=os.environ | given, cwd=EXAMPLES / "compose"))
    service = model["services"]["holdfast"]
    expect(Path(service["build"]["context"], service["build"]["dockerfile"]).is_file(), "no Containerfile to build")
    with services(root / "services") as addresses:
        volume = service["volumes"][0]
        config = Path(volume["source"]).read_text()
        for host, address in addresses.items():
            expect(host in config and host.split(":")[0] in service["depends_on"], f"holdfast does not use {host}")
            config = config.replace(host, address)
        mount(root, volume["target"], config)
        client = ["mariadb", "--no-defaults", "-uroot", "-h127.0.0.1", "-P", addresses["mariadb:3306"].split(":")[1]]
        # The user as MariaDB's image makes it, so that the example's own grants must be enough.
        user = "drop user holdfast@'127.0.0.1'; grant all on holdfast.* to holdfast@'%' identified by 'holdfast';\n"
        run(*client, stdin=user + Path(model["services"]["mariadb"]["volumes"][0]["source"]).read_text())
        env = image_environment(root) | service["environment"] | trial.loopback()
        with trial.server([binary, *service["command"]], env, root):
            trial.await_ready(env)
            trial.await_turnover(binary, env)
            run(*client, stdin="update shop.orders set amount = 20")
            trial.await_turnover(binary, env, "20.00")
            passed("compose: valid; its holdfast captures a table through Kafka, Redis and MariaDB")
            yield env
