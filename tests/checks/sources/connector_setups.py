"""How Debezium, Canal and Maxwell send the table `orders` to Kafka, and how holdfast reads each of them."""

import json
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from tests.checks.harness import Client, free_address, free_port, kill, spawn, wait
from tests.checks.kafka_server import Kafka, jars, java
from tests.checks.sources.database import Database
from tests.checks.sources.postgres import Postgres

# Offsets are saved seldom, so that a kill has something to repeat.
WORKER = """
bootstrap.servers={broker}
listeners=http://{address}
plugin.discovery=service_load
offset.storage.file.filename=offsets
offset.flush.interval.ms=3000
producer.compression.type={codec}
"""
DEBEZIUM = """
name=shop
topic.prefix={name}
database.hostname=127.0.0.1
database.port={port}
poll.interval.ms=50
skipped.operations=none
decimal.handling.mode={decimals}
"""
ON_MYSQL = """
connector.class=io.debezium.connector.mysql.MySqlConnector
database.user=connector
database.password=connector
database.server.id=7001
database.include.list=shop
schema.history.internal=io.debezium.storage.file.history.FileSchemaHistory
schema.history.internal.file.filename=history
"""
ON_POSTGRES = """
connector.class=io.debezium.connector.postgresql.PostgresConnector
database.user=postgres
database.dbname=shop
plugin.name=pgoutput
"""


@dataclass
class Pipeline:
    """What a connector runs between. Its topics begin with `name`."""

    name: str
    database: Database | Postgres
    kafka: Kafka
    folder: Path
    stack: ExitStack


@dataclass
class Connector:
    command: list[str | Path]
    # In `tables` of holdfast's source.
    table: str
    # Of [source.kafka].
    keys: str
    takes_snapshot: bool = True
    allows_key_changes: bool = True


def start_registry(pipeline: Pipeline) -> str:
    port, jar = free_port(), next(jars("apicurio").glob("*-runner.jar"))
    command = java("apicurio", "-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}", "-jar", jar)
    pipeline.stack.callback(kill, spawn(command, pipeline.folder / "registry.log", pipeline.folder))
    client = Client(f"127.0.0.1:{port}")
    wait("the registry", lambda: None if client.request("GET", "/apis/ccompat/v6/subjects") else "no answer", 240)
    return client.url


def debezium(encoding: str, pipeline: Pipeline) -> Connector:
    on_postgres, keys = isinstance(pipeline.database, Postgres), 'format = "debezium"\n'
    if encoding == "avro":
        registry = start_registry(pipeline)
        converter = "io.apicurio.registry.utils.converter.AvroConverter"
        # Confluent's wire format.
        options = [f"url={registry}/apis/registry/v2", "auto-register=true", "as-confluent=true", "use-id=contentId"]
        options = [f"apicurio.registry.{it}" for it in (*options, "headers.enabled=false")]
        keys += f'registry = "{registry}/apis/ccompat/v6"'
    else:
        converter = "org.apache.kafka.connect.json.JsonConverter"
        options = [f"schemas.enable={encoding == 'schemas'}", "replace.null.with.default=false"]
    if encoding == "json":
        keys += f'units = {{ "orders.paid_at" = "{"local_us" if on_postgres else "local_ms"}" }}'

    codec = {"json": "snappy", "schemas": "zstd", "avro": "lz4"}[encoding]
    worker = WORKER.format(broker=pipeline.kafka.address, address=free_address(), codec=codec)
    for part in ("key", "value"):
        worker += f"{part}.converter={converter}\n" + "".join(f"{part}.converter.{it}\n" for it in options)
    decimals = "string" if encoding == "json" else "precise"
    source = DEBEZIUM.format(name=pipeline.name, port=pipeline.database.port, decimals=decimals)
    (pipeline.folder / "worker.properties").write_text(worker)
    (pipeline.folder / "source.properties").write_text(source + (ON_POSTGRES if on_postgres else ON_MYSQL))
    command = java(
        "debezium", "org.apache.kafka.connect.cli.ConnectStandalone", "worker.properties", "source.properties"
    )
    return Connector(command, f"{pipeline.name}.{'public' if on_postgres else 'shop'}.orders", keys)


def canal(partitions: int, pipeline: Pipeline) -> Connector:
    file, offset, *_ = pipeline.database.sql("show master status")[0]
    position = json.dumps({"journalName": file, "position": int(offset)})
    opens = [f"--add-opens=java.base/{it}=ALL-UNNAMED" for it in ("java.lang", "java.nio", "sun.nio.ch")]
    arguments = [str(pipeline.database.port), position, pipeline.kafka.address, pipeline.name, str(partitions)]
    command = java("canal", *opens, Path(__file__).resolve().with_name("RunCanal.java"), *arguments)
    # A key change is one message, in the new key's partition: it has no order with the old key's messages.
    return Connector(
        command,
        f"{pipeline.name}/shop.orders",
        'format = "canal"',
        takes_snapshot=False,
        allows_key_changes=partitions == 1,
    )


def maxwell(pipeline: Pipeline) -> Connector:
    flags = f"""--host=127.0.0.1 --port={pipeline.database.port} --user=connector --password=connector
        --producer=kafka --kafka.bootstrap.servers={pipeline.kafka.address} --kafka_topic={pipeline.name}"""
    command = java("maxwell", "com.zendesk.maxwell.Maxwell", *flags.split())
    return Connector(command, f"{pipeline.name}/shop.orders", 'format = "maxwell"', takes_snapshot=False)
