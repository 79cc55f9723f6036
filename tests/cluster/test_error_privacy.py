"""A constraint violation shows the columns that one server shows, and no others."""

import pytest

from harness import settings
from harness.mirror import KINDS, ROLE, attempt, mirror

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")

HYPERTABLE = "orochi.create_hypertable('t', 'at', 100)"
CONVERSIONS = {**KINDS, "hypertable": HYPERTABLE, "distributed hypertable": f"{KINDS['distributed']}, {HYPERTABLE}"}
COLUMNS = """gone int, hidden text DEFAULT 'secret, default', id int, at int DEFAULT 1, n int NOT NULL DEFAULT 1 CHECK (n > 0), given text,
    twice int GENERATED ALWAYS AS (n * 2) STORED, PRIMARY KEY (id, at), CHECK (id < 100), UNIQUE (id, at, hidden)"""
SETUP = f"""ALTER TABLE t DROP gone; INSERT INTO t (id, hidden, given) SELECT generate_series(1, 6), 'secret', 'secret too';
    CREATE VIEW shown AS SELECT id, at, n, given FROM t WHERE n < 10 AND hidden LIKE 'secret%' WITH CHECK OPTION;
    CREATE FUNCTION same(int) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1 + 0 / ($1 - 77); END';
    ALTER TABLE t ADD CHECK (same(n) = n); GRANT UPDATE (twice) ON t TO {ROLE};
    GRANT SELECT (id, at, n), INSERT (id, at, n, given), UPDATE (id, at, n, given) ON t, shown TO {ROLE}"""
VIOLATIONS = [
    "INSERT INTO t (id, n) VALUES (1$, NULL)", "INSERT INTO t (id, n, given) VALUES (1$, 0, 'mine')", "INSERT INTO t (id, at) VALUES ($, NULL)",
    "INSERT INTO t (id) VALUES ($) ON CONFLICT (id, at) DO UPDATE SET n = NULL",
    "INSERT INTO t (id) VALUES ($) ON CONFLICT (id, at) DO UPDATE SET n = same(0), given = 'mine'",
    "INSERT INTO t (id, n) VALUES ($, 0) ON CONFLICT (id, at) DO UPDATE SET twice = DEFAULT",
    "UPDATE t SET n = 0 WHERE id = $", "UPDATE t SET n = same(n) - 1, given = 'mine' WHERE id = $", "UPDATE t SET at = NULL WHERE id = $",
    "UPDATE t SET id = 10$ WHERE id = $", "UPDATE t SET id = 10$, at = 500, given = 'mine' WHERE id = $",
    "MERGE INTO t USING (SELECT 1$ AS k) s ON id = k WHEN NOT MATCHED THEN INSERT (id, n) VALUES (k, 0)",
    "MERGE INTO t USING (SELECT 1$ AS k) s ON n = k WHEN NOT MATCHED THEN INSERT (id, n, given) VALUES (k, 0, 'mine')",
    "MERGE INTO t USING (SELECT $ AS k) s ON id = k WHEN MATCHED THEN UPDATE SET n = 0 WHEN NOT MATCHED THEN INSERT (id) VALUES (k)",
    "WITH w AS (INSERT INTO t (id, n) VALUES (1$, 0) RETURNING id) TABLE w",
    "INSERT INTO shown (id, n) VALUES (1$, 0)", "INSERT INTO shown (id, n, given) VALUES (1$, 10, 'mine') RETURNING id",
    "UPDATE shown SET n = 10 WHERE id = $", "UPDATE shown SET id = 1$, n = 10 WHERE id = $",
    "INSERT INTO shown (id) VALUES ($) ON CONFLICT (id, at) DO UPDATE SET n = 10",
    "COPY t (id, n, given) FROM STDIN\n1$\t0\tmine\n", "COPY t (id, n) FROM STDIN\n1$\t77\n", "COPY t (id, n) FROM STDIN WHERE id > 0\n1$\t0\n",
]


@pytest.fixture(name="db", params=CONVERSIONS)
def mirrored_table(cluster, server, database, request):
    with mirror(cluster, server.connect(database)) as db:
        db.create(COLUMNS, CONVERSIONS[request.param])
        db.define(SETUP)
        if request.param == "hypertable":
            del db.nodes[1:]
        yield db


def violations(db, statements):
    """The errors of the cluster and of the single server, for local and remote rows."""
    for statement in statements:
        # On any local partitioned table, PostgreSQL fails an assertion if ON CONFLICT assigns only generated columns.
        if len(db.nodes) == 1 and "SET twice" in statement:
            continue
        for key in "123":
            script = (f"SET LOCAL ROLE {ROLE}", statement.replace("$", key))
            expected = attempt(db.plain, *script)
            assert expected.sqlstate[:2] in ("22", "23", "44"), expected.report
            for node in db.nodes:
                found = attempt(node, *script)
                assert "secret" not in found.report, script
                yield script, found, expected


@pytest.mark.slow(unless="^distributed$")
def test_column_privileges(db):
    for script, found, expected in violations(db, VIOLATIONS):
        assert found == expected, script


@pytest.mark.slow(keep=1)
def test_hidden_key(db):
    db.define("ALTER TABLE t DROP CONSTRAINT t_pkey; UPDATE t SET hidden = DEFAULT")
    for script, found, expected in violations(db, ["INSERT INTO t (id) VALUES ($)", "COPY t (id) FROM STDIN\n$\n", "UPDATE t SET id = 6 WHERE id = $"]):
        assert found == expected, script


@pytest.mark.slow(keep=1)
def test_hidden_foreign_key(db):
    db.define("ALTER TABLE t ADD FOREIGN KEY (id, n, hidden) REFERENCES t (id, at, hidden)")
    for script, found, expected in violations(db, ["INSERT INTO t (id, n) VALUES (1$, 2)", "UPDATE t SET n = 2 WHERE id = $"]):
        assert found == expected, script


@pytest.mark.slow(unless="^hypertable$")
def test_row_security(db):
    db.define(f"GRANT SELECT ON t TO {ROLE}; ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY everything ON t USING (true)")
    supported = [sql for sql in VIOLATIONS if "COPY" not in sql and "SET id" not in sql]
    for script, found, expected in violations(db, [*supported, "INSERT INTO t (id) VALUES ($)"]):
        assert found == expected and not found.detail, script
