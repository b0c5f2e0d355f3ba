"""The large set-up: each machine has a Kafka broker, two Redis servers, a sentinel and a MariaDB."""

import os
import re
import shlex
import socket
import struct
import subprocess
from pathlib import Path

from tests.checks.harness import SERVICES
from tests.checks.machines.machine import HOSTS, NUMBERS, Machine

REDIS = {"kv": (6379, "noeviction"), "cache": (6380, "volatile-lru")}
SENTINEL = 26379
TIERS = f"""[tiers.mq]
kind = "kafka"
brokers = {[f"{host}:9092" for host in HOSTS]}
[tiers.hot]
kind = "mysql"
urls = {[f"mysql://root@{host}:3306/holdfast" for host in HOSTS]}
""" + "".join(
    f"""[tiers.{tier}]
kind = "redis"
urls = {[f"redis://{host}:{SENTINEL}" for host in HOSTS]}
redis.sentinel = "{tier}"
"""
    for tier in REDIS
)


def start(machine: Machine) -> None:
    start_kafka(machine)
    start_redis(machine)
    options = f"--no-defaults --datadir={machine.disk.path}/mysql --tmpdir={machine.disk.path} --user=root"
    server = f"mariadbd {options} --bind-address={machine.host} --socket=socket --skip-grant-tables --skip-name-resolve"
    machine.spawn("mariadb", "sh", "-c", f"test -d mysql || mariadb-install-db {options} && exec {server}")


def start_kafka(machine: Machine) -> None:
    (machine.disk.path / "kafka.properties").write_text(f"""process.roles=broker,controller
node.id={machine.number}
controller.quorum.voters={",".join(f"{number}@{host}:9093" for number, host in zip(NUMBERS, HOSTS, strict=True))}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://{machine.host}:9092,CONTROLLER://{machine.host}:9093
log.dirs={machine.disk.path}/kafka
log.cleaner.dedupe.buffer.size=2097152
offsets.topic.num.partitions=1
broker.heartbeat.interval.ms=500
broker.session.timeout.ms=4000
replica.lag.time.max.ms=5000
""")
    (version,) = re.findall(r"^kafka_version=(.*)", (SERVICES.parent / "services.d/kafka").read_text(), re.MULTILINE)
    jars = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"), f"holdfast/kafka-{version}/*")
    java = f"java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dlog4j2.level=WARN -cp {shlex.quote(str(jars))}"
    prepare = f"{java} kafka.tools.StorageTool format --cluster-id aG9sZGZhc3QtbWFjaGluZQ --config kafka.properties"
    machine.spawn("kafka", "sh", "-c", f"test -d kafka || {prepare} && exec {java} kafka.Kafka kafka.properties")


def ask(host: str, port: int, *words: str) -> str:
    command = ["timeout", "2", "redis-cli", "-h", host, "-p", str(port), *words]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def start_redis(machine: Machine) -> None:
    listens = ["--bind", machine.host, "--protected-mode", "no"]
    # With a new id, the others would count the former sentinel as one that is down.
    monitored = f"sentinel myid {machine.number:040}\n"
    for tier, (port, policy) in REDIS.items():
        named = "".join(ask(host, SENTINEL, "sentinel", "get-master-addr-by-name", tier) for host in HOSTS)
        primary = (named.split() or HOSTS)[0]
        follows = [] if primary == machine.host else ["--replicaof", primary, str(port)]
        memory = ["--maxmemory", "1gb", "--maxmemory-policy", policy, "--save", "", "--dbfilename", tier]
        # A primary that is cut off takes no writes.
        replicas = ["--min-replicas-to-write", "1", "--min-replicas-max-lag", "3", "--repl-diskless-sync-delay", "0"]
        machine.spawn(tier, "redis-server", "--port", str(port), *listens, *follows, *memory, *replicas)
        monitored += f"""sentinel monitor {tier} {primary} {port} 2
sentinel down-after-milliseconds {tier} 2000
sentinel failover-timeout {tier} 4000
"""
    (machine.disk.path / "sentinel.conf").write_text(monitored)
    machine.spawn("sentinel", "redis-server", machine.disk.path / "sentinel.conf", "--sentinel", *listens)


def trouble(machines: list[Machine]) -> str | None:
    """None once every server has caught up with the others."""
    for tier, (port, _) in REDIS.items():
        if sum("master_link_status:up" in ask(host, port, "info", "replication") for host in HOSTS) != 2:
            return f"{tier} lacks a replica"
    if any("sentinel_tilt:0" not in ask(host, SENTINEL, "info", "sentinel") for host in HOSTS):
        return "a sentinel distrusts its clock after a pause"
    return next(filter(None, (kafka_trouble(it.host) for it in machines)), None)


def kafka_trouble(host: str) -> str | None:
    """Asks for the metadata of all topics, in version 1 of that request."""
    try:
        with socket.create_connection((host, 9092), 2) as broker, broker.makefile("rb") as answer:
            broker.sendall(struct.pack(">ihhihi", 14, 3, 1, 0, 0, -1))

            def number(size: int, skip: int = 0) -> int:
                return int.from_bytes(answer.read(skip + size)[skip:], signed=True)

            brokers, in_sync = number(4, skip=8), []
            for _ in range(brokers):
                answer.read(number(2, skip=4))
                answer.read(max(0, number(2, skip=4)))
            for _ in range(number(4, skip=4)):
                answer.read(number(2, skip=2))
                for _ in range(number(4, skip=1)):
                    answer.read(4 * number(4, skip=10))
                    in_sync.append(len(answer.read(4 * number(4))) // 4)
    except OSError as error:
        return f"Kafka at {host}: {error}"
    return None if min([brokers, *in_sync]) == len(HOSTS) else "a broker is not in sync"
