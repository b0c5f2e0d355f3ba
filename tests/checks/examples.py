"""Checks examples/ and the workflows as far as that is possible without a container engine.

Runs BINARY with the examples' own arguments, environment and configuration, on free loopback ports. Installs its tools
in cargo's target folder: Prometheus from Debian, schemas from PyPI, and, if micromamba is there, kubectl,
docker-compose and actionlint from conda-forge. S3 and MariaDB come from scripts/services.
"""

import argparse
from functools import partial
from pathlib import Path

from tests.checks.harness import REPOSITORY
from tests.checks.packing import containers, manifests, monitoring, tools, trial
from tests.checks.packing.trial import not_run, passed, run


def check_configurations(binary: Path) -> None:
    files = [*REPOSITORY.glob("examples/*/*.toml"), *REPOSITORY.glob("packaging/*.toml")]
    for file in files:
        run(binary, "config", "check", "--config", file, env={})
    passed(f"{len(files)} configurations")


def check(binary: Path, folder: Path) -> None:
    check_configurations(binary)
    if actionlint := tools.conda("actionlint", "actionlint", "1.7.12"):
        run(actionlint, *REPOSITORY.glob(".github/workflows/*.yml"), cwd=REPOSITORY)
        passed("the workflows")
    else:
        not_run("the workflows (need actionlint or micromamba)")
    if promtool := tools.prometheus("promtool"):
        monitoring.check_files(promtool, folder)
    else:
        not_run("rules and dashboard queries (need promtool or apt-get)")
    containers.check_image(binary, folder / "image")
    if kubectl := tools.conda("kubectl", "kubernetes-client", "1.34.3"):
        manifests.check(binary, kubectl, folder / "kubernetes")
    else:
        not_run("the Kubernetes manifests (need kubectl or micromamba)")
    if compose := tools.conda("docker-compose", "docker-compose", "5.5.1"):
        # Only this example has a source, and so all metrics.
        with containers.composed(binary, compose, folder / "compose") as node:
            monitoring.check_names(node)
            if prometheus := tools.prometheus("prometheus"):
                monitoring.check_scraping(prometheus, node, folder / "prometheus")
            else:
                not_run("scraping (needs prometheus or apt-get)")
    else:
        not_run("the compose file, metric names and scraping (need docker-compose or micromamba)")
    not_run("building the image; anything in a container engine, Kubernetes, Grafana or GitHub Actions")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, metavar="BINARY", help="the program holdfast")
    trial.main(partial(check, parser.parse_args().binary.resolve()))
