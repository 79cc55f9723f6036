"""A statement with writable CTEs goes to its tenant's node whole, and has the effects that it has on local tables."""

import re
from contextlib import closing

import pytest

from harness.session import ok, perform

pytestmark = pytest.mark.slow

TABLES = """
    CREATE TABLE carts (tenant bigint, id int, total numeric CONSTRAINT positive CHECK (total >= 0), label varchar(5) DEFAULT 'new', PRIMARY KEY (tenant, id));
    CREATE TABLE items (tenant bigint, number bigserial, cart int, price numeric, who name DEFAULT user);
    CREATE TABLE stamped (tenant int, id int, changes int DEFAULT 0, moves_to int, PRIMARY KEY (tenant, id));
    CREATE TABLE pledges (tenant int, cart int);
    CREATE TABLE clicks (tenant int, at timestamptz NOT NULL, n int);
    INSERT INTO carts SELECT t, i, 10 * i FROM generate_series(1, 30) t, generate_series(1, 3) i;
    INSERT INTO stamped SELECT tenant, id FROM carts;
    INSERT INTO clicks SELECT tenant, '2025-01-01', id FROM carts"""
DEPENDENTS = """
    ALTER TABLE items ADD CONSTRAINT in_cart FOREIGN KEY (tenant, cart) REFERENCES carts ON DELETE CASCADE;
    ALTER TABLE pledges ADD CONSTRAINT for_cart FOREIGN KEY (tenant, cart) REFERENCES carts DEFERRABLE INITIALLY DEFERRED;
    CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
        NEW.changes := OLD.changes + 1; NEW.tenant := coalesce(NEW.moves_to, NEW.tenant); RAISE NOTICE 'stamped'; RETURN NEW; END$$;
    CREATE TRIGGER stamp BEFORE UPDATE ON stamped FOR EACH ROW EXECUTE FUNCTION stamp();
    GRANT SELECT, UPDATE ON carts TO router_user; GRANT INSERT ON items, pledges TO router_user"""
CONTENTS = """RESET ROLE; SELECT md5(string_agg(r, '' ORDER BY r)) FROM (
    SELECT x::text FROM carts x UNION ALL SELECT (tenant, cart, price, who)::text FROM items UNION ALL SELECT x::text FROM stamped x
    UNION ALL SELECT x::text FROM pledges x UNION ALL SELECT x::text FROM clicks x) s (r)"""
CHARGE = "WITH c AS (UPDATE carts SET total = total + $3 WHERE tenant = $1 AND id = $2 RETURNING *)"
OPEN = "WITH c AS (INSERT INTO carts (tenant, id, total) VALUES ($1, $2 + 2, $3) RETURNING *)"
STAMP = "WITH s AS (UPDATE stamped SET changes = $3 WHERE tenant = $1 AND id = $2 RETURNING *)"
#: `$1` is the tenant, `$2` a cart and `$3` an amount.
STATEMENTS = {
    "select": f"{CHARGE} SELECT id, total, 'text', $3 + 1 FROM c",
    "aggregate": f"{CHARGE} SELECT count(*), sum(total) + $3 FROM c",
    "grouped": f"{CHARGE} SELECT id + 1, count(*) FROM c GROUP BY id + 1 ORDER BY id + 1",
    "old_rows": f"{CHARGE} SELECT c.total, o.total FROM c JOIN carts o USING (tenant, id)",
    "reference": f"{CHARGE} SELECT name FROM c JOIN kinds k USING (id)",
    "serial": f"{CHARGE} INSERT INTO items (tenant, cart, price) SELECT tenant, id, $3 FROM c RETURNING who, number > 0",
    "constant_key": f"{CHARGE} INSERT INTO items (tenant, cart) SELECT $1, id FROM c",
    "parent_and_children": f"{OPEN} INSERT INTO items (tenant, cart, price) VALUES ($1, (SELECT id FROM c), 1), ($1, $2, 2.50)",
    "unread": f"{OPEN}, i AS (INSERT INTO items (tenant, cart) VALUES ($1, $2 + 2)) DELETE FROM carts WHERE tenant = $1 AND id = $2",
    "update_from": f"{CHARGE} UPDATE carts o SET label = 'x', total = $3 FROM c WHERE o.tenant = c.tenant AND o.id = c.id + 1",
    "upsert": f"{CHARGE} INSERT INTO carts SELECT tenant, id + 1, $3 FROM c ON CONFLICT (tenant, id) DO UPDATE SET total = carts.total + 1 RETURNING *",
    "too_long": f"{OPEN} UPDATE carts SET label = 'cart ' || id WHERE tenant = $1 AND id = $2",
    "deferred": f"{CHARGE} INSERT INTO pledges SELECT tenant, id + 1 FROM c",
    "trigger": f"{STAMP} INSERT INTO items (tenant, cart, price) SELECT tenant, id, changes FROM s",
    "later_trigger": f"{CHARGE} UPDATE stamped SET changes = 9 WHERE tenant = $1 AND id = $2 RETURNING changes",
    "to_hypertable": f"{CHARGE} INSERT INTO clicks SELECT tenant, timestamptz '2025-01-01' + id * interval '30 days', $3 FROM c",
    "from_hypertable": """WITH d AS (DELETE FROM clicks WHERE tenant = $1 AND n = $2 RETURNING *)
        INSERT INTO items (tenant, cart, price) SELECT tenant, n, $3 FROM d""",
}
#: Among them are a missing cart, a duplicate one and a negative total.
ARGUMENTS = (1, 7), (2, 8), (3, 9), (9, 1), (2, -99)


@pytest.fixture(scope="module", autouse=True)
def tables(running_cluster, tenants):
    with closing(running_cluster.connect()) as session:
        for schema in "plain", "routed":
            ok(session, f"SET search_path = {schema}; {TABLES}")
            if schema == "routed":
                ok(session, "SELECT orochi.create_hypertable('clicks', 'at', migrate_data => true)")
                ok(session, """SELECT orochi.create_distributed_table(t, 'tenant', 6, 'tags')
                    FROM unnest('{carts, items, stamped, pledges, clicks}'::regclass[]) t""")
            ok(session, DEPENDENTS)


def with_literals(statement, *arguments):
    return re.sub(r"\$(\d)", lambda found: str(arguments[int(found[1]) - 1]), statement)


def effect(session, sql, setup=""):
    ok(session, f"BEGIN; {setup}")
    outcome = perform(session, sql, messages=False)
    checked = outcome.error or perform(session, "SET CONSTRAINTS ALL IMMEDIATE", messages=False).error or ok(session, CONTENTS)
    ok(session, "ROLLBACK")
    return outcome, checked


def is_forwarded_whole(session, sql):
    plan = [line.strip() for line, in ok(session, f"EXPLAIN (COSTS OFF) {sql}")]
    return sum("Scan" in line for line in plan) == 1 and any("Statement: WITH" in line for line in plan)


@pytest.mark.parametrize("name", [pytest.param(name, marks=[pytest.mark.gate] if name == "serial" else []) for name in STATEMENTS])
def test_same_effects(routed, plain, tenants, name):
    statement = STATEMENTS[name]
    for session in routed, plain:
        ok(session, f"SET plan_cache_mode = force_generic_plan; PREPARE q (int, int, int) AS {statement}")
    for tenant, arguments in zip([tenants[2][0], tenants[3][0], tenants[2][1], tenants[1][0]] * 2, ARGUMENTS * 2, strict=False):
        for sql in with_literals(statement, tenant, *arguments), f"EXECUTE q {(tenant, *arguments)}":
            assert effect(routed, sql) == effect(plain, sql), sql
            assert is_forwarded_whole(routed, sql) == (tenant not in tenants[1]), sql


def test_privileges(routed, plain, tenants):
    outcomes = {}
    for name in "select", "serial", "deferred", "trigger", "later_trigger", "unread":
        sql = with_literals(STATEMENTS[name], tenants[2][0], 1, 7)
        # The plan that the superuser has cached must not serve another role.
        effect(routed, sql)
        outcomes[name] = effect(routed, sql, "SET LOCAL ROLE router_user")
        assert outcomes[name] == effect(plain, sql, "SET LOCAL ROLE router_user"), sql
    assert {name for name, (outcome, _) in outcomes.items() if outcome.error is None} == {"select", "deferred"}


def test_deferred_constraint_of_a_later_write_fails_the_commit(routed, tenants):
    sql = with_literals(STATEMENTS["deferred"], tenants[2][0], 3, 7)
    before = ok(routed, CONTENTS)
    for script in sql, f"BEGIN; UPDATE carts SET total = 0; {sql}; COMMIT":
        assert perform(routed, script).error[:2] == ("23503", "for_cart")
        assert ok(routed, CONTENTS) == before


def test_trigger_that_changes_the_key(routed, plain, tenants):
    sql = """WITH s AS (UPDATE stamped SET id = 9, moves_to = {1} WHERE tenant = {0} AND id = 1 RETURNING *)
        SELECT tenant, c.total FROM s JOIN carts c USING (tenant) ORDER BY 2"""
    for node in 1, 2:
        assert effect(routed, sql.format(*tenants[node])) == effect(plain, sql.format(*tenants[node]))
        # As without a CTE, the row cannot leave its node.
        alone = effect(routed, f"UPDATE stamped SET id = 9, moves_to = {tenants[3][0]} WHERE tenant = {tenants[node][0]} AND id = 1")[0].error
        assert alone is not None
        assert effect(routed, sql.format(tenants[node][0], tenants[3][0]))[0].error == alone


def test_sequence_values_reach_the_session(routed, tenants):
    statement = f"BEGIN; {CHARGE} INSERT INTO items (tenant, cart) SELECT tenant, id FROM c RETURNING number, number"
    for tenant in tenants[2][0], tenants[3][0]:
        drawn = ok(routed, with_literals(statement, tenant, 1, 7))
        assert ok(routed, "SELECT currval('items_number_seq'), lastval()") == drawn
        ok(routed, "ROLLBACK")


@pytest.mark.gate
def test_owner_prepares_one_statement_for_all_literals(cluster, routed, tenants):
    owner = cluster.servers[1]
    ok(routed, "SET log_statement = 'all'; BEGIN")
    start = len(owner.log_text())
    for tenant in tenants[2]:
        for arguments in ARGUMENTS[:3]:
            ok(routed, with_literals(STATEMENTS["serial"], tenant, *arguments))
    ok(routed, "ROLLBACK")
    executed = re.findall(r"execute (orochi_\w+)", owner.log_text()[start:])
    assert (len(executed), len(set(executed))) == (6, 1)


def test_cached_plan_follows_ddl(routed, plain, tenants):
    sql = with_literals(STATEMENTS["serial"], tenants[2][0], 1, 7)
    for ddl in "", "ALTER TABLE items ALTER who SET DEFAULT 'other'", "ALTER TABLE items ADD CHECK (price > 7)":
        effect(routed, sql)
        assert effect(routed, sql, ddl) == effect(plain, sql, ddl), ddl
