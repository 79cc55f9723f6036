"""Policies and barrier views run in batches and in parallel, and no condition of a query sees a row that they hide."""

import pytest

from harness import settings
from harness.differential import check_same
from harness.session import ok
from harness.vectorized import PARALLEL, configure, nodes

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about columnar tables")

#: All hide the tenants that are multiples of 3, and NULL.
CONDITIONS = {
    "exists": "EXISTS (SELECT FROM members WHERE id = tenant)",
    "in": "tenant IN (SELECT id FROM members)",
    "or": "n < 0 OR EXISTS (SELECT FROM members WHERE id = tenant AND code = label)",
    "not in": "tenant NOT IN (SELECT g FROM generate_series(0, 3000, 3) g)",
    "function": "is_member(tenant)",
}
QUERIES = [
    "SELECT count(*), min(tenant), max(n), count(label) FROM $t",
    "SELECT label, sum(n) FROM $t WHERE leak(label) AND n < 9000 AND label <> '4' GROUP BY 1",
    "SELECT count(*) FROM $t WHERE 2 / (tenant % 3) > 1 OR leak(label)",
    "SELECT count(*) FROM $t a JOIN $t b ON a.n = 2 / (b.tenant % 3) + b.n AND leak(greatest(a.label, b.label))",
    "SELECT n FROM $t WHERE leak(label) ORDER BY n DESC LIMIT 5",
    "SELECT n FROM $t WHERE leak(label) AND n % 100 = 1",
    "SELECT (SELECT count(*) FROM $t WHERE tenant IN (SELECT id FROM members WHERE id < g) OR n < 0) FROM generate_series(2, 9) g",
]


@pytest.mark.parametrize("guard", ["policy", pytest.param("view", marks=pytest.mark.slow)])
@pytest.mark.parametrize("form", ["exists", *(pytest.param(form, marks=pytest.mark.slow) for form in list(CONDITIONS)[1:])])
def test_hidden_rows(session, guard, form):
    ok(session, """DROP TABLE v, h; CREATE TABLE members USING heap AS SELECT id, id::text AS code FROM generate_series(1, 2100) id WHERE id % 3 > 0;
        CREATE INDEX ON members (id); ANALYZE members;
        CREATE FUNCTION is_member(int) RETURNS bool STABLE PARALLEL SAFE RETURN EXISTS (SELECT FROM members WHERE id = $1);
        CREATE FUNCTION leak(label text) RETURNS bool STABLE PARALLEL SAFE COST 0.001 LANGUAGE plpgsql
            AS $$BEGIN ASSERT label::int % 3 > 0, label; RETURN true; END$$""")
    for name, method in ("v", "columnar"), ("h", "heap"):
        ok(session, f"""CREATE TABLE {name} USING {method} AS SELECT n, tenant, tenant::text AS label
            FROM generate_series(1, 12000) n, nullif(n % 20 + n % 3 * 1024, 7) tenant; INSERT INTO {name} VALUES (1, 3, '3'), (2, 4, '4'); ANALYZE {name}""")
        ok(session, f"ALTER TABLE {name} ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON {name} USING ({CONDITIONS[form]})" if guard == "policy" else
           f"ALTER TABLE {name} RENAME TO {name}_all; CREATE VIEW {name} WITH (security_barrier) AS SELECT * FROM {name}_all WHERE {CONDITIONS[form]}")
    ok(session, "SET ROLE pg_read_all_data; SET jit = off")
    for mode in {}, PARALLEL:
        configure(session, mode)
        for sql in QUERIES:
            check_same(session, sql)
    if guard == "policy":
        plan = nodes(session, "SELECT count(*) FROM v a JOIN v b USING (n)")
        assert "VectorJoin" in [node.get("Custom Plan Provider") for node in plan] and any(node["Parallel Aware"] for node in plan)
