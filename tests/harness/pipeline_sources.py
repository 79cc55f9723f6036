"""Helpers for tests of sources, whose messages are mostly just IDs."""

import re
from pathlib import Path

from .pipelines import json_lines, start, wait_for
from .session import ok


def id_lines(*ids):
    return json_lines(*({"id": number} for number in ids))


def pipe(session, table, source="file", form="json", definition="id int", **options):
    """Creates a table, and starts a pipeline of the same name into it."""
    ok(session, f"CREATE TABLE {table} ({definition})")
    return start(session, source, table, form, name=table, **options)


def wait_for_ids(session, table, *ids):
    wait_for(session, f"SELECT id FROM {table} ORDER BY id", [(str(number),) for number in ids], 90)


def wait_for_status(session, pipeline, status, pattern=""):
    wait_for(session, f"SELECT status, coalesce(detail, '') ~ $${pattern}$$ FROM orochi.pipeline_status({pipeline})", [(status, "t")], 90)


def stop(session, pipeline):
    """Stops a pipeline and waits until its worker has exited."""
    ok(session, f"SELECT orochi.stop_pipeline({pipeline})")
    wait_for(session, f"SELECT pid FROM orochi.pipeline_status({pipeline})", [(None,)])


def _worker(session, pipeline):
    return Path("/proc", ok(session, f"SELECT pid FROM orochi.pipeline_status({pipeline})")[0][0])


def cpu_seconds(session, pipeline):
    return int((_worker(session, pipeline) / "schedstat").read_text().split()[0]) / 1e9


def check_memory(session, pipeline, largest_message):
    """The worker's peak, without shared buffers and mapped files, is below 256 MB plus four times its largest message."""
    kilobytes = {name: int(value) for name, value in re.findall(r"(\w+):\s+(\d+) kB", (_worker(session, pipeline) / "status").read_text())}
    peak = (kilobytes["VmHWM"] - kilobytes["RssShmem"] - kilobytes["RssFile"]) << 10
    print(f"peak memory {peak >> 20} MB, largest message {largest_message >> 20} MB")
    assert peak < (256 << 20) + 4 * largest_message
