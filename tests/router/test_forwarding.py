"""A write whose rows are all on one other node has the results that it has there, where PostgreSQL's own executor runs it."""

from contextlib import ExitStack, closing

import pytest

from harness.session import ok, perform

SCHEMA = """
    CREATE TABLE docs (k int DEFAULT 1, id int, body jsonb, list int[], title varchar(5) DEFAULT 'none', twice int GENERATED ALWAYS AS (id * 2) STORED,
        PRIMARY KEY (k, id));
    CREATE TABLE trail (number int GENERATED ALWAYS AS IDENTITY, k int, note text CHECK (note <> 'bad'), secret text DEFAULT 'hidden', who name DEFAULT user);
    CREATE TABLE memos (k int, author name);
    SELECT orochi.create_distributed_table(t, {key}) FROM unnest('{{docs, trail, memos}}'::regclass[]) t;
    INSERT INTO docs SELECT 1, i, '{{}}', '{{1, 2}}' FROM generate_series(1, 3) i;
    CREATE VIEW early AS SELECT k, id, title, xmin AS version FROM docs WHERE id < 3 WITH CHECK OPTION;
    CREATE FUNCTION remark(n int) RETURNS int LANGUAGE plpgsql AS $$BEGIN
        INSERT INTO trail (k, note) VALUES (2, n); RETURN (SELECT count(*) FROM docs WHERE title <> 'none'); END$$;
    CREATE FUNCTION report() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS $$BEGIN
        RAISE NOTICE '%', ARRAY(SELECT k FROM added ORDER BY 1); RETURN NULL; END$$;
    CREATE TRIGGER report AFTER INSERT ON memos REFERENCING NEW TABLE added EXECUTE FUNCTION report();
    ALTER TABLE memos ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON memos USING (author = user);
    GRANT ALL ON docs, memos TO router_user; GRANT INSERT (k, note) ON trail TO router_user"""
CONTENTS = "RESET ROLE; SELECT d::text FROM docs d UNION ALL SELECT (k, note, secret, who)::text FROM trail UNION ALL SELECT m::text FROM memos m ORDER BY 1"
LOCKED = "k = 1 AND xmin <> '1'"
SAVE = f"WITH s AS (UPDATE docs SET list[1] = 5, list[2] = id WHERE {LOCKED} RETURNING *)"
USER = "SET LOCAL ROLE router_user;"
STATEMENTS = {
    "ctes": [
        f"{SAVE} SELECT id, list FROM s ORDER BY twice DESC LIMIT 2",
        f"{SAVE} SELECT s.list, d.list FROM s JOIN docs d USING (k, id) ORDER BY id",
        f"{SAVE} INSERT INTO trail (note, k) SELECT id, k FROM s ORDER BY id RETURNING note, who",
        f"{SAVE}, t AS (INSERT INTO trail (note, k) VALUES ('a', 1), ((SELECT max(id) FROM s), 1) RETURNING note) TABLE t",
        f"{SAVE} INSERT INTO docs (id, title) VALUES (7, DEFAULT), (8, 'x') RETURNING *",
        f"{SAVE} INSERT INTO docs (id, title) VALUES (7, 'too long')",
        f"{SAVE} INSERT INTO memos SELECT k FROM s",
        f"{SAVE}, m AS (INSERT INTO memos VALUES (1)) DELETE FROM docs WHERE k = 1 AND id = 9",
        f"CREATE TEMP TABLE copied AS {SAVE} SELECT id FROM s; TABLE copied ORDER BY 1",
        f"DO $$DECLARE n int := 2; BEGIN {SAVE} SELECT id + n INTO STRICT n FROM s WHERE id = n; RAISE NOTICE '%', n; END$$",
        "WITH g AS (DELETE FROM docs a USING docs b WHERE a.k = 1 AND b.k = 1 AND a.ctid < b.ctid RETURNING 1) SELECT count(*) FROM g",
        "WITH u AS (INSERT INTO docs (id) VALUES (1), (4) ON CONFLICT (k, id) DO UPDATE SET title = excluded.id RETURNING *) TABLE u",
        "WITH c AS (SELECT 3 AS n) INSERT INTO docs (id) SELECT id FROM docs WHERE k = 1 ON CONFLICT (k, id) DO UPDATE SET title = (TABLE c)",
    ],
    "functions": [
        f"UPDATE docs SET body = jsonb_build_object('old', body, 'by', user) WHERE {LOCKED}",
        f"UPDATE docs SET title = remark(id) WHERE {LOCKED} RETURNING title",
        "UPDATE docs SET title = remark(id) WHERE k = 1 RETURNING title",
        f"UPDATE docs SET title = length(to_tsvector(title)) WHERE {LOCKED} AND pg_try_advisory_xact_lock(id)",
        f"UPDATE docs SET title = CASE WHEN id > 9 THEN current_setting('app.missing') END WHERE {LOCKED}",
        f"UPDATE docs SET title = set_config('app.last', id::text, true) WHERE {LOCKED} RETURNING current_setting('app.last')",
        f"DELETE FROM docs WHERE {LOCKED} AND id IN (SELECT id FROM early WHERE k = 1)",
        "UPDATE early SET title = 'x' WHERE k = 1 AND version <> '1'",
        "UPDATE early SET id = id + 5 WHERE k = 1 AND version <> '1'",
    ],
    "privileges": [
        f"{USER} INSERT INTO memos SELECT generate_series(1, 9), user",
        f"{USER} {SAVE} INSERT INTO memos VALUES (1, 'other')",
        f"{USER} {SAVE} SELECT note FROM trail WHERE k = 1",
        f"{USER} {SAVE}, d AS (DELETE FROM trail WHERE k = 1) SELECT 1",
        f"{USER} WITH d AS (DELETE FROM trail WHERE k = 1) SELECT 1",
        f"{USER} {SAVE}, t AS (INSERT INTO trail (k, note) VALUES (1, 'bad')) SELECT 1",
        f"SET TRANSACTION READ ONLY; {SAVE} SELECT 1",
    ],
}


@pytest.fixture(scope="module", params=["NULL", "'k', 3"], ids=["single_shard", "sharded"])
def sessions(running_cluster, tenants, request):
    with ExitStack() as stack:
        each = [stack.enter_context(closing(running_cluster.connect(node=node, options={"search_path": "forwarded"}))) for node in (1, 2, 3)]
        ok(each[0], "CREATE SCHEMA forwarded; GRANT USAGE ON SCHEMA forwarded TO router_user;" + SCHEMA.format(key=request.param))
        yield each
        ok(each[0], "DROP SCHEMA forwarded CASCADE")


def effect(session, sql):
    outcome = perform(session, f"BEGIN; {sql}", messages=False)
    contents = outcome.error or ok(session, CONTENTS)
    ok(session, "ROLLBACK")
    return outcome, "hidden" in (outcome.detail or ""), contents


@pytest.mark.parametrize("group", STATEMENTS)
def test_every_node_has_the_same_results(sessions, group):
    effects = {sql: [effect(session, sql) for session in sessions] for sql in STATEMENTS[group]}
    assert not [f"{sql}: {first[0]} / {other[0]}" for sql, (first, *others) in effects.items() for other in others if other != first]
    assert {it[0].error[0] for it, *_ in effects.values() if it[0].error} <= {"22001", "23514", "25006", "42501", "44000"}


def test_function_that_comes_to_need_the_coordinator(routed, tenants):
    inner = "CREATE OR REPLACE FUNCTION inner_step() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN {}; END'"
    ok(routed, f"BEGIN; {inner.format(1)}; CREATE FUNCTION outer_step() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN inner_step(); END'")
    ok(routed, f"PREPARE q AS UPDATE notes SET n = outer_step() WHERE tenant = {tenants[2][0]} AND id = 1 RETURNING n")
    assert "Statement: UPDATE" in str(ok(routed, "EXPLAIN EXECUTE q"))
    assert ok(routed, inner.format("(SELECT count(*) FROM plain.kinds)") + "; EXECUTE q") == [("30",)]
