"""Functions granted to PUBLIC: invalid arguments raise a proper error, change nothing and never crash the server."""

import itertools
import random
import re
from pathlib import Path

import pytest

from harness import settings
from harness.session import ok, perform

ROOT = Path(__file__).resolve().parents[2]

#: Relations of every kind, a table of another session, and numbers that belong to none.
SCHEMA = """SET search_path = public, orochi;
    CREATE TABLE h (at timestamptz NOT NULL, v int); SELECT create_hypertable('h', 'at');
    INSERT INTO h SELECT '2024-01-01', i FROM generate_series(1, 10) i;
    DO $$ BEGIN EXECUTE format('ALTER TABLE %s RENAME TO chunk', (SELECT chunk FROM orochi.chunks)); END $$;
    CREATE TABLE c (at int, v text) USING columnar; INSERT INTO c SELECT i, i FROM generate_series(1, 10) i;
    CREATE TABLE p (at int PRIMARY KEY); INSERT INTO p VALUES (1);
    CREATE SEQUENCE s; CREATE VIEW v AS SELECT 1 AS at; CREATE MATERIALIZED VIEW m AS SELECT 1 AS at; CREATE TYPE pair AS (a int, b int);
    CREATE FOREIGN DATA WRAPPER nowhere; CREATE SERVER nowhere FOREIGN DATA WRAPPER nowhere; CREATE FOREIGN TABLE f (at int) SERVER nowhere;
    CREATE TEMP TABLE mine (at int) USING columnar"""
RELATIONS = ("h", "c", "p", "chunk", "p_pkey", "s", "v", "m", "f", "pair", "pg_class", "0", "4294967295")
#: All that there is to change: relations with their files, owners and privileges, columns, labels, jobs, rows.
EVERYTHING = """SELECT md5(string_agg(x, '' ORDER BY x)) FROM (
    SELECT format('%s %s %s %s %s', oid, relname, relowner, relfilenode, relacl) AS x FROM pg_class WHERE relpersistence <> 't'
    UNION ALL SELECT format('%s %s %s %s', attrelid, attname, atttypid, attnotnull) FROM pg_attribute WHERE attrelid >= 16384
    UNION ALL SELECT l::text FROM pg_seclabel l UNION ALL SELECT j::text FROM orochi_internal.job j
    UNION ALL SELECT h::text FROM h UNION ALL SELECT c::text FROM c UNION ALL SELECT p::text FROM p) x"""
#: Functions of the extension, which are in three schemas.
MEMBERS = "SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND refobjid = (SELECT oid FROM pg_extension WHERE extname = 'orochi')"
FUNCTIONS = f"""SELECT format('%I.%I', n.nspname, p.proname), p.prokind::text,
        array_to_string(ARRAY(SELECT format_type(t, NULL) FROM unnest(p.proargtypes) t), ';')
    FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE p.oid IN ({MEMBERS}) ORDER BY p.oid"""


def values(kind, *texts):
    """NULL and some others of a type."""
    return (f"NULL::{kind}", *(f"'{text}'::{kind}" for text in texts))


JOB = "jsonb_populate_record(NULL::orochi_internal.job, '{}')"
#: Edge-case and invalid values of each type.
VALUES = {
    "regclass": values("regclass", *RELATIONS),
    "regnamespace": values("regnamespace", "public", "pg_catalog", "orochi_internal", "0", "4294967295"),
    "interval": values("interval", "1 day", "0", "-1 month", "1 month 1 hour", "178000000 years", "2147483647 days"),
    "timestamp with time zone": values("timestamptz", "now", "infinity", "-infinity", "4714-11-24 00:00+00 BC", "294276-12-31 23:59:59+00"),
    "timestamp without time zone": values("timestamp", "2024-02-29", "infinity", "4714-11-24 BC", "294276-12-31 23:59:59"),
    "date": values("date", "2024-02-29", "-infinity", "4714-11-24 BC", "5874897-12-31"),
    "smallint": values("int2", "0", "-32768", "32767"),
    "integer": values("int", "0", "1", "-2147483648", "2147483647"),
    "bigint": values("int8", "0", "-9223372036854775808", "9223372036854775807"),
    "double precision": values("float8", "0", "NaN", "infinity", "1.7e308", "-1.7e308", "5e-324"),
    "boolean": values("bool", "true", "false"),
    "text": (*values("text", "", "UTC", "at", "no such", "a\"b''c"), "repeat('x', 100000)"),
    "jsonb": values("jsonb", "{}", "null", "5", '"1 day"', "[1]", '{"hypertable": "h", "drop_after": "1 day"}'),
    "integer[]": (*values("int[]", "{}", "{1,2,3}", "{NULL,1,NULL}", "{{1,2},{3,4}}", "[5:7]={1,2,3}"), "array_fill(NULL::int, ARRAY[100002])"),
    "bytea": (*values("bytea", "", "\\xdeadbeef"), "decode(repeat('ff', 500), 'hex')"),
    "anyelement": ("NULL::int", "1", "'x'::text", "point '(1,1)'", "NULL::c", "NULL::h", "NULL::pair", "ARRAY[1, NULL]"),
    '"any"': ("NULL", "5", "interval '1 day'", "interval '-300000 years'", "now()", "date 'infinity'", "'x'::text", "'2024-01-01'", "point '(1,1)'"),
    "cstring": values("cstring", "", "[1]", "\\x01"), "oid": values("oid", "0", "4294967295"), "name": values("name", "at"),
    "cstring[]": values("cstring[]", "{3}", "{}", "{{1},{2}}"), "bigint[]": values("bigint[]", "{1,2}", "{-1,NULL}", "{{1},{2}}", "{}"),
    "text[]": values("text[]", "{}", "{NULL}", "{{a},{b}}", "{a.b.c.*}"),
    "real[]": values("real[]", "{1}", "{{1},{2}}", "{NULL}", "{}"),
    "double precision[]": values("float8[]", "{0.5}", "{NaN,NULL}", "{{1},{2}}", "{}"), "numeric[]": values("numeric[]", "{1}", "{NaN}", "{1e400}"),
    "vector": values("public.vector", "[1]", "[1,2,3]", "[0,0,0]", "[3e38,3e38,-3e38]"),
    "sparsevec": values("public.sparsevec", "{}/1", "{1:3e38,3:-1}/3", "{1000000000:1}/1000000000"), "bit": values("varbit", "", "1", "101010101"),
    "halfvec": values("public.halfvec", "[1]", "[1,2,3]", "[65504,0,-65504]"),
    "hyperloglog": ("NULL::orochi.hyperloglog", "(SELECT orochi.hyperloglog_agg(i) FROM generate_series(1, 3) i)"),
    "tdigest": ("NULL::orochi.tdigest", "(SELECT orochi.tdigest_agg(i) FROM generate_series(1, 3) i)", "(SELECT orochi.tdigest_agg('NaN'))"),
    **{kind: (f"NULL::orochi.{kind}", *(f"(SELECT orochi.{call} FROM (VALUES {rows}) p (at, v))"
                                        for rows in ("(now(), float8 'NaN')", "(timestamptz '4714-11-25 BC', 1e308), ('294276-12-30', -1e308)")))
       for kind, call in {"timeweightsummary": "time_weight('linear', at, v)", "countersummary": "counter_agg(at, v)", "statssummary1d": "stats_agg(v)",
                          "statssummary2d": "stats_agg(v, v)", "candlestick": "candlestick_agg(at, v, v)", "timevector": "timevector(at, v)"}.items()},
    "tstzrange": values("tstzrange", "empty", "(,)", "[-infinity,infinity]", "[2024-01-01,2024-01-02)"),
    "real": values("real", "0", "NaN", "3e38"),
    "record": ("NULL::record", "(1, 2)", "ROW()", "(now(), 'x')", "(1, NULL)::pair"),
    "anycompatible": ("NULL::int", "1", "1.5::float8", "'x'::text"),
    "int8multirange": values("int8multirange", "{}", "{(,)}"),
    "uuid": ("NULL::uuid", "gen_random_uuid()"),
    "xid": values("xid", "0", "3", "4294967295"), "regprocedure": values("regprocedure", "0", "4294967295", "abs(int)"),
    "time_range": ("NULL::orochi.time_range", "orochi.by_range('at', 5)", "orochi.by_range(NULL, NULL::interval)"),
    # SQL has no value of it, so no such call is understood.
    "internal": ("NULL",),
    "orochi_internal.job": ("NULL::orochi_internal.job", JOB.format('{"job_id": 1, "proc": "x(); SELECT", "timezone": "x"}'),
                            JOB.format('{"schedule_interval": "0", "fixed_schedule": true, "timezone": "UTC", "initial_start": "-infinity"}')),
}


@pytest.fixture(name="db")
def connection(server, database):
    """A session of a superuser in a database with relations of every kind."""
    session = server.connect(database)
    ok(session, SCHEMA)
    yield session
    session.close()


@pytest.fixture(name="stranger")
def unprivileged_session(server, database, db):
    """A session of a role with only the privileges of PUBLIC."""
    name = f"stranger_{database}"
    ok(db, f"CREATE ROLE {name} LOGIN")
    session = server.connect(database, user=name)
    ok(session, "SET search_path = public, orochi; SET statement_timeout = '60s'; SET client_min_messages = error")
    yield session
    session.close()
    server.wait_ready()
    server.query(f"DROP OWNED BY {name}; DROP ROLE {name}", database=database)


def calls(functions, most, seed):
    """Calls of every function with each value of each argument, and with combinations of them: all, or some where there are too many."""
    chance = random.Random(seed)
    for name, kind, types in functions:
        lists = [VALUES[type_name] for type_name in types.split(";") if type_name]
        chosen = [[chance.choice(others) if place != number else value for place, others in enumerate(lists)]
                  for number, known in enumerate(lists) for value in known]
        combinations = itertools.product(*lists) if len(lists) < 4 else ([chance.choice(known) for known in lists] for _ in range(most))
        combinations = list(combinations)
        for arguments in chosen + chance.sample(combinations, min(most, len(combinations))):
            call = f"{name}({', '.join(arguments)})"
            yield f"CALL {call}" if kind == "p" else f"SELECT {call}" + " FROM generate_series(1, 3)" * (kind == "a")


def is_builtin_error(session, call, error):
    """Whether a replacement for one of PostgreSQL's functions fails exactly as the original does."""
    original = call.replace("SELECT orochi_internal.", "SELECT pg_catalog.", 1)
    return original != call and perform(session, original).error == error


@pytest.mark.slow
def test_whatever_is_passed(db, stranger):
    """An unprivileged role calls every function with edge-case arguments, and gets no internal error."""
    VALUES["regclass"] = values("regclass", *RELATIONS, ok(db, "SELECT 'mine'::regclass::oid")[0][0])
    before = ok(db, EVERYTHING)
    faults = []
    for call in calls(ok(db, FUNCTIONS), settings.size(40, 2000), settings.SEED):
        outcome = perform(stranger, call)
        if outcome.error and outcome.error[0][:2] in ("XX", "58", "57") and not is_builtin_error(stranger, call, outcome.error):
            faults.append((call[:300], outcome))
    assert not faults, "\n".join(f"{call}: {outcome}" for call, outcome in faults[:20])
    assert ok(db, EVERYTHING) == before


@pytest.mark.slow
@pytest.mark.once
def test_on_a_standby(make_server, copies):
    """There every function answers the owner of tables, or says that it cannot write."""
    server = make_server(name="primary")
    server.psql("CREATE EXTENSION orochi;" + SCHEMA + """; CREATE TABLE n (at int NOT NULL); SELECT create_hypertable('n', 'at', 10);
        CREATE FUNCTION present() RETURNS int STABLE RETURN 100; SELECT set_integer_now_func('n', 'present'); CREATE ROLE keeper LOGIN;
        """ + "".join(f"ALTER TABLE {table} OWNER TO keeper;" for table in "hcpn"))
    copies.append(server.replica())
    session = copies[0].connect(user="keeper", options={"search_path": "public,orochi", "statement_timeout": "60s"})
    for query in ("tier_status('h')", "show_chunks('h', older_than => interval '1 day')", "orochi_internal.integer_now('n')"):
        assert ok(session, f"SELECT * FROM {query}")
    ok(session, "SET client_min_messages = error")
    VALUES["regclass"] = values("regclass", *RELATIONS)
    outcomes = {call[:200]: perform(session, call) for call in calls(ok(session, FUNCTIONS), 5, settings.SEED)}
    faults = [f"{call}: {outcome}" for call, outcome in outcomes.items() if outcome.error and "TransactionIds" in outcome.error[2]]
    assert not faults, "\n".join({fault.split("(")[0]: fault for fault in faults}.values())


#: States with which an aggregate of others begins, and its results for a value in each range and for the sum of three arrays; None is an error.
STARTS = {
    "{0,0,0,0}": ("{0,1,1,1}", "{0,3,3,3}"), "[7:10]={0,0,0,0}": ("[7:10]={0,1,1,1}", "[7:10]={0,3,3,3}"),
    "{0,0,0,2147483647}": (None, "{0,3,3,2147483647}"), "{}": (None, None), "{1}": (None, None), "{0,0,0,NULL}": (None, None),
    "{NULL,NULL,NULL,NULL}": (None, None), "{{0,0},{0,0}}": (None, None), "{0,0,0,0,0,0}": (None, None),
    "{" + ",".join(["NULL"] * 100002) + "}": (None, None),
}


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("start", STARTS, ids=lambda start: start[:20])
def test_aggregates_of_others(db, start):
    """An aggregate that somebody makes of the parts of ours begins with a state of any form, and is passed arrays of any form."""
    ok(db, f"""CREATE AGGREGATE counted (float8, float8, float8, int) (SFUNC = orochi_internal.histogram_add, STYPE = int[], INITCOND = '{start}');
        CREATE AGGREGATE summed (int[]) (SFUNC = orochi_internal.histogram_merge, STYPE = int[], INITCOND = '{start}')""")
    counted, summed = STARTS[start]
    for call, right in {"counted(v, 0, 2, 2)": counted, "summed(ARRAY[0,1,1,1])": summed, "counted(v, 0, 100000, 100000)": None, "summed('{NULL,1}')": None,
                        "summed('{{0,1},{1,1}}')": None, "summed('{}')": None, "summed('{1,2,3,4,5}')": None}.items():
        outcome = perform(db, f"SELECT {call} FROM generate_series(0, 2) v")
        assert outcome.rows == [(right,)] if right else outcome.error and outcome.error[0] == "22023", (call, outcome)


def test_parts_are_not_for_everybody(db, stranger):
    """Aggregates are granted to PUBLIC, but their support functions are not."""
    for call in ("histogram_add(NULL, 1, 0, 1, 1)", "histogram_merge(NULL, NULL)"):
        outcome = perform(stranger, f"SELECT orochi_internal.{call}")
        assert outcome.error and outcome.error[0] == "42501", (call, outcome)
    for user in (stranger, db):
        assert ok(user, "SELECT first(i, i), last(i, i), histogram(i, 0, 4, 2) FROM generate_series(1, 3) i") == [("1", "3", "{0,1,2,0}")]
        assert ok(user, "SELECT last(i, i) OVER w, histogram(i, 0, 4, 2) OVER w FROM generate_series(1, 3) i WINDOW w AS (ORDER BY i)") == [
            ("1", "{0,1,0,0}"), ("2", "{0,1,1,0}"), ("3", "{0,1,2,0}")]


def test_list(db):
    """docs/reference/public-functions.md lists exactly the functions granted to PUBLIC, and none is SECURITY DEFINER."""
    real = ok(db, f"""SELECT DISTINCT format('%s.%s', n.nspname, p.proname), CASE WHEN p.prosecdef THEN 'owner' ELSE 'caller' END
        FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace, aclexplode(COALESCE(p.proacl, acldefault('f', p.proowner))) a
        WHERE p.oid IN ({MEMBERS}) AND a.grantee = 0 AND a.privilege_type = 'EXECUTE'""")
    text = (ROOT / "docs/reference/public-functions.md").read_text(encoding="utf-8")
    rows = [line.strip("| ").split(" | ") for line in text.splitlines() if line.startswith(("| `", "  `"))]
    documented = [(name, "caller") for names, *_ in rows for name in re.findall(r"`([\w.]+)`", names)]
    assert sorted(documented) == sorted(real)


#: A call of each function that reads or writes no more than it is told, with arguments that it accepts.
ORDINARY = {
    "columnar_options": "'c'", "columnar_stripes": "'c'", "columnar_stats": "'c'", "columnar_check": "'c'", "columnar_set_options": "'c', reset => false",
    "columnar_compact_goal": "'c'", "columnar_compact_step": "'c', 5", "approximate_row_count": "'c'", "hypertable_size": "'h'",
    "hypertable_detailed_size": "'h'", "chunks_detailed_size": "'h'", "histogram": "1, 0, 2, 2",
    "first": "1::int, 1::int", "last": "1::int, 1::int", "time_bucket": "'1 day'::interval, now()::timestamptz, 'UTC'::text",
}


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("name", ORDINARY)
def test_null(db, name):
    """NULL for an argument gives NULL or nothing, an empty histogram included, or an error that names the argument."""
    arguments = ORDINARY[name].split(", ")
    ok(db, f"SELECT {name}({', '.join(arguments)})")
    for number, argument in enumerate(arguments):
        label, arrow, value = argument.rpartition("=> ")
        given = [*arguments[:number], f"{label}{arrow}NULL{value[value.find('::'):] if '::' in value else ''}", *arguments[number + 1:]]
        outcome = perform(db, f"SELECT {name}({', '.join(given)})")
        if outcome.error:
            assert outcome.error[0] == "22004" and re.fullmatch(r"\w+ must not be null", outcome.error[2]), (given, outcome)
        elif (name, number) != ("columnar_compact_step", 1):
            assert not outcome.rows or outcome.rows == [(None,)], (given, outcome)


def test_sizes(db):
    """Plain tables, partitions that are partitioned or lie elsewhere, and relations that are gone."""
    ok(db, """CREATE TABLE parts (at int, v int) PARTITION BY RANGE (at);
        CREATE TABLE part PARTITION OF parts FOR VALUES FROM (0) TO (10) PARTITION BY LIST (v);
        CREATE TABLE below PARTITION OF part DEFAULT; CREATE FOREIGN TABLE elsewhere PARTITION OF parts FOR VALUES FROM (10) TO (20) SERVER nowhere;
        INSERT INTO parts SELECT 1, i FROM generate_series(1, 1000) i; ANALYZE below""")
    total = ok(db, "SELECT pg_total_relation_size('below')")[0][0]
    assert ok(db, "SELECT chunk, total_bytes FROM chunks_detailed_size('parts')") == [("below", total), ("elsewhere", "0")]
    for table in ("parts", "part", "below"):
        assert ok(db, f"SELECT hypertable_size('{table}'), approximate_row_count('{table}')") == [(total, "1000")], table
    for gone in ("NULL", "4294967295"):
        assert ok(db, f"SELECT hypertable_size({gone}), approximate_row_count({gone})") == [(None, None)]
        assert ok(db, f"SELECT total_bytes FROM hypertable_detailed_size({gone})") == []
