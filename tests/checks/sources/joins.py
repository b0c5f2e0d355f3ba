"""Random lives of a captured shop whose items inherit from orders, and those from customers.

Nodes are killed, indexes are lost, the source fails over, and a merchant is erased. Each consistent answer must
equal the database at some commit, and all must converge. A seed decides the shop and the events, not their timing.
"""

import argparse
import contextlib
import random
import shutil
import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from tests.checks.harness import FailureError, RequestError, Server, free_address
from tests.checks.sources.database import KINDS, Address
from tests.checks.sources.marketplace import SHOPS, Marketplace
from tests.checks.sources.pairs import MysqlPair, PostgresPair
from tests.checks.sources.postgres import POSTGRES_KINDS
from tests.checks.sources.shop import rows_of

CONFIG = """
[cluster]
partitions = 3
masters = ["{master}"]
[capture]
retry_first = "50ms"
retry_most = "300ms"
heartbeat = "100ms"
save = "{save}ms"
batch_rows = {batch_rows}
[slave]
cold_interval = "700ms"
snapshot_interval = "900ms"
[[source]]
name = "shop"
{source}
tables = ["shop.items", "shop.customers", "shop.orders"]
"""
ROLES = {"up": "master,store,gate,query", "slave": "slave", "capture": "capture"}


class Life:
    def __init__(self, pair: MysqlPair | PostgresPair, source: Address, holdfast: Server, seed: int) -> None:
        self.source, self.holdfast, self.dice = source, holdfast, random.Random(seed)
        self.shop, self.events, self.counts = Marketplace(random.Random(seed)), list[str](), Counter[str]()
        self.pair = pair

    def run(self) -> None:
        self.set_up()
        self.settle()
        events = [self.kill_node, self.kill_node, self.move_capture, self.damage_index, self.lose_index]
        for event in self.dice.sample([*events, self.fail_over, self.erase], 3):
            self.load(8)
            self.events.append(event.__name__)
            self.counts[event.__name__] += 1
            event()
            self.load(8)
            if self.dice.random() < 0.6:
                self.settle()
        self.settle()
        self.holdfast.wait(
            "a verification", lambda: str(it) if (it := self.holdfast.run("verify")).returncode else None
        )
        self.check_log()

    def check_log(self) -> None:
        """A reading would hide a wrong index, so each needs a reason."""
        log = self.holdfast.log("capture")
        if "differed from the database" in log:
            raise FailureError("verification has changed rows, though all changes were logged")
        readings = [line for line in log.splitlines() if "reads tables again" in line]
        self.counts["readings"] += len(readings)
        if readings and not {"lose_index", "erase", "(with loss)", "(without the log)", "(up)"} & set(self.events):
            raise FailureError(f"a reading without need: {readings[0]}")

    def set_up(self) -> None:
        self.pair.set_up(self.shop, self.dice)
        self.source.lead_to(self.pair.primary)
        tuning = {"save": self.dice.choice([20, 100]), "batch_rows": self.dice.choice([4, 10_000])}
        source = self.pair.SOURCE.format(port=self.source.port)
        config = CONFIG.format(master=self.holdfast.peer_address, source=source, **tuning)
        self.holdfast.config.write_text(config + self.shop.definitions())
        for name in ROLES:
            self.start(name)

    def start(self, name: str) -> None:
        node = self.holdfast
        http, listen = (node.address, node.peer_address) if name == "up" else (free_address(), free_address())
        node.spawn(
            name, "node", "--name", name, "--role", ROLES[name], "--data", name, "--http", http, "--listen", listen
        )

    def ask(self, query: str, **more: str) -> bool:
        """Judges the answer. Is it exact, and of the last state?"""
        asked, answer = time.time(), self.holdfast.query(query, 2, **more)
        quality, (began, state) = answer["quality"], self.shop.states[-1]
        if quality["consistent"]:
            self.shop.judge(query, answer)
            self.counts["consistent answers"] += 1
        elif more:
            raise FailureError(f"an answer that is not consistent, though that is required: {quality}")
        is_fresh = quality["exact"] and quality["as_of"] and asked - quality["age_ms"] / 1000 > began
        return bool(is_fresh) and rows_of(answer) == self.shop.kept(state[query])

    def load(self, transactions: int) -> None:
        is_answered = True
        for _ in range(transactions):
            self.shop.change(self.pair.primary)
            query, more = self.dice.choice(list(self.shop.queries())), self.dice.choice([{}, {"require": "consistent"}])
            time.sleep(self.dice.random() * 0.04)
            began = time.monotonic()
            with contextlib.suppress(RequestError):
                _ = is_answered and self.ask(query, **more)
            # Or the shop would stand still whenever holdfast does.
            is_answered = is_answered and time.monotonic() < began + 0.5

    def settle(self) -> None:
        def trouble() -> str | None:
            late = (it for it in self.shop.queries() if not (self.ask(it) and self.ask(it, require="consistent")))
            return next((f"{it}: {self.holdfast.query(it)} for {self.shop.states[-1][1][it]}" for it in late), None)

        self.holdfast.wait("fresh and consistent answers", trouble, 0.1)

    def kill_node(self) -> None:
        name = self.dice.choice([*ROLES, "capture"])
        self.events.append(f"({name})")
        self.holdfast.end(name, gently=name == "capture" and self.dice.random() < 0.3)
        self.load(2)
        self.start(name)

    def move_capture(self) -> None:
        """As to another machine."""
        self.holdfast.end("capture")
        shutil.rmtree(self.holdfast.folder / "capture")
        self.start("capture")

    def damage_index(self, folder: str = "capture") -> None:
        self.holdfast.end("capture")
        for file in (self.holdfast.folder / folder).glob("**/join-index/*"):
            with contextlib.suppress(FileNotFoundError):
                file.write_bytes(file.read_bytes()[::-1])
        self.start("capture")

    def lose_index(self) -> None:
        """Its copy in cold storage, too."""
        self.damage_index(".")

    def fail_over(self) -> None:
        if not self.pair.part():
            self.events.append("(without the log)")
        if self.dice.random() < 0.5:
            self.events.append("(with loss)")
            self.load(3)
        self.pair.promote()
        self.source.lead_to(self.pair.primary)
        self.shop.note_state(self.pair.primary)

    def erase(self) -> None:
        self.shop.erased = str(self.dice.randrange(SHOPS))
        self.holdfast.until(
            "the deletion", lambda: not self.holdfast.run("delete-key", self.shop.erased, "--yes").returncode
        )


def live(options: argparse.Namespace, job: int) -> Counter[str]:
    counts, source = Counter[str](), Address()
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        is_postgres = options.kind in POSTGRES_KINDS
        pair = PostgresPair(options.kind, stack) if is_postgres else MysqlPair(options.kind, stack, folder)
        for seed in range(options.first + job, options.first + options.seeds, options.jobs):
            with Server(options.binary, folder / "holdfast") as holdfast:
                life = Life(pair, source, holdfast, seed)
                try:
                    life.run()
                except FailureError as error:
                    counts["failed seeds"] += 1
                    print(
                        f"seed {seed}: {life.shop}; {life.events}: {error}",
                        holdfast.log("capture")[-2500:],
                        sep="\n",
                        flush=True,
                    )
            counts += life.counts + Counter(["seeds"])
            shutil.rmtree(holdfast.folder)
    return counts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("kind", nargs="?", default="mariadb", help=f"{', '.join(POSTGRES_KINDS)}; {KINDS}")
    parser.add_argument("--seeds", type=int, default=300)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=4)
    options = parser.parse_args()
    with ProcessPoolExecutor(options.jobs) as pool:
        counts = sum(pool.map(live, [options] * options.jobs, range(options.jobs)), Counter[str]())
    print(", ".join(f"{count} {what}" for what, count in sorted(({"failed seeds": 0} | dict(counts)).items())))
    raise SystemExit(counts["failed seeds"] > 0)


if __name__ == "__main__":
    main()
