"""A scratch schema and role, both in the shared cluster and on a single server."""

import io
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from typing import Any

import psycopg2

from .session import ok

ROLE = "mirror_clerk"
#: How the table t is converted.
KINDS = {
    "distributed": "orochi.create_distributed_table('t', 'id', 6)",
    "single-shard": "orochi.create_distributed_table('t', NULL)",
    "reference": "orochi.create_reference_table('t')",
}


@dataclass
class Result:
    """The sorted rows of each query in a script, up to its first error."""

    rows: list[Any] = field(default_factory=list)
    sqlstate: str | None = None
    detail: str | None = None
    #: With CONTEXT.
    report: str = field(default="", compare=False)


def attempt(session: Any, *script: str) -> Result:
    """Runs statements and rolls them back. The data of a COPY follows its first line."""
    result = Result()
    with session.cursor() as cursor:
        cursor.execute("BEGIN")
        try:
            for sql in script:
                if sql.startswith("COPY"):
                    statement, data = sql.split("\n", 1)
                    cursor.copy_expert(statement, io.StringIO(data))
                else:
                    cursor.execute(sql)
                result.rows.append(sorted(cursor.fetchall(), key=str) if cursor.description else cursor.rowcount)
        except psycopg2.Error as error:
            result.sqlstate, result.detail, result.report = error.pgcode, error.diag.message_detail, str(error)
        cursor.execute("ROLLBACK")
    return result


@dataclass
class Mirror:
    """Sessions on two nodes, so that a row is remote for at least one, and on the single server."""

    nodes: list[Any]
    plain: Any

    def define(self, sql: str) -> None:
        for session in (self.nodes[0], self.plain):
            ok(session, sql)

    def create(self, columns: str, conversion: str) -> None:
        self.define(f"CREATE TABLE t ({columns})")
        ok(self.nodes[0], f"SELECT {conversion}")


@contextmanager
def mirror(cluster: Any, plain: Any) -> Iterator[Mirror]:
    """Closes the session `plain` at the end."""
    with closing(plain), closing(cluster.connect(1)) as first, closing(cluster.connect(2)) as second:
        both = Mirror([first, second], plain)
        both.define(f"CREATE SCHEMA mirror; CREATE ROLE {ROLE}; GRANT USAGE ON SCHEMA mirror TO {ROLE}")
        for session in (first, second, plain):
            ok(session, "SET search_path = mirror, _mirror_parts; SET statement_timeout = '60s'")
        try:
            yield both
        finally:
            both.define(f"DROP TABLE IF EXISTS t CASCADE; DROP SCHEMA mirror CASCADE; DROP ROLE {ROLE}")
