"""A column type can be read from other nodes and dumped, or is refused by DDL."""

import io

import pytest

from harness import process, scratch, settings
from harness.cluster import Cluster
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

TYPES = """CREATE SCHEMA typed; SET search_path = typed; CREATE DOMAIN price AS money; CREATE TYPE offer AS (price price, source regtype);
    CREATE TYPE prices AS RANGE (subtype = money); CREATE FUNCTION f(offer) RETURNS int RETURN 1"""
VALUES = {"money": "k * -1234567.89", "price": "k", "offer": "ROW(k, 'offer')", "prices": "prices(0::money, k::money)", "regclass": "'offer'",
          "regcollation": "'\"C\"'", "regconfig": "'english'", "regdictionary": "'simple'", "regnamespace": "'typed'", "regoperator": "'+(int,int)'",
          "regprocedure": "'f(offer)'", "regrole": "'postgres'", "regtype": "'price'", "aclitem": "'postgres=r/postgres'", "xml": "XMLPARSE(CONTENT 'a<b/>')"}
ROWS = "SELECT k, " + ", ".join(f"({value})::{kind} AS {kind}, ARRAY[({value})::{kind}] AS {kind}_array" for kind, value in VALUES.items())


def check_values(cluster, node, table, options=""):
    """Compares a table with a local twin, in a session of one node."""
    server, session = cluster.servers[node - 1], cluster.connect(node)
    ok(session, f"SET search_path = typed; {options}; CREATE TABLE t AS {ROWS} FROM generate_series(1, 12) k")
    ok(session, f"CREATE TABLE twin AS TABLE t; SELECT orochi.{table}")
    session.cursor().copy_expert("COPY twin TO STDOUT", text := io.StringIO())
    for name in ("t", "twin"):
        session.cursor().copy_expert(f"COPY {name} FROM STDIN", io.StringIO(text.getvalue()))
    for statement in (f"INSERT INTO {{}} {ROWS} FROM generate_series(13, 24) k RETURNING *", "ALTER TABLE {} ADD fee money DEFAULT '7'; SELECT",
                      "INSERT INTO {} (k, money) VALUES (25, '3'), (26, 4) RETURNING money", "UPDATE {} SET money = money + '5' WHERE price > '3' RETURNING *",
                      "SELECT sum(money), max(price), sum(fee::numeric) FROM {}", "SELECT x FROM {} x", "SET LOCAL xmloption = document; TABLE {}",
                      "SET LOCAL lc_monetary = 'C'; SET LOCAL search_path = ''; TABLE typed.{}"):
        found, expected = (sorted(ok(session, statement.format(name)), key=str) for name in ("t", "twin"))
        assert found == expected, statement
    for other in cluster.servers:
        assert sorted(other.query("SET lc_monetary = 'C'; TABLE typed.t"), key=str) == expected
    found, expected = (sorted(line for line in server.run("pg_dump", "-a", "-t", name, server.dsn()).stdout.splitlines() if "\t" in line)
                       for name in ("typed.t", "typed.twin"))
    assert found == expected and len(found) == 38
    ok(session, "DROP TABLE t, twin")


@pytest.fixture(name="session")
def session_with_types(cluster):
    ok(session := cluster.connect(), TYPES)
    yield session
    session.close()
    cluster.query("DROP SCHEMA typed CASCADE")


@pytest.mark.usefixtures("session")
def test_values(cluster):
    check_values(cluster, 1, "create_distributed_table('t', 'k', 3)")


@pytest.mark.slow
def test_nodes_with_different_locales(installation, copies, monkeypatch):
    """The yen has no fractional digits."""
    with scratch.directory("locales") as root:
        process.run(["localedef", "-i", "ja_JP", "-f", "UTF-8", root / "ja_JP.UTF-8"], root)
        monkeypatch.setenv("LOCPATH", str(root))
        cluster = Cluster(installation, 2)
        copies.extend(cluster.servers)
        cluster.servers[0].config["lc_monetary"] = "ja_JP.UTF-8"
        cluster.start().query(TYPES)
        for table in ("create_distributed_table('t', 'k', 2)", "create_reference_table('t')"):
            for node, options in ((1, ""), (2, ""), (2, "SET lc_monetary = 'ja_JP.UTF-8'")):
                check_values(cluster, node, table, options)


def test_refused_types(session):
    ok(session, "CREATE DOMAIN callback AS regproc; CREATE TABLE t (k int, offer offer); SELECT orochi.create_distributed_table('t', 'k', 3)")
    for kind in ("regproc", "regoper[]", "callback", "pg_node_tree"):
        for statement in (f"CREATE TABLE u (k int, v {kind}); SELECT orochi.create_distributed_table('u', 'k', 3)",
                          f"CREATE TABLE u (v {kind}); SELECT orochi.create_reference_table('u')", f"ALTER TABLE t ADD v {kind}",
                          f"ALTER TABLE t ALTER offer TYPE {kind} USING NULL", f"ALTER TYPE offer ADD ATTRIBUTE v {kind}"):
            error = perform(session, statement).error
            assert error and error[0] == "0A000" and "cannot be sent between nodes" in error[2], statement
