"""Puts the same Olist into MariaDB and PostgreSQL, and compares the dashboards that holdfast makes of each.

PostgreSQL gets three commands: `holdfast init`, psql with the SQL that init prints, and `holdfast up`. The answers for
each seller and span must be equal in every digit, also after changes. olist.py compares MariaDB's with plain SQL.
"""

import argparse
import os
import random
import re
import tempfile
from datetime import UTC, datetime
from pathlib import Path

from tests.checks.dashboards.embedding import Site
from tests.checks.dashboards.olist import SPANS, choose_sellers, differences, exact_dashboard, leaves, now
from tests.checks.dashboards.olist_shop import load_sample
from tests.checks.dashboards.olist_truth import Span
from tests.checks.harness import FailureError, Json, Server
from tests.checks.sources.database import Database
from tests.checks.sources.postgres import POSTGRES_KINDS, Postgres
from tests.checks.sources.postgres_history import ADVICE

CHANGES = [
    "update orders set order_status = 'canceled' where order_id like '0%'",
    "update orders set order_purchase_timestamp = order_purchase_timestamp - interval '9' day where order_id like '1%'",
    "update order_items set price = price + 0.01 where order_id like '2%'",
    "delete from order_items where order_id like '3%'",
]
# For the sellers' tokens.
TOKENS = '\n[http]\njwt = { secret = { file = "jwt.secret" } }\n'


def copy(source: Database, target: Postgres, schema: str) -> None:
    # The sample lacks some parents.
    with target.session(session_replication_role="replica") as session:
        session.sql(schema.replace("datetime", "timestamp"))
        for table in re.findall(r"create table (\w+)", schema):
            rows = source.root.run(f"select * from {table}")
            lines = (b",".join(b"" if it is None else b'"%s"' % it.replace(b'"', b'""') for it in row) for row in rows)
            session.copy(f"copy {table} from stdin (format csv)", b"\n".join(lines))
    target.sql(
        "analyze", "create role reader login replication", "grant select on all tables in schema public to reader"
    )


def init(server: Server, url: str) -> str:
    done = server.run("init", url, "--force", "--output", server.config)
    if done.returncode != 0 and not ADVICE.search(done.stderr):
        raise FailureError(f"init fails: {done.stdout}{done.stderr}")
    server.config.write_text(server.config.read_text() + TOKENS)
    return done.stdout + done.stderr


def dashboards(sites: list[Site], seller: str, shape: tuple[int, int, str], since: datetime) -> list[Json]:
    span = Span(*shape, now())
    answers = [exact_dashboard(site, seller, span, since) for site in sites]
    # Spans move with the hour.
    if now().hour != span.now.hour:
        return dashboards(sites, seller, shape, since)
    return [{path: it for path, it in leaves(answer) if "/quality/" not in path} for answer in answers]


def compare(sites: list[Site], sellers: list[str]) -> list[object]:
    """Gives all numbers."""
    since, numbers = datetime.now(UTC), list[object]()
    for seller in sellers:
        for shape in SPANS:
            found, wanted = dashboards(sites, seller, shape, since)
            if faults := differences(found, wanted):
                raise FailureError("\n  ".join([f"{seller}, {shape[0]} days, from PostgreSQL:", *faults[:20]]))
            numbers += [it for it in found.values() if isinstance(it, str) and re.fullmatch(r"-?[\d.]+", it)]
    print(f"{len(numbers):,} numbers are equal; {sum(it != '0' for it in numbers):,} of them are not zero", flush=True)
    return numbers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("kind", choices=POSTGRES_KINDS)
    parser.add_argument("--olist", type=Path, required=True, metavar="FOLDER", help="has schema.sql and TABLE.csv.gz")
    parser.add_argument("--sellers", type=int, default=20, help="[%(default)s]")
    options = parser.parse_args()
    os.environ["HOLDFAST_CLUSTER__PARTITIONS"] = "4"
    with (
        tempfile.TemporaryDirectory() as folder,
        Database("mariadb", Path(folder, "database")) as mariadb,
        Postgres(options.kind) as postgres,
        Server(options.binary, Path(folder, "of-mariadb"), patience=180) as of_mariadb,
        Server(options.binary, Path(folder, "of-postgres"), patience=180) as of_postgres,
    ):
        load_sample(mariadb, options.olist, random.Random(1), now().replace(microsecond=0))
        copy(mariadb, postgres, (options.olist / "schema.sql").read_text())
        sellers, sites = list(choose_sellers(mariadb, options.sellers)), [Site(of_postgres), Site(of_mariadb)]
        print(said := init(of_postgres, f"postgres://reader@127.0.0.1:{postgres.port}/shop"), flush=True)
        owner = f"postgres://postgres@127.0.0.1:{postgres.port}/shop"
        postgres.tool("psql", "-X", "-vON_ERROR_STOP=1", owner, given="\n".join(ADVICE.findall(said)))
        of_postgres.start()
        init(of_mariadb, f"mysql://root@127.0.0.1:{mariadb.port}/shop")
        of_mariadb.start()
        before = compare(sites, sellers)
        for database in (postgres, mariadb):
            database.sql(*CHANGES)
        if compare(sites, sellers) == before:
            raise FailureError("the changes have no effect on the dashboards")


if __name__ == "__main__":
    main()
