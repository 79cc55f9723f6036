"""Packed indexes: which ones are packed, and a chunk of ordinary metrics."""

from .session import ok

#: The time of item i's sample in minute m.
SAMPLE_TIME = "timestamptz '2025-01-06 00:00+00' + m * interval '1 min' + mod(i, 60) * interval '1 s'"


def is_packed(session, table: str) -> bool:
    """Whether packing saves space in any index of a table."""
    chunks = f"convert_from(orochi_internal.chunk_storage('{table}', true), 'UTF8')::jsonb"
    return ok(session, f"SELECT {chunks} @@ '$[*].saved_index_bytes > 0'") == [("t",)]


def pack(server, database: str, table: str) -> None:
    """Rewrites a columnar table with packed indexes."""
    session = server.connect(database, options={"orochi.row_store_rows": 0})
    ok(session, f"SELECT orochi.columnar_set_index_format('{table}', 'packed')")
    ok(session, f"VACUUM FULL {table}")
    assert is_packed(session, table)
    session.close()


def create_metrics(session, table: str, items: int, method: str = "heap", time: str = SAMPLE_TIME) -> str:
    """A hypertable with a primary key, the default index and a day of samples. Returns its chunk."""
    ok(session, f"""CREATE TABLE {table} (item bigint, at timestamptz, value float8, PRIMARY KEY (item, at));
        SELECT orochi.create_hypertable('{table}', 'at', interval '1 day'); SELECT orochi.set_chunk_access_method('{table}', '{method}')""")
    ok(session, f"""INSERT INTO {table} SELECT i, {time}, round((i + 9 * sin(m / 50.0) + random())::numeric, 1)
        FROM generate_series(0, 1439) m, generate_series(1, {items}) i ORDER BY m, i""")
    return ok(session, f"SELECT orochi.show_chunks('{table}')")[0][0]


def total_size(session, table: str) -> int:
    return int(ok(session, f"SELECT pg_total_relation_size('{table}')")[0][0])
