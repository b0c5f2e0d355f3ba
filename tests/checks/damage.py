"""Damages each kind of file. No exact answer may be wrong, nothing may panic, and a stall must name the file.

    python3 -m tests.checks.damage [--seed N] [--jobs N] [--only PATTERN] [--stopped] [--binary PATH]

It builds one small data folder, and ends its server with kill -9 while cold is held; with --stopped, by SIGTERM. Paths
that differ only in numbers are one kind. For each kind and each of flipped, cut, zeroed and missing, a server starts on
a copy with one such file. It gets queries, updates of old rows and a new metric. These outcomes are allowed:

    exact      all answers become exact, and stay so after a restart
    refuses    it does not start, and names the file; with the sound file all answers become exact
    waits      some answers are not exact, and the file is named; with the sound file all become exact
    lacks      an embedded store has gone on without the file's content, and answers say what is missing

Outcomes in capitals are failures: WRONG, PANIC, UNNAMED, and STUCK if answers do not become exact again.

The seed picks the file and the place. Files differ a little between runs, so the folders of failures are kept.
PATTERN is a regular expression for "KIND DAMAGE", such as 'mq/.* cut'.
"""

import argparse
import copy
import json
import math
import re
import shutil
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from random import Random

from tests.checks.harness import RELEASE_BINARY, FailureError, Json
from tests.checks.model.server import ModelServer

DAMAGES = ["flipped", "cut", "zeroed", "missing"]
STORES = ("mq", "kv", "hot", "master")
MERCHANTS = 8
DAYS = 30
BLOCK = 4096
PATIENCE = 45
# A file may be named at once, and do harm a moment later. So a server that has named it is asked for so long.
WATCH_S = 3
# Short intervals and little memory, so that few rows make every kind of file.
CONFIG = """
[cluster]
partitions = 2
[tiers.mq]
page_cache = "256KiB"
[tiers.kv]
page_cache = "256KiB"
[tiers.hot]
page_cache = "256KiB"
[gate]
heartbeat = "100ms"
retry_most = "200ms"
[slave]
patch_rows = 1
threads = 1
cold_interval = "500ms"
snapshot_interval = "500ms"
snapshot_pause_most = "500ms"
archive_memory = "64KiB"
archive_grace = "1s"
open_days = 2
heartbeat = "100ms"
retry = { first = "50ms", most = "500ms" }
[query]
deadline = "2s"
[http]
workers = 1
[[table]]
name = "orders"
key = ["id"]
partition_by = "merchant"
time = "paid_at"
columns = { id = "int", merchant = "int", amount = "int", buyer = "int", note = "text", paid_at = "timestamp" }
[[metric]]
name = "sales"
table = "orders"
select = ["count(*) as orders", "sum(amount) as total", "count(distinct buyer) as buyers"]
windows = ["day"]
"""

# A merchant and a day.
Group = tuple[int, str]
# Orders, their sum, and buyers.
Totals = tuple[int, ...]


class WrongAnswerError(FailureError):
    """An answer says that it is exact, and is not."""


class PanicError(FailureError):
    """The server ends by a signal, or with the exit code of a panic."""


class UnnamedError(FailureError):
    """A refusal or a stall without the file's name."""


@dataclass(frozen=True)
class Order:
    """One row."""

    id: int
    merchant: int
    day: date
    amount: int
    buyer: int


@dataclass
class Request:
    """Rows that were sent. Until they are acknowledged, an answer may have them or not."""

    key: str
    body: str
    acknowledged_at: float = math.inf


@dataclass
class Model:
    """What has been sent, and so what answers must be."""

    orders: dict[Group, dict[int, Order]] = field(default_factory=lambda: defaultdict(dict))
    history: dict[Group, list[tuple[Request, Totals]]] = field(default_factory=lambda: defaultdict(list))
    requests: list[Request] = field(default_factory=list)
    metrics: list[str] = field(default_factory=lambda: ["sales"])

    def add(self, orders: list[Order], dice: Random) -> None:
        """Makes the next request."""
        lines, groups = [], set()
        for it in orders:
            row = {"id": it.id, "merchant": it.merchant, "amount": it.amount, "buyer": it.buyer}
            # Random notes do not compress, so they fill the stores.
            lines.append(json.dumps(row | {"paid_at": f"{it.day}T12:00:00Z", "note": dice.randbytes(24).hex()}))
            groups.add((it.merchant, str(it.day)))
            self.orders[it.merchant, str(it.day)][it.id] = it
        self.requests.append(Request(f"request-{len(self.requests)}", f"[{','.join(lines)}]"))
        for group in groups:
            rows = self.orders[group].values()
            totals = len(rows), sum(it.amount for it in rows), len({it.buyer for it in rows})
            self.history[group].append((self.requests[-1], totals))

    def add_new(self, count: int, days: int, dice: Random) -> None:
        """New orders of the last days."""
        first, today = sum(map(len, self.orders.values())), datetime.now(UTC).date()
        orders = []
        for number in range(first, first + count):
            day = today - timedelta(dice.randrange(days))
            orders.append(Order(number, number % MERCHANTS, day, dice.randrange(1000), dice.randrange(50)))
        self.add(orders, dice)

    def add_updates(self, each: int, dice: Random) -> None:
        """Changes orders of every merchant and day, so that all files of keys and of closed days are needed."""
        old = [it for rows in self.orders.values() for it in dice.sample([*rows.values()], min(each, len(rows)))]
        self.add([replace(it, amount=it.amount + 1 + dice.randrange(9), buyer=dice.randrange(50)) for it in old], dice)

    def last_acknowledged(self) -> float:
        """The time."""
        return max(it.acknowledged_at for it in self.requests if it.acknowledged_at < math.inf)

    def allowed(self, group: Group, as_of: float) -> list[Totals | None]:
        """An exact answer has all that was acknowledged by its time, and may have more."""
        found: list[Totals | None] = [None]
        for request, totals in self.history.get(group, []):
            found = [totals] if request.acknowledged_at < as_of else [*found, totals]
        return found

    def questions(self) -> dict[str, Callable[[Group], bool]]:
        """With the groups that each asks for. Few merchants, few days and all of both come from different tiers."""
        recent = str(datetime.now(UTC).date() - timedelta(1))
        few = ", ".join(map(str, range(MERCHANTS - 1)))
        rows = "select merchant, date(paid_at) as day, count(*), sum(amount), count(distinct buyer) from orders"
        found: dict[str, Callable[[Group], bool]] = {f"{rows} group by merchant, day": lambda _: True}
        for metric in self.metrics:
            select = f"select merchant, window_start, orders, total, buyers from {metric}_day"
            found[select] = lambda _: True
            found[f"{select} where merchant in ({few})"] = lambda group: group[0] < MERCHANTS - 1
            found[f"{select} where window_start >= '{recent}'"] = lambda group: group[1] >= recent
        return found


class Trial(ModelServer):
    """A server, and the model that its answers are held against."""

    def __init__(self, binary: Path, folder: Path, model: Model) -> None:
        """Starts nothing."""
        super().__init__(binary, folder, CONFIG, PATIENCE)
        self.model = model
        # All that errors, answers that are not exact, and `status` have said.
        self.said: set[str] = set()
        self.is_cold_held = True

    def launch_with_cold_held(self) -> None:
        """Does not wait, since a damaged server may never answer."""
        self.is_cold_held = True
        self.launch()

    def attempt(self, method: str, path: str, body: Json | str | None = None, key: str = "") -> tuple[Json, str | None]:
        """The answer, or why there is none."""
        status, answer = self.call(method, f"/api/v1/{path}", body, key, timeout=5)
        if 200 <= status < 300:
            return answer, None
        self.said.add(json.dumps(answer))
        return {}, f"{method} {path}: {status} {answer}"

    def deliver(self) -> str | None:
        """Sends the requests in their order. Their keys make it safe to try again."""
        for request in self.model.requests:
            if request.acknowledged_at == math.inf:
                answer, trouble = self.attempt("POST", "ingest/orders", request.body, request.key)
                if trouble or answer["shed"]:
                    return trouble or f"rows are shed: {answer}"
                request.acknowledged_at = time.time()
        return None

    def release_cold(self) -> str | None:
        """The folder was left with cold held."""
        trouble = self.attempt("PUT", "tiers/cold", {"mode": "auto"})[1] if self.is_cold_held else None
        self.is_cold_held = bool(trouble)
        return trouble

    def add_metric(self) -> str | None:
        """It is computed from all files of rows."""
        if "later" in self.model.metrics:
            return None
        definitions, trouble = self.attempt("GET", "definitions")
        if not trouble and len(definitions["metric"]) == 1:
            definitions["metric"].append(definitions["metric"][0] | {"name": "later"})
            trouble = self.attempt("PUT", "definitions", definitions)[1]
        if not trouble:
            self.model.metrics.append("later")
        return trouble

    def ask(self, sql: str, is_asked: Callable[[Group], bool], since: float) -> str | None:
        """Why the answer is not exact, or is older than `since`."""
        answer, trouble = self.attempt("POST", "query", {"sql": sql})
        if trouble:
            return trouble
        quality = answer["quality"]
        if not quality["exact"]:
            self.said.add(json.dumps(quality))
            return f"{sql}: not exact: {json.dumps(quality)}"
        as_of = datetime.fromisoformat(quality["as_of"]).timestamp()
        found = {(int(merchant), day[:10]): tuple(map(int, totals)) for merchant, day, *totals in answer["rows"]}
        if len(found) != len(answer["rows"]):
            raise WrongAnswerError(f"{sql}: a merchant's day is there twice; {quality}")
        for group in sorted({*filter(is_asked, self.model.history), *found}):
            allowed = self.model.allowed(group, as_of) if is_asked(group) else [None]
            if found.get(group) not in allowed:
                raise WrongAnswerError(f"{sql}: {group} has {found.get(group)}, not one of {allowed}; {quality}")
        return None if as_of > since else f"{sql}: as old as {quality['as_of']}"

    def ask_all(self, since: float) -> str | None:
        """Every question is asked, also after one that has failed."""
        since = max(since, self.model.last_acknowledged())
        troubles = [self.ask(sql, is_asked, since) for sql, is_asked in self.model.questions().items()]
        return next(filter(None, troubles), None)

    def step(self, since: float, *, must_change: bool) -> str | None:
        """Asks before it changes anything, since a change might replace what is damaged."""
        troubles = [self.release_cold(), self.ask_all(since)]
        is_changed = "later" in self.model.metrics and self.model.requests[-1].acknowledged_at < math.inf
        if not is_changed and (must_change or not any(troubles)):
            troubles = [self.deliver(), self.add_metric(), self.release_cold(), self.ask_all(since)]
        return next(filter(None, troubles), None)

    def work(self, is_excused: Callable[[], bool] = lambda: False) -> str | None:
        """Goes on until all is done and exact. Gives the last trouble if the server ends, is excused or stalls."""
        begun, pause = time.time(), 0.05
        up_since: float | None = None
        while not self.has_ended():
            if not (trouble := self.attempt("GET", "cluster")[1]):
                up_since = up_since or time.time()
                trouble = self.step(begun, must_change=time.time() > up_since + WATCH_S / 2)
                if not trouble:
                    return None
            watched_since = max([up_since or begun + WATCH_S, self.model.last_acknowledged()])
            if (time.time() > watched_since + WATCH_S and is_excused()) or time.time() > begun + PATIENCE:
                return trouble
            time.sleep(pause)
            pause = min(pause * 1.3, 0.5)
        code, last = self.processes["up"].returncode, " ".join(self.log().split())[-400:]
        if code not in range(6):
            raise PanicError(f"it ends with {code}: {last}")
        return f"it ends: {last}"

    def names(self, file: Path) -> bool:
        """Has anything named the file? A short name, such as `db`, counts only with its folder."""
        if not self.has_ended():
            done = self.run("status", "--timeout", "5s")
            self.said.add(done.stdout + done.stderr)
        name = file.name if file.parts[0] not in STORES and len(file.name) > 8 else str(file)
        return any(name in text for text in (self.log(), *self.said))


def files_of(data: Path) -> dict[str, list[Path]]:
    """By kind."""
    kinds: dict[str, list[Path]] = defaultdict(list)
    for file in sorted(it.relative_to(data) for it in data.rglob("*") if it.is_file()):
        kind = re.sub(r"(?<=crc)[0-9a-f]+|\b[0-9a-f]{8,}\b|\d+", "N", str(file))
        kinds[re.sub(r"N([-_.]?N)+", "N", kind)].append(file)
    return kinds


def build(binary: Path, folder: Path, dice: Random, *, is_stopped: bool) -> Model:
    """Leaves the data folder that all cells copy."""
    trial = Trial(binary, folder, Model())
    model = trial.model

    def settle() -> None:
        trial.wait("rows to be taken", trial.deliver)
        trial.wait("exact answers", lambda: trial.ask_all(0))

    def wait_for(pattern: str) -> None:
        trial.wait(pattern, lambda: None if any(trial.data.glob(pattern)) else "there is no such file")

    try:
        trial.start_answering()
        # Small requests make the stores spill to sled. Large ones go to the value logs.
        for _ in range(300):
            model.add_new(10, DAYS, dice)
        for _ in range(8):
            model.add_new(1_000, DAYS, dice)
            model.add_updates(1, dice)
            settle()
            time.sleep(0.5)
        for pattern in ("*.latest", "*.states", "files.csv"):
            wait_for(f"cold/**/{pattern}")
        # Replaced files go after further snapshots. Damage to them would show nothing.
        for _ in range(6):
            model.add_new(MERCHANTS, 1, dice)
            settle()
            time.sleep(1)
        trial.put("/api/v1/tiers/cold", {"mode": "degraded"})
        time.sleep(1)
        model.add_new(2_000, 2, dice)
        trial.wait("rows to be taken", trial.deliver)
        wait_for("spool/**/*.parquet")
        time.sleep(1)
        # No snapshot has the last rows, so a start needs the ends of the logs.
        for _ in range(3):
            model.add_new(20, 2, dice)
            trial.wait("rows to be taken", trial.deliver)
        trial.end("up", gently=is_stopped)
    finally:
        trial.end_all()
    return model


def damaged(sound: bytes, damage: str, dice: Random) -> tuple[bytes | None, str]:
    """The file's new content, and where it differs."""
    if damage == "missing":
        return None, "gone"
    # Files may be padded with zeros, where damage would show nothing.
    at = dice.choice([at for at, byte in enumerate(sound) if byte] or range(len(sound)))
    if damage == "flipped":
        return sound[:at] + bytes([sound[at] ^ 1 << dice.randrange(8)]) + sound[at + 1 :], f"byte {at} of {len(sound)}"
    if damage == "cut":
        return sound[:at], f"to {at} of {len(sound)}"
    first = at - at % BLOCK
    first, end = dice.choice([(first, min(first + BLOCK, len(sound))), (first, len(sound)), (0, len(sound))])
    return sound[:first] + bytes(end - first) + sound[end:], f"{first}..{end} of {len(sound)}"


def content(file: Path) -> bytes | None:
    """None if it is not there."""
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return None


def put(file: Path, new: bytes | None) -> None:
    """At one stroke, since a server may be reading."""
    if new is None:
        file.unlink()
        return
    file.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=file.parent, delete=False) as beside:
        beside.write(new)
    Path(beside.name).replace(file)


def states_loss(trouble: str) -> bool:
    """Does an answer list a gap? Updates that wait and a metric that is being computed are none."""
    gaps = re.search(r'"missing": (\[.*\]), "unavailable"', trouble)
    return bool(gaps and any(not re.search("wait|is new", gap["reason"]) for gap in json.loads(gaps[1])))


def endure(trial: Trial, file: Path, sound: bytes, broken: bytes | None) -> str:
    """Runs a server without the sound file and then with it. Gives the outcome."""
    path, is_in_store = trial.data / file, file.parts[0] in STORES
    put(path, broken)
    trial.launch_with_cold_held()
    trouble = trial.work(lambda: trial.names(file))
    outcome = "exact" if not trouble else "refuses" if trial.has_ended() else "waits"
    if trouble and not trial.names(file) and not (is_in_store and states_loss(trouble)):
        raise UnnamedError(f"{outcome}: {trouble}")
    # A spooled file is looked for in cold once that is back.
    if file.parts[0] == "spool" and outcome != "refuses" and not path.exists():
        path = trial.data.joinpath("cold", "archive", *file.parts[1:])
    # Cold's files may be put back while all goes on. Others are read at a start.
    is_restarted = outcome != "waits" or not path.is_relative_to(trial.data / "cold")
    if is_restarted:
        trial.end_all()
    # A server that went on may have written or removed the file. A store that did well without it has a new history.
    is_needless = outcome == "exact" and (is_in_store or broken is None)
    if outcome == "refuses" or (content(path) == broken and not is_needless):
        put(path, sound)
    if is_restarted:
        trial.launch_with_cold_held()
    if not (trouble := trial.work()):
        return outcome
    if is_in_store and outcome == "waits" and states_loss(trouble):
        return "lacks"
    raise FailureError(f"{outcome}, and then: {trouble}")


def run_cell(binary: Path, folder: Path, model: Model, cell: tuple[str, str, list[Path]], seed: int) -> str:
    """Prints one line, and gives the outcome. That of a failure is in capitals."""
    kind, damage, files = cell
    dice, begun = Random(f"{seed} {kind} {damage}"), time.monotonic()
    trial = Trial(binary, Path(tempfile.mkdtemp(prefix="cell-", dir=folder)), copy.deepcopy(model))
    shutil.copytree(folder / "sound/data", trial.data)
    file = dice.choice(files)
    sound = (trial.data / file).read_bytes()
    broken, place = damaged(sound, damage, dice)
    trial.model.add_updates(4, dice)
    try:
        outcome, detail = endure(trial, file, sound, broken), ""
    except FailureError as error:
        outcome = {WrongAnswerError: "WRONG", PanicError: "PANIC", UnnamedError: "UNNAMED"}.get(type(error), "STUCK")
        detail = str(error)
    finally:
        trial.end_all()
    if panic := re.search(r".*panicked.*\n?.*", trial.log()):
        outcome, detail = outcome if outcome == "WRONG" else "PANIC", f"{panic[0]} {detail}"
    if detail:
        (trial.folder / "said.log").write_text("\n".join(sorted(trial.said)))
        detail = f"\n    {detail[:900]}\n    see {trial.folder}"
    else:
        shutil.rmtree(trial.folder)
    print(f"{kind:56} {damage:8}{outcome:8}{time.monotonic() - begun:5.1f} s  {file.name}: {place}{detail}", flush=True)
    return outcome


def main() -> None:
    """Runs the matrix."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=3)
    parser.add_argument("--only", type=re.compile, default="", metavar="PATTERN")
    parser.add_argument("--stopped", action="store_true")
    parser.add_argument("--binary", type=Path, default=RELEASE_BINARY)
    options = parser.parse_args()
    binary = options.binary.resolve()
    if not binary.is_file():
        raise SystemExit(f"there is no {binary}; run cargo build --release, or name one with --binary")
    folder = Path(tempfile.mkdtemp(prefix="check-damage-"))
    try:
        model = build(binary, folder / "sound", Random(options.seed), is_stopped=options.stopped)
    except FailureError as error:
        raise SystemExit(f"the sound folder cannot be built: {error}; see {folder}") from None
    data, cells = folder / "sound/data", []
    for kind, files in files_of(data).items():
        filled = [it for it in files if (data / it).stat().st_size]
        # An empty file can only be missing.
        damages = DAMAGES if filled else ["missing"]
        cells += [(kind, it, filled or files) for it in damages if options.only.search(f"{kind} {it}")]
    if not cells:
        raise SystemExit(f"nothing matches; the kinds are {', '.join(files_of(data))}")
    with ThreadPoolExecutor(options.jobs) as pool:
        counts = Counter(pool.map(lambda cell: run_cell(binary, folder, model, cell, options.seed), cells))
    has_failed = any(map(str.isupper, counts))
    if not has_failed:
        shutil.rmtree(folder)
    allowed = ", ".join(f"{counts[it]} {it}" for it in ("exact", "refuses", "waits", "lacks"))
    print(
        f"{len(cells)} cells of {len({it[0] for it in cells})} kinds ({allowed}): "
        f"{counts['WRONG']} wrong exact answers, {counts['PANIC']} panics, "
        f"{counts['UNNAMED']} stalls without the file's name, {counts['STUCK']} not exact again"
    )
    raise SystemExit(has_failed)


if __name__ == "__main__":
    main()
