"""Makes the archives of `up` with nothing but a folder."""

import json
import random
import shutil
import signal
import subprocess
import threading
import time

from compat.process import STARTED, Node, environment, now, run
from compat.shop import COLUMNS, key_of, ndjson, plain, sale
from making.made import Made, pack, write_lists


def cell(value):
    """Nothing is null, a quoted nothing is the empty text."""
    if value is None:
        return ""
    text = str(value).lower() if isinstance(value, bool) else str(plain(value))
    return '"' + text.replace('"', '""') + '"' if text == "" or any(c in text for c in ',"\n') else text


def send_some(made, node, parts, durability="mq"):
    """Requests of many sizes; every other has a key, and is sent twice now and then."""
    for part in range(parts):
        table = made.rng.choice(["sales", "sales", "stays"])
        key = f"{made.folder.name}/{made.sent + 1}" if part % 2 else None
        made.send(node, table, made.rng.choice([1, 7, 40, 90, 150]), key, durability)
        if key and part % 5 == 0:
            again = made.requests[-1]
            assert node.send(table, again["body"], key)["duplicate"] == again["changes"]


def load(made, node, count):
    """Rows of a CSV file, by the command."""
    rows = [sale(made.rng, made.sent + 1 + number) for number in range(count)]
    lines = [",".join(COLUMNS["sales"]), *(",".join(cell(row[column]) for column in COLUMNS["sales"]) for row in rows)]
    (made.folder / "sales.csv").write_text("\n".join(lines) + "\n")
    # Without it, the rows are as of the file's time, which unpacking changes.
    arguments = ["sales", "sales.csv", "--batch-rows", "70", "--as-of", now().isoformat()]
    ended = run(node.binary, "ingest", *arguments, "--server", node.url, cwd=made.folder)
    assert f"{count} accepted" in ended.stdout, ended
    made.live["sales"].update({key_of("sales", row): row for row in rows})
    made.loads.append({"arguments": arguments, "rows": count})
    made.sent += count


def cluster_of(node):
    return json.loads(node.get("/api/v1/cluster")[1])


def owners(node):
    return {task["owner"] for task in cluster_of(node)["tasks"]}


def state(node, tier):
    return next((one["policy"], one["mode"]) for one in cluster_of(node)["tiers"] if one["tier"] == tier)


def eventually(what, is_so):
    end = time.monotonic() + 60
    while not is_so():
        assert time.monotonic() < end, f"not within a minute: {what}"
        time.sleep(0.1)


def hold(node, tier, mode):
    """Until gates and slaves have heard of it, and have brought to the tier what it lacks."""
    ended = run(node.binary, "tier", tier, mode, "--server", node.url)
    assert ended.returncode == 0, ended
    wanted = ("auto", "normal") if mode == "auto" else ("hold", mode)
    eventually(f"{tier} is {mode}", lambda: state(node, tier) == wanted)
    time.sleep(0.5)


def clean(binary, release, scratch):
    """Ended with SIGTERM; a second slave had a part of the work, and an operator holds the cache out of use."""
    made = Made(scratch / "embedded-clean", 1)
    node = Node(binary, made.folder)
    send_some(made, node, 12)
    load(made, node, 250)
    joined = ["--join", cluster_of(node)["masters"][0]["address"], "--config", "config.toml"]
    with (scratch / "second.log").open("wb") as log:
        second = subprocess.Popen(
            [binary, "node", "--name", "second", "--role", "slave", *joined, "--data", scratch / "second"],
            cwd=made.folder,
            stdout=log,
            stderr=log,
            env=environment(),
        )
    STARTED.add(second)
    eventually("both slaves work", lambda: owners(node) == {"local", "second"})
    send_some(made, node, 10)
    second.send_signal(signal.SIGTERM)
    assert second.wait(60) == 0
    send_some(made, node, 10)
    node.stop()
    node.start()
    send_some(made, node, 10)
    assert run(binary, "tier", "cache", "degraded", "--server", node.url).returncode == 0
    send_some(made, node, 4)
    answers = made.ask(node)
    node.stop()
    assert node.process.returncode == 0
    made.write(answers, held=["cache"])
    pack(made.folder, release)


def killed(binary, release, scratch):
    """Killed twice; rows went past mq, and kv was out of use, for a while."""
    made = Made(scratch / "embedded-killed", 2)
    node = Node(binary, made.folder)
    send_some(made, node, 16)
    # Snapshots are written, and what is in them is forgotten elsewhere.
    time.sleep(5)
    node.stop(signal.SIGKILL)
    node.start()
    load(made, node, 250)
    hold(node, "mq", "degraded")
    send_some(made, node, 6, durability="kv")
    hold(node, "mq", "auto")
    send_some(made, node, 6)
    hold(node, "kv", "degraded")
    send_some(made, node, 6)
    hold(node, "kv", "auto")
    send_some(made, node, 6)
    time.sleep(5)
    send_some(made, node, 10)
    node.settled("select * from turnover_day", now())
    node.stop(signal.SIGKILL)
    made.write(lose_an_acknowledgement(made, binary, scratch))
    pack(made.folder, release)


def lose_an_acknowledgement(made, binary, scratch):
    """The last request is counted, and its sender never hears of it.

    The process is killed again and again from the same folder on, a little later each time, until that happened. It
    shows in a copy, where the request is sent again.
    """
    before, copy = scratch / "before", scratch / "copy"
    listed = made.change("sales", 500)
    body, key = ndjson(listed), "embedded-killed/last"
    made.remember("sales", key, listed, body)

    def send_last(node, heard):
        headers = {"Content_Type": "application/x-ndjson", "Idempotency_Key": key}
        heard.append(node.ask("POST", "/api/v1/ingest/sales", body, **headers)[0])

    shutil.move(made.folder, before)
    for attempt in range(180):
        for folder in [made.folder, copy]:
            shutil.rmtree(folder, ignore_errors=True)
        shutil.copytree(before, made.folder)
        node, heard = Node(binary, made.folder), []
        sender = threading.Thread(target=send_last, args=(node, heard))
        sender.start()
        time.sleep(0.0005 * (attempt % 60))
        node.stop(signal.SIGKILL)
        sender.join()
        if heard != [0]:
            continue
        shutil.copytree(made.folder, copy)
        node = Node(binary, copy)
        try:
            if node.send("sales", body, key)["duplicate"] == len(listed):
                return made.ask(node)
        finally:
            node.stop(signal.SIGKILL)
    raise AssertionError("the last request is always lost or acknowledged")


def defaults(binary, release, scratch):
    """Without a configuration: the shipped table and metric, which later releases must not define otherwise."""
    folder, rng, groups = scratch / "embedded-defaults", random.Random(4), {}
    folder.mkdir()
    node = Node(binary, folder)
    lines = ["order_id,merchant_id,status,channel,amount,buyer_id,paid_at"]
    for order in range(1, 401):
        merchant, channel = rng.randrange(40, 60), rng.choice(["web", "app"])
        status = rng.choice(["paid", "paid", "refunded"])
        cents, buyer, hour = rng.randrange(1, 10**6), rng.randrange(30), rng.randrange(48)
        at = f"2026-11-{22 + hour // 24}T{hour % 24:02}"
        lines.append(f"{order},{merchant},{status},{channel},{cents / 100:.2f},{buyer},{at}:03:00Z")
        if status == "paid":
            groups.setdefault((f"{at}:00:00Z", merchant, channel), []).append((cents, buyer))
    assert node.send("orders", "\n".join(lines) + "\n", form="text/csv")["accepted"] == 400
    queries, since = [], now()
    for sql in [
        "select * from gmv_hour order by window_start, merchant_id, channel",
        "select * from gmv_day order by window_start, merchant_id, channel",
        "select channel, orders, gmv from gmv_hour where merchant_id = 42 order by gmv desc",
        "select sum(gmv) as gmv from gmv_day",
    ]:
        answer = node.settled(sql, since)
        queries.append({"sql": sql, "columns": answer["columns"], "rows": answer["rows"]})
    want = [(*key, len(of), f"{sum(cents for cents, _ in of) / 100:.2f}") for key, of in sorted(groups.items())]
    assert [tuple(row[:5]) for row in queries[0]["rows"]] == want
    node.stop()
    write_lists(folder / "answers.json", {"queries": queries, "texts": [], "requests": [], "loads": [], "held": []})
    pack(folder, release)


def make_embedded(binary, release, scratch):
    for make in [clean, killed, defaults]:
        make(binary, release, scratch)
