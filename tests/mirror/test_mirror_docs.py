"""The tutorial and the guide, on two servers."""

import pytest

from harness import docs, process
from harness.mirrors import Pair, source_server

pytestmark = pytest.mark.slow


def blocks(name):
    page = docs.ROOT / "docs/guides" / name
    return [(page, block) for block in docs.blocks(page)]


@pytest.fixture
def shop(installation, make_server, copies):
    copies.append(source_server(installation, {"max_slot_wal_keep_size": -1}))
    pair = Pair(copies[0], "shop", make_server(), "shop")
    pair.source.create_database("shop", extension=False)
    pair.server.query("CREATE DATABASE shop")
    pair.here("CREATE EXTENSION orochi")
    return pair


def run(shop, examples):
    sides = {"on Orochi": shop.server, "on the source": shop.source}
    for page, block in examples:
        docs.run(sides[block.marks["not run"].partition(",")[0]], "shop", page, block, hosts={"old": shop.source, "new": shop.server})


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
