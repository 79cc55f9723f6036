"""A source database with a table for each built-in type, and the messages that the Debezium engine produces for it."""

import collections
import json
import os
import re
import subprocess
import sys
from pathlib import Path

from . import process
from .consumers import LARGE

SETUP = """CREATE EXTENSION hstore; CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('sad', 'fine'); CREATE TYPE pair AS (n int, s text);
    CREATE DOMAIN price AS numeric(10, 2); CREATE DOMAIN moment AS timestamp(3)"""
_TIMES = ["2025-03-04 05:06:07.123456", "1969-12-31 23:59:59.5", "1970-01-02", "1500-01-01", "9999-12-31 23:59:59"]
_CLOCK = ["00:00", "00:00:01.5", "23:59:58.123456"]
_FLOATS = ["0.1", "-1e-30", "3.4e38", "NaN", "Infinity", "-Infinity"]
_TEXTS = ["", "1434", 'a "b" \\ {é,😀}\n', "NULL"]
_JSON = ['{"a": [1, 2.50, null]}', '"1"', "1", "null", "[]"]
#: Each type also gets a table with an array of these values.
TYPES = {
    "bool": ["t", "f"], "int2": ["-32768"], "int4": ["2147483647"], "int8": ["-9223372036854775808"], "float4": _FLOATS, "float8": _FLOATS,
    "numeric": ["0", "1434", "-1.500", "1e40"], "numeric(10,2)": ["19.99", "-26506.32", "0"], "numeric(12,0)": ["1434", "-2650632"],
    "money": ["19.99", "-26506.32"], "text": _TEXTS, "varchar(20)": _TEXTS, "char(20)": _TEXTS, "name": _TEXTS, '"char"': ["a"], "citext": _TEXTS,
    "bytea": ["", "\\x00ff", "\\xd78df8"], "date": _TIMES, "timestamp": _TIMES, "timestamp(3)": _TIMES, "timestamp(0)": _TIMES, "timestamptz": _TIMES,
    "time": _CLOCK, "time(3)": _CLOCK, "time(0)": _CLOCK, "timetz": ["01:02:03.5+00", "01:02:03+05:30"],
    "interval": ["5 min", "-1.000001 s", "3 days", "1 year 2 mon -3 days 4 h"], "uuid": ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"],
    "json": _JSON, "jsonb": _JSON, "jsonpath": ["$.a[*]"], "xml": ["<a>b</a>", "YWJj"], "bit(1)": ["0", "1"],
    "bit(10)": ["0000000000", "0100000101"], "bit(24)": ["111101010101110111010111"], "varbit": ["101", "00101", ""], "varbit(12)": ["101", "00101"],
    "inet": ["192.0.2.1/24", "2001:db8::1"], "cidr": ["192.0.2.0/24"], "macaddr": ["08:00:2b:01:02:03"], "macaddr8": ["08:00:2b:01:02:03:04:05"],
    "point": ["(1.5,-2)"], "line": ["{1,2,3}"], "lseg": ["[(0,0),(1,1)]"], "box": ["(1,1),(0,0)", "(1e300,0.1),(-2,-7)"],
    "path": ["[(0,0),(1,1)]", "((0,0),(1,1),(0,0))", "((3,4))"], "polygon": ["((0,0),(1,1),(1,0))", "((3,4))"],
    "circle": ["<(0,0),2>"], "tsvector": ["a:1 fat:2B"], "tsquery": ["a & !b"],
    **{f"{name}range": ["empty", "[1,5)"] for name in ("int4", "int8", "num")}, **{f"{name}range": ["[2025-01-01,)"] for name in ("date", "ts", "tstz")},
    **{f"{name}multirange": ["{}", "{[1,5)}"] for name in ("int4", "int8", "num")},
    **{f"{name}multirange": ["{[2025-01-01,)}"] for name in ("date", "ts", "tstz")},
    "oid": ["4294967295"], "xid": ["1434"], "xid8": ["1434"], "cid": ["7"], "tid": ["(1,2)"], "pg_lsn": ["0/16B374"], "pg_snapshot": ["10:20:14"],
    "txid_snapshot": ["10:20:14"], "regclass": ["pg_class"], "regtype": ["text"], "regconfig": ["english"], "int2vector": ["1 2"], "oidvector": ["1 2"],
    "hstore": ['a=>1, "b \\""=>NULL', ""], "mood": ["fine"], "pair": ['(1,"a b")'], "price": ["-26506.32"], "moment": _TIMES,
    "vector(2)": ["[1.5,0.1]"], "halfvec(2)": ["[1.5,2]"], "sparsevec(9)": ["{1:1.5,9:2}/9"],
}
_DATES = ("date", "timestamp", "timestamp(3)", "timestamptz")
_EXTREMES = [
    *((name, kind, values) for kind in _DATES for name, values in (
        ("infinite", ["infinity", "-infinity"]), ("ancient", ["0044-03-15 BC"]), ("distant", ["12345-01-01"]))),
    ("midnight", "time", ["24:00"]), ("special", "numeric", ["NaN", "Infinity", "-Infinity"]), ("special", "numeric(10,2)", ["NaN"]),
    ("nested", "int[]", ["{{1,2},{3,4}}"]), ("shifted", "int[]", ["[0:1]={1,2}"]), ("large", "money", ["92233720368547758.07"]),
    ("closed", "polygon", ["((0,0),(1,1),(1,0),(0,0))"])]
#: Values that are stored out of line.
_TOASTED = {
    **{kind: f"left({LARGE}, 3000)" for kind in ("text", "varchar", "bytea", "xml", "citext")}, "jsonb": f"to_jsonb(left({LARGE}, 3000))",
    "hstore": "hstore('a', repeat('b', 3000))", "numeric": "repeat('7', 6000)", "varbit": "repeat('1', 30000)", "vector": "array_fill(1, '{900}')",
    "tsvector": "repeat('a', 2000) || ' ' || repeat('b', 2000)", "pair": "ROW(1, repeat('b', 3000))",
    "path": "path(polygon(300, circle '<(0,0),9>'))",
    **{f"{kind}[]": f"array_fill('{TYPES[kind][-1 if kind == 'bytea' else 0]}'::{kind}, '{{2500}}')" for kind in (
        "text", "int2", "int4", "int8", "float8", "bool", "uuid", "numeric(10,2)", "date", "timestamp", "timestamptz", "jsonb", "bytea")}}

Case = collections.namedtuple("Case", "name kind values")


def _cases():
    for kind, values in TYPES.items():
        literals = [f"$${value}$$::{kind}" for value in values]
        yield Case(kind, kind, [*literals, "NULL"])
        if "vec" not in kind:
            yield Case(f"{kind}[]", f"{kind}[]", [f"ARRAY[{', '.join(literals)}, NULL]", f"ARRAY[{literals[0]}]", "'{}'"])
    yield from (Case(f"{name} {kind}", kind, [f"'{value}'" for value in values]) for name, kind, values in _EXTREMES)
    yield from (Case(f"toasted {kind}", kind, [f"({value})::{kind}"]) for kind, value in _TOASTED.items())


CASES = {f"t{number}": case for number, case in enumerate(_cases())}
#: The settings that docs/guides/debezium.md recommends.
RECOMMENDED = {"decimal.handling.mode": "string", "interval.handling.mode": "string", "include.unknown.datatypes": "true"}


def _insert(table, first):
    return f"INSERT INTO {table} VALUES {', '.join(f'({key}, 0, {value})' for key, value in enumerate(CASES[table].values, first))}"


def capture(server, directory):
    """Fills and changes the tables under two connectors, `default` and `recommended`, which write to `directory`."""
    server.query(f"{SETUP}; CREATE TABLE done (id int PRIMARY KEY); CREATE TABLE history (id int PRIMARY KEY, n int, v text)")
    server.query(";".join(f"CREATE TABLE {table} (id int PRIMARY KEY, n int, v {case.kind})" for table, case in CASES.items()))
    server.query(";".join(f"ALTER TABLE {table} ALTER v SET STORAGE EXTERNAL" for table, case in CASES.items() if "toasted" in case.name))
    server.query(";".join(_insert(table, 0) for table in CASES) + "; CREATE PUBLICATION p FOR TABLES IN SCHEMA public")
    here, messages = Path(__file__).parent, directory / "messages"
    messages.touch()
    with open(directory / "log", "wb") as log:
        engine = subprocess.Popen([sys.executable, "-P", here / "debezium_encoder.py"], cwd=directory, stdin=subprocess.PIPE, stdout=log, stderr=log,
                                  text=True, env={**os.environ, "PYTHONPATH": str(here.parents[1] / ".build/debezium")})

    def wait(condition, what):
        process.wait_until(lambda: condition() or engine.poll() or re.search("Traceback|Producer failure", (directory / "log").read_text()), 200, what, 1)
        assert condition(), (directory / "log").read_text()[-3000:]

    try:
        for name, extra in (("default", {}), ("recommended", RECOMMENDED)):
            print(json.dumps({
                "name": name, "topic.prefix": name, "slot.name": f"{name}_slot", "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
                "database.hostname": "127.0.0.1", "database.port": server.port, "database.user": "postgres", "database.dbname": "postgres",
                "offset.storage.file.filename": f"{name}.offsets", "plugin.name": "pgoutput", "publication.name": "p", "schema.include.list": "public",
                "publication.autocreate.mode": "disabled", "skipped.operations": "none", **extra}), file=engine.stdin, flush=True)
        wait(lambda: len(server.query("SELECT FROM pg_stat_replication WHERE state = 'streaming'")) == 2, "Debezium streams")
        server.query(";".join(f"{_insert(table, 100)}; UPDATE {table} SET n = 1 WHERE id = 100; UPDATE {table} SET id = 99 WHERE id = 100" for table in CASES))
        fill = f"INSERT INTO history SELECT i, 0, i || left({LARGE}, 9000) FROM generate_series"
        for statement in (f"{fill}(1, 20) i", "TRUNCATE history", f"{fill}(11, 30) i", "UPDATE history SET id = id + 100", "UPDATE history SET n = id",
                          "UPDATE history SET id = id - 101", "DELETE FROM history WHERE id > 25", "INSERT INTO done VALUES (1)"):
            server.query(statement)
        wait(lambda: messages.read_bytes().count(b'.done", "flat"') == 2, "Debezium has sent everything")
    finally:
        engine.kill()
        engine.communicate()


def topics(directory):
    """The keys, values and headers for each connector, encoding and table."""
    found = collections.defaultdict(list)
    for topic, encoding, key, value, headers in map(json.loads, (directory / "messages").read_text().splitlines()):
        connector, _, table = topic.split(".")
        found[connector, encoding, table].append(
            (key and bytes.fromhex(key), value and bytes.fromhex(value), {name: data and bytes.fromhex(data) for name, data in headers.items()}))
    return found
