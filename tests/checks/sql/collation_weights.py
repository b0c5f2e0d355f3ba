"""Writes the weights in src/model/collation, as `weight_string` gives them for every character.

Start the servers with `scripts/services start mariadb mysql8`. If `git diff` is empty afterwards, the tables are right.
"""

import argparse
import textwrap
from collections.abc import Iterator

from tests.checks.ddl.wire import Connection
from tests.checks.harness import REPOSITORY

FOLDER = REPOSITORY / "src" / "model" / "collation"
# With the version of Unicode's default collation table (DUCET) that each one implements.
COLLATIONS = {
    "latin1_swedish_ci": None,
    "utf8mb4_general_ci": None,
    "utf8mb4_unicode_ci": "4.0.0",
    "utf8mb4_unicode_520_ci": "5.2.0",
    "utf8mb4_0900_ai_ci": "9.0.0",
    "utf8mb4_uca1400_ai_ci": "14.0.0",
}
PLANES = 17
BYTES = " union all ".join(f"select {byte} as n" for byte in range(256))


def weights(server: Connection, collation: str) -> Iterator[list[int]]:
    """For each code point, in order."""
    charset = collation.partition("_")[0]
    digits = 2 if charset == "latin1" else 4
    character = "convert(unhex(lpad(hex(if(n between 55296 and 57343, 65533, n)), 8, '0')) using utf32)"
    weight = f"hex(weight_string(concat(convert({character} using {charset}), repeat('0', 8)) collate {collation}))"
    server.run("set group_concat_max_len = 10000000")
    for plane in range(PLANES):
        codes = f"select {plane << 16} + a.n * 256 + b.n as n from ({BYTES}) a, ({BYTES}) b"
        [[listed]] = server.texts(f"select group_concat({weight} order by n) from ({codes}) codes")
        for code, text in enumerate(listed.split(","), plane << 16):
            # The zeros make room: MySQL cuts the weights of a single character short.
            found = [int(text[at : at + digits], 16) for at in range(0, len(text), digits)][:-8]
            # What latin1 lacks equals only itself, and sorts last.
            yield [256 + code] if charset == "latin1" and found == [ord("?")] != [code] else found


def runs(characters: Iterator[list[int]]) -> Iterator[str]:
    """In the form that weights.rs describes."""
    first, length, step = next(characters), 1, 0

    def written() -> str:
        return (f"{length:x}{'=+'[step]}" if length > 1 or not first else "") + ".".join(f"{it:x}" for it in first)

    for found in characters:
        if found == first and step == 0:
            length += 1
        elif first and (step == 1 or length == 1) and found == [*first[:-1], first[-1] + length]:
            length, step = length + 1, 1
        else:
            yield written()
            first, length, step = found, 1, 0
    yield written()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mariadb", type=int, help="the port of MariaDB 10.10 or later")
    parser.add_argument("mysql", type=int, help="the port of MySQL 8")
    ports = parser.parse_args()
    for collation, ducet in COLLATIONS.items():
        name, port = ("MySQL", ports.mysql) if "0900" in collation else ("MariaDB", ports.mariadb)
        lines = [f"# Made by tests/checks/sql/collation_weights.py from {name}'s weight_string."]
        if ducet:
            lines.append(f"# The primary weights of DUCET {ducet}, © Unicode, Inc., under the Unicode License v3.")
        lines += textwrap.wrap(" ".join(runs(weights(Connection(port), collation))), 120)
        (FOLDER / f"{collation}.txt").write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
