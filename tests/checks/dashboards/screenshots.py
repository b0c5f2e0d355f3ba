"""Takes pictures of the demo's dashboard, and checks each state with axe-core. Needs chromium.

Light and dark, phone and laptop, English and Chinese; a seller without orders, one with three, and a large one; calm,
during each drill, and after the server is gone. Exits with 1 if axe-core finds a serious fault, or a page is too wide.
Get axe-core with `npm install axe-core`, outside the repository.
"""

import argparse
import base64
import itertools
import json
import os
import select
import shutil
import subprocess
import sys
import tempfile
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from tests.checks.harness import CSV, RELEASE_BINARY, FailureError, Json, Server, kill, wait

ROOT = "document.querySelector('holdfast-dashboard')?.shadowRoot"
SELLERS = {"large": 1, "three": 900_001, "new": 900_002}
WIDTHS = {"laptop": 1280, "phone": 390}
TIERS = ["mq", "kv", "hot", "cache", "cold"]
TIMEOUT = 120
BATCH = 20_000


class Browser:
    """One page of Chromium, by the DevTools protocol: JSON messages over two pipes, each ended by a zero byte."""

    def __init__(self, profile: Path) -> None:
        flags = ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars"]
        flags += ["--disable-background-networking", "--remote-debugging-pipe", f"--user-data-dir={profile}"]
        command = ["sh", "-c", 'exec chromium "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "chromium", *flags]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.ids, self.unread = itertools.count(1), b""
        self.session: Json = {}
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)

    def call(self, method: str, **params: object) -> Json:
        assert self.process.stdin and self.process.stdout
        own = next(self.ids)
        self.process.stdin.write(json.dumps({"id": own, "method": method, "params": params, **self.session}).encode())
        self.process.stdin.write(b"\0")
        self.process.stdin.flush()
        while True:
            while b"\0" not in self.unread:
                is_ready = select.select([self.process.stdout], [], [], TIMEOUT)[0]
                if not is_ready or not (more := os.read(self.process.stdout.fileno(), 1 << 20)):
                    raise FailureError(f"chromium does not answer {method}; is it installed?")
                self.unread += more
            text, _, self.unread = self.unread.partition(b"\0")
            if (message := json.loads(text)).get("id") == own:
                return dict(message.get("result", {}))

    def value(self, expression: str) -> Any:
        answer = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in answer:
            raise FailureError(f"{expression[:200]}: {answer['exceptionDetails']}")
        return answer.get("result", {}).get("value")

    def until(self, selector: str) -> None:
        found = f"Boolean({ROOT}?.querySelector({json.dumps(selector)}))"
        wait(selector, lambda: None if self.value(found) else str(self.value(f"{ROOT}?.textContent"))[:400], TIMEOUT)

    def open(self, url: str, width: int, scheme: str, height: int = 850, scale: float = 1) -> None:
        self.call("Page.navigate", url="about:blank")
        self.call(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=scale, mobile=False
        )
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.call("Page.navigate", url=url)
        self.until(".tiles[aria-busy=false]")
        # A platform has a font of its own. A server's default one looks like none of them.
        self.value("document.body.style.fontFamily = 'Inter, system-ui, sans-serif'")

    def save(self, file: Path, is_whole: bool) -> None:
        file.write_bytes(base64.b64decode(self.call("Page.captureScreenshot", captureBeyondViewport=is_whole)["data"]))


def sell(server: Server, merchant: int, orders: int) -> None:
    """Orders of one item each, spread over 25 days."""
    for first in range(0, orders, BATCH):
        now, numbers = datetime.now(UTC), range(first, min(first + BATCH, orders))
        rows = ["order_id,merchant_id,status,channel,amount,buyer_id,paid_at"]
        items = ["order_id,line,product_id,quantity,amount"]
        for number in numbers:
            order, amount = merchant * 10**9 + 10**15 + number, f"{19 + number * 37 % 90}.90"
            time = (now - timedelta(days=25 * number / orders)).isoformat()
            rows.append(f"{order},{merchant},paid,{'web' if number % 3 else 'app'},{amount},{number},{time}")
            items.append(f"{order},1,{1 + number % 20},1,{amount}")
        server.request("POST", "/api/v1/ingest/orders", "\n".join(rows), CSV)
        server.request("POST", "/api/v1/ingest/order_items", "\n".join(items), CSV)


class Gallery:
    def __init__(self, server: Server, browser: Browser, folder: Path, axe: str) -> None:
        self.server, self.browser, self.folder, self.axe = server, browser, folder, axe
        self.faults: list[str] = []

    def show(self, seller: str, device: str = "laptop", scheme: str = "light", lang: str = "en") -> str:
        url = f"{self.server.url}/dashboard?name=shop&key={SELLERS[seller]}&lang={lang}"
        self.browser.open(url, WIDTHS[device], scheme)
        return f"{seller}-{device}-{scheme}-{lang}"

    def take(self, name: str, is_whole: bool = True) -> None:
        self.browser.save(self.folder / f"{name}.png", is_whole)
        self.browser.value(f"if (!window.axe) {{ {self.axe}\n}}; 0")
        found = "it.impact + ' ' + it.id + ': ' + it.nodes[0].html.slice(0, 120)"
        faults = self.browser.value(f"axe.run().then(({{violations}}) => violations.map((it) => {found}))")
        faults = [fault for fault in faults if fault.startswith(("serious", "critical"))]
        if self.browser.value("document.documentElement.scrollWidth > innerWidth"):
            faults.append("wider than the window")
        self.faults += [f"{name}: {fault}" for fault in faults]
        notices = self.browser.value(f"{ROOT}.querySelector('.notices').textContent")
        failed = self.browser.value(f"[...{ROOT}.querySelectorAll('p[title]')].map((it) => it.title)")
        print(name, "FAULTY" if faults else "", notices, *sorted(set(failed)), flush=True)

    def calm(self) -> None:
        for look in itertools.product(["large", "three"], WIDTHS, ["light", "dark"], ["en", "zh-CN"]):
            self.take(self.show(*look))
        self.take(self.show("new"))
        for figure, other in [(0, ("laptop", "light", "en")), (2, ("phone", "dark", "zh-CN"))]:
            name = self.show("large", *other)
            self.browser.value(f"{ROOT}.querySelectorAll('.why')[{figure}].click()")
            self.browser.until(".statement")
            self.take(f"why-{name}", is_whole=False)

    def troubled(self) -> None:
        for tier in TIERS:
            self.server.command("tier", tier, "degraded")
            self.take(f"{tier}-{self.show('three', 'phone', 'dark', 'zh-CN')}")
            name = self.show("large")
            if tier == "mq":
                self.browser.until(".notice")
            self.take(f"{tier}-{name}")
            self.server.command("tier", tier, "auto")
            self.browser.until(".notices:not(:has(.notice))")
        self.server.end()
        self.browser.until(".notice.trouble")
        self.take("lost")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=RELEASE_BINARY)
    parser.add_argument("--out", type=Path, default=Path("target/screenshots"), help="the folder for the pictures")
    parser.add_argument("--orders", type=int, default=0, help="more orders for the large seller, such as 1000000")
    wanted = parser.add_mutually_exclusive_group(required=True)
    wanted.add_argument("--axe", type=Path, help="the file axe.min.js")
    wanted.add_argument("--readme", type=Path, help="takes only the README's picture, as this file")
    options = parser.parse_args()
    if not shutil.which("chromium"):
        parser.error("there is no chromium: apt-get install chromium fonts-inter fonts-noto-cjk")
    axe = options.axe.read_text() if options.axe else ""
    temporary = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
    with temporary as folder, Server(options.binary, Path(folder), patience=10 * TIMEOUT) as server:
        server.start("--demo", "--demo-rate", "5")
        server.until("the demo's history", lambda: "has sent its history" in server.log(), every=1)
        sell(server, SELLERS["three"], 3)
        sell(server, SELLERS["large"], options.orders)
        server.exact("select count(*) from order_items", every=1, max_age_ms=1000)
        browser = Browser(Path(folder) / "profile")
        try:
            if options.readme:
                browser.open(f"{server.url}/dashboard?name=shop&key=3&lang=en", 1240, "light", 960, 1.5)
                browser.until(".dashboard:not(:has(.notice, p[title]))")
                browser.value("document.getElementById('top').hidden = true")
                browser.save(options.readme, is_whole=False)
                return
            options.out.mkdir(parents=True, exist_ok=True)
            gallery = Gallery(server, browser, options.out, axe)
            gallery.calm()
            gallery.troubled()
        finally:
            kill(browser.process)
    sys.exit("\n".join(gallery.faults) or None)


if __name__ == "__main__":
    main()
