"""What the first merchant sends, over every route and port that its token opens. Each attack is one client's round."""

import json
import random
import socket
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from tests.checks.ddl.wire import Connection, RefusedError
from tests.checks.harness import Client

ROUTES = [
    "/api/v1/dashboards/seller?span=731d&grain=day",
    "/api/v1/dashboards/seller?span=3660d&grain=week",
    "/api/v1/dashboards/gmv?span=365d",
    "/api/v1/why?measure=gmv.gmv&span=365d&by=channel",
    "/api/v1/dashboards",
    "/api/v1/metrics-catalog",
    "/api/v1/queries",
    "/api/v1/session",
    "/openapi.json",
    "/docs/swagger-ui-bundle.js",
    "/dashboard",
    "/explore",
    "/embed.js",
]
PREPARE = b"\x16"
FIRST_PARAMETER = b"\x18\x01\0\0\0\0\0"
HOLD_S = 5


@dataclass
class Attacker:
    node: Client
    mysql_port: int
    token: str
    queries: list[str]
    is_over: threading.Event

    def ask(self, sql: str) -> None:
        self.node.exchange("POST", "/api/v1/query", {"sql": sql}, {"Authorization": f"Bearer {self.token}"})

    def hold(self, line: str, body: str = "", accept: str = "application/json", missing: int = 0) -> None:
        """Sends a request, and reads nothing of its answer."""
        head = f"host: localhost\r\nauthorization: Bearer {self.token}\r\naccept: {accept}"
        request = f"{line} HTTP/1.1\r\n{head}\r\ncontent-length: {len(body) + missing}\r\n\r\n{body}"
        with socket.create_connection(("127.0.0.1", int(self.node.address.rpartition(":")[2])), HOLD_S) as stream:
            stream.sendall(request.encode())
            self.is_over.wait(HOLD_S)

    def costly_queries(self) -> None:
        self.ask(random.choice(self.queries))

    def short_queries(self) -> None:
        """Each is new, and takes about as long as work may on a worker."""
        size = random.randrange(1_000, 60_000)
        self.ask(f"select md5(repeat('x', {size})), gmv as c{size} from gmv_day limit 1")

    def other_routes(self) -> None:
        self.node.exchange("GET", random.choice(ROUTES), None, {"Authorization": f"Bearer {self.token}"})

    def unread_answers(self) -> None:
        sql = f"select repeat('x', {random.choice([3, 100, 1300])}) from generate_series(1, 90000)"
        self.hold("POST /api/v1/query", json.dumps({"sql": sql}))

    def unfinished_requests(self) -> None:
        self.hold("POST /api/v1/query", " " * random.choice([0, 1_500_000]), missing=1)

    def subscriptions(self) -> None:
        sql = f"select now(), {random.choice(self.queries).removeprefix('select ')}"
        if random.random() < 0.5:
            self.hold("POST /api/v1/query", json.dumps({"sql": sql}), "text/event-stream")
        else:
            self.hold(f"GET {ROUTES[0]}", accept="text/event-stream")

    def mysql_statements(self) -> None:
        sql = random.choice(self.queries).replace("\\", "\\\\")
        connection = Connection(self.mysql_port, self.token)
        with connection.socket, connection.input, suppress(RefusedError):
            match random.randrange(3):
                case 0:
                    connection.run(sql)
                case 1:
                    connection.run("set " + ", ".join([r"@a = regexp_like('a', repeat('(?i)\\p{Any}', 370))"] * 32))
                case _:
                    connection.number = 0
                    connection.send(PREPARE + sql.encode())
                    connection.receive()

    def held_statements(self) -> None:
        """Parameters that are sent ahead get no reply, and stay until their statement runs."""
        connection = Connection(self.mysql_port, self.token)
        with connection.socket, connection.input:
            for command in [PREPARE + b"select ?", *[FIRST_PARAMETER + bytes(250_000)] * 4]:
                connection.number = 0
                connection.send(command)
            self.is_over.wait(HOLD_S)

    def silent_connections(self) -> None:
        with ExitStack() as streams:
            for port in [self.mysql_port, int(self.node.address.rpartition(":")[2])] * 6:
                streams.enter_context(socket.create_connection(("127.0.0.1", port), HOLD_S))
            self.is_over.wait(HOLD_S)

    def everything(self) -> None:
        random.choice(ATTACKS[:-1])(self)


ATTACKS: list[Callable[[Attacker], None]] = [
    Attacker.costly_queries,
    Attacker.short_queries,
    Attacker.other_routes,
    Attacker.unread_answers,
    Attacker.unfinished_requests,
    Attacker.subscriptions,
    Attacker.mysql_statements,
    Attacker.held_statements,
    Attacker.silent_connections,
    Attacker.everything,
]
