"""Runs programs and servers for the checks of packages and examples, and reports on them."""

import os
import shlex
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.checks.harness import Client, FailureError, Process, free_address, kill, spawn, wait

Environment = dict[str, str]
ORDER = "order_id,merchant_id,status,channel,amount,paid_at\n1,42,paid,web,12.50,2026-11-22T10:03:00Z\n"

_not_run: list[str] = []


def expect(condition: object, complaint: str) -> None:
    if not condition:
        raise FailureError(complaint)


def passed(what: str) -> None:
    print(f"ok: {what}", flush=True)


def not_run(what: str) -> None:
    _not_run.append(what)


def run(
    *command: str | Path, env: Environment | None = None, cwd: Path | None = None, stdin: str = "", quiet: bool = False
) -> str:
    """Returns stdout. With `quiet`, a warning on stderr is a failure."""
    done = subprocess.run(command, env=env, cwd=cwd, input=stdin, capture_output=True, encoding="utf-8", check=False)
    complaint = f"{shlex.join(map(str, command))}: exit code {done.returncode}\n{done.stdout[-4000:]}{done.stderr}"
    expect(done.returncode == 0 and not (quiet and done.stderr), complaint)
    return done.stdout


def loopback() -> Environment:
    """Moves a node's listeners to free ports, and points commands at it."""
    env = {f"HOLDFAST_{section}__LISTEN": free_address() for section in ("HTTP", "NODE", "MYSQL")}
    return env | {"HOLDFAST_SERVER": f"http://{env['HOLDFAST_HTTP__LISTEN']}"}


def get(url: str, token: str = "") -> str:
    address, _, path = url.removeprefix("http://").partition("/")
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    return Client(address, patience=10).request("GET", f"/{path}", headers=headers).decode()


def eventually(what: str, attempt: Callable[[], object]) -> None:
    def trouble() -> str | None:
        try:
            return None if attempt() else "in vain"
        except (OSError, FailureError) as error:
            return str(error)

    wait(what, trouble, patience=60, every=0.2)


def await_ready(env: Environment, path: str = "/readyz") -> None:
    eventually(env["HOLDFAST_SERVER"] + path, lambda: get(env["HOLDFAST_SERVER"] + path))


def send_order(binary: Path, env: Environment) -> None:
    with tempfile.TemporaryDirectory() as folder:
        (Path(folder) / "orders.csv").write_text(ORDER)
        run(binary, "ingest", "orders", "orders.csv", env=env, cwd=Path(folder))


def await_turnover(binary: Path, env: Environment, amount: str = "12.50") -> None:
    query = ["query", "--output", "csv", "select sum(gmv) as gmv from gmv_day where merchant_id = 42"]
    eventually(f"a turnover of {amount}", lambda: run(binary, *query, env=env).split() == ["gmv", amount])


@contextmanager
def server(command: Sequence[str | Path], env: Environment, cwd: Path) -> Iterator[Process]:
    with tempfile.NamedTemporaryFile() as log:
        process = spawn(command, Path(log.name), cwd, env)
        try:
            yield process
        except Exception:
            print("--", *command, "\n" + log.read()[-1500:].decode(errors="replace"), file=sys.stderr)
            raise
        finally:
            kill(process)


def stop(process: Process) -> None:
    process.terminate()
    expect(process.wait(60) == 0, f"exit code {process.returncode} after SIGTERM")


def main(check: Callable[[Path], None]) -> None:
    """Runs the check in a temporary folder."""
    name = Path(sys.argv[0]).name
    # As an exception, so that servers are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    os.umask(0o022)
    try:
        with tempfile.TemporaryDirectory(prefix=f"holdfast-{name}-") as folder:
            check(Path(folder))
    except (FailureError, OSError, subprocess.TimeoutExpired) as error:
        sys.exit(f"{name}: {error}")
    finally:
        for what in _not_run:
            print(f"not run: {what}")
