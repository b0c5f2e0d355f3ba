"""The server loses commits that only kv has, since mq was unavailable. Kafka is mq here, so that it can fail alone."""

import os
import re
import subprocess

from tests.checks.harness import SERVICES
from tests.checks.postgres.captured_shop import Shop, case
from tests.checks.postgres.lost_logs import count_orders_to_lose, trade_beyond


def kafka(shop: Shop, command: str) -> str:
    environment = os.environ | {"HOLDFAST_SERVICES": str(shop.holdfast.folder / "services")}
    done = subprocess.run([SERVICES, command, "kafka"], env=environment, check=True, capture_output=True, text=True)
    return done.stdout


@case(since=18)
def a_restore_after_a_crash_without_mq_hides_no_lost_commit(shop: Shop) -> None:
    shop.callback(kafka, shop, "stop")
    brokers = re.findall(r"brokers = .*", kafka(shop, "start"))[0]
    shop.tiers = f'[tiers.mq]\nkind = "kafka"\n{brokers}'
    shop.start()
    shop.trade()
    shop.until_confirmed()
    shop.db.back_up()
    kafka(shop, "stop")
    end = count_orders_to_lose(shop)
    with shop.killed():
        with shop.changing():
            shop.db.restart(from_backup=True)
        trade_beyond(shop, end)
        kafka(shop, "start")
