"""holdfast and Flink, each set up to compute the shipped metric from a topic into a database's gmv_hour and gmv_day."""

import argparse
import dataclasses
import json
import os
import subprocess
from pathlib import Path

from bench.flink.orders import LANES, TIMEOUT_S, WINDOWS_MS, OrdersTopic
from tests.checks.harness import Client, FailureError, Process, Server, free_port, kill, spawn, wait
from tests.checks.kafka_server import jars, java

CHECKPOINT_INTERVAL = "10s"
# holdfast's `hot_interval`.
WRITE_INTERVAL = "500ms"
AGGREGATES = ["count(*) as orders", "sum(amount) as gmv", "avg(amount) as basket", "min(amount) as smallest"]
AGGREGATES += ["max(amount) as largest", "count(distinct buyer_id) as buyers"]
RESULT_COLUMNS = """merchant_id bigint, window_start {time}, channel varchar(16), orders bigint, gmv decimal(38,2),
    basket decimal(38,6), smallest decimal(12,2), largest decimal(12,2), buyers bigint,
    primary key (merchant_id, window_start, channel)"""
FLINK_TUNING = {
    "parallelism.default": LANES,
    "taskmanager.numberOfTaskSlots": LANES,
    "pipeline.object-reuse": "true",
    "state.backend.type": "hashmap",
    "table.exec.mini-batch.enabled": "true",
    "table.exec.mini-batch.allow-latency": WRITE_INTERVAL,
    "table.exec.mini-batch.size": 50_000,
    "table.optimizer.agg-phase-strategy": "ONE_PHASE",
    # The planner does not see that the group is the table's key, and would keep all results once more.
    "table.exec.sink.upsert-materialize": "NONE",
    "table.exec.sink.require-on-conflict": "false",
    "execution.checkpointing.interval": CHECKPOINT_INTERVAL,
    # A kill is noticed after two of them. The default is 10 seconds.
    "heartbeat.interval": "500ms",
    "restart-strategy.type": "fixed-delay",
    "restart-strategy.fixed-delay.attempts": 100,
    "restart-strategy.fixed-delay.delay": "100ms",
}
# In MiB. Flink's start scripts would derive them.
FLINK_MEMORY = {"task.off-heap.size": 0, "framework.heap.size": 128, "framework.off-heap.size": 128}
FLINK_MEMORY |= {"managed.size": 256, "network.min": 32, "network.max": 32, "jvm-metaspace.size": 256}
FLINK_MEMORY |= {"jvm-overhead.min": 192, "jvm-overhead.max": 192}
OPENED_PACKAGES = ["java.lang", "java.net", "java.io", "java.nio", "sun.nio.ch", "java.time", "java.util"]


@dataclasses.dataclass
class Setup:
    """What a system is given for its turn. The database, its user and the password are all `holdfast`."""

    options: argparse.Namespace
    folder: Path
    topic: OrdersTopic
    database_port: int


class Holdfast:
    def __init__(self, setup: Setup) -> None:
        config = f"""slave.snapshot_interval = "{CHECKPOINT_INTERVAL}"

[tiers.hot]
kind = "mysql"
url = "mysql://holdfast@127.0.0.1:{setup.database_port}/holdfast"
password = "holdfast"

[[source]]
name = "shop"
kind = "kafka"
url = "kafka://{setup.topic.broker}"
tables = ["{setup.topic.name}"]
kafka = {{ format = "debezium", units = {{ "orders.paid_at" = "local_ms" }} }}
"""
        self.server = Server(setup.options.binary, setup.folder, config, TIMEOUT_S)
        self.processes = self.server.processes

    def tables(self) -> list[str]:
        """It creates them itself."""
        return []

    def start(self) -> None:
        self.server.start()

    def crash(self) -> None:
        self.server.end()
        self.server.launch()

    def check(self) -> None:
        """Its own answers must be exact, too."""
        self.server.exact("select sum(orders) from gmv_day", every=0.2)

    def close(self) -> None:
        self.server.end_all()


class Flink:
    def __init__(self, setup: Setup) -> None:
        self.setup, self.jars, port = setup, jars("flink"), free_port()
        self.client = Client(f"127.0.0.1:{port}")
        self.processes: dict[str, Process] = {}
        hosts = ["jobmanager.rpc.address", "jobmanager.bind-host", "taskmanager.host", "taskmanager.bind-host"]
        memory = FLINK_MEMORY | {"task.heap.size": setup.options.flink_heap - FLINK_MEMORY["framework.heap.size"]}
        config = {
            **dict.fromkeys([*hosts, "rest.address", "rest.bind-address"], "127.0.0.1"),
            **{f"taskmanager.memory.{name}": f"{size}m" for name, size in memory.items()},
            "taskmanager.cpu.cores": os.cpu_count(),
            "rest.port": port,
            "jobmanager.rpc.port": free_port(),
            "execution.target": "remote",
            "execution.checkpointing.dir": (setup.folder / "checkpoints").as_uri(),
            "table.local-time-zone": "UTC",
            **FLINK_TUNING,
            **dict(setting.split("=", 1) for setting in setup.options.flink),
        }
        (setup.folder / "config.yaml").write_text("".join(f"{key}: {value}\n" for key, value in config.items()))

    def tables(self) -> list[str]:
        return [f"create table gmv_{window} ({RESULT_COLUMNS.format(time='datetime')})" for window in WINDOWS_MS]

    def statements(self) -> list[str]:
        """Windows are plain groups: Flink's own would drop the changes that come after their end."""
        topic, inserts = self.setup.topic, ""
        url = f"jdbc:mysql://127.0.0.1:{self.setup.database_port}/holdfast?rewriteBatchedStatements=true"
        tables = [
            f"""create table orders (order_id bigint, merchant_id bigint, status string, channel string,
            amount decimal(12,2), buyer_id bigint, paid_at bigint) with ('connector' = 'kafka',
            'topic' = '{topic.name}', 'properties.bootstrap.servers' = '{topic.broker}', 'format' = 'debezium-json',
            'properties.isolation.level' = 'read_committed', 'scan.startup.mode' = 'earliest-offset')"""
        ]
        for window, length in WINDOWS_MS.items():
            tables.append(f"""create table gmv_{window} ({RESULT_COLUMNS.format(time="timestamp(3)")} not enforced)
                with ('connector' = 'jdbc', 'url' = '{url}', 'table-name' = 'gmv_{window}',
                'username' = 'holdfast', 'password' = 'holdfast',
                'sink.buffer-flush.max-rows' = '50000', 'sink.buffer-flush.interval' = '{WRITE_INTERVAL}')""")
            inserts += f"""insert into gmv_{window} select merchant_id,
                cast(to_timestamp_ltz(paid_at / {length} * {length}, 3) as timestamp(3)), channel,
                {", ".join(AGGREGATES)} from orders where status = 'paid'
                group by merchant_id, paid_at / {length}, channel;"""
        return [*tables, f"execute statement set begin {inserts} end"]

    def spawn(self, name: str, main: str, *flags: str) -> None:
        folder = self.setup.folder
        command = ["java", *flags, *(f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED_PACKAGES)]
        command += [f"-Djava.io.tmpdir={folder}", "-Duser.timezone=UTC", "-XX:-UsePerfData", "-cp", f"{self.jars}/*"]
        # The time of a compiler's thread can be read only while it lives.
        command += ["-XX:-UseDynamicNumberOfCompilerThreads", "-Dorg.slf4j.simpleLogger.showDateTime=true"]
        command += [f"org.apache.flink.runtime.{main}", "--configDir", str(folder)]
        self.processes[name] = spawn(command, folder / f"{name}.log", folder)

    def start_task_manager(self) -> None:
        # Of Java's collectors, this one has the highest throughput.
        flags = [f"-Xmx{self.setup.options.flink_heap}m", "-XX:+UseParallelGC"]
        self.spawn("task-manager", "taskexecutor.TaskManagerRunner", *flags)

    def start(self) -> None:
        small = ["-Xms32m", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
        self.spawn("job-manager", "entrypoint.StandaloneSessionClusterEntrypoint", *small)
        wait("Flink's job manager", lambda: None if self.client.request("GET", "/overview") else "no answer", 120)
        self.start_task_manager()
        folder, program = self.setup.folder, Path(__file__).with_name("SubmitSql.java")
        command = java("flink", f"-Djava.io.tmpdir={folder}", program, *self.statements())
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        if done.returncode != 0:
            raise FailureError(f"Flink does not take the job: {done.stderr[-5000:]}")

    def crash(self) -> None:
        if (restored := self.checkpoints()["restored"]) > 0:
            raise FailureError(f"Flink's job has failed {restored} times before the kill; try a larger --flink-heap")
        kill(self.processes["task-manager"])
        self.start_task_manager()

    def checkpoints(self) -> dict[str, int]:
        job = json.loads(self.client.request("GET", "/jobs"))["jobs"][0]["id"]
        return dict(json.loads(self.client.request("GET", f"/jobs/{job}/checkpoints"))["counts"])

    def check(self) -> None:
        """It must have recovered from a checkpoint, not from the topic's start."""

        def trouble() -> str | None:
            counts = self.checkpoints()
            return None if counts["restored"] else str(counts)

        wait("Flink to report a restored checkpoint", trouble, 10)

    def close(self) -> None:
        for process in self.processes.values():
            kill(process)
