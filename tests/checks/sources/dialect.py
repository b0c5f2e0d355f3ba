"""Where the random shops need other SQL for PostgreSQL than for MySQL. Their tables are `shop.NAME` in both."""

from tests.checks.sources.database import Database
from tests.checks.sources.postgres import Postgres

AnyDatabase = Database | Postgres


def shuffled(database: AnyDatabase, salt: int, count: int = 1) -> str:
    """The end of a `select` of some rows."""
    order = f"md5(id || ' {salt}')" if isinstance(database, Postgres) else f"crc32(id + {salt})"
    return f"order by {order} limit {count}"


def some_rows(database: AnyDatabase, table: str, salt: int, count: int = 1) -> str:
    """The end of an `update` or `delete`."""
    end = shuffled(database, salt, count)
    return f"where id in (select id from shop.{table} {end})" if isinstance(database, Postgres) else end


def replacing(database: AnyDatabase, insert: str, columns: list[str]) -> str:
    if isinstance(database, Postgres):
        return f"{insert} on conflict (id) do update set {', '.join(f'{it} = excluded.{it}' for it in columns)}"
    return insert.replace("insert", "replace")


def use_shop(database: AnyDatabase, *, checks_keys: bool = True) -> None:
    if isinstance(database, Postgres):
        database.sql(f"set search_path = shop; set session_replication_role = {'origin' if checks_keys else 'replica'}")
    else:
        database.sql("use shop", f"set foreign_key_checks = {checks_keys:d}")


def attempt(database: AnyDatabase, statement: str) -> None:
    """Within a transaction, which a refusal does not end."""
    if not isinstance(database, Postgres):
        database.accepts(statement)
    elif not database.accepts(f"savepoint own; {statement}; release own"):
        database.sql("rollback to own")
