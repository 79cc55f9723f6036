"""Parquet and Avro values against PostgreSQL's assignment casts, in COPY and in pipelines."""

import datetime
import itertools
import struct
import uuid
from collections import namedtuple
from decimal import Decimal

import pytest

from harness import settings
from harness.parquet import assert_same, fails
from harness.pipelines import alter, create, start, wait_for, wait_for_messages
from harness.session import ok, perform

pytestmark = pytest.mark.skipif(not settings.COLUMNAR, reason="needs the extension")

WHOLE = ["int2", "int4", "int8", "numeric(20, 0)", "positive"]
NUMBERS = [*WHOLE, "float4", "float8", "numeric", "numeric(9, 2)", "money"]
TIMES = ["date", "time", "time(0)", "timestamp", "timestamp(0)", "timestamptz", "interval"]
STRINGS = ["text", "varchar(5)", "char(12)"]
COLUMNS = [*NUMBERS, *TIMES, *STRINGS, "timetz", "bool", "bit", "uuid", "bytea", "jsonb"]
#: Midnight in Berlin, a skipped and a repeated hour there, and the time before standard zones.
MOMENTS = ["2024-02-29 23:00:00", "2024-03-31 02:30:00.625", "2024-10-27 02:30:00", "1880-01-01 00:10:00"]
#: `values` maps a literal of the natural type to the value for the writers.
Source = namedtuple("Source", "natural arrow avro values")
Case = namedtuple("Case", "id source literal column")


def sources(arrow):
    def logical(stored, name, **more):
        return {"type": stored, "logicalType": name, **more}

    def parsed(parse, literals):
        return {literal: parse(literal) for literal in literals.split()}

    yield Source("bool", arrow.bool_(), "boolean", {"true": True, "false": False})
    for bits in (8, 16, 32, 64):
        yield Source("int8", getattr(arrow, f"int{bits}")(), {32: "int", 64: "long"}.get(bits), parsed(int, f"1 {-2 ** (bits - 1)}"))
        yield Source("numeric", getattr(arrow, f"uint{bits}")(), None, parsed(int, f"{2 ** bits - 1}"))
    yield Source("float4", arrow.float16(), None, parsed(float, "3 0.333251953125"))
    yield Source("float4", arrow.float32(), "float", parsed(float, "3 0.1 1234567 3e10 NaN"))
    yield Source("float8", arrow.float64(), "double", parsed(float, "3 -0 2.5 0.30000000000000004 1.0000000596046448 32768 1e18 1e300 1e-300 -Infinity"))
    for kind in (arrow.decimal128(9, 3), arrow.decimal256(50, 3)):
        yield Source("numeric", kind, logical("bytes", "decimal", precision=kind.precision, scale=3), parsed(Decimal, "1.000 -1.255 40000.000"))
    yield Source("date", arrow.date32(), logical("int", "date"), {"2024-03-01": 19783, "0001-12-31 BC": -719163, "infinity": 2**31 - 1})
    for unit, name, per_milli in (("ms", "millis", 1), ("us", "micros", 10**3), ("ns", "nanos", 10**6)):
        clock = {"ms": logical("int", "time-millis"), "us": logical("long", "time-micros")}.get(unit)
        yield Source("time", (arrow.time32 if unit == "ms" else arrow.time64)(unit), clock, {"01:00:00.625": 3600625 * per_milli})
        yield Source("interval", arrow.duration(unit), None, {"-25:00:00.625": -90000625 * per_milli})
        ticks = {text: int(datetime.datetime.fromisoformat(text + "Z").timestamp() * 1000) * per_milli for text in MOMENTS}
        ticks |= {"0001-12-31 00:00 BC": -719163 * 86400000} if unit == "ms" else {}
        yield Source("timestamp", arrow.timestamp(unit), logical("long", f"local-timestamp-{name}"), ticks)
        instants = {f"{text} UTC": value for text, value in ticks.items()} | {"infinity": 2**63 - 1}
        yield Source("timestamptz", arrow.timestamp(unit, "UTC"), logical("long", f"timestamp-{name}"), instants)
    yield Source("interval", None, logical("fixed", "duration", size=12), {"1 mon 2 days 3.004 s": struct.pack("<III", 1, 2, 3004)})
    guid = uuid.UUID(int=2**127 + 171)
    yield Source("uuid", arrow.uuid(), None, {str(guid): guid.bytes})
    yield Source("uuid", None, logical("string", "uuid"), {str(guid): guid})
    yield Source("unknown", arrow.string(), "string", parsed(str, "1 2.5 word 2024-02-29T23:00:00Z"))
    yield Source("unknown", None, {"type": "enum", "symbols": ["yes"]}, {"yes": "yes"})
    yield Source("unknown", arrow.binary(), "bytes", {"1": b"1", "word": b"word"})
    yield Source("unknown", arrow.binary(2), {"type": "fixed", "size": 2}, {"no": b"no"})
    yield Source("unknown", arrow.json_(), None, parsed(str, "1 2.5"))


def is_number(case):
    return case.source.natural in NUMBERS


def expected(db, case):
    """The text of the stored value, or None for a refusal. The branches are the documented differences from INSERT."""
    natural, column = case.source.natural, COLUMNS[case.column]
    value = f"'{case.literal}'" + ("" if natural == "unknown" else f"::{natural}")
    if is_number(case) and column in WHOLE and float(case.literal) % 1 > 0:
        return None
    if natural == "unknown" and column == "jsonb" and perform(db, f"SELECT {value}::jsonb").error:
        value = f"to_jsonb({value}::{'bytea' if isinstance(case.source.values[case.literal], bytes) else 'text'})"
    elif column in ("bool", "bit") and (natural == "bool" or case.literal == "1"):
        value = f"{value}::int::{column}"
    elif natural.startswith("float") and column == "money":
        value = f"'{case.literal}'::numeric"
    elif natural == "interval" and case.source.arrow and column in NUMBERS:
        value = case.source.values[case.literal]
    outcome = perform(db, f"INSERT INTO oracle (c{case.column}) VALUES ({value}) RETURNING c{case.column}")
    return None if outcome.error else outcome.rows[0][0]


def write_cases(tools, path, cases, in_lists):
    """One row for each case, with a value only in its column."""
    source, names = cases[0].source, sorted({f"c{case.column}" for case in cases})
    rows = [{"id": case.id, f"c{case.column}": source.values[case.literal]} for case in cases]
    if path.suffix == ".parquet":
        columns = {name: tools.arrow.array([row.get(name) for row in rows], source.arrow) for name in names}
        if in_lists:
            columns = {name: tools.arrow.ListArray.from_arrays(range(len(rows) + 1), values) for name, values in columns.items()}
        tools.parquet.write_table(tools.arrow.table({"id": [case.id for case in cases], **columns}), path)
        return
    is_named = isinstance(source.avro, dict) and source.avro["type"] in ("fixed", "enum")
    fields = [{"name": name, "type": ["null", {**source.avro, "name": name} if is_named else source.avro]} for name in names]
    with open(path, "wb") as file:
        tools.avro.writer(file, {"type": "record", "name": "row", "fields": [{"name": "id", "type": "int"}, *fields]}, rows)


def set_zone(db, zone):
    ok(db, f"""SET TimeZone = '{zone}'; ALTER DATABASE "{db.info.dbname}" SET TimeZone = '{zone}'""")


@pytest.mark.slow
@pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin", "America/St_Johns"])
@pytest.mark.parametrize(("form", "in_lists"), [("parquet", False), ("parquet", True), ("avro", False)])
def test_every_type_into_every_column(db, folder, tools, zone, form, in_lists):
    set_zone(db, zone)
    ok(db, "CREATE DOMAIN positive AS int CHECK (VALUE > 0)")
    for table, suffix in (("oracle", ""), ("copied", "[]" * in_lists), ("piped", "[]" * in_lists)):
        ok(db, f"CREATE TABLE {table} (id int, {', '.join(f'c{number} {kind}{suffix}' for number, kind in enumerate(COLUMNS))})")
    single, ids, cases, rows = folder / f"_single.{form}", itertools.count(), [], 0
    preview = create(db, "file", "piped", form, name="preview", path=str(single))
    for source in (it for it in sources(tools.arrow) if (it.arrow if form == "parquet" else it.avro)):
        own = [Case(next(ids), source, literal, column) for literal in source.values for column in range(len(COLUMNS))]
        # A number without a unit stops its file.
        stopping = [case for case in own if is_number(case) and COLUMNS[case.column] in TIMES and Decimal(case.literal).is_finite()]
        for case in own if form == "parquet" else stopping:
            write_cases(tools, single, [case], in_lists)
            if form == "parquet":
                outcome = perform(db, f"COPY copied (id, c{case.column}) FROM '{single}'")
                assert not outcome.error or outcome.error[0][:2] in ("22", "23"), (case, outcome)
            if case in stopping[:len(TIMES)]:
                assert ok(db, f"SELECT action, error ~ 'epoch' FROM orochi.preview_pipeline({preview})") == [("stop", "t")], case
        write_cases(tools, folder / f"{own[0].id}.{form}", [case for case in own if case not in stopping], in_lists)
        cases, rows = cases + own, rows + len(own) - len(stopping)
    wait_for_messages(db, start(db, "file", "piped", form, path=str(folder)), rows)
    assert ok(db, "SELECT error FROM orochi.pipeline_dead_letters WHERE error !~ '^column \"c[0-9]+\": '") == []
    columns, differences = ", ".join(f"c{number}{'[1]' * in_lists}" for number in range(len(COLUMNS))), []
    stored = [{int(row[-1]): row for row in ok(db, f"SELECT {columns}, id FROM {table}")} for table in ["piped"] + ["copied"] * (form == "parquet")]
    for case in cases:
        found, natural = [table[case.id][case.column] or "NULL" if case.id in table else None for table in stored], case.source.natural
        if COLUMNS[case.column] == "jsonb" and natural != "unknown":
            wanted = "t"
            found = [ok(db, f"SELECT (%s::jsonb #>> '{{}}')::{natural} = %s", (it, case.literal))[0][0] for it in found]
        else:
            wanted = expected(db, case)
        if set(found) != {wanted}:
            differences.append(f"{case.source.arrow or case.source.avro} {case.literal} into {COLUMNS[case.column]}: {found}, not {wanted}")
    assert not differences, "\n".join(differences)


def test_instants_fractions_and_dead_letters(db, folder):
    set_zone(db, "Europe/Berlin")
    ok(db, f"""CREATE TYPE given AS (at timestamptz, n numeric(4, 3)); CREATE TYPE wanted AS (at timestamp, n int);
        CREATE TABLE t (day date, n int, nested wanted[], doc jsonb, note text); CREATE TABLE piped (LIKE t);
        CREATE VIEW v AS SELECT at AS day, n, ARRAY[(at, 1)::given] AS nested, jsonb 'null' AS doc, at AS note
            FROM CAST('2024-03-01' AS timestamptz) at, unnest('{{1,2.5}}'::float8[]) n;
        COPY (TABLE v LIMIT 1) TO '{folder}/_first.parquet'; COPY v TO '{folder}/a.parquet'""")
    row = ("2024-03-01", "1", r'{"(\"2024-03-01 00:00:00\",1)"}', "null")
    for options in ("", "(FREEZE)"):
        assert ok(db, f"TRUNCATE t; COPY t FROM '{folder}/_first.parquet' {options}; TABLE t") == [(*row, "2024-03-01 00:00:00+01")]
        fails(db, f"TRUNCATE t; COPY t FROM '{folder}/a.parquet' {options}", "22P02", "2.5 has a fraction")
    if db.server_version >= 170000:
        assert perform(db, f"COPY t FROM '{folder}/a.parquet' (ON_ERROR ignore)").status == "COPY 1"
    wait_for_messages(db, start(db, "file", "piped", "parquet", path=str(folder), mapping={"note": "lower(note)"}), 2)
    alter(db, 1, fields={"n": "float8"}, mapping={"n": "n / 2.5", "note": "lower(note)"})
    ok(db, "SELECT orochi.replay_dead_letters(1)")
    wait_for(db, "TABLE piped", [(*row, "2024-02-29t23:00:00z")] * 2)


@pytest.mark.slow
def test_files_of_other_tools(db, folder, tools):
    """pandas writes integers with a gap as doubles, and DuckDB their sums."""
    set_zone(db, "Europe/Berlin")
    midnight = tools.pandas.Timestamp("2024-03-01", tz="Europe/Berlin")
    frame = tools.pandas.DataFrame({"n": [3, None], "day": midnight, "naive": midnight.tz_localize(None), "compact": 20240301})
    frame.to_parquet(first := folder / "pandas.parquet")
    frame.to_parquet(folder / "int96.parquet", use_deprecated_int96_timestamps=True)
    tools.polars.read_parquet(first).write_parquet(folder / "polars.parquet")
    tools.duckdb.execute(f"COPY (SELECT * REPLACE (sum(n::int) OVER (PARTITION BY n) AS n) FROM '{first}') TO '{folder}/duckdb.parquet'")
    ok(db, f"CREATE TABLE t (n int, day date, naive timestamp, compact date); COPY t FROM '{folder}/*.parquet'")
    wait_for_messages(db, start(db, "file", "t", "parquet", path=str(folder)), 8)
    assert ok(db, "SELECT count(*), sum(n), day, naive, compact FROM t GROUP BY 3, 4, 5") == [("16", "24", "2024-03-01", "2024-03-01 00:00:00", "2024-03-01")]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["float4", "float8"])
def test_random_floats(db, folder, kind):
    """Half of the last group are ties when rounded to the digits of a numeric."""
    ok(db, f"""CREATE TABLE source (id int, a numeric, b text, c float4, d float8); CREATE TABLE t (LIKE source); CREATE TABLE piped (LIKE source);
        SELECT setseed(0.5); CREATE TABLE floats AS SELECT i AS id, x AS a, x AS b, x AS c, x AS d FROM (
            SELECT i, CASE WHEN i < 5000 THEN round(random()::numeric - 0.5, i % 17) * ('1e' || i % 31 - 9)::numeric
                WHEN i < 6000 THEN random() ELSE i / 2.0 + CASE WHEN i < 6100 THEN 1e5 ELSE 1e14 END END::{kind} AS x FROM generate_series(1, 6200) i) s;
        INSERT INTO source TABLE floats; COPY floats TO '{folder}/a.parquet'; COPY t FROM '{folder}/a.parquet'""")
    wait_for_messages(db, start(db, "file", "piped", "parquet", path=str(folder)), 6200)
    assert_same(db, "t")
    assert_same(db, "piped")


@pytest.mark.slow
def test_instant_in_a_union(db, folder, tools):
    set_zone(db, "Europe/Berlin")
    union = ["null", {"type": "long", "logicalType": "timestamp-millis"}, "string"]
    with open(folder / "a.avro", "wb") as file:
        tools.avro.writer(file, {"type": "record", "name": "row", "fields": [{"name": "day", "type": union}]}, [{"day": 1709247600000}, {"day": "2024-03-01"}])
    ok(db, "CREATE TABLE t (day date)")
    start(db, "file", "t", "avro", path=str(folder))
    wait_for(db, "TABLE t", [("2024-03-01",)] * 2)
