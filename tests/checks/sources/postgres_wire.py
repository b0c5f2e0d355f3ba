"""A session of PostgreSQL for a role without a password. Values are texts, as the server prints them."""

import contextlib
import socket
import struct
from typing import Self

from tests.checks.ddl.wire import RefusedError, Row

PROTOCOL_3 = 3 << 16


class Session:
    def __init__(self, port: int, database: str = "shop", user: str = "postgres", **settings: str) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        settings = {"database": database, "user": user, "client_encoding": "UTF8"} | settings
        pairs = "".join(f"{name}\0{value}\0" for name, value in settings.items())
        self.send(b"", struct.pack("!I", PROTOCOL_3) + f"{pairs}\0".encode())
        self.result()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, tag: bytes, body: bytes) -> None:
        self.socket.sendall(tag + struct.pack("!I", len(body) + 4) + body)

    def submit(self, statement: str, encoding: str = "utf-8") -> None:
        """Does not wait, so the statement may block. `result` has to follow."""
        self.send(b"Q", statement.encode(encoding, errors="replace") + b"\0")

    def result(self) -> list[Row]:
        """The rows of the last `select`."""
        rows, error = list[Row](), ""
        while len(header := self.input.read(5)) == 5:
            body = self.input.read(int.from_bytes(header[1:]) - 4)
            match header[:1]:
                case b"R" if any(body):
                    raise RefusedError("the role needs a password")
                case b"T":
                    rows = []
                case b"D":
                    rows.append(cells(body))
                case b"E":
                    fields = (field[1:] for field in body.split(b"\0") if field[:1] in (b"C", b"M", b"D"))
                    error = b" ".join(fields).decode(errors="replace")
                case b"Z" if error:
                    raise RefusedError(error)
                # Ready for a statement, or for the data of `copy`.
                case b"Z" | b"G":
                    return rows
        raise ConnectionError(f"the database has closed the connection: {error}")

    def run(self, statement: str, encoding: str = "utf-8") -> list[Row]:
        self.submit(statement, encoding)
        return self.result()

    def sql(self, *statements: str) -> list[list[str]]:
        """The rows of the last one. Null is an empty text."""
        rows = [self.run(statement) for statement in statements][-1]
        return [[(cell or b"").decode(errors="replace") for cell in row] for row in rows]

    def one(self, statement: str) -> str:
        [[value]] = self.sql(statement)
        return value

    def accepts(self, statement: str) -> bool:
        with contextlib.suppress(RefusedError):
            self.run(statement)
            return True
        return False

    def copy(self, statement: str, data: bytes) -> None:
        """For `copy … from stdin`."""
        self.run(statement)
        self.send(b"d", data)
        self.send(b"c", b"")
        self.result()


def cells(body: bytes) -> Row:
    row: Row = []
    at = 2
    while at < len(body):
        length, at = int.from_bytes(body[at : at + 4], signed=True), at + 4
        row.append(None if length < 0 else body[at : at + length])
        at += max(length, 0)
    return row
