"""Reads orochi.health(), and follows its hints."""

from typing import NamedTuple

from . import process
from .session import ok


class Finding(NamedTuple):
    status: str
    detail: str
    hint: str

    def repair(self, session):
        """Runs the statements of the hint, and returns the rows of the last one."""
        return [ok(session, statement) for statement in self.hint.split("Run: ")[1].rstrip(";").split(";")][-1]


def findings(session, check):
    """The warnings and failures of one check, by object."""
    rows = ok(session, """SELECT "check", object, status, detail, hint FROM orochi.health() WHERE status <> 'ok'""")
    assert not [row for row in rows if row[0] == "health check"], rows
    return {name: Finding(*rest) for found, name, *rest in rows if found == check}


def await_findings(session, check, *objects):
    """Waits until the check names exactly these objects, and returns their findings."""
    def matching():
        found = findings(session, check)
        print(found)
        return set(found) == set(objects) and [found]
    (found,) = process.wait_until(matching, 60, f"{check} names {objects}", 0.5)
    return [found[name] for name in objects]
