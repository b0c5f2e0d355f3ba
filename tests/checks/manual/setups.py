"""What each page assumes that its reader already has: files, secrets and running servers."""

import shlex
from dataclasses import dataclass, field

from tests.checks.harness import REPOSITORY

# The configuration of the page's latest TOML block.
LATEST_CONFIG = "example.toml"


@dataclass
class Setup:
    # Commands that run before the first block.
    first: list[str] = field(default_factory=list)
    # The other fields apply to the page's commands that contain their key.
    before: dict[str, str] = field(default_factory=dict)
    # A command that must succeed first, where a reader would wait.
    wait_for: dict[str, str] = field(default_factory=dict)
    exit_codes: dict[str, tuple[int, ...]] = field(default_factory=dict)
    # Paths outside the temporary folder, and what replaces them.
    paths: dict[str, str] = field(default_factory=dict)


def secrets(*files: str) -> str:
    return "\n".join(f"openssl rand -hex 32 > {file}" for file in files)


def certificate(name: str) -> str:
    return (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost "
        f"-keyout {name}-key.pem -out {name}.pem"
    )


def has_rows(table: str) -> str:
    return f"holdfast query 'select count(*) > 0 from {table}' --require exact --output csv | grep true"


# Fewer partitions start faster. The README and the tutorial run with the defaults.
SMALL = "export HOLDFAST_CLUSTER__PARTITIONS=8"
UP = "holdfast up"
ORDERS_CSV = """cat > orders.csv <<CSV
order_id,merchant_id,status,channel,amount,buyer_id,paid_at
1,42,paid,web,12.50,7,2026-11-22T10:03:00Z
2,42,paid,app,99.90,8,$(date -u +%FT%TZ)
CSV"""
ORDERS_JSON = """echo '{"order_id":3,"merchant_id":42,"paid_at":"2026-11-22T10:05:00Z"}' > orders.ndjson"""
SHOP = [SMALL, UP, ORDERS_CSV, "holdfast ingest orders orders.csv"]
NODE_SECRETS = [secrets("cluster.secret"), certificate("node"), "cp node.pem ca.pem"]
SHIPPED_CONFIG = f"cp {shlex.quote(str(REPOSITORY / 'cluster.toml'))} mine.toml"
NEW_METRIC = """cat >> mine.toml <<TOML
[[metric]]
name = "refunds"
table = "orders"
select = ["count(*) as orders"]
windows = ["day"]
TOML"""
DASHBOARD = f"mkdir examples; cp -r {shlex.quote(str(REPOSITORY / 'examples/merchant-dashboard'))} examples"
SEVEN_PRECOMPUTED = """
for number in $(seq 8); do holdfast query "select sum(gmv) as total_$number from gmv_day"; done
holdfast queries ahead | grep -E '^ *7 '"""

SETUPS = {
    "alerts.md": Setup(
        SHOP,
        # The example's webhook must never be called.
        before={"definitions apply": f"grep -v ^webhook {LATEST_CONFIG} > mine.toml"},
        wait_for={"alerts sales-dropped": "holdfast alerts | grep sales-dropped"},
    ),
    "backup.md": Setup(SHOP, paths={"/mnt/backups": "backups"}),
    "collation.md": Setup(SHOP),
    "configuration.md": Setup([SMALL, SHIPPED_CONFIG], before={"definitions diff": NEW_METRIC}),
    "cookbook.md": Setup([SMALL], wait_for={"from order_lines": has_rows("order_lines where merchant_id = 42")}),
    "dashboards.md": Setup(SHOP),
    "databases.md": Setup(["export SHOP_DB_PASSWORD=example"]),
    "files.md": Setup([SMALL, UP, ORDERS_CSV, "mv orders.csv export.csv", ORDERS_JSON]),
    "history.md": Setup(
        ["export HOLDFAST_SLAVE__COLD_INTERVAL=1s", *SHOP, secrets("s3.secret")],
        wait_for={"queries pin 7": SEVEN_PRECOMPUTED},
        exit_codes={"delete-key 42 --status": (10,)},
    ),
    "ingestion.md": Setup(SHOP),
    "init.md": Setup([SMALL, ORDERS_CSV]),
    "joins.md": Setup(SHOP),
    "merchants.md": Setup([SMALL, DASHBOARD]),
    "operating.md": Setup(
        [*SHOP, *NODE_SECRETS, "holdfast node --role slave --name slave-2 --data slave-2"],
        before={"node-forget": "kill -9 $(cat .server-1.pid)"},
        wait_for={"node-forget": "(holdfast status || true) | grep -E '^slave-2 .* lost'"},
    ),
    "outages.md": Setup(SHOP),
    "security.md": Setup(
        [
            *NODE_SECRETS,
            secrets("operator.token", "prometheus.token", "admin.token", "loader.token", "jwt.secret"),
            "export MERCHANT_42_TOKEN=$(openssl rand -hex 32)",
            certificate("http"),
            certificate("jwt"),
        ],
        before={"holdfast token": f"cp {LATEST_CONFIG} holdfast.toml"},
    ),
    "requests.md": Setup(SHOP),
    "services.md": Setup(["export KAFKA_PASSWORD=example"]),
    "sql.md": Setup(SHOP, wait_for={"--max-age": "holdfast query 'select sum(gmv) from gmv_day' --max-age 2s"}),
    "time.md": Setup(SHOP),
    "tutorial.md": Setup(
        wait_for={
            "from drinks_day": has_rows("drinks_day"),
            'revenue_day" --require exact': has_rows("revenue_day"),
            "--output json": """holdfast query 'select * from revenue_day' -o json | grep '"cache":"degraded"'""",
        }
    ),
}
