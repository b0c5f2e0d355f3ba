"""Writes down what a binary offers, and what it answers to the requests and commands in asked/."""

import json
import shutil
import time
import tomllib

from compat.commands import parse_one_help
from compat.configuration import flat
from compat.offered import fields, probe, read_metrics, run_probe, send_order, show_metrics
from compat.process import Node, run
from making.made import HERE, write_lists


def helps(binary, command=""):
    """The help of a command, and of all below it."""
    text = run(binary, *command.split(), "--help", COLUMNS="100").stdout
    yield f"$ holdfast {command} --help\n".replace("  ", " ") + text.rstrip() + "\n"
    for below in parse_one_help(text)["command"]:
        if below != "help":
            yield from helps(binary, f"{command} {below}".strip())


def config_keys(interface):
    files = [interface / "cluster.toml", interface / "optional-keys.toml"]
    shipped, optional = (flat(tomllib.loads(file.read_text())) for file in files)
    yield "# Every key of cluster.toml with its default; table[] and metric[] are the shipped ones. (none): no default."
    yield from (f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in shipped.items())
    yield from (f"{key} = (none)" for key in optional if key not in shipped)


def answer_probes(binary, node, file):
    probes = json.loads(file.read_text())
    for one in probes["http"]:
        one["answer"] = probe(node, one)
    for one in probes["exit"]:
        ended = run_probe(binary, node, one)
        one["status"] = ended.returncode
        if "fields" in one:
            one["fields"] = sorted(fields(json.loads(ended.stdout)))
    write_lists(file, probes)


def shortened(cluster):
    """One task or moment of each kind is enough, and names of machines are nobody's business."""
    for one in cluster["nodes"]:
        one["host"] = "host"
    kinds = {task["kind"]: task for task in cluster["tasks"]}
    return cluster | {"tasks": [kinds[kind] for kind in sorted(kinds)], "history": cluster["history"][-1:]}


def make_interface(binary, release, scratch):
    interface, folder = release / "interface", scratch / "interface"
    folder.mkdir()
    shutil.copytree(HERE / "asked", interface)
    # All keys, with the defaults of a large machine.
    shown = run(binary, "config", "show", HOLDFAST_NODE__MEMORY="16GiB").stdout
    (interface / "cluster.toml").write_text(shown)
    (interface / "help.txt").write_text("\n".join(helps(binary)))
    (interface / "config-keys.txt").write_text("\n".join(config_keys(interface)) + "\n")
    shutil.copy(interface / "probe.toml", folder / "config.toml")
    node = Node(binary, folder)
    openapi = json.loads(node.get("/openapi.json")[1])
    (interface / "openapi.json").write_text(json.dumps(openapi, indent=1, ensure_ascii=False) + "\n")
    send_order(node)
    answer_probes(binary, node, interface / "probes.json")
    # Gauges and rates are set once a second.
    time.sleep(2.5)
    metrics = show_metrics(read_metrics(node.get("/metrics")[1].decode()))
    header = "# Name, type and labels of what /metrics of a node with all roles exports.\n"
    (interface / "metrics.txt").write_text(header + metrics)
    cluster = shortened(json.loads(node.get("/api/v1/cluster")[1]))
    (interface / "cluster.json").write_text(json.dumps(cluster, indent=1, ensure_ascii=False) + "\n")
    node.stop()
