"""Runs a Debezium engine for each line of JSON properties on standard input, and serializes its records with Kafka Connect's converters.

Each line of the file `messages` has a topic, an encoding, the key and value in hex, and the headers. `schema-ID` holds an Avro schema.
"""

import json
import os
import sys
import threading
from pathlib import Path

from jpype import JClass
from pydbzengine import BasePythonChangeHandler, DebeziumEngine
from pydbzengine.engine.jvm import ensure_jvm_started

ensure_jvm_started(["-XX:TieredStopAtLevel=1"])
LOCK = threading.Lock()
REGISTRY = JClass("io.confluent.kafka.schemaregistry.client.MockSchemaRegistryClient")()


def configured(plugin, config, *arguments):
    plugin.configure(JClass("java.util.HashMap")(config), *arguments)
    return plugin


def converter(encoding, is_key):
    if encoding == "avro":
        return configured(JClass("io.confluent.connect.avro.AvroConverter")(REGISTRY), {"schema.registry.url": "mock://"}, is_key)
    config = {"schemas.enable": str(encoding != "plain"), "replace.null.with.default": "false"}
    return configured(JClass("org.apache.kafka.connect.json.JsonConverter")(), config, is_key)


CONVERTERS = {(encoding, is_key): converter(encoding, is_key) for encoding in ("schemas", "plain", "avro", "flat") for is_key in (False, True)}
FLATTEN = configured(JClass("io.debezium.transforms.ExtractNewRecordState")(), {
    "add.fields": "op,lsn,ts_us,source.ts_us", "delete.tombstone.handling.mode": "rewrite", "replace.null.with.default": "false"})


def serialize(encoding, is_key, topic, schema, value):
    data = CONVERTERS[encoding, is_key].fromConnectData(topic, schema, value)
    if data is None:
        return None
    data = bytes(data)
    if encoding == "avro":
        number = int.from_bytes(data[1:5], "big")
        Path(f"schema-{number}").write_text(str(REGISTRY.getSchemaById(number).canonicalString()))
    return data.hex()


class Handler(BasePythonChangeHandler):
    def handleJsonBatch(self, records):
        with LOCK, open("messages", "a") as messages:
            for event in records:
                for encoding in ("schemas", "plain", "avro", "flat"):
                    if (record := FLATTEN.apply(event.value()) if encoding == "flat" else event.value()) is None:
                        continue
                    topic = str(record.topic())
                    headers = {str(header.key()): serialize("plain", False, topic, header.schema(), header.value()) for header in record.headers()}
                    key = serialize(encoding, True, topic, record.keySchema(), record.key())
                    print(json.dumps([topic, encoding, key, serialize(encoding, False, topic, record.valueSchema(), record.value()), headers]), file=messages)


for line in sys.stdin:
    threading.Thread(target=DebeziumEngine(json.loads(line), Handler(), "connect").run, daemon=True).start()
os._exit(0)
