"""Types vector and halfvec: values, arithmetic and distances beside arrays, nearest rows by sorting, binary COPY and clients."""

import random
import struct

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
TYPES = pytest.mark.parametrize("name", ["vector", "halfvec"])
ROWS = settings.size(2000, 200_000)


@pytest.fixture(name="db")
def connection(server, database):
    session = server.connect(database)
    ok(session, "SET search_path = public, orochi")
    yield session
    session.close()


def one(session, sql):
    return ok(session, sql)[0][0]


@TYPES
def test_values(db, name):
    assert one(db, f"SELECT ' [1, 2.5,-3e0 ]'::{name}") == "[1,2.5,-3]"
    assert one(db, f"SELECT ARRAY[1, 2, 3]::{name}(3)") == "[1,2,3]"
    assert one(db, f"SELECT ARRAY[1.5, 2]::numeric[]::{name}") == "[1.5,2]"
    assert one(db, f"SELECT '[1,2]'::{name}::real[]") == "{1,2}"
    assert one(db, f"SELECT vector_dims('[1,2]'::{name}) + vector_dims('[1]'::{name} || '[2]')") == "4"
    assert one(db, f"SELECT '[1,2]'::{name} + '[3,4]'::{name} * '[2,2]' - '[1,1]'") == "[6,9]"
    assert one(db, f"SELECT subvector('[1,2,3,4]'::{name}, 2, 2)") == "[2,3]"
    assert one(db, f"SELECT binary_quantize('[1,-1,0,2,3,-4,5,6,7]'::{name})") == "100110111"
    assert one(db, f"SELECT l2_normalize('[3,4]'::{name})::real[] = ARRAY[0.6, 0.8]::{name}::real[]") == "t"
    assert ok(db, f"SELECT '[1,2]'::{name} < '[1,3]', '[1,2]'::{name} = '[1,2]', '[1]'::{name} < '[1,0]', '[2]'::{name} <> '[2]'") == [("t", "t", "t", "f")]
    assert one(db, "SELECT '[1,2]'::vector::halfvec::vector") == "[1,2]"


@TYPES
def test_distances(db, name):
    """Each operator gives what the sums over the arrays give."""
    rng = random.Random(settings.SEED)
    for dimensions in (1, 3, 31, 64, 768):
        a, b = ([round(rng.uniform(-1, 1) * 64) / 64 for _ in range(dimensions)] for _ in range(2))
        pair = f"'{a}'::{name} {{}} '{b}'"
        found = [float(one(db, "SELECT " + pair.format(op))) for op in ("<->", "<#>", "<=>", "<+>")]
        inner = sum(x * y for x, y in zip(a, b, strict=True))
        lengths = (sum(x * x for x in a) * sum(y * y for y in b)) ** 0.5
        expected = [sum((x - y) ** 2 for x, y in zip(a, b, strict=True)) ** 0.5, -inner, 1 - inner / lengths if lengths else float("nan"),
                    sum(abs(x - y) for x, y in zip(a, b, strict=True))]
        assert found == pytest.approx(expected, rel=1e-4, abs=1e-4, nan_ok=True)


@pytest.mark.slow(keep=2)
@TYPES
@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_nearest_rows(db, name, method):
    """Sorting by distance finds the same rows in both storages; sums and averages are those of the numbers, in parallel, too."""
    ok(db, f"CREATE TABLE e (id int PRIMARY KEY, v {name}(8)) USING {method}")
    ok(db, f"INSERT INTO e SELECT i, (SELECT array_agg((i * (j + 3) % 101)) FROM generate_series(1, 8) j)::{name} FROM generate_series(1, {ROWS}) i")
    ok(db, "INSERT INTO e VALUES (0, NULL)")
    query = "'[1,50,3,70,5,60,7,8]'"
    nearest = ok(db, f"SELECT id FROM e ORDER BY v <-> {query}, id LIMIT 10")
    exact = f"(SELECT sum((x - y) ^ 2) FROM unnest(v::real[], {query}::{name}::real[]) u (x, y))"
    assert nearest == ok(db, f"SELECT id FROM e ORDER BY {exact}, id LIMIT 10")
    ok(db, "SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0")
    totals = [float(x) for x in one(db, "SELECT avg(v) FROM e").strip("[]").split(",")]
    plain = ok(db, "SELECT avg(x) FROM e, unnest(v::real[]) WITH ORDINALITY u (x, n) GROUP BY n ORDER BY n")
    assert totals == pytest.approx([float(x) for x, in plain], rel=2e-3)
    assert ok(db, "SELECT count(DISTINCT v), true FROM e") == ok(db, "SELECT count(DISTINCT v::text), true FROM e")
    ok(db, "CREATE INDEX ON e (v)")
    ok(db, "SET enable_seqscan = off")
    same = "SELECT count(*) FROM e WHERE v{0} = (SELECT v{0} FROM e WHERE id = 7)"
    assert one(db, same.format("")) == one(db, same.format("::text"))


@TYPES
def test_binary_form(db, name, tmp_path):
    """What clients send and get: dimensions, two zero bytes, numbers in network order."""
    letter = {"vector": "f", "halfvec": "e"}[name]
    expected = struct.pack(f">HH3{letter}", 3, 0, 1, 2.5, -3).hex()
    assert one(db, f"SELECT encode(orochi_internal.{name}_send('[1,2.5,-3]'), 'hex')") == expected
    ok(db, f"CREATE TABLE sent (v {name}); INSERT INTO sent VALUES ('[1,2,3]'), (NULL), ('[4]')")
    ok(db, f"CREATE TABLE got (v {name})")
    with open(tmp_path / "rows", "w+b") as file, db.cursor() as cursor:
        cursor.copy_expert("COPY sent TO STDOUT (FORMAT binary)", file)
        file.seek(0)
        cursor.copy_expert("COPY got FROM STDIN (FORMAT binary)", file)
    assert ok(db, "TABLE got") == ok(db, "TABLE sent")


@pytest.mark.slow(keep=3)
@TYPES
@pytest.mark.parametrize("expression, state", [
    ("''", "22P02"), ("'[1,a]'", "22P02"), ("'[1'", "22P02"), ("'[]'", "22000"), ("'[NaN]'", "22000"), ("'[inf]'", "22000"), ("'[1e99]'", "22003"),
    ("('[' || repeat('1,', 16000) || '1]')", "54000"), ("ARRAY[1, NULL]", "22004"), ("ARRAY[[1], [2]]", "22000"), ("'{}'::int[]", "22000")])
def test_wrong_values(db, name, expression, state):
    assert perform(db, f"SELECT {expression}::{name}").error[0] == state


@TYPES
def test_wrong_dimensions(db, name):
    for sql, state in ((f"SELECT '[1,2]'::{name} <-> '[1]'", "22000"), (f"SELECT '[1,2]'::{name}(3)", "22000"), (f"CREATE TABLE w (v {name}(0))", "22023"),
                       (f"SELECT avg(v) FROM (VALUES ('[1]'::{name}), ('[1,2]')) t (v)", "22000"),
                       (f"SELECT subvector('[1]'::{name}, 5, 2147483647)", "22000")):
        assert perform(db, sql).error[0] == state, sql
