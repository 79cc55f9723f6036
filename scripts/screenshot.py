"""Saves a picture of the status page of a healthy cluster under load. scripts/screenshot runs it."""

import argparse
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from harness import monitoring, process, scratch
from harness.browser import Browser, headless_chromium
from harness.objects import ObjectServer
from harness.server import Server

CONFIG = {"shared_preload_libraries": "orochi, pg_stat_statements", "orochi.http_tenant_role": "operator", "orochi.failover_timeout": "60s"}
HOT_TENANT = "Acme"
LOAD_SECONDS = 10
SALES = """CREATE EXTENSION pg_stat_statements;
    CREATE TABLE sales (shop text, id int); CREATE INDEX ON sales (shop, id);
    SELECT orochi.create_distributed_table('sales', 'shop', 6);
    CREATE ROLE operator; GRANT SELECT (shop) ON sales TO operator"""


def start_cluster(stack: ExitStack) -> list[Server]:
    """Three nodes with standbys, and something to show in the page's sections. Returns the nodes."""
    store = ObjectServer()
    stack.callback(store.destroy)
    store.start()
    nodes = stack.enter_context(monitoring.three_nodes(scratch.installation(), {**store.settings(), **CONFIG}))
    first = nodes[0]
    first.query(SALES)
    monitoring.populate(first, 90_000)
    first.query("SELECT orochi.move_chunk_to_tier(%s, 'cold')", first.query("SELECT orochi.show_chunks('readings')")[0])
    for node in nodes:
        standby = monitoring.add_standby(node, [])
        stack.callback(standby.destroy)
    # The page should show the load rather than this setup.
    for node in nodes:
        node.query("SELECT pg_stat_statements_reset()")
    first.query("SELECT orochi.reset_load_stats()")
    return nodes


def is_ready(browser: Browser, url: str) -> bool:
    browser.load(url)
    return browser.text("verdict") == "Healthy" and browser.text("nodes").count("in sync") == 3 and HOT_TENANT in browser.text("tenants")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("picture", type=Path, help="the PNG file to write")
    picture = parser.parse_args().picture
    with ExitStack() as stack:
        nodes = start_cluster(stack)
        profile = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        browser = Browser(stack.enter_context(headless_chromium(profile)))
        stack.enter_context(monitoring.tenant_load(nodes, [HOT_TENANT]))
        time.sleep(LOAD_SECONDS)
        url = f"http://127.0.0.1:{nodes[0].config['orochi.http_port']}/"
        process.wait_until(lambda: is_ready(browser, url), 180, "the page shows a healthy cluster and its hot tenant", 5)
        picture.write_bytes(browser.screenshot())
    print(f"wrote {picture}")


if __name__ == "__main__":
    main()
