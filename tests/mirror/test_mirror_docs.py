"""The tutorial and the guide, on two servers."""

import re
from pathlib import Path

import pytest

from harness import process
from harness.mirrors import Pair, source_server

pytestmark = pytest.mark.slow


def blocks(page):
    """The server, the statements and the printed output of each example."""
    text = (Path(__file__).parents[2] / "docs/guides" / page).read_text()
    found = re.findall(r"<!-- not run: on (Orochi|the source),.*?```sql\n(.*?)```\n(?:\n```\n(.*?)```)?", text, re.S)
    assert len(found) == text.count("```sql")
    return found


@pytest.fixture
def shop(installation, make_server, copies):
    copies.append(source_server(installation, {"max_slot_wal_keep_size": -1}))
    pair = Pair(copies[0], "shop", make_server(), "shop")
    pair.source.create_database("shop", extension=False)
    pair.server.query("CREATE DATABASE shop")
    pair.here("CREATE EXTENSION orochi")
    return pair


def run(shop, examples):
    for side, sql, expected in examples:
        for name, server in (("old", shop.source), ("new", shop.server)):
            sql = sql.replace(f"{name}.example.com", f"127.0.0.1 port={server.port}")
        assert "example.com" not in sql
        server = shop.server if side == "Orochi" else shop.source
        done = server.run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", server.dsn("shop"), stdin=sql)
        expected, printed = (re.sub(r"[\s-]|\d\d:[\d:.]+", "", text) for text in (expected, done.stdout + done.stderr))
        assert expected in printed


def test_tutorial(shop):
    *forward, back = blocks("moving-in.md")
    run(shop, forward)
    orders = "TABLE orders ORDER BY id"
    process.wait_until(lambda: shop.there(orders) == shop.here(orders), 60, "the old server has the new one's changes")
    run(shop, [back])
    assert shop.there("INSERT INTO orders DEFAULT VALUES RETURNING id") == [("10003",)] and not shop.leftovers()


def test_guide(shop):
    run(shop, blocks("moving-in.md")[:2] + blocks("mirrors.md"))
    shop.here("CALL orochi.verify_mirror('shop')")
