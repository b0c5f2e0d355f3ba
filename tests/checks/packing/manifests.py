"""Validates the Kubernetes manifests, and runs each of their pods as a process on loopback."""

import json
import re
import secrets
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.checks.harness import free_address
from tests.checks.machines import bucket
from tests.checks.packing import tools, trial
from tests.checks.packing.containers import EXAMPLES, image_environment, mount
from tests.checks.packing.trial import expect, passed, run

Resource = dict[str, Any]
VERSIONS = ("1.28", "1.37")
# The keys of the secret in docs/install.md.
SECRETS = {name: secrets.token_hex(32) for name in ("cluster", "admin", "ingest", "query", "prometheus")}
SECRETS["s3-secret"] = "holdfast-secret"


class Pod:
    def __init__(self, workload: Resource, index: int, folder: Path) -> None:
        self.name = f"{workload['metadata']['name']}-{index}"
        self.root = folder / self.name
        self.spec = workload["spec"]["template"]["spec"]
        (self.container,) = self.spec["containers"]
        self.ports = {it["name"]: it["containerPort"] for it in self.container["ports"]}
        self.addresses = {port: free_address() for port in self.ports.values()}
        # The pod's name stands in for its IP address. Only pods of a StatefulSet are in DNS.
        self.hosts = [self.name]
        if service := workload["spec"].get("serviceName"):
            self.hosts.append(f"{self.name}.{service}")

    def localise(self, text: str, pods: list["Pod"]) -> str:
        for variable in self.container["env"]:
            text = text.replace(f"$({variable['name']})", self.name)
        known = {f"{host}:{port}": to for pod in pods for host in pod.hosts for port, to in pod.addresses.items()}
        known |= {f"0.0.0.0:{port}": to for port, to in self.addresses.items()}

        def swap(address: re.Match[str]) -> str:
            expect(address[0] in known, f"{self.name}: no pod listens at {address[0]}")
            return known[address[0]]

        return re.sub(r"[\w.$()-]+:\d+", swap, text).replace('"/etc/', f'"{self.root}/etc/')

    def mount_files(self, config_maps: dict[str, dict[str, str]], pods: list["Pod"]) -> None:
        paths = {it["name"]: it["mountPath"] for it in self.container["volumeMounts"]}
        for volume in self.spec["volumes"]:
            if "secret" in volume or "configMap" in volume:
                files = SECRETS if "secret" in volume else config_maps[volume["configMap"]["name"]]
                for name, text in files.items():
                    mount(self.root, f"{paths[volume['name']]}/{name}", self.localise(text, pods))

    def client(self, token: str, port: str = "http") -> trial.Environment:
        return {"HOLDFAST_SERVER": f"http://{self.addresses[self.ports[port]]}", "HOLDFAST_TOKEN": SECRETS[token]}


def validate(kubectl: Path, folder: Path) -> list[Resource]:
    rendered = run(kubectl, "kustomize", EXAMPLES / "kubernetes", quiet=True)
    mount(folder, "all.yaml", rendered)
    programs = tools.pypi("kubernetes-validate", "1.37.0")
    for version in VERSIONS:
        said = run(programs / "kubernetes-validate", "--strict", "-k", version, folder / "all.yaml")
        # An unknown kind is only a warning there.
        expect("WARN" not in said, said)
    to_json = "import json, sys, yaml; json.dump(list(yaml.safe_load_all(sys.stdin)), sys.stdout)"
    return list(json.loads(run(programs / "python", "-c", to_json, stdin=rendered)))


def check_references(workload: Resource, resources: list[Resource]) -> None:
    """What schemas cannot see."""
    name, template = workload["metadata"]["name"], workload["spec"]["template"]
    (container,) = template["spec"]["containers"]
    for spec in (it["spec"] for it in resources if "spec" in it):
        selector = spec["selector"].get("matchLabels", spec["selector"])
        expect(selector == template["metadata"]["labels"], f"{name}: a selector does not match the pods")
        targets = {it["targetPort"] for it in spec.get("ports", [])}
        expect(targets <= {it["name"] for it in container["ports"]}, f"{name}: the service names an unknown port")
    claims = [it["metadata"] for it in workload["spec"].get("volumeClaimTemplates", [])]
    volumes = {it["name"] for it in template["spec"]["volumes"] + claims}
    expect(volumes == {it["name"] for it in container["volumeMounts"]}, f"{name}: mounts and volumes differ")


def check(binary: Path, kubectl: Path, folder: Path) -> None:
    resources = validate(kubectl, folder)
    workloads = [it for it in resources if it["kind"] in ("StatefulSet", "Deployment")]
    for workload in workloads:
        check_references(workload, resources)
    passed(f"Kubernetes: {len(resources)} resources fit the schemas of {' and '.join(VERSIONS)}")

    config_maps = {it["metadata"]["name"]: it["data"] for it in resources if it["kind"] == "ConfigMap"}
    pods = [Pod(it, index, folder) for it in workloads for index in range(it["spec"]["replicas"])]
    with ExitStack() as running:
        s3_port, _ = running.enter_context(bucket.services(folder / "services"))
        for pod in pods:
            pod.mount_files(config_maps, pods)
            env = image_environment(pod.root) | {"HOLDFAST_TIERS__COLD__S3__ENDPOINT": f"http://127.0.0.1:{s3_port}"}
            run(binary, "config", "check", env=env)
            arguments = [pod.localise(it, pods) for it in pod.container["args"]]
            running.enter_context(trial.server([binary, *arguments], env, pod.root))
        for pod in pods:
            for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
                probe = pod.container[kind]["httpGet"]
                trial.await_ready(pod.client("admin", probe["port"]), probe["path"])
            trial.get(pod.client("prometheus")["HOLDFAST_SERVER"] + "/metrics", SECRETS["prometheus"])
        trial.eventually("a healthy cluster", lambda: run(binary, "status", env=pods[0].client("admin")))
        trial.send_order(binary, pods[0].client("ingest"))
        trial.await_turnover(binary, pods[1].client("query"))
    passed(f"Kubernetes: the commands of {len(pods)} pods form a healthy cluster that counts a row")
