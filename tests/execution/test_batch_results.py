"""Large results go to the client a batch at a time, with the same bytes as PostgreSQL sends for a heap."""

import ctypes
import ctypes.util
import subprocess
from collections import Counter

import pytest

from harness import settings
from harness.differential import make_twins
from harness.session import ok, perform
from harness.vectorized import nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

TEXT, BINARY = 0, 1
ROWS = """SELECT g AS id, (g % 9 - 4)::int2 AS small, CASE g % 3 WHEN 0 THEN -9223372036854775807 - 1 + g ELSE 7 ^ (g % 22) END::int8 AS big,
    nullif(g % 3, 0) = 1 AS flag, ((g - 2000) / 7.0)::real AS ratio, (g - 2000) / 3::float8 AS precise, ((g - 2500) / 100.0)::numeric(8, 2) AS price,
    round((g - 2500) / 7000.0, g % 7) AS mixed, CASE WHEN g = 3000 THEN 'NaN' ELSE g / 7.0 END AS quotient, (g % 100 + 1)::positive AS counted,
    repeat('é', nullif(g % 90, 5)) AS note, ('k' || g % 3)::char(4) AS padded, ('v' || g)::varchar AS short, 'same'::text AS constant,
    CASE g % 500 WHEN 1 THEN 'infinity' WHEN 2 THEN '-infinity' ELSE date '0001-01-01' + (g - 1000) * 997 END AS day,
    CASE g % 500 WHEN 1 THEN 'infinity' WHEN 2 THEN '-infinity'
        ELSE timestamp '0001-01-01' + (g - 1000) * interval '997 days 01:02:03' + g % 11 * 10 ^ (g % 6) * interval '1 us' END AS moment,
    timestamptz '2020-03-01' + g * interval '1 hour' AS zoned, md5(g::text)::uuid AS code, ARRAY[g, NULL] AS list, jsonb_build_object('k', g % 4) AS doc
    FROM generate_series(1, 5000) g"""
QUERIES = (
    "SELECT * FROM $t WHERE id % 10 > 0 OR id > 0",
    "SELECT a.id, b.note, b.day, a.price * 2, 'x'::text, NULL::int, 1.50, true FROM $t a LEFT JOIN $t b ON a.id = b.id * 2",
    "SELECT id, sum(mixed), max(note), bool_or(flag), avg(price) FROM $t GROUP BY 1",
    "SELECT id, note FROM $t UNION ALL SELECT 0, 'one' UNION ALL SELECT small, doc ->> 'k' FROM $t",
    "SELECT id, repeat('x', CASE WHEN id % 1500 = 0 THEN 1100000 ELSE 1 END) FROM $t",
    "SELECT FROM $t",
)


class Client:
    """A libpq connection that returns values as they arrive."""

    def __init__(self, dsn):
        self.library = ctypes.CDLL(ctypes.util.find_library("pq"))
        for name in "PQconnectdb", "PQexecParams", "PQgetvalue":
            getattr(self.library, name).restype = ctypes.c_void_p
        self.library.PQcmdStatus.restype = self.library.PQerrorMessage.restype = ctypes.c_char_p
        self.connection = ctypes.c_void_p(self.library.PQconnectdb(dsn.encode()))

    def run(self, sql, result_format=TEXT):
        """Returns the command tag and the rows."""
        library = self.library
        result = ctypes.c_void_p(library.PQexecParams(self.connection, sql.encode(), 0, None, None, None, None, result_format))
        tag = library.PQcmdStatus(result)
        assert tag, library.PQerrorMessage(self.connection)

        def value(row, column):
            if library.PQgetisnull(result, row, column):
                return None
            return ctypes.string_at(library.PQgetvalue(result, row, column), library.PQgetlength(result, row, column))

        columns = range(library.PQnfields(result))
        rows = [tuple(value(row, column) for column in columns) for row in range(library.PQntuples(result))]
        library.PQclear(result)
        return tag, rows


@pytest.fixture
def client(session):
    ok(session, "CREATE DOMAIN positive AS int CHECK (VALUE > 0)")
    make_twins(session, ROWS)
    client = Client(session.dsn)
    yield client
    client.library.PQfinish(client.connection)


def check_bytes(session, client, sql, result_format=TEXT):
    assert nodes(session, sql.replace("$t", "v"))[0]["Node Type"] in ("Custom Scan", "Append"), sql
    expected_tag, expected = client.run(sql.replace("$t", "h"), result_format)
    tag, found = client.run(sql.replace("$t", "v"), result_format)
    assert tag == expected_tag, sql
    assert not list(Counter(found) - Counter(expected))[:1], sql
    return found, expected


@pytest.mark.parametrize("result_format", [TEXT, BINARY])
def test_values_and_counts(session, client, result_format):
    for sql in QUERIES:
        check_bytes(session, client, sql, result_format)
    found, expected = check_bytes(session, client, "SELECT id, note FROM $t ORDER BY code", result_format)
    assert found == expected


@pytest.mark.slow
def test_output_settings(session, client):
    for setting in ("DateStyle = German", "DateStyle = 'ISO, DMY'", "TimeZone = 'Asia/Kathmandu'", "extra_float_digits = -3",
                    "client_encoding = LATIN1", "client_encoding = SQL_ASCII"):
        client.run(f"SET {setting}")
        check_bytes(session, client, QUERIES[0])
    client.run("SET client_encoding = LATIN1")
    check_bytes(session, client, QUERIES[0], BINARY)


@pytest.mark.slow
def test_error_after_some_batches(session, client):
    outcome = perform(session, "SELECT id, 1 / (id - 4000) FROM v")
    assert outcome.error[0] == "22012"
    assert len(ok(session, "SELECT id FROM v")) == 5000


@pytest.mark.slow
def test_cursors_return_what_is_fetched(server, session, client):
    script = "\\set FETCH_COUNT 1500\nSELECT id FROM v;\nPREPARE ids AS SELECT id FROM v; EXECUTE ids;"
    output = subprocess.run([server.installation.bindir / "psql", "-qAtX", session.dsn], input=script, text=True, capture_output=True, check=True)
    assert sorted(map(int, output.stdout.split())) == sorted([*range(1, 5001)] * 2)
    ok(session, "BEGIN; DECLARE ids CURSOR FOR SELECT id FROM v")
    assert [len(ok(session, f"FETCH {count} ids")) for count in (2500, "ALL")] == [2500, 2500]
    ok(session, "COMMIT")
