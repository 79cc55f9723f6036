"""Compares the definition, the rows and each role's access with the twin's."""

import json

from ..session import ok, perform
from .subject import ROLES, day

#: The relations with the names $1, and their partitions.
PREPARE = """SET plan_cache_mode = force_generic_plan; PREPARE describe (name[]) AS
    SELECT c.relname, relkind, relispartition, json_build_object(
        'schema', relnamespace::regnamespace, 'owner', relowner::regrole, 'row security', ARRAY[relrowsecurity, relforcerowsecurity],
        'privileges', ARRAY(SELECT unnest(coalesce(relacl, acldefault('r', relowner)))::text ORDER BY 1),
        'readers', ARRAY(SELECT r FROM unnest('{ann, bob, cat}'::name[]) r WHERE has_any_column_privilege(r, c.oid, 'SELECT')),
        'identity', relreplident, 'persistence', relpersistence, 'tablespace', reltablespace <> 0,
        'parameters', ARRAY(SELECT unnest(reloptions) ORDER BY 1),
        'columns', ARRAY(SELECT (attname, atttypid, attnotnull, attstattarget, attstorage, attcompression, attgenerated,
                substring(attoptions::text FROM 'n_distinct=[^,}]*'),
                (SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = c.oid AND adnum = attnum))::text
            FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum),
        'triggers', ARRAY(SELECT (tgname, tgenabled)::text FROM pg_trigger WHERE tgrelid = c.oid AND tgname LIKE 'stamp%' ORDER BY 1),
        'checks', ARRAY(SELECT conname FROM pg_constraint WHERE conrelid = c.oid AND contype = 'c' ORDER BY 1),
        'indexes', ARRAY(SELECT (indnatts, indisvalid, indisreplident, (SELECT reloptions FROM pg_class WHERE oid = indexrelid))::text
            FROM pg_index WHERE indrelid = c.oid ORDER BY 1),
        'table only', ARRAY(SELECT attname || ' ' || unnest(attacl) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
            UNION ALL SELECT polname || ' ' || pg_get_expr(polqual, polrelid) FROM pg_policy WHERE polrelid = c.oid ORDER BY 1))
    FROM pg_class c WHERE oid = ANY (ARRAY(
        SELECT unnest(oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(oid))) FROM pg_class WHERE relname = ANY ($1)))"""
TABLE = "t, renamed"
AGGREGATE = "daily, _daily_query, _daily_data, _daily_state, _daily_log"


def describe(session, names):
    return {name: (kind, is_part == "t", json.loads(found)) for name, kind, is_part, found in ok(session, f"EXECUTE describe ('{{{names}}}')")}


def _same(what, found, expected):
    assert found == expected, f"{what}: {found}, but on the twin {expected}"


def _definitions(subject, node, twin):
    """Returns the node's relations that store the table's rows."""
    relations = describe(node, TABLE)
    leaves = [name for name, (kind, _, _) in relations.items() if kind == "r"]
    assert (subject.table in relations) == (node in subject.holders)
    for name, (kind, is_part, found) in relations.items():
        skipped = ["table only", "readers"] * is_part + ["parameters"] * (kind == "p")
        for key in found.keys() - skipped:
            _same(f"{key} of {name}", found[key], twin[subject.table][2][key])
    relations = describe(node, AGGREGATE)
    assert len(relations) >= 5 if subject.has_aggregate and node in subject.holders else not relations
    for name, (_, _, found) in relations.items():
        view = twin["daily"][2]
        for key in ["schema", "owner"] + ["privileges"] * (name == "daily"):
            _same(f"{key} of {name}", found[key], view[key])
        assert set(found["readers"]) <= set(view["readers"]), f"{name} is readable by {found['readers']}"
    return leaves


def _attachments(subject):
    for node in subject.holders if subject.policies else []:
        policies = ok(node, "SELECT substring(proc FROM 'compression|retention'), owner FROM orochi.jobs WHERE proc ~ 'compression|retention' ORDER BY 1")
        assert policies == [(policy, subject.owner) for policy in sorted(subject.policies)], policies
    if subject.pipeline:
        found = ok(subject.home, f"SELECT target, state FROM orochi_internal.pipeline WHERE pipeline_id = {subject.pipeline}")
        assert found == [(subject.table, "running")], found


def _attempt(session, role, statement):
    """The SQLSTATE or status of a statement, and its rows. A write is rolled back."""
    is_write = not statement.startswith(("TABLE", "SELECT"))
    outcome = perform(session, f"{'BEGIN;' * is_write} SET LOCAL ROLE {role}; {statement}")
    if is_write:
        ok(session, "ROLLBACK")
    return outcome.error[0] if outcome.error else outcome.status, set(outcome.rows or []), outcome.error


def _probe(subject, role, statement):
    status, rows, error = _attempt(subject.chance.choice(subject.holders), role, statement)
    twin_status, twin_rows, _ = _attempt(subject.twin, role, statement)
    _same(f"{statement} as {role} ({error})", (status, rows - twin_rows), (twin_status, twin_rows - rows))
    return status, rows


def _read_parts(subject, role, leaves, table_status, table_rows):
    # Parts have no policies, so they show nothing to a role that is subject to some.
    is_filtered = subject.has_parts and subject.is_secured and role != "postgres" and (role != subject.owner or subject.is_forced)
    found = set()
    for node, names in leaves.items():
        status, rows, error = _attempt(node, role, " UNION ALL ".join(f"TABLE {name}" for name in names))
        _same(f"reading parts as {role} ({error})", status.split()[0], table_status.split()[0])
        found |= rows
        if not subject.has_parts:
            _same(f"a copy as {role}", rows, table_rows)
    _same(f"rows of parts as {role}", found, set() if is_filtered else table_rows)


def compare(subject):
    """Compares all privileges in the catalogs, and reads the table and its parts as every role. Other statements are sampled."""
    twin, table, chance = describe(subject.twin, f"{TABLE}, daily"), subject.table, subject.chance
    leaves = {node: names for node in subject.nodes if (names := _definitions(subject, node, twin))}
    _attachments(subject)
    # Unless row security is forced, the owner sees all that a superuser does.
    for role in ["postgres"] * subject.is_forced + list(ROLES):
        _read_parts(subject, role, leaves, *_probe(subject, role, f"TABLE {table}"))
    if subject.has_aggregate:
        for role in sorted({subject.owner, chance.choice(ROLES)}):
            _probe(subject, role, "TABLE daily")
    key = chance.randrange(2)
    insert, where = f"INSERT INTO {table} (k, at, id, v) VALUES ({key}, '{day(subject.weeks[-1])}', -1, 0)", f"WHERE k = {key} AND id < 902"
    statements = [insert, f"{insert} RETURNING *", f"SELECT id FROM {table} {where}", f"UPDATE {table} SET v = 0 {where}", f"DELETE FROM {table} {where}"]
    for role in ROLES:
        _probe(subject, role, chance.choice(statements))
