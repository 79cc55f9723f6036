"""Every bucket of `time_bucket` begins at or before its times and after the one before, whatever the clocks do. Beside PostgreSQL's functions."""

import pytest

from harness.session import ok, perform

pytestmark = pytest.mark.once


@pytest.fixture(name="db")
def connection(server, database):
    """A session in a database of its own."""
    session = server.connect(database)
    ok(session, "SET search_path = public, orochi; SET timezone = 'UTC'")
    yield session
    session.close()


#: Zones, and days around which their clocks change: by an hour or half of one, at midnight or a minute after it, by 15 minutes or a day for good.
NIGHTS = {
    "America/New_York": ("2024-03-10", "2024-11-03"),
    "Europe/Berlin": ("2024-03-31", "2024-10-27", "1945-05-24"),
    "Australia/Lord_Howe": ("2024-04-07", "2024-10-06"),
    "Pacific/Chatham": ("2024-04-07", "2024-09-29"),
    "America/Sao_Paulo": ("2018-02-18", "2018-11-04"),
    "America/Havana": ("2024-03-10", "2024-11-03"),
    "America/St_Johns": ("2009-03-08", "2009-11-01"),
    "Asia/Kathmandu": ("1986-01-01", "2024-02-29"),
    "Pacific/Apia": ("2011-12-30", "2000-01-03"),
    "America/Juneau": ("1867-10-19",),
    "Africa/Casablanca": ("2012-07-20", "2012-08-20"),
    "+05:30": ("2024-01-01",),
}
#: Where midnight, or a time around it, comes twice: date_trunc has a day begin with the second one.
TWICE = ("America/Havana", "America/St_Johns", "America/Juneau")
WIDTHS = ("1 minute", "7 minutes", "15 minutes", "30 minutes", "1 hour", "90 minutes", "2 hours", "12 hours", "1 day", "25 hours", "3 days", "1 week",
          "1 month", "5 months", "1 year")
UNITS = {"minute": "1 minute", "hour": "1 hour", "day": "1 day", "week": "7 days", "month": "1 month", "quarter": "3 months", "year": "1 year"}


def follows(db, call, times):
    """Times whose buckets do not follow each other: that begin after them, whose beginning lies in another, or that overlap."""
    return ok(db, f"""SELECT at, bucket, later, again FROM (
            SELECT at, bucket, lead(bucket) OVER (ORDER BY at) AS later, {call.format("bucket")} AS again
            FROM {times}, LATERAL (SELECT {call.format("at")} AS bucket) b) x
        WHERE bucket > at OR again <> bucket OR later < bucket OR (later > bucket AND later <= at) ORDER BY at LIMIT 3""")


@pytest.mark.slow
@pytest.mark.parametrize("zone", NIGHTS)
def test_clocks(db, zone):
    """Nights in which clocks change, with every width, and with origins and offsets that are no midnights."""
    for night in NIGHTS[zone]:
        times = f"generate_series(timestamptz '{night}' - interval '2 days', timestamptz '{night}' + interval '3 days', interval '13 minutes') at"
        for width in WIDTHS:
            for more in ("", ", origin => '2001-07-04 01:40+00'", ", \"offset\" => '-95 minutes'"):
                call = f"time_bucket('{width}', {{}}, '{zone}'{more})"
                assert follows(db, call, times) == [], (night, call)


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("zone", [zone for zone in NIGHTS if zone not in TWICE])
def test_date_trunc(db, zone):
    """Units of the calendar are those of date_trunc, wherever the clocks show its result."""
    for night in NIGHTS[zone]:
        times = f"generate_series(timestamptz '{night}' - interval '3 days', timestamptz '{night}' + interval '40 days', interval '17 minutes')"
        for unit, width in UNITS.items():
            other = ok(db, f"""SELECT at, bucket, plain FROM {times} at,
                    LATERAL (SELECT time_bucket('{width}', at, '{zone}') AS bucket, date_trunc('{unit}', at, '{zone}') AS plain) x
                WHERE bucket <> plain AND plain AT TIME ZONE '{zone}' = date_trunc('{unit}', at AT TIME ZONE '{zone}') LIMIT 3""")
            assert other == [], (night, unit)


def test_repeated_hours(db):
    """In the night in which an hour comes twice there are two buckets of it, and the day has 25 hours."""
    night = "generate_series(timestamptz '2024-11-03 00:00-04', timestamptz '2024-11-03 23:59-05', interval '1 minute') at"
    for width, lengths in (("1 hour", {"60"}), ("15 minutes", {"15"}), ("1 day", {"1500"})):
        rows = ok(db, f"SELECT count(*) FROM {night} GROUP BY time_bucket('{width}', at, 'America/New_York')")
        assert {row[0] for row in rows} == lengths, width


#: Times of all ages, none of them round.
AGES = """(SELECT timestamp '4400-02-01 BC' + i * i * interval '517 hours 13 minutes' FROM generate_series(0, 300) i
    UNION ALL SELECT timestamp '1999-12-20' + i * interval '59 minutes' FROM generate_series(0, 800) i
    UNION ALL SELECT timestamp '2000-01-03' + i * interval '1 hour' FROM generate_series(-200, 200) i) ages (at)"""


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("width", WIDTHS)
def test_ages(db, width):
    """Without a time zone: times long before the origin, and on the edge of a bucket."""
    for more in ("", ", timestamp '2000-01-31 05:00'", ", \"offset\" => '-1 day'", ", \"offset\" => '40 days 1 hour'"):
        call = f"time_bucket('{width}', {{}}{more})"
        assert follows(db, call, AGES) == [], call


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("width", WIDTHS)
def test_same_by_every_way(db, width):
    """A time with and without a zone, in the zone UTC, on a heap and in batches, and with a width that the planner does not know."""
    ok(db, f"""CREATE TABLE h AS SELECT at, at AT TIME ZONE 'UTC' AS tz, interval '{width}' AS width FROM {AGES};
        CREATE TABLE c (LIKE h) USING columnar; INSERT INTO c TABLE h""")
    ok(db, "CALL columnar_compact('c')")
    for offset in ("0", "-1 day", "2 days 3 hours", "1 month", "-30 days"):
        more = f", \"offset\" => interval '{offset}'"
        ways = [f"time_bucket('{width}', at{more}) FROM h", f"time_bucket('{width}', at{more}) FROM c", f"time_bucket(width, at{more}) FROM h",
                f"time_bucket('{width}', tz{more}) AT TIME ZONE 'UTC' FROM c", f"time_bucket('{width}', tz, 'UTC'{more}) AT TIME ZONE 'UTC' FROM h"]
        found = [ok(db, f"SELECT at, {way} ORDER BY at, 2") for way in ways]
        for way, rows in zip(ways, found, strict=True):
            assert rows == found[0], (offset, way)


@pytest.mark.slow
def test_months_from_the_31st(db):
    """Months begin where the origin plus so many months lies: on the last day of shorter ones."""
    for months in (1, 2, 5, 12):
        begins = f"SELECT timestamp '2020-12-31 03:00' + n * interval '{months} months' AS b FROM generate_series(-60, 60) n"
        other = ok(db, f"""SELECT at, bucket, plain FROM generate_series(timestamp '2019-01-15', timestamp '2025-01-15', interval '11 hours') at,
                LATERAL (SELECT time_bucket('{months} months', at, timestamp '2020-12-31 03:00') AS bucket,
                    (SELECT max(b) FROM ({begins}) m WHERE b <= at) AS plain) x
            WHERE bucket <> plain LIMIT 3""")
        assert other == [], months


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("width", ["1 day", "3 days", "2 weeks", "24 hours", "1 month", "7 months", "100 years"])
def test_dates(db, width):
    """Dates are in the buckets of their midnights, and those beyond all timestamps have buckets, too."""
    dates = "(SELECT date '4400-02-01 BC' + i * i FROM generate_series(0, 1600) i UNION ALL SELECT date '2024-02-01' + i FROM generate_series(0, 500) i) x (at)"
    for more in ("", ", {} '2020-12-31'", ", \"offset\" => interval '-2 days'"):
        other = ok(db, f"""SELECT at, time_bucket('{width}', at{more.format("date")}) FROM {dates}
            WHERE time_bucket('{width}', at{more.format("date")}) <> time_bucket('{width}', at::timestamp{more.format("timestamp")}) LIMIT 3""")
        assert other == [], more
    assert ok(db, f"SELECT time_bucket('{width}', date '5874000-06-01') BETWEEN date '5873899-01-01' AND date '5874000-06-01'") == [("t",)]


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("call", [
    "time_bucket('1 day', date '2025-01-01', interval '1 hour')", "time_bucket('36 hours', date '2025-01-01')",
    "time_bucket('1 hour', date '2025-01-01', date '2024-01-01')", "time_bucket('0', date '2025-01-01')",
    "time_bucket('1 month 1 day', now(), 'UTC')", "time_bucket('-1 day', now(), 'UTC')", "time_bucket('1 day', now(), 'no such zone')",
    "time_bucket('1 day', now(), 'UTC', origin => 'infinity')", "time_bucket('1 month', now()::timestamp, 'infinity'::timestamp)",
])
def test_refused(db, call):
    """What has no meaning is an error of the argument."""
    outcome = perform(db, f"SELECT {call}")
    assert outcome.error and outcome.error[0] == "22023", outcome


def test_infinity(db):
    """Infinite times are buckets of their own."""
    for kind, more in (("timestamp", ""), ("timestamptz", ""), ("timestamptz", ", 'Europe/Berlin'"), ("date", "")):
        for time in ("infinity", "-infinity"):
            for width in ("1 day", "1 month"):
                assert ok(db, f"SELECT time_bucket('{width}', '{time}'::{kind}{more})") == [(time,)], (kind, width)


def test_calls_of_timescaledb(db):
    """Calls with the names of arguments that TimescaleDB documents, and with literals."""
    ok(db, "CREATE TABLE m (time timestamptz NOT NULL, v float8); INSERT INTO m VALUES ('2024-05-14 10:14+00', 1), ('2024-05-14 11:20+00', 7)")
    for call, expected in {
            "time_bucket('5 minutes', time)": "2024-05-14 10:10:00+00",
            "time_bucket(bucket_width => '1 hour', ts => time)": "2024-05-14 10:00:00+00",
            "time_bucket('1 hour', time, '2024-01-01 00:30+00'::timestamptz)": "2024-05-14 09:30:00+00",
            "time_bucket('1 week', time, origin => '2024-01-02')": "2024-05-14 00:00:00+00",
            "time_bucket('1 week', time, timezone => 'Europe/Moscow')": "2024-05-12 21:00:00+00",
            "time_bucket('1 week', time, 'Europe/Moscow', \"offset\" => '1 day')": "2024-05-13 21:00:00+00",
            "time_bucket('1 hour', time, \"offset\" => '15 minutes')": "2024-05-14 09:15:00+00",
            "time_bucket('1 day', time, INTERVAL '2 hours')": "2024-05-14 02:00:00+00",
            "time_bucket(INTERVAL '1 month', time)": "2024-05-01 00:00:00+00",
            "time_bucket('1 day', time::date)": "2024-05-14",
            "time_bucket('7 days', time::timestamp, origin => '2024-01-01')": "2024-05-13 00:00:00",
            "time_bucket(10, 27, \"offset\" => 5)": "25",
            "time_bucket(bucket_width => 10, ts => 27)": "20",
    }.items():
        assert ok(db, f"SELECT {call} FROM m ORDER BY time LIMIT 1") == [(expected,)], call
    assert ok(db, """SELECT first(v, time), last(v, time), histogram(v, 0, 10, 2), approximate_row_count(relation => 'm'),
        hypertable_size(hypertable => 'm') > 0 FROM m""") == [("1", "7", "{0,1,1,0}", "0", "t")]


@pytest.mark.slow
def test_histogram(db):
    """A value is in the range that width_bucket says, for all kinds of floats; NaN is above all."""
    values = "-Infinity,-1.7e308,-1e308,-1,-1e-320,0,5e-324,0.1,0.3,0.7,1,2.9999999999999996,3,1e308,1.7e308,Infinity"
    ok(db, f"CREATE TABLE v AS SELECT v FROM unnest('{{{values}}}'::float8[]) v")
    # PostgreSQL 15 has width_bucket put some values just below the upper limit above it.
    for low, high in (("-1.7e308", "1.7e308"), ("0", "1"), ("-1", "3"), ("0", "5e-324"), ("-1e-320", "1e308"), ("0.1", "0.7")):
        for count in (1, 2, 3, 10, 100000):
            other = ok(db, f"""SELECT v FROM v, LATERAL (SELECT histogram(x, {low}, {high}, {count}) AS h FROM (SELECT v.v) y (x)) h
                WHERE h[CASE WHEN v < {high} THEN least(width_bucket(v, {low}, {high}, {count}), {count}) ELSE {count} + 1 END + 1] <> 1""")
            assert other == [], (low, high, count)
    assert ok(db, "SELECT histogram('NaN', 0, 1, 2)") == [("{0,0,0,1}",)]
    for limits in ("1, 0, 2", "0, 0, 2", "'NaN', 1, 2", "0, 'NaN', 2", "'-Infinity', 1, 2", "0, 1, 0", "0, 1, -1", "0, 1, 2147483647"):
        outcome = perform(db, f"SELECT histogram(1, {limits})")
        assert outcome.error and outcome.error[0] == "22023", (limits, outcome)
