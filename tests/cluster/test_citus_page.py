"""What docs/guides/citus.md says holds on each node of a cluster, and leads to the same rows there."""

import pytest

from harness import docs, settings

pytestmark = [pytest.mark.once, pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables, too")]

PAGE = docs.ROOT / "docs/guides/citus.md"
#: What is left on the nodes, whoever was asked.
ROWS = """SELECT (SELECT count(*) FROM orders), (SELECT sum(total) FROM orders), (SELECT count(DISTINCT id) = count(*) FROM orders),
    (SELECT string_agg(name, ',' ORDER BY id) FROM shops WHERE id IN (1, 2, 7)), (SELECT count(*) FROM countries)"""


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 2, 3])
def test_page(cluster, node):
    """Every block, on one of the nodes."""
    server = cluster.servers[node - 1]
    try:
        for block in docs.blocks(PAGE):
            if "CREATE EXTENSION" not in block.text:
                block = block._replace(text="SET search_path = public, orochi; SET orochi.default_shard_count = 4;" + block.text)
                docs.run(server, cluster.database, PAGE, block)
        found = {tuple(cluster.query(ROWS, node=asked)[0]) for asked in (1, 2, 3)}
        assert len(found) == 1 and found.pop()[2:] == ("t", "First,Second,Seven", "3")
    finally:
        for table in ("orders", "shops", "countries", "clicks"):
            cluster.query(f"DROP TABLE IF EXISTS {table}", node=node)
