"""Statements for one tenant have PostgreSQL's results, use only that tenant's node, and keep their plans."""

from contextlib import closing

import pytest

from harness.session import ok, perform

CONTENTS = """SELECT md5(string_agg(r, '' ORDER BY r))
    FROM (SELECT x::text FROM notes x UNION ALL SELECT x::text FROM tags x UNION ALL SELECT x::text FROM facts x) s (r)"""
#: They are confined to one shard if `$1`, `$2` and `app.tenant` are equal.
CONFINED = {
    "point": "SELECT n FROM ONLY notes WHERE tenant = $1 AND id = 2",
    "whole_row": "SELECT to_json(x), x FROM notes x WHERE tenant = $1",
    "join": "SELECT n, tag, name FROM notes JOIN tags USING (tenant) JOIN kinds k ON k.id = note WHERE tenant = $1",
    "outer_join": "SELECT n, tag FROM notes a LEFT JOIN tags b ON b.tenant = $2 AND note = id WHERE a.tenant = $1",
    "view": "SELECT total FROM totals WHERE tenant = $1",
    "union": "SELECT n FROM notes WHERE tenant = $1 UNION ALL SELECT sum(n) FROM facts WHERE tenant = $2",
    "pairs": "SELECT n FROM notes WHERE (tenant, id) IN (($1, 1), ($2, 2)) FOR UPDATE",
    "function": "SELECT count(*) FROM notes WHERE tenant = my_tenant()",
    "subquery": "SELECT n FROM notes WHERE tenant = (SELECT my_tenant())",
    "update_list": "UPDATE notes SET n = n + 1 WHERE tenant IN ($1, $2) RETURNING jsonb_build_object('n', n)",
    "update_join": "UPDATE notes a SET n = b.n FROM notes b WHERE b.tenant = $1 AND a.tenant = b.tenant AND b.id = 3",
    "update_key": "UPDATE facts SET tenant = $2, n = 0 WHERE tenant = $1",
    "update_row": "UPDATE notes SET n = n * 2 + 1.5 WHERE tenant = $1 AND id = 2 RETURNING n + 1",
    "check": "UPDATE notes SET n = 1000 WHERE tenant = $1",
    "cascade": "DELETE FROM notes WHERE tenant = $1 AND id = 1 RETURNING n",
    "queue": "DELETE FROM notes WHERE (tenant, id) IN (SELECT tenant, id FROM notes WHERE tenant = $1 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED)",
    "values": "INSERT INTO tags VALUES ($1, 1, 'a'), ($2, 2, 'b') RETURNING tag",
    "foreign_key": "INSERT INTO tags VALUES ($1, 9, 'a')",
    "upsert": "INSERT INTO notes VALUES ($1, 1, 5) ON CONFLICT ON CONSTRAINT notes_pkey DO UPDATE SET n = notes.n + excluded.n RETURNING n",
    "insert_select": "INSERT INTO facts SELECT $2, count(*) FROM notes WHERE tenant = $1",
    "insert_column": "INSERT INTO facts SELECT tenant, note FROM tags WHERE tenant = $1",
    "writable_cte": "WITH gone AS (DELETE FROM tags WHERE tenant = $1 RETURNING *) INSERT INTO facts SELECT tenant, note FROM gone",
}
#: Each looks confined, but is not.
SCATTERED = {
    "or": "SELECT n FROM notes WHERE tenant = $1 OR n = 30",
    "array": "SELECT n FROM notes WHERE tenant = ANY (ARRAY[$1] || $2)",
    "all": "SELECT n FROM notes WHERE tenant = ALL (SELECT tenant FROM tags WHERE tenant = $1 AND note = 9)",
    "not_in": "SELECT count(*) FROM notes WHERE tenant NOT IN (SELECT tenant FROM tags WHERE tenant = $1)",
    "preserved_side": "SELECT count(*) FROM notes a LEFT JOIN tags b ON a.tenant = $1 AND b.tenant = a.tenant",
    "limit": "SELECT n FROM (SELECT * FROM notes ORDER BY n DESC, tenant LIMIT 9) s WHERE tenant = $1",
    "filtered_cte": "WITH x AS (UPDATE notes SET n = 0 RETURNING *) SELECT id FROM x WHERE tenant = $1",
    "unread_cte": "WITH x AS (DELETE FROM tags) SELECT n FROM notes WHERE tenant = $1",
    "new_value": "UPDATE notes a SET n = $2 WHERE tenant = $1 AND n = tenant RETURNING (SELECT min(tag) FROM tags WHERE tenant = a.n)",
    "null_key": "INSERT INTO facts SELECT b.tenant, 0 FROM notes a LEFT JOIN tags b ON b.tenant = a.tenant AND note = id WHERE a.tenant = $1",
    "rollup": "INSERT INTO facts SELECT tenant, 0 FROM tags WHERE tenant = $1 GROUP BY ROLLUP (tenant)",
    "reference": "WITH x AS (UPDATE kinds SET name = 'x' WHERE id = 1) SELECT n FROM notes WHERE tenant = $1",
    "any_tenant": "DELETE FROM notes WHERE (tenant, id) IN (SELECT tenant, id FROM notes WHERE n > $1 ORDER BY n, id LIMIT 2 FOR UPDATE)",
}
STATEMENTS = CONFINED | SCATTERED


def effect(session, sql, tenant, setup=""):
    ok(session, f"BEGIN; SET LOCAL app.tenant = {tenant}; {setup}")
    outcome = perform(session, sql, messages=False)
    contents = outcome.error or sql.startswith("SELECT") or ok(session, f"RESET ROLE; {CONTENTS}")
    ok(session, "ROLLBACK")
    return outcome.status, sorted(map(repr, outcome.rows or [])), outcome.error, outcome.notices, contents


def with_literals(sql, first, second):
    return sql.replace("$1", f"{first}::int").replace("$2", f"{second}::int")


@pytest.mark.slow(keep=18)
@pytest.mark.parametrize("name", STATEMENTS)
def test_same_results(routed, plain, tenants, name):
    (here, also_here), (there, also_there) = tenants[1], tenants[2]
    for session in routed, plain:
        ok(session, f"SET plan_cache_mode = force_generic_plan; PREPARE q (int, int) AS {STATEMENTS[name]}")
    for pair in (here, here), (there, there), (also_here, here), (there, also_there), (here, there), ("NULL", here):
        for sql in with_literals(STATEMENTS[name], *pair), "EXECUTE q ({}, {})".format(*pair):
            assert effect(routed, sql, pair[1]) == effect(plain, sql, pair[1]), sql


@pytest.mark.parametrize("node", [1, 2])
def test_other_nodes_are_not_used(cluster, tenants, node):
    tenant = tenants[node][0]
    links = "SELECT split_part(l, ' ', 2) FROM orochi_internal.links() l WHERE l ^@ (pg_backend_pid() || ' ')"
    with closing(cluster.connect(options={"search_path": "routed", "plan_cache_mode": "force_generic_plan", "app.tenant": tenant})) as session:
        for sql in *CONFINED.values(), "UPDATE notes SET n = 4 WHERE id = 1":
            role = "NONE" if "tenant" in sql or "VALUES" in sql else "router_user"
            for form in with_literals(sql, tenant, tenant), f"PREPARE q (int, int) AS {sql}; EXECUTE q ({tenant}, {tenant})":
                error = perform(session, f"BEGIN; SET LOCAL ROLE {role}; {form}").error
                assert error is None or error[0].startswith("23")
                ok(session, "ROLLBACK; DEALLOCATE ALL")
                assert {int(used) for used, in ok(session, links)} == {node} - {1}, form


@pytest.mark.parametrize("setup", [
    "",
    "REVOKE ALL ON notes FROM router_user",
    "REVOKE ALL ON notes FROM router_user; GRANT SELECT (id, tenant), UPDATE (n) ON notes TO router_user",
    "GRANT SELECT ON tags TO router_user; CREATE POLICY many ON notes AS RESTRICTIVE USING ((SELECT count(*) FROM tags) = 60)",
    """CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE NOTICE '% %', TG_TABLE_NAME, TG_LEVEL; RETURN NEW; END$$;
       CREATE TRIGGER a AFTER UPDATE ON notes EXECUTE FUNCTION tell(); CREATE TRIGGER b BEFORE UPDATE ON notes FOR EACH ROW EXECUTE FUNCTION tell()""",
], ids=["policy", "revoked", "columns", "querying_policy", "triggers"])
def test_privileges_policies_and_triggers(routed, plain, tenants, setup):
    for tenant in tenants[1][0], tenants[2][0]:
        for sql in "SELECT n FROM notes", "UPDATE notes SET n = 7 WHERE id = 1", f"UPDATE notes SET n = 7 WHERE tenant = {tenants[1][1]}":
            ours, theirs = (effect(session, sql, tenant, f"{setup}; SET LOCAL ROLE router_user") for session in (routed, plain))
            assert ours == theirs, sql


def test_system_columns(routed, tenants):
    for tenant in tenants[1][0], tenants[2][0]:
        [(version,)] = ok(routed, f"BEGIN; SELECT xmin FROM notes WHERE tenant = {tenant} AND id = 1")
        save = f"UPDATE notes SET n = 0 WHERE tenant = {tenant} AND id = 1 AND xmin = '{version}'"
        assert [perform(routed, save).status for _ in range(2)] == ["UPDATE 1", "UPDATE 0"]
        ok(routed, "ROLLBACK")
    assert perform(routed, f"DELETE FROM notes WHERE tenant IN {tuple(tenants[1])} AND ctid = '(0,1)'").error[0] == "0A000"


def test_plans_are_kept_and_lock_one_shard(cluster, routed, tenants):
    ok(routed, "PREPARE q (int) AS UPDATE notes SET n = n WHERE tenant = $1 AND id = 1")
    executions = ";".join(f"EXECUTE q ({tenant})" for own in tenants.values() for tenant in own)
    for _ in range(8):
        ok(routed, executions)
    assert perform(routed, f"INSERT INTO notes VALUES ({tenants[2][0]}, 1)").error[0] == "23505"
    before = [server.log_text().count("PLANNER STATISTICS") for server in cluster.servers]
    ok(routed, f"SET log_planner_stats = on; {executions}; RESET log_planner_stats")
    assert [server.log_text().count("PLANNER STATISTICS") for server in cluster.servers] == before
    locked = "SELECT count(*) FROM pg_locks JOIN pg_inherits ON inhrelid = relation WHERE inhparent = 'notes'::regclass AND pid = pg_backend_pid()"
    assert ok(routed, f"EXECUTE q ({tenants[1][0]}); {locked}") == [("1",)]


def test_unprepared_statements_share_a_plan(routed, plain, tenants):
    statements = ["SELECT n + 1 FROM notes WHERE tenant = {} AND id = {}", "INSERT INTO notes VALUES ({}, {} * 2, 1.5) RETURNING *",
                  "UPDATE notes SET n = 1000 / ({1} - 1) WHERE tenant = {0} AND id = {1}", "DELETE FROM notes WHERE tenant = {} AND id = {}"]
    for setup in "", "SET LOCAL ROLE router_user":
        for sql in (it.format(tenants[node][0], node) for it in statements for node in (2, 3, 1)):
            assert effect(routed, sql, tenants[2][0], setup) == effect(plain, sql, tenants[2][0], setup), sql
    ok(routed, "BEGIN")
    for change in "SELECT", "ALTER SCHEMA routed RENAME TO renamed; SET search_path = renamed", "ALTER TABLE notes ALTER n TYPE bigint USING 0":
        ok(routed, f"DROP VIEW totals; {change}" if "TYPE" in change else change)
        assert ok(routed, statements[0].format(tenants[2][0], 1)) == [("1" if "TYPE" in change else str(tenants[2][0] + 1),)]


def test_bound_parameters_share_a_plan(cluster, routed):
    server, count = cluster.servers[0], 60
    script = server.root / "bound.sql"
    script.write_text("""\\set t random(1, 30)\n\\set n random(-900, -1)
        INSERT INTO routed.facts (n, tenant) VALUES (:n::int * :t::int, :t);
        UPDATE routed.facts SET n = -1000000 WHERE n = :n::int * tenant AND tenant = :t;
        SELECT 1 / count(*) FROM routed.notes WHERE n = :t * 2 AND id = 2 AND tenant = :t;""")
    server.run("pgbench", "-n", "-t", count, "-M", "extended", "-f", script, server.dsn(cluster.database))
    assert ok(routed, "DELETE FROM facts WHERE n < 0 RETURNING n") == [("-1000000",)] * count


def test_cached_plans_follow_changes(cluster, routed, tenants):
    tenant = tenants[1][0]
    function = "CREATE OR REPLACE FUNCTION routed.shift(int) RETURNS int STABLE LANGUAGE sql AS 'SELECT $1 + {}'"
    ok(routed, f"{function.format(0)}; CREATE INDEX by_note ON tags (note); SET enable_seqscan = off; SET plan_cache_mode = force_generic_plan")
    ok(routed, "PREPARE q (int) AS UPDATE tags SET tag = tag WHERE tenant = shift($1) AND note = 1 RETURNING tenant")
    execute = f"EXECUTE q ({tenant})"
    assert "Index" in str(ok(routed, f"EXPLAIN {execute}"))
    cluster.query("DROP INDEX routed.by_note")
    assert ok(routed, execute) == [(str(tenant),)]
    [(shard,)] = ok(routed, f"SELECT orochi.get_shard_for_value('tags', {tenant})")
    for node in 3, 1:
        cluster.query(f"SELECT orochi.move_shard('routed.tags', {shard}, {node})")
        assert ok(routed, execute) == [(str(tenant),)]
    cluster.query(function.format(tenants[2][0] - tenant))
    assert ok(routed, execute) == [(str(tenants[2][0]),)]


def test_key_in_a_branch_that_is_not_taken(routed, plain):
    query = "SELECT CASE WHEN $1 < 0 THEN (SELECT max(n) FROM notes WHERE tenant = 1 / ($1 - $1)) END"
    setup = f"SET plan_cache_mode = force_generic_plan; PREPARE q (int) AS {query}"
    assert effect(routed, "EXECUTE q (1)", 1, setup) == effect(plain, "EXECUTE q (1)", 1, setup)


def test_stable_functions_cannot_lock_rows(routed, tenants):
    ok(routed, "CREATE FUNCTION pg_temp.grab() RETURNS void STABLE LANGUAGE plpgsql AS 'BEGIN PERFORM FROM notes WHERE tenant = my_tenant() FOR UPDATE; END'")
    for tenant in tenants[1][0], tenants[2][0]:
        assert perform(routed, f"SET app.tenant = {tenant}; SELECT pg_temp.grab()").error[0] == "0A000"


def test_queue_of_all_tenants_looks_up_its_rows(cluster, routed):
    before = [len(server.log_text()) for server in cluster.servers]
    claim = "UPDATE notes SET n = 0 WHERE (tenant, id) IN (SELECT tenant, id FROM notes ORDER BY n, id LIMIT 30 FOR UPDATE)"
    assert perform(routed, f"BEGIN; SET LOCAL log_statement = 'all'; {claim}").status == "UPDATE 30"
    logged = "".join(server.log_text()[start:] for server, start in zip(cluster.servers, before, strict=True))
    assert "tenant = ANY ('{" in logged
