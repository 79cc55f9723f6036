"""The same tables twice in one cluster: distributed in schema `routed`, and local in `plain`."""

from contextlib import closing

import pytest

from harness.session import ok

TABLES = """
    CREATE TABLE notes (tenant bigint, id int, n int CHECK (n < 1000), PRIMARY KEY (tenant, id));
    CREATE TABLE tags (tenant int, note int, tag text);
    CREATE TABLE facts (tenant int, n int) USING columnar;
    CREATE TABLE kinds (id int PRIMARY KEY, name text);
    INSERT INTO notes SELECT t, i, t * i FROM generate_series(1, 30) t, generate_series(1, 3) i;
    INSERT INTO tags SELECT tenant, id, 'tag' || n FROM notes WHERE id < 3;
    INSERT INTO facts SELECT tenant, n FROM notes;
    INSERT INTO kinds SELECT i, 'kind' || i FROM generate_series(1, 30) i;
    CREATE FUNCTION my_tenant() RETURNS int STABLE LANGUAGE plpgsql AS $$BEGIN RETURN current_setting('app.tenant'); END$$"""
DEPENDENTS = """
    ALTER TABLE tags ADD FOREIGN KEY (tenant, note) REFERENCES notes ON DELETE CASCADE;
    CREATE VIEW totals AS SELECT tenant, sum(n) AS total FROM notes GROUP BY tenant;
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON notes USING (tenant = (SELECT current_setting('app.tenant')::int));
    GRANT ALL ON notes TO router_user"""


@pytest.fixture(scope="module")
def tenants(running_cluster):
    """For each node, two tenants in different shards."""
    with closing(running_cluster.connect()) as session:
        ok(session, "CREATE ROLE router_user")
        for schema in "plain", "routed":
            ok(session, f"CREATE SCHEMA {schema}; GRANT USAGE ON SCHEMA {schema} TO router_user; SET search_path = {schema}; {TABLES}")
            if schema == "routed":
                ok(session, "SELECT orochi.create_distributed_table(t, 'tenant', 6) FROM unnest('{notes, tags, facts}'::regclass[]) t")
                ok(session, "SELECT orochi.create_reference_table('kinds')")
            ok(session, DEPENDENTS)
        rows = ok(session, """SELECT node, min(t) FROM generate_series(1, 30) t JOIN orochi.shards
            ON table_name = 'tags'::regclass AND shard = orochi.get_shard_for_value('tags', t) GROUP BY node, shard""")
        yield {node: [int(tenant) for owner, tenant in rows if int(owner) == node] for node in (1, 2, 3)}
        ok(session, "DROP SCHEMA plain, routed CASCADE; DROP ROLE router_user")


@pytest.fixture
def routed(cluster, tenants):
    with closing(cluster.connect(options={"search_path": "routed"})) as session:
        yield session


@pytest.fixture
def plain(cluster, tenants):
    with closing(cluster.connect(options={"search_path": "plain"})) as session:
        yield session
