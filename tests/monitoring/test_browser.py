"""The status page in headless Chromium, healthy, degraded and with a hot tenant. Run by `make status-page`."""

import os
import shutil
import struct
import subprocess
import sys

import pytest

from harness import monitoring, process
from harness.browser import PROGRAM, Browser, headless_chromium
from harness.monitoring import MARKUP, ROOT, SECTIONS, tenant_load
from harness.objects import ObjectServer

SCREENSHOTS = ROOT / ".build/screenshots"


class CheckingBrowser(Browser):
    def open(self, url, screenshot, width=1180, scheme="light"):
        """Loads the page, and checks what must hold in every state."""
        self.load(url, width, scheme)
        SCREENSHOTS.mkdir(parents=True, exist_ok=True)
        (SCREENSHOTS / f"{screenshot}.png").write_bytes(self.screenshot())
        assert {event["request"]["url"] for event in self.seen("Network.requestWillBeSent")} == {url, url + "style.css"}
        assert self.seen("Log.entryAdded") == []
        assert self.evaluate("[...document.querySelectorAll('section')].map(section => section.id)") == SECTIONS
        assert self.evaluate("[...document.querySelectorAll('script, img, .error')].map(element => element.outerHTML)") == []
        assert self.evaluate("getComputedStyle(document.querySelector('main')).display") == "grid"
        assert self.evaluate("document.documentElement.scrollWidth") <= width
        assert self.evaluate("document.title") == self.text("verdict") + " · Orochi"


@pytest.fixture(name="browser")
def checking_browser(tmp_path):
    if not shutil.which(PROGRAM):
        pytest.skip(f"needs {PROGRAM}, which scripts/setup installs only on Debian")
    with headless_chromium(tmp_path) as chromium:
        yield CheckingBrowser(chromium)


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


@pytest.mark.slow
@pytest.mark.deadline
@pytest.mark.skipif(not shutil.which(PROGRAM), reason=f"needs {PROGRAM}")
def test_screenshot_for_the_readme(installation, tmp_path):
    picture = tmp_path / "page.png"
    environment = {**os.environ, "PG_CONFIG": str(installation.pg_config), "PYTHONPATH": str(ROOT / "tests")}
    subprocess.run([sys.executable, ROOT / "scripts/screenshot.py", picture], env=environment, check=True)
    signature, width, height = struct.unpack(">4s12xII", picture.read_bytes()[:24])
    assert (signature, width) == (b"\x89PNG", 1180) and height > 1000
