"""A plugin that ignores publications gets the changes of columnar tables too."""

from harness.session import ok

CHANGES = "SELECT data FROM pg_logical_slot_get_changes('capture', NULL, NULL) WHERE data LIKE 'table %'"


def test_slot_gets_a_heaps_changes(make_server):
    server = make_server(config={"orochi.log_unpublished_changes": "on"})
    session = server.connect()
    ok(session, "CREATE EXTENSION orochi")
    ok(session, "SELECT pg_create_logical_replication_slot('capture', 'test_decoding')")
    decoded = []
    for policy in ("", "SELECT orochi.add_compression_policy('m', interval '50 years')"):
        ok(session, f"CREATE TABLE m (at date PRIMARY KEY, n int); SELECT orochi.create_hypertable('m', 'at', interval '9000 days'); {policy}")
        ok(session, "INSERT INTO m SELECT date '2025-01-06' + i, i FROM generate_series(1, 3000) i")
        if policy:
            ok(session, "SELECT orochi.compress_chunk(c, true) FROM orochi.show_chunks('m') c")
        for statement in ("UPDATE m SET n = 0 WHERE n = 7", "DELETE FROM m WHERE n = 2000", "TRUNCATE m", "DROP TABLE m"):
            ok(session, statement)
        decoded.append(ok(session, CHANGES))
    assert len(decoded[0]) == 3003
    assert decoded[1] == decoded[0]
