"""The status page in headless Chromium, healthy, degraded and with a hot tenant. Run by `make status-page`."""

import base64
import contextlib
import itertools
import json
import os
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import monitoring, process
from harness.monitoring import MARKUP, ROOT, SECTIONS
from harness.objects import ObjectServer
from harness.session import ok

SCREENSHOTS = ROOT / ".build/screenshots"


class Browser:
    """One tab, driven by the DevTools protocol over pipes."""

    def __init__(self, chromium):
        self.chromium, self.session, self.events, self.buffer = chromium, {}, [], b""
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)
        for domain in ("Page", "Log", "Network"):
            self.call(f"{domain}.enable")

    def call(self, method, **parameters):
        self.chromium.stdin.write(json.dumps({"id": 1, "method": method, "params": parameters, **self.session}).encode() + b"\0")
        while True:
            while b"\0" not in self.buffer:
                received = self.chromium.stdout.read(1 << 20)
                assert received, "Chromium exited"
                self.buffer += received
            text, self.buffer = self.buffer.split(b"\0", 1)
            message = json.loads(text)
            if "id" in message:
                assert "result" in message, message
                return message["result"]
            self.events.append(message)

    def evaluate(self, expression):
        return self.call("Runtime.evaluate", expression=expression, returnByValue=True)["result"].get("value")

    def text(self, element):
        return self.evaluate(f"document.getElementById('{element}').innerText")

    def seen(self, method):
        return [event["params"] for event in self.events if event["method"] == method]

    def open(self, url, screenshot, width=1180, scheme="light"):
        """Loads the page, and checks what must hold in every state."""
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=600, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.events.clear()
        self.call("Page.navigate", url=url)
        process.wait_until(lambda: self.evaluate("!!document.querySelector('footer')") and self.seen("Page.loadEventFired"), 60, "the page loads")
        SCREENSHOTS.mkdir(parents=True, exist_ok=True)
        (SCREENSHOTS / f"{screenshot}.png").write_bytes(base64.b64decode(self.call("Page.captureScreenshot", captureBeyondViewport=True)["data"]))
        assert {event["request"]["url"] for event in self.seen("Network.requestWillBeSent")} == {url, url + "style.css"}
        assert self.seen("Log.entryAdded") == []
        assert self.evaluate("[...document.querySelectorAll('section')].map(section => section.id)") == SECTIONS
        assert self.evaluate("[...document.querySelectorAll('script, img, .error')].map(element => element.outerHTML)") == []
        assert self.evaluate("getComputedStyle(document.querySelector('main')).display") == "grid"
        assert self.evaluate("document.documentElement.scrollWidth") <= width
        assert self.evaluate("document.title") == self.text("verdict") + " · Orochi"


@pytest.fixture(name="browser")
def headless_chromium(tmp_path):
    if not shutil.which("chromium-headless-shell"):
        pytest.skip("needs chromium-headless-shell, which scripts/setup installs only on Debian")
    options = ["--remote-debugging-pipe", f"--user-data-dir={tmp_path}", "--disable-gpu", "--hide-scrollbars", "--disable-background-networking",
               "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
    if os.geteuid() == 0:
        # Chromium's sandbox does not support root.
        options.append("--no-sandbox")
    command = ["sh", "-c", 'exec "$@" 3<&0 4>&1 >&2', "sh", "chromium-headless-shell", *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as chromium:
        try:
            yield Browser(chromium)
        finally:
            chromium.terminate()


@pytest.mark.slow
def test_status_page(request, installation, copies, browser):
    store = ObjectServer()
    request.addfinalizer(store.destroy)
    store.start()
    with monitoring.three_nodes(installation, {**store.settings(), "orochi.failover_timeout": "60s"}) as servers:
        first = servers[0]
        monitoring.populate(first, 90_000)
        first.query("SELECT orochi.move_chunk_to_tier(%s, 'cold')", first.query("SELECT orochi.show_chunks('readings')")[0])
        standbys = [monitoring.add_standby(server, copies) for server in servers]
        first.http.wait_for("/", text="Healthy")
        browser.open(first.http.url, "healthy")
        assert browser.text("verdict") == "Healthy" and browser.text("nodes").count("in sync") == 3
        assert "cold" in browser.text("tiers") and "done" in browser.text("moves") and "running" in browser.text("pipelines")

        first.query(f'CREATE TABLE "{MARKUP}" USING columnar AS SELECT generate_series(1, 30000) a')
        standbys[2].crash()
        servers[2].crash()
        first.http.wait_for("/metrics", text='node="3",role="primary"} 0')
        for view in (("degraded",), ("dark", 1180, "dark"), ("phone", 400)):
            browser.open(first.http.url, *view)
            assert browser.text("verdict") == "Degraded" and "unreachable" in browser.text("nodes")
            assert "node 3" in browser.text("health") and "Repair" in browser.text("health")
            assert MARKUP in browser.text("tiers") and MARKUP in browser.text("compression")
        # The content security policy would stop a script even if escaping failed.
        assert browser.evaluate("document.body.appendChild(document.createElement('script')).text = 'window.ran = 1'; typeof ran") == "undefined"


@contextlib.contextmanager
def tenant_load(servers, hot):
    """Clients of all nodes, for which every second transaction is that of `hot[0]`. The others are of 2,000 further tenants."""
    done = threading.Event()

    def client(server):
        with contextlib.closing(server.connect()) as session:
            for number in itertools.takewhile(lambda _: not done.is_set(), itertools.count()):
                shop = hot[0] if number % 2 else f"shop {number // 2 % 2000}"
                ok(session, "INSERT INTO sales VALUES (%s, %s); SELECT FROM sales WHERE shop = %s AND id = %s", (shop, number) * 2)
    with ThreadPoolExecutor(len(servers)) as pool:
        clients = [pool.submit(client, server) for server in servers]
        try:
            yield
        finally:
            done.set()
        for running in clients:
            running.result()


@pytest.mark.slow
@pytest.mark.deadline
def test_the_page_names_a_hot_tenant_within_a_minute(installation, browser):
    config = {"shared_preload_libraries": "orochi, pg_stat_statements", "orochi.http_tenant_role": "operator"}
    with monitoring.three_nodes(installation, config) as servers:
        servers[0].query("""CREATE EXTENSION pg_stat_statements; CREATE TABLE sales (shop text, id int); CREATE INDEX ON sales (shop, id);
            SELECT orochi.create_distributed_table('sales', 'shop', 6); CREATE ROLE operator; GRANT SELECT (shop) ON sales TO operator""")
        hot = ["Acme"]

        def top_tenant():
            browser.open(servers[1].http.url, "hot-tenant")
            return browser.evaluate("[...document.querySelector('#tenants tbody tr')?.cells ?? []].map(cell => cell.innerText)")

        def is_named():
            cells = top_tenant()
            return cells and cells[0] == hot[0] and 25 <= int(cells[-1].strip(" %")) <= 75
        with tenant_load(servers, hot):
            process.wait_until(is_named, 60, "the page names the tenant with half of the load", 2)
            hot[0] = MARKUP
            process.wait_until(is_named, 60, "the page names the next one", 2)
        assert "INSERT INTO sales VALUES ($1, $2)" in browser.text("statements") and "public.sales" in browser.text("shard_load")
        assert servers[0].query("SELECT query FROM orochi.stat_statements WHERE query ~ 'orochi_internal|orochi_part'") == []
