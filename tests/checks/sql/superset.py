"""Has Apache Superset draw a time series and a table of the demo in a real browser, over MySQL's protocol.

The numbers that the browser gets must be those of HTTP. Needs chromium. Superset is installed from PyPI into
target/superset, which takes minutes; the screenshots are saved there, too.
"""

import importlib
import json
import os
import secrets
import shutil
import site
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.checks.harness import REPOSITORY
from tests.checks.sql.running import Holdfast, Json, arguments, demo

FOLDER = REPOSITORY / "target" / "superset"
TOOLS = FOLDER / "python" / "bin"
# Superset needs rich and cachetools without saying so, and does not start with a newer flask-caching.
PACKAGES = (
    "apache-superset==6.1.0 pymysql==1.2.4 rich cachetools flask-caching==2.3.1 flask-appbuilder==5.3.1 "
    "sqlglot==28.10.1 gunicorn==27.0.1 playwright==1.65.2"
)
SETTINGS = "import pymysql\npymysql.install_as_MySQLdb()\nWTF_CSRF_ENABLED = RATELIMIT_ENABLED = False\n"
# Superset's pages would load a counting pixel from its makers.
ONLY_LOOPBACK = ["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]


def install() -> None:
    mark = FOLDER / "installed"
    if not mark.exists() or mark.read_text() != PACKAGES:
        subprocess.run([sys.executable, "-m", "venv", TOOLS.parent], check=True)
        subprocess.run([TOOLS / "pip", "install", "--quiet", "--no-compile", *PACKAGES.split()], check=True)
        mark.write_text(PACKAGES)
    site.addsitedir(str(next(TOOLS.parent.glob("lib/*/site-packages"))))


@contextmanager
def superset(home: Path, password: str) -> Iterator[str]:
    """Its address. Requests wait in the socket's queue until it has started."""
    settings = home / "settings.py"
    settings.write_text(f"{SETTINGS}SECRET_KEY = '{secrets.token_hex()}'\n")
    environment = os.environ | {"SUPERSET_HOME": str(home), "SUPERSET_CONFIG_PATH": str(settings)}
    user = f"--username admin --password {password} --firstname Demo --lastname Shop --email demo@example.invalid"
    with (FOLDER / "log").open("wb") as log, socket.create_server(("127.0.0.1", 0)) as listener:
        place: Json = {"env": environment, "cwd": home, "stdout": log, "stderr": log}
        for step in ("db upgrade", f"fab create-admin {user}", "init"):
            subprocess.run([TOOLS / "superset", *step.split()], check=True, **place)
        flags = f"--bind fd://{listener.fileno()} --no-control-socket --threads 4 --timeout 300"
        command = [str(TOOLS / "gunicorn"), *flags.split(), "superset.app:create_app()"]
        with subprocess.Popen(command, pass_fds=[listener.fileno()], **place) as process:
            try:
                yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            finally:
                process.terminate()


def create(page: Any, kind: str, **fields: object) -> int:
    response = page.request.post(f"/api/v1/{kind}/", data=fields)
    if not response.ok:
        raise SystemExit(f"Superset makes no {kind}: {response.text()[:1000]}\nsee {FOLDER / 'log'}")
    return int(response.json()["id"])


def draw(page: Any, dataset: int, name: str, form: Json, drawn: str) -> list[Json]:
    """Opens a new chart, waits for the element `drawn`, and gives the rows that the browser got."""
    source = {"datasource_id": dataset, "datasource_type": "table"}
    chart = create(page, "chart", slice_name=name, viz_type=form["viz_type"], params=json.dumps(form), **source)
    with page.expect_response(lambda it: "/api/v1/chart/data" in it.url) as data:
        page.goto(f"/explore/?slice_id={chart}")
    if not data.value.ok:
        raise SystemExit(f"{name}: {data.value.text()[:1000]}")
    page.wait_for_selector(f".chart-container {drawn}")
    # Lines are drawn in an animation.
    page.wait_for_timeout(3000)
    page.screenshot(path=FOLDER / f"{name}.png")
    return list(data.value.json()["result"][0]["data"])


def total(column: str) -> list[Json]:
    return [{"expressionType": "SIMPLE", "aggregate": "SUM", "column": {"column_name": column}, "label": "total"}]


def is_equal(name: str, drawn: list[float], answer: Json) -> bool:
    expected = [float(value) for (value,) in answer["rows"]]
    is_right = drawn == expected and len(drawn) > 1
    print(f"{FOLDER / name}.png: {f'{len(drawn)} values as over HTTP' if is_right else f'{drawn}, not {expected}'}")
    return is_right


def check(page: Any, server: Holdfast, port: int) -> bool:
    address = f"mysql+pymysql://analyst@127.0.0.1:{port}/shop"
    place = {"database": create(page, "database", database_name="shop", sqlalchemy_uri=address), "schema": "shop"}
    hours, lines = (create(page, "dataset", table_name=it, **place) for it in ("gmv_hour", "order_lines"))

    form: Json = {"viz_type": "echarts_timeseries_line", "x_axis": "window_start", "time_grain_sqla": "P1D"}
    rows = draw(page, hours, "time-series", form | {"metrics": total("gmv"), "groupby": ["channel"]}, "canvas")
    sql = "select sum(gmv) from gmv_day where channel = 'app' group by window_start order by window_start"
    has_series = is_equal("time-series", [it["app"] for it in rows if it["app"]], server.ask(sql))

    form = {"viz_type": "table", "query_mode": "aggregate", "groupby": ["category", "product"], "show_totals": True}
    rows = draw(page, lines, "table", form | {"metrics": total("amount")}, "td:has-text('Headphones'):visible")
    sql = "select sum(amount) from order_lines group by product order by 1"
    return is_equal("table", sorted(it["total"] for it in rows), server.ask(sql)) and has_series


def main() -> int:
    options = arguments(__doc__).parse_args()
    chromium = shutil.which("chromium") or sys.exit("chromium is missing: apt-get install chromium")
    install()
    password = secrets.token_hex()
    with (
        demo(options.binary, 14) as server,
        superset(server.folder, password) as url,
        importlib.import_module("playwright.sync_api").sync_playwright() as playwright,
    ):
        browser = playwright.chromium.launch(executable_path=chromium, args=ONLY_LOOPBACK)
        context = browser.new_context(base_url=url, viewport={"width": 1500, "height": 900}, locale="en-US")
        context.set_default_timeout(300_000)
        context.request.post("/login/", form={"username": "admin", "password": password})
        return not check(context.new_page(), server, server.mysql_port)


if __name__ == "__main__":
    sys.exit(main())
