"""Uses a real Kafka as mq and as a source: with every codec, with TLS, and with every kind of login.

It needs a build with TLS for Kafka, such as that of the packages. tests/checks/package.py runs it.
"""

import argparse
import os
from functools import partial
from pathlib import Path

from tests.checks.harness import REPOSITORY, Server
from tests.checks.kafka_server import CODECS, Kafka, java
from tests.checks.packing import tools, trial
from tests.checks.packing.trial import expect, passed, run

PASSWORD = "open-sesame"
AUTHORITY = 'authority = "../authority.pem"'
BROKER = """
ssl.keystore.type=PEM
ssl.keystore.location={folder}/broker.both
ssl.truststore.type=PEM
ssl.truststore.location={folder}/authority.pem
listener.name.ssl.ssl.client.auth=required
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
"""
LOGIN_MODULES = {
    "plain": f'plain.PlainLoginModule required user_holdfast="{PASSWORD}"',
    "scram-sha-256": "scram.ScramLoginModule required",
    "scram-sha-512": "scram.ScramLoginModule required",
}
CONFIG = """
[cluster]
partitions = 2

[tiers.mq]
kind = "kafka"
brokers = ["{broker}"]
topic = "{name}"

[tiers.mq.kafka]
{security}

[[source]]
name = "shop"
kind = "kafka"
url = "kafka://{broker}"
tables = ["orders"]

[source.kafka]
format = "json"
{security}
"""


def login(mechanism: str, password: str = PASSWORD) -> str:
    return f'login = {{ mechanism = "{mechanism}", user = "holdfast", password = "{password}" }}'


def certificate(name: str) -> str:
    return f'certificate = "../{name}.pem", key = "../{name}.key"'


def make_certificates(folder: Path) -> None:
    signed = "-CA authority.pem -CAkey authority.key -addext basicConstraints=CA:false"
    flags = {"authority": "", "client": signed, "broker": f"{signed} -addext subjectAltName=IP:127.0.0.1"}
    for name, more in flags.items():
        request = f"req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem {more}"
        run("openssl", *request.split(), cwd=folder)
    (folder / "broker.both").write_text(run("cat", "broker.key", "broker.pem", cwd=folder))


def configured(binary: Path, kafka: Kafka, name: str, protocol: str, *keys: str, host: str = "127.0.0.1") -> Server:
    security = f'security = {{ protocol = "{protocol}", {", ".join(keys)} }}' if keys else ""
    config = CONFIG.format(broker=f"{host}:{kafka.ports[protocol.upper()]}", name=name, security=security)
    return Server(binary, kafka.folder.with_name(name), config, patience=120)


def check_reading(kafka: Kafka, holdfast: Server) -> None:
    def trouble() -> str | None:
        rows = holdfast.exact("select channel, orders, gmv from gmv_day order by channel", 0.2)
        return None if rows == [[codec, 100, "125.00"] for codec in sorted(CODECS)] else str(rows)

    with holdfast:
        holdfast.start()
        holdfast.wait("the orders of every codec", trouble)
        expect(kafka.messages(holdfast.folder.name), "nothing went through mq")
        expect(PASSWORD not in holdfast.log(), "the log shows the password")
    passed(f"{holdfast.folder.name}: {', '.join(CODECS)}")


def check_refusal(reason: str, holdfast: Server, times: int = 2) -> None:
    """Usually the reason is given for mq and for the source."""
    done = holdfast.run("doctor", "--config", holdfast.config)
    said = " ".join((done.stdout + done.stderr).split())
    expect(done.returncode != 0 and said.count(reason) >= times, f"doctor must say '{reason}' {times} times: {said}")
    expect(PASSWORD not in said, "doctor shows the password")
    passed(f"{holdfast.folder.name}: refused with '{reason}'")


def check_security(binary: Path, kafka: Kafka) -> None:
    node = partial(configured, binary, kafka)
    for mechanism in map(str.upper, LOGIN_MODULES):
        check_reading(kafka, node(mechanism, "sasl_ssl", AUTHORITY, login(mechanism)))
    scram, wrong = login("SCRAM-SHA-512"), login("SCRAM-SHA-512", f"{PASSWORD}?")
    check_reading(kafka, node("login-without-tls", "sasl_plaintext", scram))
    check_reading(kafka, node("client-certificate", "ssl", AUTHORITY, certificate("client")))
    check_refusal("Authentication failed", node("wrong-password", "sasl_ssl", AUTHORITY, wrong))
    check_refusal("certificate verify failed", node("unknown-authority", "sasl_ssl", scram))
    # Another name of 127.0.0.1. localhost might lead to ::1.
    check_refusal("certificate verify failed", node("wrong-host", "sasl_ssl", AUTHORITY, scram, host="127.1"))
    check_refusal("lost.pem", node("missing-file", "ssl", AUTHORITY, certificate("lost")), times=1)
    os.environ["SSL_CERT_FILE"] = str(kafka.folder.with_name("authority.pem"))
    check_reading(kafka, node("authority-from-environment", "sasl_ssl", scram))


def check(options: argparse.Namespace, folder: Path) -> None:
    tools.debian("openssl", "openssl")
    tools.debian("javac", "default-jdk-headless")
    make_certificates(folder)
    properties = BROKER.format(folder=folder) + "".join(
        f"listener.name.{listener}.{mechanism}.sasl.jaas.config=org.apache.kafka.common.security.{module};\n"
        for listener in ("sasl_ssl", "sasl_plaintext")
        for mechanism, module in LOGIN_MODULES.items()
    )
    with Kafka(folder, properties, ("SSL", "SASL_SSL", "SASL_PLAINTEXT")) as kafka:
        run(*java("kafka", REPOSITORY / "tests/checks/packing/FillKafka.java", kafka.address, PASSWORD, *CODECS))
        stored = kafka.messages("orders")
        expect(stored == dict.fromkeys(CODECS, 100), f"the topic holds {stored}")
        check_reading(kafka, configured(options.binary, kafka, "no-security", "plaintext"))
        if not options.only_codecs:
            check_security(options.binary, kafka)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--only-codecs", action="store_true", help="for a build without TLS for Kafka")
    trial.main(partial(check, parser.parse_args()))
