"""Checks that nothing depends on the words of holdfast's own messages.

    python3 -m tests.checks.rewording reword COPY           # changes the sources in a scratch copy; build it then
    python3 -m tests.checks.rewording compare BINARY REWORDED

`reword` writes each message in capitals. It leaves what a search is looking for, so such a search then fails.
`compare` gives both programs the same rows, doubts and wrong statements. Only their sentences may differ.
"""

import argparse
import re
import tempfile
from pathlib import Path

from tests.checks.dashboards import doubts
from tests.checks.ddl.wire import Connection, RefusedError
from tests.checks.harness import REPOSITORY, FailureError, Json, Server, document

TOKEN = re.compile(
    r"""//.*|b?r(#*)"[\s\S]*?"\1|b"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'|"(?P<text>(?:\\[\s\S]|[^"\\])*)\""""
)
ENGLISH = re.compile(r"\b(the|an?|has|have|its?|cannot|was|are|no|must|needs?|expected|unknown|this|is not|than) ")
# Other programs read these: SQL, Lua, HTML and TOML.
PROGRAM = re.compile(
    r"^\W*(select|insert|update|delete|create|alter|case|set|with|and|or)\b|redis\.call|</|\bis not null|^\["
)
SEARCH = re.compile(r"(contains|(starts|ends)_with|strip_(pre|suf)fix|split_once|find|replace)\(&?(format!\()?$")
KEPT = re.compile(r"\{[^{}]*\}|\\u\{\w+\}|\\.|(?P<word>[a-z]+)")
# Their texts are stored data, or the words of other programs.
STORED = ("src/model/format/former", "src/model/stored_meaning.rs")

MORE = """
[[metric]]
name = "odd"
table = "orders"
select = ["sum(cast(case when buyer = 9 then currency else '1' end as int)) as n"]
windows = ["day"]

[[dashboard]]
name = "more"
tiles = [{ figures = ["odd.n"] }, { series = "gmv.gmv" }]
"""
QUERIES = [
    "select count(*) from orders",
    "select count(*) from orders where at < current_date - 100",
    "select sum(gmv) from gmv_day",
    "select sum(n) from odd_day where seller = 1",
    "select sum(n) from odd_day where seller = 2",
    "select count(*) from customers",
    "select name from buyers",
    "select measure(gmv.gmv) from measures_day",
    doubts.HIGH.format(""),
    "select absent from gmv_day where seller = ?",
    "select absent(gmv) from gmv_day where seller = ?",
    "select gmv from absent where seller = ?",
    "select measure(absent) from measures_day where seller = ?",
    "select gmv from gmv_day where seller = ? group",
    "select gmv from gmv_day where window_start > now() - interval ? day",
]


def in_capitals(token: re.Match[str]) -> str:
    text = token["text"]
    if (
        not text
        or not ENGLISH.search(text)
        or PROGRAM.search(text)
        or SEARCH.search(token.string[max(token.start() - 40, 0) : token.start()])
    ):
        return token[0]
    return KEPT.sub(lambda part: part[0].upper() if part["word"] else part[0], token[0])


def reword(copy: Path) -> None:
    if copy.resolve() == REPOSITORY:
        raise SystemExit("this changes the sources: give it a scratch copy of the repository")
    messages = 0
    for file in (copy / "src").rglob("*.rs"):
        if "tests" in file.name or file.relative_to(copy).as_posix().startswith(STORED):
            continue
        code, mark, tests = file.read_text().partition("\nmod tests {")
        messages += sum(in_capitals(token) != token[0] for token in TOKEN.finditer(code))
        file.write_text(TOKEN.sub(in_capitals, code) + mark + tests)
    print(f"{messages} messages are reworded")


def wrong_statements() -> list[str]:
    texts = [file.read_text() for file in sorted((REPOSITORY / "tests/sql").glob("*.slt"))]
    return [sql for text in texts for sql in re.findall(r"^query error.*\n((?:.+\n)+)", text, re.MULTILINE)]


def over_http(server: Server, sql: str) -> object:
    status, content = server.exchange("POST", "/api/v1/query", {"sql": sql})
    answer = document(content)
    if "quality" not in answer:
        return status, answer.get("type"), answer.get("kind")
    quality: Json = answer["quality"]
    codes = sorted(doubt["code"] for doubt in quality["missing"] + quality["unavailable"])
    return answer["rows"], quality["exact"], codes, len(quality.get("notes", [])), "currency_note" in quality


def error_number(server: Server, sql: str, command: bytes) -> int:
    connection = Connection(server.mysql_port)
    try:
        connection.number = 0
        connection.send(command + sql.encode())
        connection.receive()
    except RefusedError as error:
        return error.number
    finally:
        connection.socket.close()
    return 0


def observe(server: Server, state: str, statements: list[str]) -> dict[str, object]:
    seen: dict[str, object] = {}
    for sql in statements:
        numbers = [error_number(server, sql, command) for command in (b"\x03", b"\x16")]
        seen[f"{state}: {sql}"] = over_http(server, sql), numbers
    for name in ("new", "best", "more"):
        tiles = document(server.request("GET", f"/api/v1/dashboards/{name}?key=1&span=90d"))["tiles"]
        for place, tile in enumerate(tiles):
            seen[f"{state}: tile {place} of {name}"] = tile["quality"]["exact"], tile["quality"]["doubts"]
    return seen


def observations(binary: Path) -> dict[str, object]:
    with tempfile.TemporaryDirectory() as folder, Server(binary, Path(folder), doubts.CONFIG + MORE) as server:
        server.launch()
        server.exact("select count(*) from orders", 0.2)
        doubts.send_orders(server, f"1,1,1,USD,1,{doubts.day(120)}", f"2,1,2,USD,1000,{doubts.day(3)}")
        doubts.send_orders(server, f"3,1,1,USD,1,{doubts.day(3)}", f"4,2,2,USD,600,{doubts.day(3)}")
        seen = observe(server, "healthy", QUERIES + wrong_statements())
        doubts.send_orders(server, f"5,1,9,ZAR,1,{doubts.day(2)}")
        doubts.check_names(server)
        seen |= observe(server, "with doubts", QUERIES)
        server.end(gently=True)
        server.launch()
        server.exact("select count(*) from orders", 0.2)
        server.exact("select sum(gmv) from gmv_day", 0.2)
        return seen | observe(server, "after a restart", QUERIES)


def compare(binary: Path, reworded: Path) -> None:
    before = observations(binary)
    after = observations(reworded)
    changed = [
        f"{what}: {before[what]}, reworded {after.get(what)}" for what in before if before[what] != after.get(what)
    ]
    if changed:
        raise FailureError("\n".join(changed))
    print(f"{len(before)} answers, tiles and errors are the same")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("reword").add_argument("copy", type=Path)
    commands.add_parser("compare").add_argument("binaries", type=Path, nargs=2)
    arguments = parser.parse_args()
    if arguments.command == "reword":
        reword(arguments.copy)
    else:
        compare(*arguments.binaries)


if __name__ == "__main__":
    main()
