"""Sets up what PostgreSQL can do to a reader of its log, or a reader to PostgreSQL, and judges holdfast by the outcome.

In every case no exact answer may be wrong, no statement of the shop may fail, and in the end holdfast has to equal the
database. Verification is off unless a case asks for it. Each case has its own server, since an open transaction holds
up the snapshots of all databases.
"""

import argparse
import importlib
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

from tests.checks.postgres.captured_shop import CASES, Case, Shop
from tests.checks.sources.postgres import POSTGRES_KINDS, Postgres

THEMES = [
    "harm",
    "lost_logs",
    "snapshots",
    "logins",
    "advice",
    "values",
    "migrations",
    "outages",
    "tenants",
    "parts",
    "kept_rows",
]


def passes(case: Case, options: argparse.Namespace) -> bool:
    began = time.monotonic()
    with Postgres(options.kind, None, **case.settings) as db, Shop(options.binary, db, options.patience) as shop:
        try:
            shop.run(case.schema)
            case.steps(shop)
            shop.finish()
        except Exception:
            print(f"FAILED {case.name}\n{traceback.format_exc()}{shop.logs()}\n", flush=True)
            return False
    print(f"ok {time.monotonic() - began:4.1f} s {case.name}", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("kind", choices=POSTGRES_KINDS)
    parser.add_argument("names", nargs="*", help=f"parts of the cases' names, which begin with {', '.join(THEMES)}")
    parser.add_argument("--jobs", type=int, default=6, help="cases that run side by side")
    parser.add_argument("--patience", type=float, default=90, help="seconds that one wait may take")
    options = parser.parse_args()
    # That one needs extensions, which few servers have.
    for theme in THEMES + ["tools"] * any(name.startswith("tools.") for name in options.names):
        importlib.import_module(f"{__package__}.{theme}")
    if unknown := [name for name in options.names if not any(name in case.name for case in CASES)]:
        parser.error(f"no case has {unknown} in its name")
    with Postgres(options.kind) as db:
        cases = [case for case in CASES if db.version >= case.since]
    cases = [case for case in cases if any(name in case.name for name in options.names or [""])]
    with ThreadPoolExecutor(options.jobs) as pool:
        outcomes = list(pool.map(lambda case: passes(case, options), cases))
    print(f"{outcomes.count(True)} passed, {outcomes.count(False)} failed")
    sys.exit(not all(outcomes))


if __name__ == "__main__":
    main()
