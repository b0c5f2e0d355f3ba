"""A client of MySQL and MariaDB for root, which sends statements byte for byte."""

import hashlib
import socket
import struct

Row = list[bytes | None]

PROTOCOL_41, SECURE_CONNECTION, PLUGIN_AUTH = 0x200, 0x8000, 0x80000
UTF8MB4 = 45
OK, NULL, END, ERROR = 0x00, 0xFB, 0xFE, 0xFF
SWITCH_TO_SHA2 = b"\xfecaching_sha2_password\0"
SHA2_ACCEPTED = b"\x01\x03"


class RefusedError(Exception):
    """The server's answer to a statement is an error."""

    def __init__(self, message: object, number: int = 0) -> None:
        super().__init__(message)
        self.number = number


def native_proof(password: str, challenge: bytes) -> bytes:
    if not password:
        return b""
    digest = hashlib.sha1(password.encode()).digest()
    mask = hashlib.sha1(challenge + hashlib.sha1(digest).digest()).digest()
    return bytes(one ^ other for one, other in zip(digest, mask, strict=True))


def sha2_proof(password: str, challenge: bytes) -> bytes:
    digest = hashlib.sha256(password.encode()).digest()
    mask = hashlib.sha256(hashlib.sha256(digest).digest() + challenge).digest()
    return bytes(one ^ other for one, other in zip(digest, mask, strict=True))


class Connection:
    def __init__(self, port: int, password: str = "") -> None:
        self.port, self.password = port, password
        # The definitions of the last result's columns.
        self.columns: list[bytes] = []
        self.connect()

    def connect(self) -> None:
        self.socket = socket.create_connection(("127.0.0.1", self.port), timeout=120)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input, self.number = self.socket.makefile("rb"), 0
        greeting = self.receive().partition(b"\0")[2]
        proof = native_proof(self.password, greeting[4:12] + greeting[31:43])
        login = struct.pack("<IIB23x", PROTOCOL_41 | SECURE_CONNECTION | PLUGIN_AUTH, 1 << 24, UTF8MB4)
        self.send(login + b"root\0" + bytes([len(proof)]) + proof + b"mysql_native_password\0")
        # The server may ask for another method. The empty password is the same in all.
        while (reply := self.receive())[0] != OK:
            if self.password and reply.startswith(SWITCH_TO_SHA2):
                self.send(sha2_proof(self.password, reply.removeprefix(SWITCH_TO_SHA2)[:20]))
            elif reply != SHA2_ACCEPTED:
                self.send(b"")

    def send(self, payload: bytes) -> None:
        self.socket.sendall(len(payload).to_bytes(3, "little") + bytes([self.number]) + payload)

    def receive(self) -> bytes:
        header = self.input.read(4)
        if len(header) < 4:
            raise ConnectionError("the database has closed the connection")
        self.number = (header[3] + 1) % 256
        payload = self.input.read(int.from_bytes(header[:3], "little"))
        if payload[0] == ERROR:
            raise RefusedError(payload[9:].decode(errors="replace"), int.from_bytes(payload[1:3], "little"))
        return payload

    def run(self, statement: str, encoding: str = "utf-8") -> list[Row]:
        self.number = 0
        self.send(b"\x03" + statement.encode(encoding, errors="replace"))
        if self.receive()[0] == OK:
            return []
        self.columns = self.until_end()
        return [cells(packet) for packet in self.until_end()]

    def texts(self, statement: str) -> list[list[str]]:
        return [[(cell or b"").decode(errors="replace") for cell in row] for row in self.run(statement)]

    def until_end(self) -> list[bytes]:
        packets = []
        while (packet := self.receive())[0] != END:
            packets.append(packet)
        return packets


def cells(packet: bytes) -> Row:
    row: Row = []
    at = 0
    while at < len(packet):
        first, at = packet[at], at + 1
        if first == NULL:
            row.append(None)
            continue
        more = {0xFC: 2, 0xFD: 3}.get(first, 0)
        length = int.from_bytes(packet[at : at + more], "little") if more else first
        row.append(packet[at + more : at + more + length])
        at += more + length
    return row
