"""Executes one statement, and compares its result with that of plain PostgreSQL."""

import io
from collections import Counter
from dataclasses import dataclass, field

import psycopg2
from psycopg2.extensions import Column
from psycopg2.extensions import connection as Connection

from ..session import ok
from .parser import Step

#: Types from this OID on are defined by the file, and have other OIDs in each database.
FIRST_NORMAL_OID = 16384
_SHOWN_ROWS = 10


@dataclass
class Result:
    #: The command tag, with its row count.
    tag: str = ""
    #: Name, type and type modifiers.
    columns: list[tuple] = field(default_factory=list)
    rows: list[tuple] = field(default_factory=list)
    sqlstate: str | None = None
    message: str | None = None
    constraint: str | None = None
    notices: list[str] = field(default_factory=list)

    def summary(self) -> str:
        return f"ERROR {self.sqlstate}: {self.message}" if self.sqlstate else self.tag


def execute(session: Connection, step: Step) -> Result:
    """Only a lost connection is an exception."""
    session.notices.clear()
    with session.cursor() as cursor:
        try:
            if step.copy_input is not None:
                cursor.copy_expert(step.text, io.StringIO(step.copy_input))
                result = Result(f"COPY {cursor.rowcount}")
            elif step.copies_to_client:
                output = io.BytesIO()
                cursor.copy_expert(step.text, output)
                result = Result(f"COPY {cursor.rowcount}", rows=[(line,) for line in output.getvalue().splitlines()])
            else:
                cursor.execute(step.text)
                result = Result(cursor.statusmessage, rows=[] if cursor.description is None else cursor.fetchall())
        except psycopg2.Error as error:
            if error.pgcode is None:
                raise
            result = Result(sqlstate=error.pgcode, message=error.diag.message_primary, constraint=error.diag.constraint_name)
        result.notices = sorted(notice.strip().splitlines()[0] for notice in session.notices)
        result.columns = [_describe(session, column) for column in cursor.description or ()]
    return result


def _describe(session: Connection, column: Column) -> tuple:
    data_type = column.type_code
    if data_type >= FIRST_NORMAL_OID:
        data_type = ok(session, f"SELECT format_type({data_type}, NULL)")[0][0]
    return column.name, data_type, column.internal_size, column.precision, column.scale


def difference(step: Step, expected: Result, actual: Result, compares_messages: bool) -> str | None:
    if (expected.sqlstate, expected.tag) != (actual.sqlstate, actual.tag):
        return f"expected {expected.summary()}\ngot {actual.summary()}{_row_difference(expected, actual)}"
    if expected.columns != actual.columns:
        return f"expected the columns {expected.columns}\ngot {actual.columns}"
    if Counter(expected.rows) != Counter(actual.rows):
        return f"the rows differ{_row_difference(expected, actual)}"
    if step.is_ordered and expected.rows != actual.rows:
        index = next(index for index, row in enumerate(expected.rows) if row != actual.rows[index])
        return f"the order differs, unless ORDER BY has ties: expected {expected.rows[index]} as row {index + 1}, got {actual.rows[index]}"
    expected_messages = (expected.message, expected.constraint, expected.notices)
    actual_messages = (actual.message, actual.constraint, actual.notices)
    if compares_messages and expected_messages != actual_messages:
        return f"expected the message, constraint and notices {expected_messages}\ngot {actual_messages}"
    return None


def _row_difference(expected: Result, actual: Result) -> str:
    missing = list((Counter(expected.rows) - Counter(actual.rows)).elements())
    extra = list((Counter(actual.rows) - Counter(expected.rows)).elements())
    lines = [f"\n  missing: {row}" for row in missing[:_SHOWN_ROWS]]
    lines += [f"\n  extra: {row}" for row in extra[:_SHOWN_ROWS]]
    return "".join(lines)
