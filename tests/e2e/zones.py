"""Compares a year of hours and days with Python's zoneinfo: zones.py URL CLUSTER_ZONE [ZONE … | each | all]

The cluster has the definitions of zones.rs. Its own zone gets a row each half hour. The other zones are those of
`zone_by`. With `all`, every zone gets a row each hour. `each` is seven times as fast: of zones whose clocks agree all
year one does, and the others get a row each day, and each hour around their changes.
"""

import json
import sys
import time
import urllib.request
import zoneinfo
from collections import Counter, defaultdict
from datetime import UTC, datetime

# The package's data, not the system's.
zoneinfo.reset_tzpath([])
URL, CLUSTER, *ASKED = sys.argv[1:]
HOUR, DAY = 3_600, 86_400
YEAR = range(int(datetime(2026, 1, 1, tzinfo=UTC).timestamp()), int(datetime(2027, 1, 1, tzinfo=UTC).timestamp()))


def post(path, body, kind):
    request = urllib.request.Request(URL + path, body.encode(), {"Content-Type": kind})
    with urllib.request.urlopen(request, timeout=300) as answer:
        return json.load(answer)


def send(rows):
    for start in range(0, len(rows), 50_000):
        lines = "".join(f"{shop},{zone},{at}\n" for shop, zone, at in rows[start : start + 50_000])
        post("/api/v1/ingest/sales", "shop,zone,at\n" + lines, "text/csv")


def ask(sql, since):
    deadline = time.time() + 600
    while True:
        answer = post("/api/v1/query", json.dumps({"sql": sql}), "application/json")
        quality = answer["quality"]
        if quality["exact"] and datetime.fromisoformat(quality["as_of"]).timestamp() >= since:
            return answer["rows"]
        assert time.time() < deadline, quality
        time.sleep(0.1)


def compare(what, found, expected):
    wrong = [key for key in sorted(found.keys() | expected.keys()) if found.get(key) != expected.get(key)]
    assert expected and not wrong, (what, len(wrong), [(key, found.get(key), expected.get(key)) for key in wrong[:5]])


def the_clusters_windows():
    """A window begins where clocks show another hour or day, or jump."""
    zone = zoneinfo.ZoneInfo(CLUSTER)
    expected, last, start, rows = {"hour": Counter(), "day": Counter()}, {}, {}, []
    for at in range(YEAR.start - 2 * DAY, YEAR.stop, 900):
        local = datetime.fromtimestamp(at, zone)
        has_row = at in YEAR and at % 1_800 == 900
        for kind, shown in (("hour", (local.hour, local.utcoffset())), ("day", local.date())):
            if last.get(kind) != shown:
                last[kind], start[kind] = shown, at
            if has_row:
                expected[kind][start[kind]] += 1
        if has_row:
            rows.append((-1, "", at))
    send(rows)
    since = time.time()
    for kind, windows in expected.items():
        compare(kind, dict(ask(f"select extract(epoch from window_start), n from plain_{kind}", since)), windows)


def changes(zone):
    """The hours of the days on which its clocks change, with their offsets; and the first offset."""

    def offset(at):
        return datetime.fromtimestamp(at, zone).utcoffset()

    days = [day for day in YEAR[::DAY] if offset(day) != offset(day + DAY)]
    hours = (at for day in days for at in range(day, day + DAY, HOUR))
    return offset(YEAR.start), tuple((at, offset(at)) for at in hours)


def the_rows_own_windows():
    names = sorted(zoneinfo.available_timezones()) if ASKED in (["each"], ["all"]) else ASKED
    rows, expected, seen = [], defaultdict(lambda: [0, 0]), set()
    for shop, name in enumerate(names):
        zone = zoneinfo.ZoneInfo(name)
        rules = changes(zone)
        hours = YEAR[::HOUR]
        if ASKED == ["each"] and rules in seen:
            hours = [*YEAR[:: DAY + HOUR], *(at for at, _ in rules[1])]
        seen.add(rules)
        for hour in hours:
            # Also the half hours that some clocks skip.
            at = hour + (600 if hour // DAY % 2 else 2_400)
            rows.append((shop, name, at))
            local = datetime.fromtimestamp(at, zone)
            day = expected[name, local.date().isoformat()]
            day[0] += 1
            day[1] += 2**local.hour
    # Zone by zone, each request would change all closed days of the year.
    send(sorted(rows, key=lambda row: row[2]))
    since, hours, days = time.time(), {}, {}
    # A bit for each hour.
    bits = " ".join(f"when {hour} then {2**hour}" for hour in range(24))
    for first in range(0, len(names), 50):
        shops = f"shop in ({', '.join(str(shop) for shop in range(first, first + 50))})"
        sums = f"sum(n), sum(n * case hour(window_start) {bits} end)"
        by_day = f"select shop, date(window_start), {sums} from own_hour where {shops} group by 1, 2"
        for shop, day, n, shown in ask(by_day, since):
            hours[names[shop], day] = [int(n), int(shown)]
        for shop, day, n in ask(f"select shop, date(window_start), n from own_day where {shops}", since):
            days[names[shop], day] = n
    compare("own hours", hours, expected)
    compare("own days", days, {key: n for key, (n, _) in expected.items()})
    print(f"{CLUSTER}: {len(rows)} rows in {len(names)} zones, whose clocks go in {len(seen)} ways")


the_clusters_windows()
if ASKED:
    the_rows_own_windows()
