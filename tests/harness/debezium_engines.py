"""Starts a Debezium engine for each line of JSON properties on standard input, and appends all row events to the file `events`."""

import json
import os
import sys
import threading

from pydbzengine import BasePythonChangeHandler, DebeziumJsonEngine

LOCK = threading.Lock()


class Handler(BasePythonChangeHandler):
    def handleJsonBatch(self, records):
        with LOCK, open("events", "a") as events:
            for record in records:
                event = json.loads(str(record.value() or "{}"))
                if "op" in event:
                    print(json.dumps([event["source"]["table"], event["op"], event["after"] or event["before"]]), file=events)


for line in sys.stdin:
    engine = DebeziumJsonEngine(json.loads(line), Handler(), jvm_opts=["-XX:TieredStopAtLevel=1"])
    # The first access starts the JVM, which only one thread may do.
    assert engine.engine
    threading.Thread(target=engine.run, daemon=True).start()
os._exit(0)
