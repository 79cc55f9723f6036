"""Statements that have the same text for the table and its twin."""

from ..session import ok, perform
from . import checks
from .subject import ROLES, day


def _alter(*actions):
    return [f"ALTER TABLE {{table}} {action}" for action in actions]


def _privileges(target, *privileges):
    return [form.format(privilege, target) for privilege in privileges for form in ("GRANT {} ON {} TO {{role}}", "REVOKE {} ON {} FROM {{role}}")]


#: The alternatives of each kind of step.
STATEMENTS = {
    "column": _alter("ADD extra int DEFAULT 7", "DROP extra", "ADD twice int GENERATED ALWAYS AS (v * 2) STORED", "DROP twice"),
    "column type": _alter("ALTER w TYPE bigint", "ALTER w TYPE int"),
    "default": _alter("ALTER w SET DEFAULT {number}", "ALTER w DROP DEFAULT", "ALTER v SET NOT NULL", "ALTER v DROP NOT NULL"),
    "constraint": _alter("ADD CONSTRAINT positive CHECK (v >= 0)", "DROP CONSTRAINT positive", "RENAME CONSTRAINT positive TO sane", "DROP CONSTRAINT sane"),
    "violated constraint": _alter("ADD CONSTRAINT violated CHECK (id <> 911 OR at > '{last_day}') NOT VALID", "DROP CONSTRAINT violated"),
    "index": ["CREATE INDEX by_value ON {table} (v)", "DROP INDEX by_value", "ALTER INDEX by_value SET (fillfactor = {number})"],
    "statistics": _alter("ALTER v SET STATISTICS {number}", "ALTER v SET STATISTICS -1", "ALTER v SET (n_distinct = {number})", "ALTER v RESET (n_distinct)"),
    "column storage": _alter(*(f"ALTER {{note}} SET {what}" for what in ("STORAGE MAIN", "STORAGE EXTENDED", "COMPRESSION pglz", "COMPRESSION default"))),
    "parameters": _alter("SET (fillfactor = {number})", "RESET (fillfactor)", "SET (vacuum_truncate = off), ALTER w SET STATISTICS {number}"),
    "replica identity": _alter(*(f"REPLICA IDENTITY {what}" for what in ("FULL", "NOTHING", "DEFAULT", "USING INDEX main"))),
    "tablespace": _alter("SET TABLESPACE spare", "SET TABLESPACE pg_default"),
    "trigger": ["CREATE TRIGGER stamp BEFORE INSERT ON {table} FOR EACH ROW WHEN (NEW.id < 0) EXECUTE FUNCTION stamp()",
                "ALTER TRIGGER stamp ON {table} RENAME TO stamped", "DROP TRIGGER stamped ON {table}"],
    "trigger state": _alter(*(f"{state} TRIGGER stamp" for state in ("DISABLE", "ENABLE", "ENABLE ALWAYS", "ENABLE REPLICA")),
                            "DISABLE TRIGGER USER", "ENABLE TRIGGER USER"),
    "row security": _alter("ENABLE ROW LEVEL SECURITY", "DISABLE ROW LEVEL SECURITY"),
    "forced row security": _alter("FORCE ROW LEVEL SECURITY", "NO FORCE ROW LEVEL SECURITY"),
    "row policy": ["CREATE POLICY half ON {table} USING (k % 2 = 0)", "ALTER POLICY half ON {table} TO {role} USING (v < {number})",
                   "DROP POLICY half ON {table}"],
    "table privileges": _privileges("{table}", "SELECT", "INSERT", "UPDATE, DELETE", "ALL"),
    "column privileges": _privileges("{table}", "SELECT (k, id)", "UPDATE (v)"),
    "schema privileges": _privileges("ALL TABLES IN SCHEMA {schema}", "SELECT", "ALL"),
    "aggregate privileges": _privileges("daily", "SELECT"),
    "owner": ["ALTER TABLE {table} OWNER TO {other}; ALTER VIEW IF EXISTS daily OWNER TO {other}", "REASSIGN OWNED BY {owner} TO {other}"],
    "schema": _alter("SET SCHEMA north", "SET SCHEMA south"),
    "aggregate schema": ["ALTER VIEW daily SET SCHEMA north", "ALTER VIEW daily SET SCHEMA south"],
    "rename": _alter("RENAME TO renamed", "RENAME TO t"),
    "rename column": _alter("RENAME note TO remark", "RENAME remark TO note"),
}


def choose(subject, name):
    """An alternative that changes the twin's definition, if there is one."""
    # An aggregate is computed as the owner, and fails if policies apply to that role.
    if name == "forced row security" and subject.has_aggregate:
        return None
    chance, others, relations = subject.chance, [role for role in ROLES if role != subject.owner], f"{checks.TABLE}, daily"
    before = checks.describe(subject.twin, relations)
    for template in chance.sample(STATEMENTS[name], len(STATEMENTS[name])):
        statement = template.format(**vars(subject), last_day=day(subject.weeks[-1], 6), number=chance.randrange(20, 90),
                                    role=chance.choice([*others, "PUBLIC"]), other=chance.choice(others))
        has_effect = not perform(subject.twin, f"BEGIN; {statement}").error and checks.describe(subject.twin, relations) != before
        ok(subject.twin, "ROLLBACK")
        if has_effect:
            return statement
    return None


def apply(subject, name, statement):
    subject.both(statement, as_owner=name != "owner" and subject.chance.random() < 0.5)
    subject.read_names()
    if name == "rename column" and subject.pipeline:
        subject.run(f"SELECT resume_pipeline({subject.pipeline})", subject.home)
