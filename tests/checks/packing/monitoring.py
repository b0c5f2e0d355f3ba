"""Checks the Prometheus rules and the Grafana dashboard, also against a running node."""

import json
import re
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

from tests.checks.harness import free_address
from tests.checks.packing import trial
from tests.checks.packing.containers import EXAMPLES, mount
from tests.checks.packing.trial import Environment, expect, passed, run

PROMETHEUS = EXAMPLES / "prometheus"
RULES = PROMETHEUS / "rules.yaml"
DASHBOARD = EXAMPLES / "grafana/dashboard.json"


def dashboard_queries() -> dict[str, str]:
    """Each query as Grafana would send it, with its legend."""
    text = DASHBOARD.read_text().replace("$job", "holdfast").replace("$__rate_interval", "1m")
    return {it["expr"]: it["legendFormat"] for panel in json.loads(text)["panels"] for it in panel["targets"]}


def check_files(promtool: Path, folder: Path) -> None:
    tests = PROMETHEUS / "rules.test.yaml"
    run(promtool, "check", "config", "--syntax-only", PROMETHEUS / "prometheus.yaml")
    run(promtool, "check", "rules", RULES)
    run(promtool, "test", "rules", tests)
    for alert in re.findall(r"alert: (\w+)", RULES.read_text()):
        expect(f"alertname: {alert}\n" in tests.read_text(), f"{alert} has no test")
    # promtool parses queries only as rules.
    rules = [{"record": f"query_{index}", "expr": it} for index, it in enumerate(dashboard_queries())]
    mount(folder, "dashboard.yaml", json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    run(promtool, "check", "rules", folder / "dashboard.yaml")
    passed(f"Prometheus: configuration, rules and their tests; {len(rules)} dashboard queries parse")


def check_names(node: Environment) -> None:
    text = trial.get(node["HOLDFAST_SERVER"] + "/metrics", node["HOLDFAST_TOKEN"])
    used = set(re.findall(r"holdfast_\w+", RULES.read_text() + DASHBOARD.read_text()))
    missing = used - set(re.findall(r"^\w+", text, re.MULTILINE))
    expect(not missing, f"/metrics lacks {sorted(missing)}")
    passed(f"all {len(used)} metrics of rules and dashboard are in /metrics")


def has_data(address: str, query: str, legend: str) -> bool:
    series = json.loads(trial.get(f"http://{address}/api/v1/query?{urlencode({'query': query})}"))["data"]["result"]
    return bool(series) and all(label in series[0]["metric"] for label in re.findall(r"{{(\w+)}}", legend))


def check_scraping(prometheus: Path, node: Environment, folder: Path) -> None:
    target = node["HOLDFAST_SERVER"].removeprefix("http://")
    config = (PROMETHEUS / "prometheus.yaml").read_text().replace("127.0.0.1:7070", target)
    mount(folder, "prometheus.yaml", config.replace("15s", "1s"))
    mount(folder, RULES.name, RULES.read_text())
    mount(folder, "holdfast.token", node["HOLDFAST_TOKEN"])
    address = free_address()
    flags = ["--config.file=prometheus.yaml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
    with trial.server([prometheus, *flags], {}, folder):
        for query, legend in dashboard_queries().items():
            trial.eventually(f"data for {query}", partial(has_data, address, query, legend))
    passed("Prometheus scrapes holdfast, and has data and labels for every dashboard query")
