"""sparsevec compared with vector, bit distances compared with PostgreSQL's bit operators, and pgvector's edge cases."""

import contextlib
import io
import random
import struct

import psycopg2
import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")


@pytest.fixture(name="db")
def connection(server, database):
    with contextlib.closing(server.connect(database)) as session:
        yield session


@pytest.mark.parametrize("method", ["heap", "columnar"])
def test_sparse_matches_dense(db, method):
    rng = random.Random(settings.SEED)
    arrays = [[rng.choice([0, 0, 0, 1, -2, 0.5]) for _ in range(rng.choice([1, 2, 3, 40, 900]))] for _ in range(settings.size(30, 300))]
    rows = ", ".join(f"('{array}'::vector)" for array in arrays)
    ok(db, f"CREATE TABLE t USING {method} AS SELECT v, v::sparsevec AS s FROM (VALUES {rows}) r (v)")
    assert not ok(db, """SELECT v FROM t WHERE s::text::sparsevec::vector <> v OR v::real[]::sparsevec <> s OR s::halfvec::sparsevec <> s
        OR l2_norm(s) <> l2_norm(v) OR l2_normalize(s)::vector <> l2_normalize(v)""")
    for operators, condition in (("< <= = <> >= >", "true"), ("<-> <#> <=> <+>", "vector_dims(a.v) = vector_dims(b.v)")):
        for op in operators.split():
            assert ok(db, f"SELECT bool_and((a.s {op} b.s) = (a.v {op} b.v)) FROM t a JOIN t b ON {condition}") == [("t",)], op


def test_bit_distances(db):
    rng = random.Random(settings.SEED)
    for length in (1, 7, 8, 63, 64, 65, 1000):
        a, b = (f"B'{rng.getrandbits(length):0{length}b}'" for _ in range(2))
        expected = ok(db, f"SELECT bit_count({a} # {b}), 1 - bit_count({a} & {b})::float8 / greatest(bit_count({a} | {b}), 1)")
        assert ok(db, f"SELECT {a} <~> {b}, {a} <%> {b}") == expected


def test_results(db):
    for expression, expected in {
        "' { 9 : -2, 4:0 ,1:1e-7 } / 999999999'::sparsevec": "{1:1e-07,9:-2}/999999999",
        "B'00' <%> B'00'": "1",
        "l2_normalize('[0,-8e30]'::vector)": "[0,-1]",
        "l2_normalize('{1:1e30,2:1e-30}/2'::sparsevec)": "{1:1}/2",
        "halfvec_avg(halfvec_combine(halfvec_accum('{0}', '[2,8]'), '{3,2,0}'))": "[1,2]",
        "vector_avg(vector_combine('{0}', '{0}'))": None,
        "vector_negative_inner_product(array_to_vector(ARRAY[2, 3], 2, true), vector('[1,1]', 2, true))": "-5",
    }.items():
        assert ok(db, f"SELECT {expression}") == [(expected,)], expression


def test_errors(db):
    def sparse(*texts):
        return [f"'{text}'::sparsevec" for text in texts]

    for state, expressions in {
        "22P02": [*sparse("[1]", "{1:2}", "{1}/4", "{1:2,}/4", "{x:2}/4", "{1:2}/4 x"), "NULL::vector(many)"],
        "22000": [*sparse("{}/0", "{0:2}/4", "{5:2}/4", "{3:1,3:2}/4", "{1:nan}/4"), "'{}/4'::sparsevec(5)", "'{}/4'::sparsevec <-> '{}/5'",
                  "B'1' <~> B'10'", "B'1' <%> B'10'", "ARRAY[1e300::float8]::vector", "vector_avg('{}')", "vector_accum('{1,1}', '[1,2]')"],
        "22003": [*sparse("{1:1e50}/4", "{1:1e-50}/4"), "'{1:1e5}/1'::sparsevec::halfvec", "'[1e-30]'::vector * '[1e-30]'", "ARRAY[1e300]::vector"],
        "22004": ["ARRAY[1, NULL]::sparsevec"],
        "22023": ["NULL::sparsevec(0)", "NULL::sparsevec(2000000000)", "NULL::sparsevec(1, 1)"],
        "54000": [*sparse("{}/" + "9" * 30), "'{}/1000000000'::sparsevec::vector", "array_fill(2, '{16001}')::sparsevec"],
    }.items():
        for expression in expressions:
            assert perform(db, f"SELECT {expression}").error[0] == state, expression


def test_sparse_binary_input(db):
    def load(*fields):
        value = struct.pack(">5i2f", *fields)
        with db.cursor() as cursor:
            header = b"PGCOPY\n\xff\r\n\0" + struct.pack(">iihi", 0, 0, 1, len(value))
            cursor.copy_expert("COPY t FROM STDIN (FORMAT binary)", io.BytesIO(header + value + b"\xff\xff"))
        return value.hex()

    ok(db, "CREATE TABLE t (s sparsevec(5))")
    valid = (5, 2, 0, 1, 4, 1.5, -2)
    sent = load(*valid)
    for field, wrong in [(0, 6), (1, 3), (1, -1), (2, 1), (3, -1), (4, 0), (4, 1), (4, 5), (5, 0), (6, float("inf"))]:
        with pytest.raises(psycopg2.DataError):
            load(*valid[:field], wrong, *valid[field + 1:])
    assert ok(db, "SELECT s, encode(sparsevec_send(s), 'hex') FROM t") == [("{2:1.5,5:-2}/5", sent)]
