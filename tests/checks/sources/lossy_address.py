"""An address of PostgreSQL that drops the rows of chosen transactions from the stream, as `sql_log_bin = 0` would.

A transaction is chosen by giving it a replication origin, which pgoutput announces before its rows.
"""

from collections.abc import Callable

from tests.checks.sources.database import Address

# Of pgoutput's message: after CopyData's tag and length, and XLogData's tag, two positions and time.
KIND_AT = 30


class LossyAddress(Address):
    received = 0

    def new_filter(self) -> Callable[[bytes], bytes]:
        pending, is_streaming, is_chosen = bytearray(), False, False

        def passed(data: bytes) -> bytes:
            nonlocal is_streaming, is_chosen
            self.received += len(data)
            pending.extend(data)
            kept = bytearray()
            while len(pending) >= 5 and len(pending) >= (size := 1 + int.from_bytes(pending[1:5])):
                message = pending[:size]
                del pending[:size]
                is_streaming |= message[:1] == b"W"
                kind = chr(message[KIND_AT]) if is_streaming and message[:1] + message[5:6] == b"dw" else ""
                is_chosen = {"O": True, "C": False}.get(kind, is_chosen)
                if not (is_chosen and kind in ("I", "U", "D")):
                    kept += message
            return bytes(kept)

        return passed
