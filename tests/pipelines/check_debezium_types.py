"""The Debezium engine as a producer: each table ends equal to its source, or its pipeline says why not. Needs `scripts/setup debezium`."""

import re
from pathlib import Path

import pytest

from harness import avro_files, debezium_source
from harness.debezium_source import CASES
from harness.pipelines import start, wait_for, wait_for_messages, write
from harness.registry import registry
from harness.server import Server
from harness.session import ok, perform

WORKERS = 36
#: Debezium drops the lower bounds of arrays without a trace, so only a notice at creation says so.
UNDETECTABLE = ["shifted int[]"]
#: What Debezium alters or omits even with the recommended settings, besides arrays of other types than these.
LOSSY = r"timetz|varbit.*|int2vector|oidvector|(ancient|distant) .*|toasted (varbit|vector|path)|closed polygon"
EXACT_ARRAYS = r"(bool|int\d|float\d|numeric.*|text|varchar.*|bytea|date|timestamptz|uuid|jsonb?|inet|hstore|int4range|toasted (text|int4|uuid))\[]"


@pytest.fixture(name="captured", scope="module")
def captured_changes(installation, tmp_path_factory):
    """The source server, the directory with Avro schemas, and the messages."""
    server, directory = Server(installation, config={"max_worker_processes": 2 * WORKERS + 8, "wal_level": "logical"}), tmp_path_factory.mktemp("debezium")
    try:
        server.init().start().query("CREATE EXTENSION IF NOT EXISTS orochi")
        debezium_source.capture(server, directory)
        yield server, directory, debezium_source.topics(directory)
    finally:
        server.destroy()


def options_for(connector, encoding):
    options = {"form": "avro" if encoding == "avro" else "json", "envelope": "debezium_flat" if encoding == "flat" else "debezium"}
    if encoding == "plain":
        options |= {"time_precision_mode": "adaptive", "binary_handling_mode": "bytes",
                    "decimal_handling_mode": "precise" if connector == "default" else "string"}
    return options


def differences(db, table, replica):
    """Debezium drops the trailing zeros of unconstrained numerics, which leaves them equal."""
    value = "v" if table in CASES and CASES[table].kind.startswith("numeric") else "v::text"
    source, target = (f"SELECT id, n, {value} FROM {name}" for name in (f"public.{table}", replica))
    return ok(db, f"SELECT left(d::text, 100) FROM (({source} EXCEPT {target}) UNION ALL ({target} EXCEPT {source})) d")


@pytest.mark.parametrize("encoding", ["schemas", "plain", "avro"])
@pytest.mark.parametrize("connector", ["default", "recommended"])
def test_every_type(captured, connector, encoding):
    server, directory, topics = captured
    db, schema, tables, unequal = server.connect(), f"{connector}_{encoding}", list(CASES), {}
    ok(db, f"CREATE SCHEMA {schema}")
    for first in range(0, len(tables), WORKERS):
        running = []
        for table in tables[first:first + WORKERS]:
            values, path = [value for _, value, _ in topics[connector, encoding, table] if value], server.root / f"{schema}.{table}"
            if encoding == "avro":
                number, = {int.from_bytes(value[:5], "big") for value in values}
                write(path, avro_files.container((directory / f"schema-{number}").read_text(), [value[5:] for value in values]))
            else:
                write(path, b"\n".join([*values, b""]))
            ok(db, f"CREATE TABLE {path.name} (id int PRIMARY KEY, n int, v {CASES[table].kind})")
            running.append((table, len(values), start(db, "file", path.name, name=table, path=str(path), **options_for(connector, encoding))))
            if CASES[table].name in UNDETECTABLE:
                assert "array bounds" in str(perform(db, f"SELECT orochi.alter_pipeline({running[-1][2]}, '{{}}')"))
        for table, count, pipeline in running:
            wait_for(db, f"SELECT messages = {count} OR status = 'failing' FROM orochi.pipeline_stats({pipeline}), orochi.pipeline_status({pipeline})",
                     [("t",)], 120)
            if found := differences(db, table, f"{schema}.{table}"):
                (reason,), = ok(db, f"""SELECT coalesce((SELECT error FROM orochi.pipeline_dead_letters WHERE pipeline_id = {pipeline}
                    ORDER BY position LIMIT 1), detail) FROM orochi.pipeline_status({pipeline})""")
                unequal[CASES[table].name] = reason
                print(f"{schema} {CASES[table].name}: {reason or found}")
            ok(db, f"SELECT orochi.drop_pipeline({pipeline})")
    print(f"{schema}: {len(CASES) - len(unequal)} of {len(CASES)} tables are equal")
    assert [name for name, reason in unequal.items() if not reason] == UNDETECTABLE
    if connector == "recommended":
        assert not [name for name in unequal if (re.fullmatch(EXACT_ARRAYS, name) if "[]" in name else not re.fullmatch(LOSSY, name))]


@pytest.mark.parametrize("encoding", ["schemas", "plain", "avro", "flat"])
def test_key_changes_across_partitions(captured, broker, encoding):
    """With TOASTed values and a TRUNCATE, which flattening drops."""
    server, directory, topics = captured
    db, messages = server.connect(), topics["default", encoding, "history"][20 if encoding == "flat" else 0:]
    broker.create_topic(encoding, 3)
    broker.produce(encoding, messages)
    ok(db, f"CREATE TABLE {encoding} (LIKE history INCLUDING ALL)")
    with registry({f"/schemas/ids/{path.name.split('-')[1]}": {"schema": path.read_text()} for path in directory.glob("schema-*")}) as url:
        pipeline = start(db, "kafka", encoding, name=encoding, brokers=broker.address, topic=encoding, schema_registry=url, **options_for("default", encoding))
        wait_for_messages(db, pipeline, len(messages))
    wait_for(db, f"SELECT error FROM orochi.pipeline_dead_letters WHERE pipeline_id = {pipeline}", [])
    assert not differences(db, "history", encoding)


def test_the_guide_has_the_tested_settings():
    guide = (Path(__file__).parents[2] / "docs/guides/debezium.md").read_text()
    assert all(f"{name}={value}\n" in guide for name, value in debezium_source.RECOMMENDED.items())
