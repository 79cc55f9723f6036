"""Reads audit events from the view and from the server log."""

import json
import re

from . import process
from .session import ok

_LINE = re.compile(r"^\d{4}-\S+ \S+ \S+ \[\d+\] [^:\n]*(?:: )?LOG:  orochi audit: (.*)\n", re.MULTILINE)


def events(session, columns="action, result", where="true"):
    return ok(session, f"SELECT {columns} FROM orochi.audit_log WHERE {where} ORDER BY started_at")


def await_events(session, expected, columns="action, result", where="true"):
    try:
        process.wait_until(lambda: events(session, columns, where) == expected, 60, "the audit log has the events", 0.1)
    finally:
        assert events(session, columns, where) == expected


def await_import(server, database="postgres"):
    spool = server.data / "orochi_audit" / f"pgsql_tmp.{server.scalar('SELECT oid FROM pg_database WHERE datname = %s', (database,))}"
    process.wait_until(lambda: not any(spool.glob("*")), 90, "the spool is empty", 0.1)


def assert_logged(session, *servers):
    """The servers' logs have each event of the view, and with no other result."""
    columns = ("event_id", "action", "object", "result", "user_name", "role_name", "sqlstate", "error")
    expected = set(events(session, ", ".join(columns)))
    ids = {event[0] for event in expected}

    def logged():
        found = (json.loads(line) for server in servers for line in _LINE.findall(server.log_text()))
        return {tuple(event[name] for name in columns) for event in found if event["event_id"] in ids}

    process.wait_until(lambda: logged() >= expected, 60, "the server log has all events", 0.1)
    assert expected and logged() == expected
