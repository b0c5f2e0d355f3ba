"""The nodes on the machines, their configuration, and the changes that an operator plans."""

import argparse
import os
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

from tests.checks.harness import Client, FailureError, Json, wait
from tests.checks.machines import bucket, large, load, marketplace
from tests.checks.machines.balancer import Balancer
from tests.checks.machines.machine import HOSTS, NUMBERS, SPARE, Machine
from tests.checks.machines.sellers import JWT_SECRET

PATIENCE = 90
# For a year of history to be read or counted.
HISTORY_PATIENCE = 600


def secrets(step: int) -> str:
    """A rotation without end. Nodes whose steps are neighbours accept each other."""
    own = (step + 1) // 2
    other = own - 1 if step % 2 else own + 1
    return f'secret = "secret {own} of these machines"\naccepted_secret = "secret {other} of these machines"'


def client(machine: Machine) -> Client:
    return Client(f"{machine.host}:7070", load.TIMEOUT)


class Cluster:
    def __init__(self, options: argparse.Namespace, folder: Path, proxy: bucket.Proxy, webhook: str) -> None:
        self.options, self.folder, self.proxy, self.webhook = options, folder, proxy, webhook
        self.machines = [Machine(number, options.namespaces, folder, self.boot) for number in NUMBERS]
        self.spare = Machine(SPARE, options.namespaces, folder, self.start_node)
        self.balancer = Balancer([client(it).address for it in self.machines], load.TIMEOUT)
        self.secret_steps = dict.fromkeys(self.machines, 0)
        self.not_upgraded = set(self.machines) if options.upgrade_from else set()
        self.has_services = False

    def start(self, ending: ExitStack) -> None:
        check = [self.options.binary, "config", "check", "--config", self.configure("check", 0)]
        subprocess.run(check, check=True, stdout=subprocess.DEVNULL)
        for machine in (*self.machines, self.spare):
            ending.callback(machine.wipe)
        for machine in self.machines:
            machine.start()
        wait("the services", self.service_trouble, PATIENCE, 1)
        self.has_services = True
        for machine in self.machines:
            self.start_node(machine)

    def configure(self, name: str, secret_step: int, *, is_extended: bool = False) -> Path:
        file, tiers = self.folder / f"{name}.toml", large.TIERS if self.options.large else '[tiers.mq]\nkind = "s3"\n'
        file.write_text(f"""[cluster]
partitions = {self.options.partitions}
masters = {[f"{host}:7071" for host in HOSTS]}
{secrets(secret_step)}
{tiers}{self.proxy.cold("shop")}
{load.definitions(self.proxy.source, more_tables=marketplace.TABLES)}
[http.jwt]
secret = "{JWT_SECRET}"
{marketplace.definitions(self.webhook, is_extended=is_extended)}""")
        return file

    def boot(self, machine: Machine) -> None:
        if self.options.large:
            large.start(machine)
        if self.has_services:
            self.start_node(machine)

    def start_node(self, machine: Machine) -> None:
        roles = ["capture", "gate", "slave", "query"]
        roles += ["master"] * (machine is not self.spare) + ["store"] * (not self.options.large)
        config = self.configure(machine.name, self.secret_steps.get(machine, max(self.secret_steps.values())))
        flags = ["--name", machine.name, "--listen", f"{machine.host}:7071", "--http", f"{machine.host}:7070"]
        binary = self.options.upgrade_from if machine in self.not_upgraded else self.options.binary
        node = [binary.resolve(), "node", "--role", ",".join(roles), "--config", config, *flags]
        machine.spawn("node", *machine.with_own_clock(), *node)

    def service_trouble(self) -> str | None:
        return large.trouble(self.machines) if self.options.large else None

    def view(self) -> Json:
        return load.get(client(self.machines[0]), "/api/v1/cluster")

    def trouble(self) -> str | None:
        view = self.view()
        if not view.get("redundancy", {}).get("survives"):
            return f"{view.get('redundancy', view)} {view.get('complaints')}"
        if waiting := [it for it in view["tasks"] if it["state"] != "running"]:
            return str(waiting[0])
        return self.service_trouble()

    def wait_ready(self, machine: Machine) -> None:
        def trouble() -> str | None:
            status, content = client(machine).exchange("GET", "/readyz")
            return None if status == 200 else repr(content)

        wait(f"{machine.name} to be ready", trouble, PATIENCE, 0.2)

    def restart(self) -> None:
        """One node, with the new program. It takes its next step in the rotation of the cluster's secret."""
        machine = min(self.machines, key=lambda it: self.secret_steps[it])
        backend = self.balancer.backends[self.machines.index(machine)]
        backend.take_out()
        machine.stop_node(PATIENCE)
        self.secret_steps[machine] += 1
        self.not_upgraded.discard(machine)
        self.start_node(machine)
        self.wait_ready(machine)
        backend.is_in_use = True

    def add_and_remove_node(self) -> None:
        def trouble() -> str | None:
            has_tasks = any(it["owner"] == self.spare.name for it in self.view().get("tasks", []))
            return self.trouble() if has_tasks else "it has no task"

        self.spare.start()
        self.wait_ready(self.spare)
        wait("the new node's tasks", trouble, PATIENCE, 0.5)
        time.sleep(5)
        self.spare.stop_node(PATIENCE)
        self.spare.wipe()

    def change_definitions(self) -> None:
        """A new and a changed metric are computed for the whole year. Then both are taken back."""
        for is_extended in (True, False):
            config = self.configure("definitions", 0, is_extended=is_extended)
            environment = os.environ | {"HOLDFAST_SERVER": client(self.machines[0]).url, "HOLDFAST_TOKEN": load.TOKEN}
            command = [self.options.binary, "definitions", "apply", "--yes", "--config", config]
            done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
            if done.returncode != 0:
                raise FailureError(f"the definitions are not applied: {done.stdout}{done.stderr}")
            self.wait_counted("select sum(units) from products_day" if is_extended else "select 1 from products_day")

    def wait_counted(self, sql: str) -> None:
        """Until the definitions that this query needs are in effect, and have all history."""

        def trouble() -> str | None:
            answer = load.get(client(self.machines[0]), "/api/v1/query", {"sql": f"{sql} where merchant = 1999"})
            is_done = answer.get("quality", {}).get("exact") and not answer.get("notes")
            return self.trouble() if is_done else str(answer)[:600]

        wait("the year's history", trouble, HISTORY_PATIENCE, 1)
