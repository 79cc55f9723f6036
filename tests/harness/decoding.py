"""Logical slots that are read beside the tests: decoding must never fail, and never give a change of a columnar table unless there is a publication."""

import psycopg2

# Changes begin with "table", the table's name and a colon; a TRUNCATE names several. Those of tables that are gone are not looked at, nor those
# from before the end of the transaction that has made a table columnar.
_CHANGES = """WITH changes AS MATERIALIZED (SELECT lsn, xid::text::bigint, substring(left(data, 1000), '^table (.*?): ') AS names, left(data, 200) AS data
        FROM pg_logical_slot_get_changes(%s, NULL, NULL)),
    tables AS MATERIALIZED (SELECT format('%%s.%%I', c.relnamespace::regnamespace, c.relname) AS name, coalesce(d.xmin, c.xmin)::text::bigint AS since
        FROM pg_class c LEFT JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.refclassid = 'pg_am'::regclass
        WHERE c.relam IN (SELECT oid FROM pg_am WHERE amname = 'columnar') AND pg_relation_size('pg_publication') = 0)
    SELECT min(c.data) FROM (SELECT names, xid, max(lsn) AS lsn, min(data) AS data FROM changes WHERE names IS NOT NULL GROUP BY 1, 2) c
        CROSS JOIN string_to_table(c.names, ', ') n (name) JOIN tables t USING (name)
        LEFT JOIN changes made ON made.xid = t.since AND made.data LIKE 'COMMIT%%'
    WHERE c.xid > t.since AND c.lsn >= coalesce(made.lsn, '0/0') GROUP BY t.name"""


def _slot(database):
    return f"decode_{database}".lower().replace("-", "_")


def watch(server, database):
    """Begins to decode a database. What was written before is not looked at."""
    if server.config["wal_level"] == "logical" and server.installation.has_library("test_decoding"):
        server.query("SELECT pg_create_logical_replication_slot(%s, 'test_decoding')", (_slot(database),), database)


def problems(server, database):
    """Decodes what has been written since the last call; returns what is wrong with it."""
    if not server.query("SELECT 1 FROM pg_replication_slots WHERE slot_name = %s AND database = %s", (_slot(database), database)):
        return []
    try:
        return [f"decoded in {database}: {change}" for (change,) in server.query(_CHANGES, (_slot(database),), database)]
    except psycopg2.Error as error:
        return [f"{database} could not be decoded: {error}"]


def all_problems(server):
    """The same for every database of a server that runs and is whole."""
    if not server.running() or server.damaged:
        return []
    server.wait_ready()
    databases = server.query("SELECT database FROM pg_replication_slots WHERE slot_name LIKE 'decode\\_%' AND NOT active")
    return [problem for (database,) in databases for problem in problems(server, database)]
