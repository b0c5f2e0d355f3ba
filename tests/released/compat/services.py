"""What a release kept in Kafka, Redis and MariaDB: the services run on it, and holdfast goes on."""

import json
import random
import re
import subprocess
import time
from datetime import datetime
from decimal import Decimal
from pathlib import Path

from compat.process import FailedError, Node, environment, now, run
from compat.shop import changes, ndjson
from compat.stored import check_answers, check_old_requests, check_truth, first_difference, unpack

NAMES = ["mariadb", "redis", "kafka"]
SCRIPT = Path(__file__).resolve().parents[3] / "scripts/services"
# No incident may occur, but a broker that has just started on a busy machine is slower than the default timeouts.
# A batch that times out is sent again, later ones overtake it, and holdfast rightly reports a gap meanwhile.
SLOW_BROKER = {
    "HOLDFAST_BREAKER__SILENCE": "30s",
    "HOLDFAST_TIERS__MQ__KAFKA__DEADLINE": "30s",
    "HOLDFAST_TIERS__MQ__KAFKA__PUBLISH_DEADLINE": "60s",
}


class Services:
    """Of scripts/services, with a folder's data."""

    def __init__(self, folder):
        self.folder = folder

    def call(self, verb):
        ended = subprocess.run(
            [SCRIPT, verb, *NAMES],
            capture_output=True,
            text=True,
            timeout=900,
            env=environment(HOLDFAST_SERVICES=str(self.folder)),
            check=False,
        )
        if ended.returncode:
            raise FailedError(f"scripts/services {verb}: {ended.stderr.strip()[-1_000:]}")

    def ports(self):
        mariadb, redis, kafka = ((self.folder / name / "ports").read_text().split() for name in NAMES)
        return {"mariadb": mariadb[0], "kv": redis[0], "cache": redis[1], "kafka": kafka[0]}

    def sql(self, text):
        to = ["--protocol=tcp", "-h", "127.0.0.1", "-P", self.ports()["mariadb"], "-u", "root"]
        ended = subprocess.run(
            ["mariadb", "--no-defaults", *to, "--default-character-set=utf8mb4", "shop"],
            input=text,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        if ended.returncode:
            raise FailedError(f"mariadb: {ended.stderr.strip()[:400]}")
        return ended.stdout


def literal(value):
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "1" if value else "0"
    if isinstance(value, int | float | Decimal):
        return str(value)
    text = value.strftime("%Y-%m-%d %H:%M:%S.%f") if isinstance(value, datetime) else str(value)
    return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def statement(op, before, after):
    if op == "insert":
        return f"insert into sales ({', '.join(after)}) values ({', '.join(map(literal, after.values()))});"
    if op == "delete":
        return f"delete from sales where sale = {before['sale']};"
    # An update that changes nothing is none to MariaDB.
    changed = [f"{column} = {literal(value)}" for column, value in after.items() if value != before[column]]
    return f"update sales set {', '.join(changed or ['state = state'])} where sale = {before['sale']};"


def statements(listed, each=25):
    """Changes of sales as SQL, so many in a transaction."""
    out = []
    for start in range(0, len(listed), each):
        out += ["start transaction;", *(statement(*change) for change in listed[start : start + each]), "commit;"]
    return "\n".join(out) + "\n"


def with_ports(config, ports):
    """The configuration with the addresses of services that run elsewhere now."""
    config = re.sub(r'(brokers = \["127\.0\.0\.1:)\d+', rf"\g<1>{ports['kafka']}", config)
    config = re.sub(r"(mysql://holdfast@127\.0\.0\.1:)\d+", rf"\g<1>{ports['mariadb']}", config)
    for tier in ["kv", "cache"]:
        before = rf'(\[tiers\.{tier}\]\nkind = "redis"\nurls = \["redis://127\.0\.0\.1:)\d+'
        config = re.sub(before, rf"\g<1>{ports[tier]}", config)
    return config


def check_services(binary, archive, scratch, say, tell):
    stored = unpack(archive, scratch)
    services = Services(stored.folder / "stored")
    for name in NAMES:
        # Those of then may be taken now.
        (services.folder / name / "ports").unlink()
    try:
        services.call("start")
        tell("services run")
        config = stored.folder / "config.toml"
        config.write_text(with_ports(config.read_text(), services.ports()))
        go_on(binary, stored, services, say, tell, lacks_timeless=archive.parents[1].name == "e767691")
    finally:
        services.call("stop")


def verify(node):
    return run(node.binary, "verify", "--server", node.url)


def repair_timeless(node, stored, say):
    """The first release dropped captured rows without a time. Verification adds them, and says so in these words."""
    verify(node)
    if (again := verify(node)).returncode:
        say(f"a second verification does not agree: {again.stdout}{again.stderr}")
    count = sum(row["sold_at"] is None for row in stored.live["sales"].values())
    return f"is corrected: {count} rows were missing, 0 too many"


def check_inherited(node, services, known, say):
    """After changes of parents and children, a metric is what the database's own join gives."""
    services.sql(known["change"])
    want = [line.split("\t") for line in services.sql(known["truth"]).splitlines()[1:]]
    got = [[str(value) for value in row] for row in node.settled(known["sql"], now())["rows"]]
    if got != want:
        say(f"{known['sql']}: {first_difference(got, want)}")
    # That gives the right answers, too, and would hide an index that cannot be read.
    if "reads tables again" in node.log.read_text(errors="replace"):
        say("tables are read again, instead of going on with the stored index")


def settled_incidents(node):
    """An incident closes only some seconds after its cause has ended."""
    end = time.monotonic() + 30
    while True:
        incidents = json.loads(node.get("/api/v1/cluster")[1])["incidents"]
        if all(it.get("closed") for it in incidents if it["subject"] == "old answers") or time.monotonic() > end:
            return incidents
        time.sleep(0.2)


def go_on(binary, stored, services, say, tell, *, lacks_timeless):
    opened = now()
    # Verification needs mq's batches since it began. The stored configuration keeps them for two seconds.
    keep = {"HOLDFAST_GATE__MQ_KEEP": "1h"} if lacks_timeless else {}
    node = Node(binary, stored.folder, **SLOW_BROKER, **keep)
    try:
        tell("ready")
        check_answers(node, stored.answers, opened, say)
        tell("old answers")
        check_old_requests(node, stored, say)
        repair = lacks_timeless and repair_timeless(node, stored, say)
        rng = random.Random(7)
        services.sql(statements(changes(rng, "sales", stored.live["sales"], 200, 10_000_000)))
        node.send("stays", ndjson(changes(rng, "stays", stored.live["stays"], 100, 10_000_000)), "new-stays")
        check_truth(node, stored.live, now(), say, "after new changes")
        for known in stored.answers.get("inherited", []):
            check_inherited(node, services, known, say)
        tell("new changes")
        node.stop()
        node.start()
        check_truth(node, stored.live, now(), say, "after new changes and another start")
        tell("another start")
        for incident in settled_incidents(node):
            # Stored results are months old, and a busy machine may need long to renew them.
            if incident["subject"] == "old answers" and incident.get("closed"):
                continue
            if repair and repair in incident["text"]:
                continue
            # The stored data has the history of its own making.
            if incident.get("closed") and datetime.fromisoformat(incident["closed"]) < opened:
                continue
            say(f"an incident has occurred: {json.dumps(incident, ensure_ascii=False)[:300]}")
            tell("\n".join(re.findall(r".* (?:WARN|ERROR) .*", node.log.read_text(errors="replace"))[:20]))
    finally:
        node.stop()
