"""The kinds of tables: each converts the tables that a file creates, and checks in the catalogs that it has."""

from psycopg2.extensions import connection as Connection

from .. import settings
from ..session import ok, perform
from .execution import Hooks, NotApplicable
from .parser import Step
from .results import FIRST_NORMAL_OID
from .survey import Column, Survey, Table, list_columns, list_tables

_SHARDS = 4
_TIER = "SELECT s.tier FROM orochi.hypertables h, orochi.tier_status(h.hypertable) s WHERE s.chunk::oid = %s"
_COLUMNSTORE_STATUS = """SELECT index_name, table_name, covered_blocks = blocks
    FROM pg_class c JOIN pg_am a ON a.oid = relam, orochi.columnstore_status(c.oid)
    WHERE amname = 'columnstore' AND relkind = 'i' AND relpersistence <> 't'"""
#: The name of an index changes with the number of its table's columns.
_MISSING_INDEXES = f"""SELECT format('CREATE INDEX %%I ON %%s USING columnstore (%%s)', name, c.oid::regclass, columns)
    FROM pg_class c JOIN pg_am a ON a.oid = relam, format('columnstore_%%s_%%s', c.oid, relnatts) name,
        LATERAL (SELECT array_to_string((array_agg(quote_ident(attname) ORDER BY attnum))[:32], ', ') AS columns
                 FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated <> 'v') l
    WHERE c.oid >= {FIRST_NORMAL_OID} AND amname = 'heap' AND relkind IN ('r', 'm') AND relnamespace::regnamespace::text NOT LIKE 'orochi%%'
        AND columns IS NOT NULL AND NOT EXISTS (SELECT FROM pg_class WHERE relname = name::name)"""


class Kind(Hooks):
    #: Whether error messages and notices must equal a heap's. Elsewhere they name chunks and shards.
    compares_messages = False
    #: The beginnings of notices that only this kind gives, by design.
    own_notices: tuple[str, ...] = ()

    def __init__(self, survey: Survey) -> None:
        self.survey = survey
        self.seen: set[str] = set()
        #: The names of the tables that are of this kind.
        self.converted: list[str] = []
        #: Why others are not, unless the file asks for that.
        self.gaps: list[str] = []

    def after_creation(self, session: Connection, step: Step) -> None:
        for table in list_tables(session):
            if table.oid not in self.seen:
                self.seen.add(table.oid)
                self.add_table(session, table, step)

    def add_table(self, session: Connection, table: Table, step: Step) -> None:
        raise NotImplementedError

    def reason_to_skip(self) -> str | None:
        """Why equal results do not show that the file works on this kind."""
        if self.gaps:
            return "; ".join(self.gaps)
        return None if self.converted else "the file creates no table that can be of this kind"


class RowStore(Kind):
    """Columnar tables with the default settings: statements with few rows write to the row store."""

    compares_messages = True
    options = {"default_table_access_method": settings.ACCESS_METHOD}

    def add_table(self, session: Connection, table: Table, step: Step) -> None:
        # Partitioned tables have no storage, and USING can name another access method.
        if table.access_method == settings.ACCESS_METHOD:
            self.converted.append(table.name)


class Stripes(RowStore):
    """Every row goes to a stripe at once."""

    options = {**RowStore.options, "orochi.row_store_rows": "0"}


class Compacted(RowStore):
    """All tables are compacted after every statement."""

    def after_statement(self, maintenance: Connection, is_idle: bool) -> None:
        tables = ok(maintenance, f"""SELECT c.oid::regclass FROM pg_class c JOIN pg_am a ON a.oid = relam
            WHERE amname = 'columnar' AND relkind IN ('r', 'm') AND relpersistence <> 't' AND c.oid >= {FIRST_NORMAL_OID}""")
        for table, in tables:
            outcome = perform(maintenance, "CALL orochi.columnar_compact(%s::regclass)", (table,))
            # The file may hold a strong lock, or have dropped the table in the meantime.
            assert outcome.error is None or outcome.error[0] in ("55P03", "42P01", "22P02"), f"compaction of {table}: {outcome}"


class Columnstore(Kind):
    """Heaps with a columnstore index on their first 32 columns, which is refreshed whenever no transaction is open.

    So a statement reads stripes, except for the blocks that open transactions have changed."""

    compares_messages = True
    own_notices = ("NOTICE:  dropping the column also drops columnstore index",)
    # Otherwise small tables would keep their sequential scans.
    options = {"orochi.enable_heap_scan": "on"}

    def __init__(self, survey: Survey) -> None:
        super().__init__(survey)
        self.has_stripes = False

    def add_table(self, session: Connection, table: Table, step: Step) -> None:
        if table.access_method == "heap" and table.relkind == "r":
            self.converted.append(table.name)
            _create_columnstore_indexes(session, "c.oid = %s", table.oid)

    def after_statement(self, maintenance: Connection, is_idle: bool) -> None:
        # A prepared transaction keeps its locks.
        if not is_idle or ok(maintenance, "SELECT FROM pg_prepared_xacts WHERE database = current_database()"):
            return
        # The statement may have added a column, or dropped an index together with a column.
        _create_columnstore_indexes(maintenance, "relpersistence <> %s", "t")
        for index, table, is_covered in ok(maintenance, _COLUMNSTORE_STATUS):
            if is_covered == "f":
                ok(maintenance, f"VACUUM (INDEX_CLEANUP ON) {table}")
                # The refresh would repair a block that has missed a change.
                assert not ok(maintenance, "SELECT * FROM orochi.columnstore_check(%s)", (index,)), f"{index} differs from its table"
                ok(maintenance, "SELECT orochi.columnstore_refresh(%s)", (index,))
        self.has_stripes = self.has_stripes or bool(ok(maintenance, f"{_COLUMNSTORE_STATUS} AND covered_blocks > 0"))

    def reason_to_skip(self) -> str | None:
        return super().reason_to_skip() or (None if self.has_stripes else "the file commits no rows to a permanent table, so it has no stripes")


class HeapChunks(Kind):
    def add_table(self, session: Connection, table: Table, step: Step) -> None:
        if table.is_partition or step.time_column == "none":
            return
        if table.is_temporary or table.relkind == "p":
            self.gaps.append(f"{table.name} is temporary or partitioned (accept that with -- @time_column none)")
            return
        column = _named_column(session, table, step.time_column) if step.time_column else self.survey.time_column(session, table)
        if column is None:
            self.gaps.append(f"{table.name} has no date or integer column without NULLs in all its unique keys (accept that with -- @time_column none)")
            return
        interval = self.survey.chunk_interval(table, column)
        # The default index would take a name that the file may use.
        _convert(session, table, f"create_hypertable(%s::oid::regclass, %s, {interval}, create_default_indexes => false, migrate_data => true)", column.name)
        assert ok(session, "SELECT FROM orochi.hypertables WHERE hypertable::oid = %s", (table.oid,)), f"{table.name} is not a hypertable"
        self.converted.append(table.name)


class CompressedChunks(HeapChunks):
    """Chunks are compressed as soon as no transaction is open, so later statements read and change compressed chunks."""

    def __init__(self, survey: Survey) -> None:
        super().__init__(survey)
        self.chunks: set[str] = set()

    def after_statement(self, maintenance: Connection, is_idle: bool) -> None:
        if not is_idle:
            return
        for chunk, in ok(maintenance, "SELECT chunk::oid FROM orochi.chunks"):
            if chunk not in self.chunks:
                self.chunks.add(chunk)
                self.convert_chunk(maintenance, chunk)

    def convert_chunk(self, session: Connection, chunk: str) -> None:
        ok(session, "SELECT orochi.compress_chunk(%s::oid::regclass)", (chunk,))
        assert ok(session, "SELECT amname FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE c.oid = %s", (chunk,)) == [("columnar",)]

    def reason_to_skip(self) -> str | None:
        return super().reason_to_skip() or (None if self.chunks else "the file commits no rows, so it has no chunks")


class ColdChunks(CompressedChunks):
    def convert_chunk(self, session: Connection, chunk: str) -> None:
        ok(session, "SELECT orochi.move_chunk_to_tier(%s::oid::regclass, 'cold')", (chunk,))
        assert ok(session, _TIER, (chunk,)) == [("cold",)]


class Reference(Kind):
    def add_table(self, session: Connection, table: Table, step: Step) -> None:
        if table.is_temporary:
            self.gaps.append(f"{table.name} is temporary")
        elif not table.is_partition:
            self.distribute(session, table, step)

    def distribute(self, session: Connection, table: Table, step: Step) -> None:
        _make_reference_table(session, table)
        self.converted.append(table.name)


class SingleShard(Reference):
    def distribute(self, session: Connection, table: Table, step: Step) -> None:
        _convert(session, table, "create_distributed_table(%s::oid::regclass, NULL)")
        assert _distribution(session, table) == [(None, "1")], f"{table.name} is not a single-shard table"
        self.converted.append(table.name)


class Distributed(Reference):
    """Tables without a suitable distribution column become reference tables."""

    def distribute(self, session: Connection, table: Table, step: Step) -> None:
        if step.distribution_column is None:
            column = self.survey.distribution_column(session, table)
        elif step.distribution_column == "none":
            column = None
        else:
            column = _named_column(session, table, step.distribution_column)
        if column is None:
            _make_reference_table(session, table)
            return
        _convert(session, table, f"create_distributed_table(%s::oid::regclass, %s, {_SHARDS})", column.name)
        assert _distribution(session, table) == [(column.name, str(_SHARDS))], f"{table.name} is not distributed"
        self.converted.append(table.name)


BY_NAME: dict[str, type[Kind]] = {
    "row_store": RowStore,
    "stripes": Stripes,
    "compacted": Compacted,
    "columnstore": Columnstore,
    "heap_chunks": HeapChunks,
    "compressed_chunks": CompressedChunks,
    "cold_chunks": ColdChunks,
    "distributed": Distributed,
    "reference": Reference,
    "single_shard": SingleShard,
}


def _create_columnstore_indexes(session: Connection, condition: str, argument: str) -> None:
    for statement, in ok(session, f"{_MISSING_INDEXES} AND {condition}", (argument,)):
        ok(session, statement)


def _named_column(session: Connection, table: Table, name: str) -> Column:
    columns = {column.name: column for column in list_columns(session, table)}
    assert name in columns, f"a directive names the column {name}, which {table.name} does not have"
    return columns[name]


def _convert(session: Connection, table: Table, call: str, *arguments: str) -> None:
    """Calls a function whose first argument is the table. Only a refusal as unsupported skips the kind."""
    outcome = perform(session, f"SELECT orochi.{call}", (table.oid, *arguments))
    if outcome.error and outcome.error[0] == "0A000":
        raise NotApplicable(f"{table.name}: {outcome.error[2]}")
    assert outcome.error is None, f"conversion of {table.name}: {outcome}"


def _make_reference_table(session: Connection, table: Table) -> None:
    _convert(session, table, "create_reference_table(%s::oid::regclass)")
    assert _distribution(session, table) == [(None, None)], f"{table.name} is not a reference table"


def _distribution(session: Connection, table: Table) -> list[tuple]:
    return ok(session, "SELECT distribution_column, shard_count FROM orochi.distributed_tables WHERE table_name::oid = %s", (table.oid,))
