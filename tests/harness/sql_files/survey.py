"""Observes a file's tables on plain PostgreSQL, to choose time and distribution columns that suit all its statements."""

import math
from collections import defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from psycopg2.extensions import connection as Connection

from ..session import ok
from .execution import Hooks
from .results import FIRST_NORMAL_OID

DATE_TYPES = ("timestamptz", "timestamp", "date")
INTEGER_TYPES = ("int8", "int4", "int2")
#: The most common types whose hashes are the same on all servers.
_HASHABLE_TYPES = (*INTEGER_TYPES, "uuid", "text", "varchar", "bpchar", "numeric", *DATE_TYPES)
_CHUNKS = 4

_TABLES = f"""SELECT c.oid, format('%s.%I', relnamespace::regnamespace, relname), relkind, relpersistence = 't', relispartition, amname
    FROM pg_class c LEFT JOIN pg_am a ON a.oid = relam
    WHERE c.oid >= {FIRST_NORMAL_OID} AND relkind IN ('r', 'p') AND relnamespace::regnamespace::text NOT LIKE 'orochi%' ORDER BY 1"""
_COLUMNS = """SELECT attnum, attname, typname FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
    WHERE attrelid = %s AND attnum > 0 AND attgenerated = '' ORDER BY 1"""
_UNIQUE_KEYS = "SELECT indkey, indnkeyatts FROM pg_index WHERE indrelid = %s AND (indisunique OR indisexclusion)"


class Table(NamedTuple):
    oid: str
    name: str
    relkind: str
    is_temporary: bool
    is_partition: bool
    access_method: str | None


class Column(NamedTuple):
    number: str
    name: str
    type: str


def list_tables(session: Connection) -> list[Table]:
    return [Table(oid, name, relkind, temporary == "t", partition == "t", method) for oid, name, relkind, temporary, partition, method in ok(session, _TABLES)]


def list_columns(session: Connection, table: Table) -> list[Column]:
    return [Column(*row) for row in ok(session, _COLUMNS, (table.oid,))]


def _unique_keys(session: Connection, table: Table) -> list[list[str]]:
    return [numbers.split()[:int(count)] for numbers, count in ok(session, _UNIQUE_KEYS, (table.oid,))]


@dataclass
class History:
    """What was ever committed to a table. Columns are known by their numbers."""

    types: dict[str, str] = field(default_factory=dict)
    #: Columns that were dropped, changed their type, or were missing from a unique key.
    unfit_as_key: set[str] = field(default_factory=set)
    #: Columns that had a NULL or an infinite value.
    unfit_as_time: set[str] = field(default_factory=set)
    #: Minimums and maximums, of dates in days.
    extremes: dict[str, set[float]] = field(default_factory=lambda: defaultdict(set))
    is_referenced: bool = False


class Survey(Hooks):
    def __init__(self) -> None:
        #: By a table's first name, which is the one that it has when it is converted.
        self.histories: dict[str, History] = defaultdict(History)
        self.first_names: dict[str, str] = {}

    def after_statement(self, maintenance: Connection, is_idle: bool) -> None:
        if not is_idle:
            return
        referenced = {oid for oid, in ok(maintenance, "SELECT confrelid FROM pg_constraint WHERE contype = 'f'")}
        for table in list_tables(maintenance):
            if not table.is_temporary and not table.is_partition:
                history = self.histories[self.first_names.setdefault(table.oid, table.name)]
                history.is_referenced |= table.oid in referenced
                columns = list_columns(maintenance, table)
                _observe_definition(history, columns, _unique_keys(maintenance, table))
                _observe_values(history, maintenance, table, columns)

    def time_column(self, session: Connection, table: Table) -> Column | None:
        """The first suitable date or timestamp column, else the first integer column."""
        unfit = self.histories[table.name].unfit_as_time
        columns = [column for column in self._key_candidates(session, table) if column.number not in unfit]
        dates = [column for column in columns if column.type in DATE_TYPES]
        integers = [column for column in columns if column.type in INTEGER_TYPES]
        return next(iter(dates + integers), None)

    def chunk_interval(self, table: Table, column: Column) -> str:
        """An SQL expression for an interval that spreads the table's rows over a few chunks."""
        extremes = self.histories[table.name].extremes[column.number] or {0, 1000}
        length = int((max(extremes) - min(extremes)) / (_CHUNKS - 1)) + 1
        return str(length) if column.type in INTEGER_TYPES else f"interval '{length} days'"

    def distribution_column(self, session: Connection, table: Table) -> Column | None:
        """None for the target of a foreign key, which would need co-location unless it is a reference table."""
        if self.histories[table.name].is_referenced:
            return None
        return next((column for column in self._key_candidates(session, table) if column.type in _HASHABLE_TYPES), None)

    def _key_candidates(self, session: Connection, table: Table) -> list[Column]:
        unfit = self.histories[table.name].unfit_as_key
        keys = _unique_keys(session, table)
        return [column for column in list_columns(session, table) if column.number not in unfit and all(column.number in key for key in keys)]


def _observe_definition(history: History, columns: list[Column], keys: list[list[str]]) -> None:
    types = {column.number: column.type for column in columns}
    history.types = types | history.types
    for number, first_type in history.types.items():
        if types.get(number) != first_type or any(number not in key for key in keys):
            history.unfit_as_key.add(number)


def _observe_values(history: History, session: Connection, table: Table, columns: list[Column]) -> None:
    for column in columns:
        if column.type not in DATE_TYPES + INTEGER_TYPES or column.number in history.unfit_as_key | history.unfit_as_time:
            continue
        name = '"' + column.name.replace('"', '""') + '"'
        value = name if column.type in INTEGER_TYPES else f"extract(epoch FROM {name}) / 86400"
        has_nulls, *bounds = ok(session, f"SELECT bool_or({name} IS NULL), min({value}), max({value}) FROM {table.name}")[0]
        extremes = {float(bound) for bound in bounds if bound is not None}
        if has_nulls == "t" or any(map(math.isinf, extremes)):
            history.unfit_as_time.add(column.number)
        else:
            history.extremes[column.number] |= extremes
