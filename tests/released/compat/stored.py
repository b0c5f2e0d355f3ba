"""What a release stored: opened, compared with the answers of then, and gone on with."""

import json
import random
import re
import signal
import tarfile
import time
from pathlib import Path
from typing import NamedTuple

from compat.process import FailedError, Node, now, run
from compat.shop import COLUMNS, changes, differences, key_of, ndjson, truth, typed_row


class Stored(NamedTuple):
    """An archive, unpacked."""

    folder: Path
    # What was answered, and requests that are duplicates for ever.
    answers: dict
    # {table: {key: row}} of the rows that were left.
    live: dict


def unpack(archive, scratch):
    with tarfile.open(archive) as tar:
        members = tar.getmembers()
        for member in members:
            # Files are of now, or MariaDB removes logs that are older than two days when it starts.
            member.mtime = time.time()
        # Debian 12 has a Python that does not know filters.
        tar.extractall(scratch, members, **({"filter": "data"} if hasattr(tarfile, "data_filter") else {}))
    folder = scratch / archive.name.removesuffix(".tar.gz")
    tables = json.loads((folder / "rows.json").read_text()) if (folder / "rows.json").exists() else {}
    live = {}
    for table, rows in tables.items():
        typed = [typed_row(table, row) for row in rows]
        live[table] = {key_of(table, row): row for row in typed}
    return Stored(folder, json.loads((folder / "answers.json").read_text()), live)


def first_difference(got, want):
    for number, (one, other) in enumerate(zip(got, want, strict=False), 1):
        if one != other:
            is_now, was = (json.dumps(row, ensure_ascii=False) for row in (one, other))
            return f"row {number} is {is_now} instead of {was}"
    return f"{len(got)} rows instead of {len(want)}"


def check_answers(node, answers, since, say):
    """Every stored query gives the rows, columns and text that it gave."""
    for known in answers["queries"]:
        try:
            answer = node.settled(known["sql"], since)
        except FailedError as failed:
            say(str(failed))
            continue
        if answer["columns"] != known["columns"]:
            say(f"{known['sql']}: other columns: {first_difference(answer['columns'], known['columns'])}")
        elif answer["rows"] != known["rows"]:
            say(f"{known['sql']}: {first_difference(answer['rows'], known['rows'])}")
    for known in answers["texts"]:
        form, body = known["accept"], json.dumps({"sql": known["sql"]})
        status, headers, text = node.ask("POST", "/api/v1/query", body, Content_Type="application/json", Accept=form)
        if status != 200 or headers.get_content_type() != form or text.decode(errors="replace") != known["text"]:
            say(f"{known['sql']} as {form}: {status}, another text")


def check_truth(node, live, since, say, when):
    """Every metric table is what the rows make."""
    for table, want in truth(live).items():
        try:
            wrong = differences(node.settled(f"select * from {table}", since), table, want)
        except FailedError as failed:
            say(f"{when}: {failed}")
            continue
        if wrong:
            say(f"{when}: {len(wrong)} of {len(want)} groups are wrong: {wrong[0]}")


def check_old_requests(node, stored, say):
    """Whatever was counted then is a duplicate now."""
    for old in stored.answers["requests"]:
        report = node.send(old["table"], old["body"], old["key"], old["form"])
        if report["accepted"] or report["duplicate"] != old["changes"]:
            say(f"the request with the key {old['key']} counts again: {json.dumps(report)}")
    for load in stored.answers["loads"]:
        ended = run(node.binary, "ingest", *load["arguments"], "--server", node.url, cwd=stored.folder)
        duplicates = re.search(r"([\d,]+) duplicate", ended.stdout)
        is_harmless = duplicates and int(duplicates[1].replace(",", "")) == load["rows"]
        if "--as-of" in load["arguments"]:
            # From 0.2.0 on, a finished load is upserted again.
            is_harmless = re.search(r"\b0 new, 0 replaced", ended.stdout + ended.stderr)
        if ended.returncode or not is_harmless:
            said = (ended.stdout + ended.stderr).strip()
            say(f"`holdfast ingest {' '.join(load['arguments'])}`, run again, counts again: {said}")


def check_held(node, tiers, say):
    """Tiers that an operator held out of use still are."""
    policies = {tier["tier"]: tier["policy"] for tier in json.loads(node.get("/api/v1/cluster")[1])["tiers"]}
    for tier in tiers:
        if policies.get(tier) != "hold":
            say(f"an operator held the tier {tier}, and it is not held any more")


def release_held(node, tiers, say):
    """They can be given back."""
    for tier in tiers:
        ended = run(node.binary, "tier", tier, "auto", "--server", node.url)
        if ended.returncode:
            say(f"`holdfast tier {tier} auto`: {ended.stderr.strip()}")


def send_new(node, live, rng, say):
    """Changes of old rows, old groups and new ones, in requests with a key and without."""
    sent = []
    for table in COLUMNS:
        for part in range(4):
            body = ndjson(changes(rng, table, live[table], 60, 10_000_000 + part * 1_000))
            sent.append((table, body, f"new-{table}-{part}" if part % 2 else None))
    for table, body, key in sent:
        node.send(table, body, key)
    for table, body, key in sent:
        if key and node.send(table, body, key)["accepted"]:
            say(f"a new request with the key {key} counts twice")


def check_archive(binary, archive, scratch, say, tell):
    stored = unpack(archive, scratch)
    held, opened = stored.answers["held"], now()
    node = Node(binary, stored.folder)
    try:
        tell("ready")
        check_held(node, held, say)
        check_answers(node, stored.answers, opened, say)
        tell("old answers")
        release_held(node, held, say)
        check_old_requests(node, stored, say)
        if not stored.live:
            return
        send_new(node, stored.live, random.Random(archive.name), say)
        check_truth(node, stored.live, now(), say, "after new changes")
        tell("new changes")
        # What the new binary wrote beside the old data has to be read together with it.
        node.stop(signal.SIGKILL if "killed" in archive.name else signal.SIGTERM)
        node.start()
        check_old_requests(node, stored, say)
        check_truth(node, stored.live, now(), say, "after new changes and another start")
        tell("another start")
    finally:
        node.stop(signal.SIGKILL)
