"""The alias extension `vector`: its schema, dumps, clusters, installation, and the real pgvector next to Orochi."""

import contextlib
import itertools
import shutil
import subprocess
import sys

import pytest

from harness import settings
from harness.catalog import describe_extension, differences
from harness.cluster import Cluster
from harness.session import ok, perform
from harness.vector_alias import ROOT, install_tools, server_with_alias

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

ITEMS = "CREATE TABLE public.items (id int, v vector(2)); INSERT INTO public.items VALUES (1, '[1,2]'), (2, '[5,5]')"
INDEX = "CREATE INDEX nearest ON public.items USING hnsw (v vector_l2_ops)"
SEARCH = "SELECT id FROM public.items ORDER BY v <-> '[4,4]'::vector LIMIT 1"
SCHEMAS = """SELECT DISTINCT schema FROM pg_depend, pg_identify_object(classid, objid, 0)
    WHERE deptype = 'e' AND schema NOT IN ('pg_catalog', 'orochi', 'orochi_internal')"""
_numbers = itertools.count()


@pytest.fixture(name="host", scope="module")
def private_server(installation):
    with server_with_alias(installation) as server:
        yield server


@contextlib.contextmanager
def empty_database(host):
    name = f"alias_{next(_numbers)}"
    host.query(f"CREATE DATABASE {name} STRATEGY FILE_COPY")
    with contextlib.closing(host.connect(name)) as session:
        yield session
    host.query(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.fixture(name="db")
def database_without_extensions(host):
    with empty_database(host) as session:
        yield session


@contextlib.contextmanager
def pgvector_installed(host):
    """Overwrites the alias, as pgvector's installer does, with an extension that claims pgvector's names."""
    control = host.installation.sharedir / "extension/vector.control"
    control.write_text("default_version = '1'\nrelocatable = true\n")
    control.with_name("vector--1.sql").write_text("""CREATE TYPE vector AS (a int); CREATE TYPE halfvec AS (a int); CREATE TYPE sparsevec AS (a int);
        CREATE ACCESS METHOD hnsw TYPE INDEX HANDLER bthandler; CREATE ACCESS METHOD ivfflat TYPE INDEX HANDLER bthandler;
        CREATE FUNCTION hamming_distance(bit, bit) RETURNS int RETURN -1; CREATE OPERATOR <~> (LEFTARG = bit, RIGHTARG = bit, FUNCTION = hamming_distance);
        CREATE FUNCTION vector_combine(float8[], float8[]) RETURNS int RETURN -1;""")
    try:
        yield control
    finally:
        control.unlink()
        install_tools(host.installation)


def test_application_start(db):
    """The first statement creates Orochi too, and repeating it changes nothing."""
    for statement in (ITEMS, INDEX, "DROP EXTENSION vector", SEARCH):
        ok(db, "CREATE EXTENSION IF NOT EXISTS vector")
        ok(db, statement)
        assert ok(db, SEARCH) == [("2",)]
    assert perform(db, "CREATE EXTENSION vector").error[0] == "42710"


@pytest.mark.slow
def test_types_follow_the_alias(db):
    ok(db, '''CREATE SCHEMA "it's $$ A"; CREATE SCHEMA b; CREATE EXTENSION vector SCHEMA "it's $$ A"; SET search_path = "it's $$ A"''')
    ok(db, f"{ITEMS}; {INDEX}; CREATE TABLE public.facts USING columnar AS SELECT 7 AS n")
    assert ok(db, SCHEMAS) == [('"it\'s $$ A"',)]
    for statement, schema in [("ALTER EXTENSION vector SET SCHEMA b", "b"), ("DROP EXTENSION vector", "public"),
                              ("SET search_path = b, public; CREATE EXTENSION IF NOT EXISTS vector", "public"),
                              ("CREATE EXTENSION IF NOT EXISTS vector SCHEMA b", "b"), ("DROP SCHEMA b CASCADE", "public")]:
        ok(db, f"{statement}; SET search_path = {schema}")
        assert (ok(db, SCHEMAS), ok(db, SEARCH), ok(db, "TABLE public.facts")) == ([(schema,)], [("2",)], [("7",)]), statement


@pytest.mark.slow
def test_privileges(db):
    ok(db, "CREATE ROLE app; CREATE SCHEMA app AUTHORIZATION app; CREATE SCHEMA a; SET ROLE app")
    assert perform(db, "CREATE EXTENSION vector").error[0] == "42501"
    ok(db, "RESET ROLE; CREATE EXTENSION vector SCHEMA a; SET ROLE app; CREATE EXTENSION IF NOT EXISTS vector")
    for statement in ("ALTER EXTENSION vector SET SCHEMA app", "DROP EXTENSION vector", "DROP SCHEMA a CASCADE"):
        assert perform(db, statement).error[0] == "42501"
    assert ok(db, SCHEMAS) == [("a",)]


@pytest.mark.slow
def test_dump_and_restore(host, db):
    """Without its lines about Orochi, the dump is that of a pgvector database."""
    ok(db, f"""CREATE SCHEMA extensions; CREATE EXTENSION vector SCHEMA extensions; SET search_path = public, extensions; {ITEMS}; {INDEX};
        CREATE AGGREGATE mean(vector) (SFUNC = vector_accum, STYPE = float8[], FINALFUNC = vector_avg, INITCOND = '{{0}}');
        CREATE VIEW summary AS SELECT mean(v)::sparsevec, max(binary_quantize(v) <~> B'10') FROM items""")
    for options in ([], ["--extension=vector", "--exclude-schema=orochi*"]):
        dump = host.run("pg_dump", *options, host.dsn(db.info.dbname)).stdout
        assert ("EXISTS orochi" in dump) == (not options)
        with empty_database(host) as restored:
            host.psql(dump, restored.info.dbname)
            ok(restored, "GRANT ALL ON FUNCTION extensions.hnswhandler, extensions.ivfflat_bit_support, extensions.vector_typmod_in TO pg_monitor")
            assert ok(restored, "TABLE summary") == [("{1:3,2:3.5}/2", "1")]
            assert ok(restored, f"SET search_path = extensions; SET enable_seqscan = off; {SEARCH}") == [("2",)]


def test_installer_leaves_pgvector_alone(host):
    disable = [host.installation.sharedir / "orochi/vector-alias", "disable"]
    with pgvector_installed(host) as control:
        before = control.read_text()
        install_tools(host.installation)
        subprocess.run(disable, check=True)
        assert control.read_text() == before
    subprocess.run(disable, check=True)
    assert not control.exists()
    install_tools(host.installation)


@pytest.mark.slow
def test_pgvector_comes_later(host, db):
    """It gets its names only when nothing uses Orochi's."""
    ok(db, f"CREATE EXTENSION vector; {ITEMS}; {INDEX}")
    with pgvector_installed(host):
        assert perform(db, "ALTER EXTENSION vector UPDATE").error[0] == "22023"
        for statement, dependent in [("DROP EXTENSION vector", "index public.nearest"), ("DROP INDEX nearest", "column v of table public.items")]:
            ok(db, statement)
            refused = perform(db, "CREATE EXTENSION vector")
            assert refused.error[0] == "55006" and dependent in refused.detail
            assert ok(db, f"CREATE EXTENSION IF NOT EXISTS vector; {SEARCH}") == [("2",)]
        ok(db, "ALTER TABLE items ALTER v TYPE text; CREATE EXTENSION vector; ALTER TABLE items ALTER v TYPE orochi.vector USING v::orochi.vector")
        assert ok(db, "SELECT v, pg_typeof(v), v OPERATOR(orochi.<->) '[1,3]' FROM items WHERE id = 1") == [("[1,2]", "orochi.vector", "1")]
        assert ok(db, "SELECT (ROW(1)::vector).a") == [("1",)]


@pytest.mark.slow
@pytest.mark.parametrize("schema", ["public", "extensions"])
def test_pgvector_was_first(host, db, schema):
    """Orochi's types stay in its own schema, until the alias replaces pgvector."""
    with pgvector_installed(host):
        ok(db, f"CREATE SCHEMA extensions; SET search_path = public, extensions; CREATE EXTENSION vector SCHEMA {schema}; CREATE EXTENSION orochi")
        assert ok(db, "SELECT '[1,2]'::orochi.vector, (ROW(1)::vector).a, B'1' <~> B'0'") == [("[1,2]", "1", "-1")]
        ok(db, "DROP EXTENSION vector")
    ok(db, "CREATE EXTENSION vector")
    with empty_database(host) as fresh:
        ok(fresh, "CREATE EXTENSION orochi")
        assert not differences(describe_extension(db), describe_extension(fresh))


@pytest.mark.slow
@pytest.mark.parametrize("other", ["CREATE EXTENSION vector", "CREATE FUNCTION hamming_distance(bit, bit) RETURNS int RETURN -1"])
def test_update_when_new_names_are_taken(host, db, other):
    script = host.installation.sharedir / "extension/orochi--0.2.0-dev.sql"
    script.unlink(missing_ok=True)
    shutil.copy(ROOT / "tests/files" / script.name, script)
    ok(db, "CREATE EXTENSION orochi VERSION '0.2.0-dev'")
    assert perform(db, "CREATE EXTENSION vector").error[0] == "55000"
    with pgvector_installed(host):
        ok(db, other)
        ok(db, "ALTER EXTENSION orochi UPDATE")
        assert ok(db, "SELECT hamming_distance(B'1', B'0'), orochi.hamming_distance(B'1', B'0')") == [("-1", "1")]


@pytest.mark.slow
def test_cluster(host):
    """The alias reaches existing and new nodes, and searches of a distributed table match those of a local one."""
    cluster = Cluster(host.installation)
    with contextlib.ExitStack() as cleanup:
        late = cluster.servers.pop()
        cleanup.callback(late.destroy)
        cleanup.callback(cluster.destroy)
        session = cleanup.enter_context(contextlib.closing(cluster.start().connect(options={"search_path": "public,a,b"})))
        ok(session, "CREATE SCHEMA a; CREATE SCHEMA b; CREATE EXTENSION vector SCHEMA a")
        ok(session, """CREATE TABLE plain AS SELECT id, v::vector(3), v::sparsevec(3) AS s, id::bit(9) AS b
                FROM generate_series(1, 200) id, LATERAL (SELECT ARRAY[id, id % 2, id % 7] AS v) x;
            CREATE TABLE items AS TABLE plain; SELECT orochi.create_distributed_table('items', 'id', 4)""")
        ok(session, INDEX)
        ok(session, "SELECT orochi.create_vector_index('items', 's', 3), orochi.create_vector_index('items', 'b', 9, 'hnsw', 'hamming')")
        ok(session, "ALTER EXTENSION vector SET SCHEMA b")
        late.init().start().query("CREATE EXTENSION orochi")
        ok(session, f"SELECT orochi.add_node('127.0.0.1', {late.port})")
        for node in (*cluster.servers, late):
            assert node.query(SCHEMAS) == [("b",)]
            for distance in ("v <-> '[9,1,1]'", "s <-> '{1:70}/3'", "b <~> B'000101010'"):
                search = f"SET search_path = public, b; SET hnsw.ef_search = 200; SELECT {distance} FROM items ORDER BY 1 LIMIT 5"
                assert node.query(search) == ok(session, search.replace("items", "plain"))
        assert ok(session, "SELECT recall > 0.8 FROM orochi.vector_index_recall('nearest', 3, 5)") == [("t",)] * 2
        ok(session, "DROP EXTENSION vector")
        assert late.query(SCHEMAS) == [("public",)]
        assert not cluster.disasters() + late.disasters()


@pytest.mark.slow
def test_django(host, db):
    subprocess.run([sys.executable, ROOT / "tests/vectors/django_vectors.py", str(host.port), db.info.dbname],
                   env={"PYTHONPATH": settings.PACKAGES}, check=True)
