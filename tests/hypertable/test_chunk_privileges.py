"""Creating a partition repeats no privilege check of the table's definition, and runs no user code as superuser."""

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="about the extension")
PARTITION = pytest.mark.parametrize("partition", ["create_hypertable('m', 'time', 10)", "create_distributed_table('m', 'time', 3)"])


@pytest.fixture
def db(server, database):
    session = server.connect(database)
    ok(session, """CREATE ROLE chunk_owner; CREATE SCHEMA closed; CREATE TABLE log (who text); GRANT INSERT ON log TO PUBLIC;
        GRANT CREATE ON SCHEMA public TO chunk_owner; CREATE TABLE m (time int NOT NULL, word text); ALTER TABLE m OWNER TO chunk_owner""")
    yield session
    ok(session, "ROLLBACK; RESET ROLE; DROP OWNED BY chunk_owner CASCADE; DROP ROLE chunk_owner")
    session.close()


@pytest.mark.slow(keep=2)
@PARTITION
@pytest.mark.parametrize("prefix", ["", "LOCK TABLE m;"], ids=["in a worker", "in the session"])
def test_definitions_of_another_role(db, partition, prefix):
    ok(db, """CREATE FUNCTION closed.audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.log VALUES (current_user); RETURN NEW; END';
        REVOKE ALL ON FUNCTION closed.audit FROM PUBLIC; REVOKE TRIGGER ON m FROM chunk_owner;
        CREATE TRIGGER early BEFORE INSERT ON m FOR EACH ROW WHEN (NEW.time > 1 - 1) EXECUTE FUNCTION closed.audit();
        CREATE CONSTRAINT TRIGGER late AFTER INSERT ON m FROM log FOR EACH ROW EXECUTE FUNCTION closed.audit();
        CREATE EXTENSION btree_gist SCHEMA closed; CREATE EXTENSION citext SCHEMA closed; CREATE COLLATION closed.bytes FROM "C";
        CREATE FUNCTION twice(int) RETURNS int IMMUTABLE RETURN $1 * 2;
        CREATE INDEX ON m (twice(time)) WHERE time > twice(1); CREATE INDEX ON m USING gist (time); CREATE INDEX ON m (word COLLATE closed.bytes);
        CREATE INDEX ON m ((word::closed.citext) closed.citext_pattern_ops); ALTER TABLE m ADD CHECK (time < twice(1000))""")
    ok(db, f"SET ROLE chunk_owner; SELECT orochi.{partition}")
    ok(db, f"{prefix} INSERT INTO m VALUES (5, 'a'), (15, 'b'), (25, 'c'); RESET ROLE")
    assert ok(db, "TABLE log") == [("chunk_owner",)] * 6


@PARTITION
def test_user_code_runs_as_the_owner(db, partition):
    ok(db, """SET ROLE chunk_owner;
        CREATE FUNCTION note() RETURNS void LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.log VALUES (current_user); END';
        CREATE FUNCTION bound() RETURNS int IMMUTABLE LANGUAGE plpgsql SET work_mem = '1MB' AS 'BEGIN PERFORM public.note(); RETURN 1000; END';
        ALTER TABLE m ADD CHECK (time < bound()); CREATE INDEX ON m ((time + bound())) WHERE time < bound()""")
    ok(db, f"SELECT orochi.{partition}")
    ok(db, "INSERT INTO m VALUES (5), (-2147483648); RESET ROLE")
    assert ok(db, "SELECT DISTINCT who FROM log") == [("chunk_owner",)]


@pytest.mark.parametrize("call", ["revoked()", "inlined(time)"])
def test_constraints_gain_no_privileges(db, call):
    ok(db, f"""CREATE FUNCTION revoked() RETURNS int IMMUTABLE SECURITY DEFINER LANGUAGE plpgsql AS $$ BEGIN RAISE 'called'; END $$;
        REVOKE ALL ON FUNCTION revoked FROM PUBLIC;
        CREATE FUNCTION closed.hidden() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RAISE 'called'; END $$;
        CREATE FUNCTION inlined(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT $1 + closed.hidden()';
        SET ROLE chunk_owner; CREATE TABLE checked (time int CHECK (time < {call}))""")
    assert perform(db, "SELECT orochi.create_distributed_table('checked', 'time', 2)").error[0] == "42501"
