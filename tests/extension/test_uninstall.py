"""The steps of docs/guides/uninstalling.md, taken from the page, leave plain PostgreSQL with the same rows."""

import re
import subprocess

import pytest

from harness import process, settings
from harness.cluster import Cluster
from harness.docs import ROOT
from harness.objects import ObjectServer
from harness.server import Server, ServerDied
from harness.session import perform
from harness.vector_alias import install_tools, private_installation

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")]
PAGE = ROOT / "docs/guides/uninstalling.md"
HEAPS = """
    CREATE EXTENSION IF NOT EXISTS orochi;
    CREATE TABLE expected AS SELECT i AS id, date '2025-01-01' + i % 20 AS at, 'word ' || i AS word FROM generate_series(1, 2000) i;
    CREATE TABLE indexed (LIKE expected, PRIMARY KEY (id));
    CREATE TABLE readings (LIKE expected);
    SELECT orochi.create_hypertable('readings', 'at', INTERVAL '7 days');
    INSERT INTO indexed TABLE expected;
    INSERT INTO readings TABLE expected;
    CREATE INDEX ON indexed USING columnstore (id, word);
    CREATE INDEX ON readings USING columnstore (id, at);
    CREATE INDEX ON indexed USING hnsw ((id::bit(16)) bit_hamming_ops);
    SELECT orochi.add_retention_policy('readings', INTERVAL '100 years');"""
OTHERS = """
    CREATE SCHEMA "Other's";
    CREATE TABLE "Other's".facts (LIKE expected, PRIMARY KEY (id)) USING columnar;
    SELECT orochi.columnar_set_options('"Other''s".facts', compression => 'zstd');
    CREATE MATERIALIZED VIEW summary USING columnar AS TABLE expected;
    CREATE TABLE sharded (LIKE expected, PRIMARY KEY (id));
    SELECT orochi.create_distributed_table('sharded', 'id', 2);
    CREATE TABLE replicated (LIKE expected);
    SELECT orochi.create_reference_table('replicated');
    CREATE TABLE history (LIKE expected, PRIMARY KEY (id, at));
    SELECT orochi.create_hypertable('history', 'at', INTERVAL '7 days');
    INSERT INTO "Other's".facts TABLE expected;
    INSERT INTO sharded TABLE expected;
    INSERT INTO replicated TABLE expected;
    INSERT INTO history TABLE expected;
    SELECT orochi.compress_chunk(chunk) FROM orochi.show_chunks('history') chunk;"""
AGGREGATES = """
    CREATE MATERIALIZED VIEW daily WITH (orochi.continuous) AS SELECT orochi.time_bucket('1 day', at) AS day, count(*) AS n FROM history GROUP BY 1;
    CREATE MATERIALIZED VIEW weekly WITH (orochi.continuous) AS SELECT orochi.time_bucket('7 days', day) AS week, sum(n) AS n FROM daily GROUP BY 1;"""
HEAP_TABLES = ("indexed", "readings")
TABLES = (*HEAP_TABLES, '"Other\'s".facts', "summary", "sharded", "replicated", "history")


def steps(heading, language="sql"):
    section = PAGE.read_text(encoding="utf-8").split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(rf"^```{language}\n(.*?)^```", section, re.M | re.S)


def follow(server, *headings):
    for heading in headings:
        for step in steps(heading):
            server.psql(step)


def shell(server, script, **variables):
    assignments = [f"{name}={value}" for name, value in variables.items()]
    return process.run(["env", f"PATH={server.installation.bindir}:/usr/bin:/bin", *assignments, "sh", "-c", script], server.root, check=False)


def compare(server, tables):
    rows = server.query("TABLE expected ORDER BY id")
    assert len(rows) == 2000
    for table in tables:
        assert server.query(f"TABLE {table} ORDER BY id") == rows, table


def check_plain(server, tables):
    compare(server, tables)
    server.psql("INSERT INTO readings VALUES (0, '2040-01-01'); INSERT INTO indexed VALUES (0); VACUUM ANALYZE")
    dump = server.run("pg_dump", "--schema-only", server.dsn()).stdout
    assert not re.findall(r".*(?:orochi|columnar|columnstore).*", dump)


@pytest.fixture(name="host")
def server_with_own_files(installation):
    with private_installation(installation) as private:
        server = Server(private, name="uninstall")
        try:
            yield server.init().start()
            assert not server.disasters()
        finally:
            server.destroy()


def test_uninstalling_keeps_all_rows(host):
    store = ObjectServer().start()
    try:
        host.configure(store.settings())
        host.restart().psql(HEAPS + OTHERS + AGGREGATES + """
            SELECT orochi.move_chunk_to_tier(chunk, tier) FROM ROWS FROM (orochi.show_chunks('history'), unnest('{cold,frozen}'::text[])) t (chunk, tier)
            WHERE tier IS NOT NULL""")
        follow(host, "1. Convert the data", "2. Drop the extension", "3. Clean up")
    finally:
        store.destroy()
    host.configure({"shared_preload_libraries": ""})
    host.restart()
    files = host.installation
    install_tools(files)
    (removal,) = steps("4. Remove the library", "sh")
    # The copy's own pg_config comes first, so that only its links are removed.
    assert shell(host, "pg_config --pkglibdir").stdout.strip() == str(files.libdir)
    subprocess.run(["sh", "-ec", removal], env={"PATH": f"{files.bindir}:/usr/bin:/bin"}, check=True)
    assert not [path for directory in (files.bindir, files.libdir, files.sharedir) for path in directory.rglob("orochi*")]
    check_plain(host.restart(), TABLES)
    assert host.query("SELECT (SELECT sum(n) FROM daily), (SELECT sum(n) FROM weekly)") == [("2000", "2000")]


def lose_library(server):
    server.stop()
    for path in (server.installation.libdir / "orochi.so", *server.installation.sharedir.glob("extension/orochi*")):
        path.unlink()
    with pytest.raises(ServerDied, match='could not access file "orochi"'):
        server.start()
    server.configure({"shared_preload_libraries": ""})
    assert perform(server.start().connect(), "TABLE indexed").error[0] == "58P01"


def test_indexed_heaps_survive_without_the_library(host):
    host.psql(HEAPS)
    lose_library(host)
    host.psql(steps("If the library is gone")[0])
    follow(host, "2. Drop the extension", "3. Clean up")
    check_plain(host, HEAP_TABLES)


def test_discarding_what_needs_the_library(host):
    host.psql(HEAPS + OTHERS + AGGREGATES + "ALTER TABLE indexed ADD embedding vector(2)")
    handlers = "SELECT amname, amhandler FROM pg_am ORDER BY 1"
    before = host.query(handlers)
    lose_library(host)
    drop_indexes, discard = steps("If the library is gone")
    host.psql(drop_indexes)
    assert host.query(handlers) == before
    refused = perform(host.connect(), "DROP EXTENSION orochi")
    assert refused.error[0] == "2BP01" and "facts" in refused.detail and "column embedding" in refused.detail
    host.psql(discard)
    follow(host, "3. Clean up")
    check_plain(host, (*HEAP_TABLES, "sharded", "replicated"))


@pytest.mark.parametrize("nodes", [1, 2])
def test_restoring_without_orochi(installation, host, nodes):
    host.configure({"shared_preload_libraries": ""})
    host.restart()
    for path in (host.installation.libdir / "orochi.so", *host.installation.sharedir.glob("extension/orochi*")):
        path.unlink()
    with Cluster(installation, size=nodes) as cluster:
        source = cluster.start().servers[0]
        source.psql(HEAPS + OTHERS + AGGREGATES)
        host.run("pg_dump", "--format=custom", "-f", "database.dump", source.dsn())
        host.run("pg_dump", "-f", "database.sql", source.dsn())
    *restores, other_errors = steps("Restoring a dump without Orochi", "sh")
    for restore in restores:
        host.query("DROP DATABASE postgres", database="template1")
        host.query("CREATE DATABASE postgres", database="template1")
        shell(host, restore, SERVER=host.dsn())
        compare(host, TABLES)
        assert host.query("SELECT count(*) FROM pg_constraint WHERE contype = 'p' AND conrelid = ANY ('{indexed,sharded,history}'::regclass[])") == [("3",)]
        errors = {line.partition("ERROR:  ")[2] for line in shell(host, other_errors).stdout.splitlines()}
        skipped = ("_public_parts._daily_query", "public.daily", "_public_parts._weekly_query", "public.weekly", "public.readings_id_at_idx")
        assert errors == {f'relation "{name}" does not exist' for name in skipped}
