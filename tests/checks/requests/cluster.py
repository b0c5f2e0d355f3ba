"""The configuration of a generated shop, and a server that has its rows."""

import base64
import hmac
import json
import secrets
import time
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path

from tests.checks.harness import Json, Server
from tests.checks.requests.definitions import Definitions
from tests.checks.requests.shop import TIMES, TYPES, Shop

OWNERLESS = ("products", "rates")


def toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {toml(it)}" for key, it in value.items()) + " }"
    return f"[{', '.join(map(toml, value))}]" if isinstance(value, list) else json.dumps(value, ensure_ascii=False)


def section(heading: str, keys: Json) -> str:
    return f"{heading}\n" + "".join(f"{key} = {toml(value)}\n" for key, value in keys.items() if value is not None)


def configuration(shop: Shop, definitions: Definitions, factors: list[str]) -> str:
    money = shop.money
    sections = [section("[cluster]", {"partitions": 2, "timezone": shop.zone})]
    for name, rows in shop.tables.items():
        owner, columns = None if name in OWNERLESS else "seller", {it: TYPES[it] for it in rows[0]}
        keys = {"name": name, "key": ["id"], "partition_by": owner, "time": TIMES.get(name), "columns": columns}
        sections.append(section("[[table]]", keys))
    sections += [section("[[metric]]", it) for it in definitions.metrics]
    sections += [section("[[view]]", it.definition) for it in definitions.views if it.definition]
    keys = {
        "currency": money.currency,
        "amounts": ["amount", "discount", "price", "fee"] if money.lists_amounts else None,
        "factors": factors or None,
        "minor_units": ["cents"] if money.has_minor_units else None,
        "rates": "rates" if money.has_rates else None,
    }
    sections += [
        section("[money]", keys),
        section("[measure]", {it.name: it.definition for it in definitions.measures}),
    ]
    return "\n".join(sections)


class Cluster(Server):
    """Requests are an administrator's, unless they name a token."""

    def __init__(self, binary: Path, folder: Path, config: str) -> None:
        super().__init__(binary, folder, config + section("[http.jwt]", {"secret": {"file": "jwt.secret"}}))
        self.first_config = self.config.read_text()
        self.secret = secrets.token_hex(32)
        (folder / "jwt.secret").write_text(self.secret)
        self.admin = self.sign({"scope": "admin", "keys": "*"})
        (folder / "admin.token").write_text(self.admin)

    def sign(self, claims: Json) -> str:
        def encoded(content: bytes) -> str:
            return base64.urlsafe_b64encode(content).decode().rstrip("=")

        parts = [{"alg": "HS256", "typ": "JWT"}, claims | {"sub": "check", "exp": int(time.time()) + 86_400}]
        signed = ".".join(encoded(json.dumps(part).encode()) for part in parts)
        return f"{signed}.{encoded(hmac.digest(self.secret.encode(), signed.encode(), 'sha256'))}"

    def call(self, path: str, body: Json | None = None, token: str = "") -> tuple[int, Json]:
        headers = {"Authorization": f"Bearer {token or self.admin}"}
        status, content = self.exchange("GET" if body is None else "POST", f"/api/v1/{path}", body, headers)
        return status, json.loads(content, parse_float=Decimal)

    def load(self, tables: dict[str, list[Json]]) -> None:
        def send(name: str) -> None:
            headers = {"Authorization": f"Bearer {self.admin}"}
            self.request("POST", f"/api/v1/ingest/{name}?wait=30s", tables[name], headers)

        # Each mostly waits.
        with ThreadPoolExecutor(len(tables)) as pool:
            list(pool.map(send, tables))

    def wait_until_exact(self, tables: list[str]) -> None:
        def trouble() -> str | None:
            answers = [self.call("query", {"sql": f"select count(*) from {table}"})[1] for table in tables]
            return next((str(it) for it in answers if not it.get("quality", {}).get("exact")), None)

        self.wait("exact answers", trouble)

    def define(self, more: str) -> None:
        """Beside the first definitions."""
        self.config.write_text(self.first_config + more)
        self.command("definitions", "apply", "--config", self.config, "--token-file", self.folder / "admin.token")
