"""Conditions on the time that depend on the present: a hypertable gives the rows of a plain table, and the errors of a table partitioned by hand."""

import itertools
import random

import pytest

from harness import settings
from harness.session import ok, perform

pytestmark = pytest.mark.once
CONDITIONS = settings.size(150, 3000)
#: Far from each other, and with days that were left out or come twice.
ZONES = ("UTC", "America/New_York", "Asia/Kathmandu", "Pacific/Apia", "Pacific/Kiritimati", "X-167", "X+167", "Europe/Lisbon")
ROWS = """INSERT INTO {} SELECT at, row_number() OVER (ORDER BY at), unit FROM (
    SELECT now() - i * INTERVAL '7 hours' AS at FROM generate_series(-20, 60) i UNION SELECT now() - i * INTERVAL '15 days' FROM generate_series(0, 30) i
    UNION SELECT date_trunc(unit, now()) FROM unnest('{{day,week,month,quarter,year}}'::text[]) unit) a, LATERAL (SELECT 'day') b (unit)"""


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database with the same rows in a hypertable m, a partitioned table p and a plain table h."""
    session = server.connect(database)
    for table in ("m", "h"):
        ok(session, f"CREATE TABLE {table} (at timestamptz NOT NULL, v int, unit text)")
    ok(session, "CREATE TABLE p (LIKE m) PARTITION BY RANGE (at); CREATE TABLE p_all PARTITION OF p FOR VALUES FROM (MINVALUE) TO (MAXVALUE)")
    ok(session, "SELECT orochi.create_hypertable('m', 'at', INTERVAL '1 day')")
    ok(session, ROWS.format("h"))
    ok(session, "INSERT INTO m TABLE h; INSERT INTO p TABLE h")
    yield session
    session.close()


def shifts(choose):
    """An interval, or several."""
    number = choose.choice((0, 1, 2, 3, 12, 30, 45))
    unit = choose.choice(("hours", "days", "weeks", "months", "minutes"))
    return choose.choice((
        f"INTERVAL '{number} {unit}'", f"INTERVAL '1 {unit}' * {number}", f"{number} * INTERVAL '1 {unit}'",
        f"make_interval({unit.replace('minutes', 'mins')} => {number})",
        f"(INTERVAL '{number} {unit}' - INTERVAL '5 hours')", f"-INTERVAL '-{number} {unit}'", f"make_interval(0, {number % 5}, 0, {number})",
        f"INTERVAL '{number % 4} months {number} days -{number} hours'",
    ))


def moment(choose, depth=2):
    """An expression that goes on with the time."""
    if depth == 0:
        return choose.choice(("now()", "current_timestamp", "transaction_timestamp()", "localtimestamp", "current_date", "now()::date", "now()::timestamp",
                              "current_timestamp(0)", "now() AT TIME ZONE 'UTC'", "now() AT TIME ZONE 'Asia/Tokyo'", "now()::timestamp::timestamptz"))
    inner = moment(choose, depth - 1)
    unit = choose.choice(("minute", "hour", "day", "WEEK", "months", "quarter", "year", "decade"))
    return choose.choice((inner, f"({inner}) - {shifts(choose)}", f"({inner}) + {shifts(choose)}", f"date_trunc('{unit}', {inner})"))


@pytest.mark.slow(unless="^timestamp$")
@pytest.mark.parametrize("kind", ["timestamptz", "timestamp", "date"])
def test_rows_of_a_plain_table(db, kind):
    """Whatever the moment, also where a plan is kept and the time zone changes."""
    choose = random.Random(f"{settings.SEED} {kind}")
    ok(db, f"SET timezone = 'UTC'; CREATE TABLE k (at {kind} NOT NULL, v int); SELECT orochi.create_hypertable('k', 'at', INTERVAL '1 day')")
    ok(db, "INSERT INTO k SELECT at, v FROM h; CREATE TABLE plain AS TABLE k; SET plan_cache_mode = force_generic_plan")
    for number, later in zip(range(CONDITIONS), itertools.cycle(ZONES)):
        at = moment(choose, choose.choice((1, 2, 2, 3)))
        condition = choose.choice(("at > {}", "at >= {}", "{} < at", "{} <= at", "at < {}", "at = {}", "at BETWEEN {} AND now()")).format(f"({at})")
        ok(db, f"SET timezone = '{choose.choice(ZONES)}'")
        # In one statement, for now() has to be the same.
        one, other = (f"(SELECT count(*) AS n, sum(v) AS v FROM {table} WHERE {condition}) {table}" for table in ("k", "plain"))
        ok(db, f"PREPARE q{number} AS SELECT k.n = plain.n AND k.v IS NOT DISTINCT FROM plain.v, k.n, plain.n FROM {one}, {other}")
        for zone in (None, later):
            if zone:
                ok(db, f"SET timezone = '{zone}'")
            result = perform(db, f"EXECUTE q{number}")
            assert result.error or result.rows[0][0] == "t", f"{condition} in {zone}: {result}"
        ok(db, f"DEALLOCATE q{number}")


@pytest.mark.slow
def test_errors_of_a_partitioned_table(db):
    """Nothing is evaluated ahead that PostgreSQL would not evaluate, and no error comes or goes."""
    ok(db, """CREATE FUNCTION noisy(i int) RETURNS interval IMMUTABLE LANGUAGE plpgsql
            AS $$BEGIN RAISE NOTICE 'called'; RETURN i * INTERVAL '1 day'; END$$;
        CREATE FUNCTION fickle() RETURNS interval LANGUAGE plpgsql AS $$BEGIN RAISE NOTICE 'called'; RETURN INTERVAL '1 day'; END$$;
        CREATE FUNCTION recent() RETURNS timestamptz STABLE LANGUAGE sql AS 'SELECT now() - INTERVAL ''1 day''';
        CREATE FUNCTION failing() RETURNS interval STABLE LANGUAGE plpgsql AS $$BEGIN RAISE division_by_zero; END$$""")
    parts = ["date_trunc(unit, now())", "date_trunc('moon', now())", "date_trunc(NULL, now())", "now() - noisy(1)", "now() - noisy(v)", "now() - fickle()",
             "recent()", "now() - failing()", "now() - INTERVAL '300000 years'", "now() + INTERVAL '1 day' * 1e30", "now() - INTERVAL '178000000 years'",
             "now() AT TIME ZONE 'Nowhere/At_All'", "now() AT TIME ZONE unit", "now() - INTERVAL '1 day' / (v - v)", "now() - INTERVAL '1 day' / 0",
             "now() - v * INTERVAL '1 day'", "now() - NULL::interval", "(now() - INTERVAL '1 day')::text::timestamptz", "now()::date - v",
             "now()::date - 2147483647",
             "now()::date + (-2147483647 - 1)", "date_trunc('millennium', now()) - INTERVAL '5000 years'", "make_interval(secs => 'NaN') + now()",
             "now() - make_interval(secs => 1e300)", "now() - make_interval(days => NULL)", "now() - (INTERVAL '1 day' * 'Infinity'::float8)",
             "(SELECT now() - INTERVAL '1 day')", "clock_timestamp() - INTERVAL '1 day'", "'now'::timestamptz - INTERVAL '1 day'"]
    if int(ok(db, "SHOW server_version_num")[0][0]) >= 170000:
        parts += ["now() - INTERVAL 'infinity'", "now() - INTERVAL '-infinity'"]
    forms = ["at > {}", "{} <= at", "false AND at > {}", "v < 0 AND at > {}", "at > {} AND false", "(v > 0 OR at > {})",
             "CASE WHEN v IS NULL THEN at > {} ELSE true END"]
    ok(db, "SET client_min_messages = notice")
    for part, form in itertools.product(parts, forms):
        condition = form.format(part)
        expected, found = (perform(db, f"SELECT count(*), sum(v) FROM {table} WHERE {condition}") for table in ("p", "m"))
        plain = perform(db, f"SELECT count(*), sum(v) FROM h WHERE {condition}")
        assert (found.error or ("",))[0] in {(other.error or ("",))[0] for other in (expected, plain)}, f"{condition}: {found} instead of {expected}"
        assert found.error or found.rows == plain.rows, condition
        # Chunks may each evaluate what is not constant.
        assert bool(found.notices) <= bool(expected.notices or plain.notices), condition


def test_units_that_are_no_constants(db):
    """A parameter, a variable and a column say to what a moment is truncated."""
    expected = ok(db, "SELECT count(*) FROM h WHERE at >= date_trunc('month', now())")
    ok(db, "PREPARE q (text) AS SELECT count(*) FROM m WHERE at >= date_trunc($1, now())")
    for mode in ("auto", "force_generic_plan", "force_custom_plan"):
        ok(db, f"SET plan_cache_mode = {mode}")
        assert ok(db, "EXECUTE q ('month')") == expected
    ok(db, """CREATE FUNCTION f(unit text) RETURNS bigint LANGUAGE plpgsql AS $$
        BEGIN RETURN (SELECT count(*) FROM m WHERE at >= date_trunc(f.unit, now())); END$$""")
    assert ok(db, "SELECT f('month')") == expected
    joined = "SELECT u, count(*) FROM {} JOIN unnest('{{day,month}}'::text[]) u ON at >= date_trunc(u, now()) GROUP BY u ORDER BY u"
    assert ok(db, joined.format("m")) == ok(db, joined.format("h"))


def test_names_of_others(db):
    """A function or an operator that only looks like PostgreSQL's is not taken for it."""
    ok(db, """CREATE SCHEMA tricks;
        CREATE FUNCTION tricks.now() RETURNS timestamptz STABLE LANGUAGE sql AS 'SELECT pg_catalog.now() - INTERVAL ''10 days''';
        CREATE FUNCTION tricks.later(timestamptz, interval) RETURNS timestamptz STABLE LANGUAGE sql AS 'SELECT $1 OPERATOR(pg_catalog.-) $2 * 20';
        CREATE OPERATOR tricks.- (LEFTARG = timestamptz, RIGHTARG = interval, FUNCTION = tricks.later);
        CREATE FUNCTION tricks.unlike(timestamptz, timestamptz) RETURNS bool IMMUTABLE LANGUAGE sql AS 'SELECT $1 OPERATOR(pg_catalog.<) $2';
        CREATE OPERATOR tricks.> (LEFTARG = timestamptz, RIGHTARG = timestamptz, FUNCTION = tricks.unlike)""")
    ok(db, "SET search_path = tricks, pg_catalog, public")
    for condition in ("at > now()", "at >= now()", "at >= pg_catalog.now() - INTERVAL '1 day'",
                      "at > pg_catalog.now() - INTERVAL '1 day'", "at > current_timestamp"):
        assert ok(db, f"SELECT count(*) FROM m WHERE {condition}") == ok(db, f"SELECT count(*) FROM h WHERE {condition}"), condition
