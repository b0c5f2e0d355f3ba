"""Runs what the Containerfile and the compose file would, as processes on loopback."""

import json
import os
import re
import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.checks.harness import REPOSITORY, free_address
from tests.checks.machines import bucket
from tests.checks.packing import trial
from tests.checks.packing.trial import Environment, expect, passed, run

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


def localise(text: str, addresses: dict[str, str]) -> str:
    """An address of the compose network that nobody has is an error."""
    return re.sub(r"[\w.-]+:\d+", lambda address: addresses[address[0]], text)


@contextmanager
def composed(binary: Path, compose: Path, root: Path) -> Iterator[Environment]:
    """Yields the environment for commands to the node that captures, while the compose file's nodes run."""
    given = {name: secrets.token_hex(32) for name in ("HOLDFAST_TOKEN", "CLUSTER_SECRET", "MARIADB_ROOT_PASSWORD")}
    # As scripts/services sets them.
    given |= {"MARIADB_PASSWORD": "holdfast", "S3_SECRET": "holdfast-secret"}
    model = json.loads(run(compose, "config", "--format=json", env=os.environ | given, cwd=EXAMPLES / "compose"))
    nodes = {name: service for name, service in model["services"].items() if "build" in service}
    with bucket.services(root / "services") as (s3, mariadb), ExitStack() as running:
        client = ["mariadb", "--no-defaults", "-uroot", "-h127.0.0.1", f"-P{mariadb}"]
        # The user as MariaDB's image makes it, so that the example's own grants must be enough.
        user = "drop user holdfast@'127.0.0.1'; create user holdfast@'%' identified by 'holdfast';\n"
        run(*client, stdin=user + Path(model["services"]["mariadb"]["volumes"][0]["source"]).read_text())
        addresses = {f"{name}:{port}": free_address() for name in nodes for port in (7070, 7071, 3307)}
        addresses |= {"s3:8333": f"127.0.0.1:{s3}", "mariadb:3306": f"127.0.0.1:{mariadb}"}
        clients = {name: given | {"HOLDFAST_SERVER": f"http://{addresses[f'{name}:7070']}"} for name in nodes}
        for name, node in nodes.items():
            expect(Path(node["build"]["context"], node["build"]["dockerfile"]).is_file(), "no Containerfile to build")
            texts = [Path(node["volumes"][0]["source"]).read_text(), *node["command"]]
            config, *arguments = (localise(it.replace("0.0.0.0", name), addresses) for it in texts)
            mount(root / name, node["volumes"][0]["target"], config)
            env = image_environment(root / name) | node["environment"]
            running.enter_context(trial.server([binary, *arguments], env, root / name))
        for env in clients.values():
            trial.await_ready(env)
            trial.await_turnover(binary, env)
        run(*client, stdin="update shop.orders set amount = 20")
        trial.await_turnover(binary, env, "20.00")
        passed(f"compose: valid; its {len(nodes)} nodes capture a table through a bucket")
        view = json.loads(trial.get(f"{env['HOLDFAST_SERVER']}/api/v1/cluster", env["HOLDFAST_TOKEN"]))
        yield next(clients[task["owner"]] for task in view["tasks"] if task["kind"] == "capture")
