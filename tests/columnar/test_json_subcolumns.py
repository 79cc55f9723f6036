"""Frequent jsonb paths are stored as subcolumns. Documents and queries are compared with a heap."""

import random

import pytest

from harness import settings
from harness.differential import check_same, make_twins
from harness.querygen_json import FIELDS, documents
from harness.session import ok
from harness.vectorized import PARALLEL, configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

EVENTS = """SELECT i AS id, jsonb_build_object('n', i, 'kind', 'k' || i % 7, 'day', 'd' || 10 + i / 1000, 'price', round(i / 7.0, 2), 'tags', ARRAY[i % 3, 5],
    'user', jsonb_build_object('id', i % 100, 'on', i % 2 = 0), 'body', md5(i::text) || md5((-i)::text)) AS doc FROM generate_series(1, 20000) i"""
QUERIES = (
    "SELECT doc ->> 'kind', sum((doc ->> 'price')::numeric), max((doc -> 'n')::int) FILTER (WHERE (doc #> '{user,on}')::bool) FROM $t GROUP BY 1",
    "SELECT doc ->> 'kind', count(DISTINCT doc['user']['id']), min(doc ->> 'day') FROM $t GROUP BY ROLLUP (1)",
    """SELECT count(*) FROM $t WHERE doc @> '{"kind": "k1", "tags": [2]}' AND doc ? 'user'""",
    "SELECT doc ->> 'day', doc -> 'user' FROM $t WHERE doc #>> '{user,id}' = '3'",
    "SELECT doc ->> 'n' FROM $t ORDER BY doc ->> 'kind', (doc ->> 'price')::float8 DESC LIMIT 5",
    """SELECT b.doc ->> 'kind', sum((a.doc ->> 'n')::int), count(b.doc -> 'day') FROM $t a
        LEFT JOIN $t b ON (a.doc #>> '{user,id}')::int = (b.doc ->> 'n')::int AND a.doc ->> 'kind' <> b.doc ->> 'kind' GROUP BY 1""",
    "SELECT tag, max(doc ->> 'day') FROM $t, jsonb_array_elements(doc -> 'tags') tag GROUP BY 1",
    "SELECT max(s) FROM (SELECT sum((doc ->> 'price')::numeric) OVER (PARTITION BY doc ->> 'kind' ORDER BY id) AS s FROM $t) w",
    "SELECT doc ->> 'day', max(id), sum((doc ->> 'n')::int) FROM (SELECT doc, id FROM $t OFFSET 0) s WHERE doc ->> 'kind' = 'k1' GROUP BY 1",
)


def is_shredded(session, table="v"):
    return ok(session, f"SELECT bool_or(encodings ~ 'subcolumns') FROM orochi.columnar_stats('{table}')") == [("t",)]


def check_images(session):
    """The operator *= compares bytes."""
    assert is_shredded(session)
    assert not ok(session, "SELECT id FROM v FULL JOIN h USING (id) WHERE (v *= h) IS NOT TRUE LIMIT 3")
    assert not ok(session, "SELECT * FROM orochi.columnar_check('v')")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("noise", [0.02, 0, 0.3])
def test_irregular_documents(session, noise):
    array = session.cursor().mogrify("%s::jsonb[]", [documents(random.Random(settings.SEED), 4200, noise)]).decode()
    make_twins(session, f"SELECT id, doc FROM unnest({array}) WITH ORDINALITY u (doc, id)")
    check_images(session)
    check_same(session, "UPDATE $t SET doc = doc WHERE id % 100 = 0")
    for template, _, _, values in FIELDS:
        field = f"({template.replace('$', 'doc')})"
        check_same(session, f"SELECT sum(hashtext({field}::text) * id), count({field}) FROM $t")
        check_same(session, f"SELECT id, {field} FROM $t WHERE id % 9 = 0")
        check_same(session, f"SELECT sum(id) FROM $t WHERE {field} = '{values[1]}'")
        check_same(session, f"SELECT sum(id) FROM $t WHERE {field} IS NULL")


def test_queries_read_only_their_fields(session):
    # Rows moved from the row store would leave index entries, whose cost in buffers depends on when their pages are pruned.
    ok(session, "SET orochi.row_store_rows = 0")
    make_twins(session, EVENTS.replace("md5(i::text) ||", "(SELECT string_agg(md5((i * 9 + j)::text), '') FROM generate_series(1, 6) j) ||"))
    pages = int(ok(session, "SELECT sum(bytes)::int / 8192 FROM orochi.columnar_stats('v')")[0][0])
    for sql in QUERIES:
        check_same(session, sql)  # First, because it also loads the catalog caches.
        plan = ok(session, f"EXPLAIN (ANALYZE, VERBOSE, BUFFERS, FORMAT YAML) {sql.replace('$t', 'v')}")[0][0]
        assert sum(int(plan.split(f"Shared {kind} Blocks: ")[1].split()[0]) for kind in ("Hit", "Read")) < pages, plan
    check_same(session, "SELECT doc ->> 'day', s::text FROM (SELECT doc, id FROM $t OFFSET 0) s WHERE doc ->> 'n' = '5'")


@pytest.mark.slow
@pytest.mark.parametrize("way", [PARALLEL, {"work_mem": 64}, {"orochi.enable_vectorized_execution": "off"}], ids=["parallel", "spilling", "rows"])
def test_partitions_of_every_format(session, way):
    make_twins(session, EVENTS)
    ok(session, """DROP TABLE v; CREATE TABLE v (LIKE h) PARTITION BY LIST ((id % 3)); SET orochi.row_store_rows = 0;
        CREATE TABLE shredded (doc jsonb, id int) USING columnar; ALTER TABLE v ATTACH PARTITION shredded FOR VALUES IN (0);
        CREATE TABLE whole PARTITION OF v FOR VALUES IN (1) USING columnar; CREATE TABLE plain PARTITION OF v DEFAULT USING heap""")
    ok(session, "INSERT INTO v SELECT * FROM h WHERE id % 3 = 0")
    ok(session, "SET orochi.enable_json_subcolumns = off; INSERT INTO v SELECT * FROM h WHERE id % 3 > 0; ANALYZE v")
    assert is_shredded(session, "shredded") and not is_shredded(session, "whole")
    configure(session, way)
    for sql in (*QUERIES, "SELECT doc, max(doc ->> 'n') FROM $t WHERE id < 99 GROUP BY doc", "SELECT doc ->> 'n', t::text FROM $t t WHERE id < 99",
                "SELECT array_agg(doc ->> 'n' ORDER BY doc -> 'price'), max((SELECT doc ->> 'day')) FROM $t GROUP BY id % 5"):
        ok(session, f"EXPLAIN VERBOSE {sql.replace('$t', 'v')}")
        check_same(session, sql)


@pytest.mark.slow
def test_zone_maps(session):
    make_twins(session, EVENTS)
    for clause in ("WHERE (doc ->> 'n')::int BETWEEN 1024 AND 1025", "WHERE doc ->> 'day' IN ('d12', 'x')", "WHERE (doc -> 'price')::float8 <= 146.43",
                   "WHERE (doc ->> 'price')::numeric > 2850", """WHERE doc @> '{"n": 5000.0}'""", """WHERE doc @> '{"day": "d20"}'""",
                   "WHERE doc ->> 'kind' IS NULL", "ORDER BY (doc ->> 'n')::bigint DESC LIMIT 3"):
        check_same(session, f"SELECT doc FROM $t {clause}")
        assert nodes(session, f"SELECT doc FROM v {clause}", analyze=True)[-1]["Vectors Read"] <= 4, clause


@pytest.mark.slow
def test_parameterized_paths_keep_custom_plans(session):
    make_twins(session, EVENTS)
    ok(session, "PREPARE q (text) AS SELECT count(*) FROM v WHERE doc ->> $1 = 'd11'")
    assert [ok(session, "EXECUTE q ('day')") for _ in range(8)] == [[("1000",)]] * 8
    assert ok(session, "SELECT generic_plans FROM pg_prepared_statements") == [("0",)]
    assert ok(session, "SET plan_cache_mode = force_generic_plan; EXECUTE q ('day')") == [("1000",)]


@pytest.mark.slow
def test_casts_fail_only_as_on_a_heap(session):
    make_twins(session, """SELECT i AS id, jsonb_build_object('big', i * 10, 'half', i + 0.5, 'maybe', nullif(i, 3000), 'ok', i % 9 > 0, 'tiny', i * 1e-400,
        'mixed', CASE WHEN i % 9 > 0 THEN to_jsonb(i) ELSE '"x"' END) AS doc FROM generate_series(1, 5000) i""")
    for cast in ("(doc ->> 'big')::int2", "(doc ->> 'half')::int", "(doc -> 'half')::int", "(doc -> 'maybe')::int", "(doc ->> 'mixed')::int",
                 "(doc ->> 'tiny')::float8"):
        check_same(session, f"SELECT count(*) FROM $t WHERE {cast} < -1")
        check_same(session, f"SELECT count(*) FROM $t WHERE doc ->> 'ok' = 'true' AND {cast} > 7")
        check_same(session, f"SELECT sum({cast}) FILTER (WHERE id < 9) FROM $t")
        check_same(session, f"SELECT sum({cast}) FROM $t JOIN generate_series(1, 8) g ON g::text = id::text")


@pytest.mark.slow
@pytest.mark.parametrize("document", [
    "(SELECT jsonb_object_agg(k, CASE WHEN k % 3 = 0 THEN to_jsonb(repeat('x', i % 7)) ELSE to_jsonb(i * k) END) FROM generate_series(1, 1100) k)",
    """(repeat('{"": 1, "1": ', 30) || i || repeat('}', 30))::jsonb""",
    "jsonb_build_object(repeat('k', 300), i, '1', CASE i WHEN 1100 THEN repeat('x', 17000000) ELSE i::text END, '999', i / 7::float8)",
], ids=["wide", "deep", "large"])
def test_limits(session, document):
    make_twins(session, f"SELECT i AS id, {document} AS doc FROM generate_series(1, 1110) i")
    check_images(session)
    for field in ("doc ->> '1'", "doc ->> '999'", "doc ->> '1100'", "doc" + " -> '1'" * 12 + " ->> ''", "doc #>> '{1,1}'"):
        check_same(session, f"SELECT sum(hashtext({field})) FROM $t")


@pytest.mark.slow
def test_changes_and_ddl(session):
    make_twins(session, f"{EVENTS} LIMIT 3000")
    ok(session, "SET orochi.row_store_rows = 0")
    for sql in ("UPDATE $t SET id = -id WHERE doc ->> 'kind' = 'k1' RETURNING doc", "DELETE FROM $t WHERE (doc ->> 'n')::int % 3 = 0 RETURNING *",
                "SELECT doc -> 'user' FROM $t WHERE doc ->> 'n' = '5' FOR UPDATE", """ALTER TABLE $t ADD added jsonb DEFAULT '{"n": 4}', ADD word text""",
                "SELECT added ->> 'n', word, count(doc) FROM $t WHERE (added ->> 'n')::int = 4 AND word IS NULL GROUP BY 1, 2",
                "CREATE INDEX ON $t ((doc ->> 'body')); CREATE INDEX ON $t USING gin ((doc -> 'user')); SET enable_seqscan = off",
                *["SELECT * FROM $t WHERE doc ->> 'body' = md5('5') || md5('-5')"] * 2, """SELECT * FROM $t WHERE doc -> 'user' @> '{"id": 7}'""",
                "RESET enable_seqscan; UPDATE $t SET added = doc - 'body' WHERE id > 0"):
        check_same(session, sql)
    ok(session, "CALL orochi.columnar_compact('v')")
    ok(session, "CREATE DOMAIN document AS jsonb")
    for sql in ("VACUUM $t", "ALTER TABLE $t ALTER added TYPE document", "ALTER TABLE $t DROP doc", "VACUUM FULL $t", "ALTER TABLE $t ALTER id TYPE bigint"):
        check_same(session, sql)
        check_images(session)
        check_same(session, "SELECT added ->> 'kind', sum((added['n'])::int) FROM $t WHERE added ? 'n' GROUP BY 1")
