"""Calls every SQL function with huge arguments, and loads huge or damaged workbooks and Parquet files, within 2 GiB.

Each gets an answer or a refusal in time; nothing aborts or panics. It installs pyarrow and openpyxl to write the files.
"""

import argparse
import io
import itertools
import random
import re
import resource
import tempfile
import time
import zipfile
from collections import Counter
from pathlib import Path

from tests.checks.harness import CSV, REPOSITORY, FailureError, Server
from tests.checks.virtual_env import enter_venv

DEADLINE_S = 2
CONFIG = f'[cluster]\npartitions = 1\n[node]\nmemory = "1GiB"\n[query]\ndeadline = "{DEADLINE_S}s"\n'
NAMES = ["order_id", "merchant_id", "paid_at", "channel"]
LONG = "repeat(channel, 1000000)"
# By a small argument, huge ones of its type.
ARGUMENTS = {
    "'day'": [LONG, "repeat('%Y', 500000)", "repeat('ß', 500000)", f"concat({', '.join([LONG] * 60)})", "'day'", "''"],
    "1": ["9223372036854775807", "-9223372036854775807 - 1", "order_id * 2147483647", "1000000", "1e308", "9" * 38],
    "paid_at": ["paid_at", "timestamp '9999-12-31 23:59:59'", "timestamp '0001-01-01 00:00:00'"],
}
# Forms that plain arguments do not find. T is a text, N a number, W a time.
FORMS = ["T like T", "T || T", "cast(T as decimal(28,2))", "cast(T as timestamp)", "cast(N as text)", "N * N", "N % N"]
FORMS += ["date_add(W, interval (N) day)", "date_sub(W, interval (N) month)", "timestampdiff(second, W, W)"]
FORMS += ["convert_tz(W, T, T)", "str_to_date(T, '%Y')", "if(T > T, T, T)", "extract(week from W)", "max(T)", "sum(N)"]
FORMS += ["count(distinct T)", "lag(T, N) over (order by T)", "ntile(N) over (order by T)", "position(T in T)"]
FORMS += ["T ilike T", "'a' like replace(T, 'a', '_')", "channel like repeat('_', 1000000)"]


def function_names() -> list[str]:
    """Those of HTTP's dialect. The manual's list is generated from holdfast's own table."""
    manual = (REPOSITORY / "docs/functions.md").read_text()
    calls = re.findall(r"^\| (`.*?`) \| [^|]+ \| (?:both|HTTP|not in MySQL) \|", manual, re.MULTILINE)
    if not (names := sorted(set(re.findall(r"`(\w+)\(", " ".join(calls))))):
        raise FailureError("no function was found in docs/functions.md: has the form of its tables changed?")
    return names


def ask(server: Server, expression: str, rows: int = 1) -> int:
    began, sql = time.monotonic(), f"select {expression} as x from orders where order_id <= {rows}"
    status, content = server.exchange("POST", "/api/v1/query", {"sql": sql})
    if status in (0, 500) or time.monotonic() - began > DEADLINE_S * 3 or "panicked" in server.log():
        raise FailureError(f"{status} after {time.monotonic() - began:.0f} s: {sql[:300]}: {content[:300]!r}")
    return status


def check_functions(server: Server, dice: random.Random, calls: int) -> None:
    rows = "".join(f"{number},1,2026-11-22,a\n" for number in range(1, 5001))
    server.request("POST", "/api/v1/ingest/orders?wait=50s", ",".join(NAMES) + "\n" + rows, CSV)
    names = function_names()
    small, forms = dict(zip("TNW", ARGUMENTS, strict=True)), list(FORMS)
    lists = [kinds for count in range(4) for kinds in itertools.product(small, repeat=count)] + [("T",) * 12]
    for name in names:
        fitting = [kinds for kinds in lists if ask(server, f"{name}({', '.join(small[it] for it in kinds)})") == 200]
        forms += [f"{name}({', '.join(kinds)})" for kinds in fitting or lists[1:4]]
    statuses = Counter(
        ask(server, re.sub("[TNW]", lambda it: dice.choice(ARGUMENTS[small[it[0]]]), form), dice.choice([1, 5000]))
        for form in forms * calls
    )
    print(f"{len(names)} functions in {len(forms)} forms; calls by status: {dict(statuses)}", flush=True)


def parquet_file(dice: random.Random) -> bytes:
    import pyarrow as pa
    import pyarrow.parquet as pq

    rows, length = dice.choice([(5, 1), (5, 1), (300, 9), (4000, 600_000), (2, 100 << 20)])
    texts, file = pa.DictionaryArray.from_arrays([0] * rows, ["a" * length]), io.BytesIO()
    table = pa.table(
        [list(range(rows)) if length < 10 else ["x"] * rows, [1] * rows, ["2026-11-22"] * rows, texts], NAMES
    )
    codec = dice.choice(["none", "snappy", "zstd"]) if length < 10 else "zstd"
    pq.write_table(table, file, compression=codec, write_statistics=False, dictionary_pagesize_limit=1 << 30)
    content = bytearray(file.getvalue())
    # Lengths and counts become huge.
    for at in dice.sample(range(5, len(content) - 13), dice.randrange(4)):
        content[at : at + 5] = b"\xfe\xff\xff\xff\x0f"
    return bytes(content)


def workbook(dice: random.Random) -> bytes:
    import openpyxl

    book, plain, file = openpyxl.Workbook(), io.BytesIO(), io.BytesIO()
    book.active.append(NAMES)
    book.active.append([1, 1, "2026-11-22", "MARK"])
    book.save(plain)
    with zipfile.ZipFile(plain) as made:
        parts = {name: made.read(name).decode() for name in made.namelist()}
    if dice.random() < 0.5:
        cell = '<table:table-cell table:number-columns-repeated="1" office:value-type="string">'
        cell += "<text:p>{}</text:p></table:table-cell>"
        rows = ["".join(map(cell.format, row)) for row in (NAMES, ["x", "1", "2026-11-22", 'MARK<text:s text:c="1"/>'])]
        sheet = "".join(f'<table:table-row table:number-rows-repeated="1">{row}</table:table-row>' for row in rows)
        parts = {"mimetype": "application/vnd.oasis.opendocument.spreadsheet", "META-INF/manifest.xml": "<m/>"}
        parts["content.xml"] = f'<table:table table:name="S">{sheet}</table:table>'
    numbers = ["16000", "1048576", "4294967295", "9" * 19]
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as packed:
        for name, text in parts.items():
            grown = re.sub(r'\d+(?=")', lambda it: dice.choice(numbers) if dice.random() < 0.08 else it[0], text)
            before, mark, after = grown.encode().partition(b"MARK")
            with packed.open(name, "w") as part:
                part.writelines([before, *[b"a" * (1 << 20)] * dice.choice([0] * 8 + [15, 300]) * bool(mark), after])
    return file.getvalue()


def check_files(server: Server, dice: random.Random, count: int) -> None:
    codes, file = Counter[int](), server.folder / "file"
    for number in range(count):
        file.write_bytes([parquet_file, workbook][number % 2](dice))
        done = server.run("ingest", "orders", file)
        if done.returncode not in (0, 1) or "panicked" in done.stderr:
            raise FailureError(f"file {number} ends with {done.returncode}: {done.stderr[:500]}")
        codes[done.returncode] += 1
    print(f"{count} files: {codes[0]} loaded, {codes[1]} refused")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--calls", type=int, default=6, help="of each form of each function")
    parser.add_argument("--files", type=int, default=100)
    options = parser.parse_args()
    enter_venv("huge-inputs", ["pyarrow==26.0.1", "openpyxl==3.1.5"])
    resource.setrlimit(resource.RLIMIT_DATA, (2 << 30, 2 << 30))
    with tempfile.TemporaryDirectory() as folder, Server(options.binary, Path(folder), CONFIG, 120) as server:
        server.start()
        check_functions(server, random.Random(options.seed), options.calls)
        check_files(server, random.Random(options.seed), options.files)


if __name__ == "__main__":
    main()
