"""The demo's own statements, by a role that may create objects in one database and nothing else."""

import sys
from pathlib import Path

import psycopg2
import pytest

from harness import settings

sys.path.insert(0, str(Path(__file__).parents[2] / "demo"))
import data  # noqa: E402
import demo  # noqa: E402
import sides  # noqa: E402

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="the demo is about columnar tables")

#: Made-up flights; so few that the demo takes seconds.
FLIGHTS = settings.size(20_000, 300_000)


class OwnSides(sides.Sides):
    """The demo's two sides over a connection of the test's."""

    def __init__(self, connection):  # pylint: disable=super-init-not-called
        self.connection = connection
        self.run("CREATE SCHEMA heap")


@pytest.fixture
def analyst(server, database):
    """A connection of a role that owns nothing when it starts."""
    server.query("CREATE ROLE analyst LOGIN NOSUPERUSER NOCREATEDB NOCREATEROLE")
    server.query(f'GRANT CREATE ON DATABASE "{database}" TO analyst')
    server.query("GRANT CREATE ON SCHEMA public TO analyst", database=database)
    connection = psycopg2.connect(server.dsn(database, "analyst"))
    connection.autocommit = True
    yield connection
    connection.close()
    server.query("DROP OWNED BY analyst CASCADE", database=database)
    server.query("DROP ROLE analyst")


@pytest.mark.slow
def test_as_ordinary_role(analyst, tmp_path, monkeypatch, capsys):
    """Loading, the columnstore index, compaction, sizes, queries, plans and changes need no rights beyond those on one's own tables."""
    monkeypatch.setattr(data, "FLIGHTS", FLIGHTS)
    data.prepare(tmp_path, generated=True)
    both = OwnSides(analyst)
    demo.load_heaps(both, tmp_path)
    demo.columnstore(both)
    shown = capsys.readouterr().out
    before, after = shown.split("demo=# CREATE INDEX CONCURRENTLY flights_columns")
    assert before.count("demo=# SELECT origin, count(*)") == 1 and after.count("demo=# SELECT origin, count(*)") == 2
    assert "Custom Scan (ColumnstoreScan) on flights" in after
    demo.load_columnar(both)
    assert both.run("SELECT pg_indexes_size('public.flights') < pg_table_size('public.flights')")[0] == [(True,)]
    demo.queries(both)
    demo.explain(both)
    demo.changes(both)
    both.step("SELECT * FROM orochi.health()")
    shown = capsys.readouterr().out
    assert f"both tables hold the same {_rows(both)} rows" in shown
    assert not _not_shown(shown, "queries.sql") + _not_shown(shown, "changes.sql")
    assert not [notice for notice in analyst.notices if "WARNING" in notice]


@pytest.mark.slow
def test_parts(server, database, tmp_path, monkeypatch, capsys):
    """Each part's example gives rows, including those that the pipeline has loaded."""
    monkeypatch.setattr(data, "FLIGHTS", 5000)
    data.prepare(tmp_path, generated=True)
    connection = psycopg2.connect(server.dsn(database))
    connection.autocommit = True
    both = OwnSides(connection)
    demo.load_heaps(both, tmp_path)
    demo.load_columnar(both)
    demo.changes(both)
    demo.parts(both)
    shown = capsys.readouterr().out
    assert not _not_shown(shown, "parts.sql")
    assert shown.split("chunks  flights_before_march\n")[1].split()[0] == "12"
    assert all(word in shown for word in ("flights_before_march", "miles", "difference", "p90_miles", "upsert", "tier"))
    carriers = both.run("SELECT count(DISTINCT carrier) FROM flights")[0][0][0]
    worst, minutes = both.run("SELECT carrier, round(avg(dep_delay), 1) FROM flights GROUP BY 1 ORDER BY 2 DESC, 1")[0][0]
    first = shown.split("  rows_loaded\n")[1].splitlines()[0].split()
    assert (first[0], first[1], first[-1]) == (worst, str(minutes), str(carriers))
    assert both.run("SELECT count(*) FROM delays")[0] == [(carriers,)]
    both.run("SELECT orochi.drop_pipeline(pipeline_id) FROM orochi.pipelines")
    connection.close()


@pytest.mark.slow
def test_mirror(make_server, capsys):
    server = make_server(config={"max_slot_wal_keep_size": "1GB"})
    server.query("CREATE EXTENSION orochi")
    server.query("CREATE DATABASE source")
    demo.mirror(OwnSides(server.connect()), server.connect("source"))
    shown = capsys.readouterr().out
    assert all(text in shown for text in ("rows: 50000", "3625", "streaming")), shown


def _not_shown(shown, file):
    """The examples of a file whose SQL is missing from the output."""
    return [name for name, sql in sides.statements(sides.HERE / file) if " ".join(sql.split()) not in " ".join(shown.split())]


def _rows(both):
    both.use("columnar")
    return both.run("SELECT count(*) FROM flights")[0][0][0]
