"""Measures a slave's memory at ten billion changes a day: some of the 1,024 partitions, with yesterday and today.

It has the shipped table and metric, and --merchants for each partition. Each gets 100,000 paid orders a day, in four
channels. Each order has a random amount below 1,000, and a random one of so many buyers. The slave is a process of its
own. Exits with 1 if 6,250 merchants would need more than 32 GB at the peak, or their results more than half of that.
"""

import random
import sys
import time
from array import array
from collections.abc import Iterator

from tests.checks.harness import CSV, Client, Server, cpu_seconds, free_address, proc_number
from tests.checks.sql.running import arguments, folder_for

CONFIG = '[cluster]\npartitions = %d\n[slave]\nopen_days = 1\narchive_memory = "4MiB"\n'
HEADER = b"order_id,merchant_id,status,channel,amount,buyer_id,paid_at\n"
CHANNELS = ["web", "app", "pos", "partner"]
DAYS, DAY_S, ORDERS_A_DAY, REQUESTS_A_DAY = 2, 86_400, 100_000, 200
MERCHANTS_OF_A_SLAVE, MOST_GB = 6_250, 32


def requests(merchants: int, buyers: int) -> Iterator[bytes]:
    """In the order of time."""
    rows = merchants * ORDERS_A_DAY // REQUESTS_A_DAY
    template = "".join(
        f"@{row:07},{row % merchants},paid,{random.choice(CHANNELS)},%d.{random.randrange(100):02},%d,#\n"
        for row in range(rows)
    ).encode()
    first_s = (time.time() // DAY_S - DAYS + 1) * DAY_S
    for number in range(DAYS * REQUESTS_A_DAY):
        values = list(array("Q", random.randbytes(16 * rows)))
        values[::2], values[1::2] = [it % 1_000 for it in values[::2]], [it % buyers for it in values[1::2]]
        at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(first_s + number * DAY_S // REQUESTS_A_DAY))
        yield HEADER + (template % tuple(values)).replace(b"@", b"%d" % (number + 1)).replace(b"#", at.encode())


def main() -> None:
    parser = arguments(__doc__)
    for name, default in {"partitions": 1, "merchants": 98, "buyers": 2_000_000_000}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"[{default}]")
    options, slave = parser.parse_args(), Client(free_address())
    random.seed(1)
    merchants, config = options.merchants * options.partitions, CONFIG % options.partitions
    rows, total = merchants * ORDERS_A_DAY * DAYS, "select sum(orders) from gmv_day"
    with folder_for(None) as folder, Server(options.binary, folder, config, patience=600) as nodes:
        others = ["--role", "master,store,gate,query", "--http", nodes.address, "--listen", nodes.peer_address]
        for name, flags in {"others": others, "slave": ["--role", "slave", "--http", slave.address]}.items():
            nodes.spawn(name, "node", "--name", name, "--data", name, "--join", nodes.peer_address, *flags)
        nodes.exact(total, every=0.2)
        for body in requests(merchants, options.buyers):
            nodes.request("POST", "/api/v1/ingest/orders", body, CSV)
        nodes.until("all rows", lambda: nodes.exact(total, every=1) == [[str(rows)]], every=1)
        # The gauge is a few seconds old.
        time.sleep(5)
        pid = nodes.processes["slave"].pid
        state = int(slave.request("GET", "/metrics").partition(b"\nholdfast_state_bytes ")[2].split()[0])
        resident, peak = (proc_number(pid, name) * 1024 for name in ("VmRSS", "VmHWM"))
        print(f"{rows:,} rows, {cpu_seconds(pid) / rows * 1e6:.1f} µs of the slave's CPU for each")
    to_gb = MERCHANTS_OF_A_SLAVE / merchants / 1e9
    print(f"{'':20}{'MB':>8}{'bytes a row':>14}{'GB a slave':>14}")
    for name, size in {"state": state, "the whole process": resident, "its peak": peak}.items():
        print(f"{name:20}{size / 1e6:8.0f}{size / rows:14.1f}{size * to_gb:14.1f}")
    sys.exit(max(2 * state, peak) * to_gb > MOST_GB)


if __name__ == "__main__":
    main()
