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


class Kind(Hooks):
    #: Whether error messages and notices must equal a heap's. Elsewhere they name chunks and shards.
    compares_messages = False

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
    "heap_chunks": HeapChunks,
    "compressed_chunks": CompressedChunks,
    "cold_chunks": ColdChunks,
    "distributed": Distributed,
    "reference": Reference,
    "single_shard": SingleShard,
}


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
