"""Helpers that create pipelines, feed them and wait for them."""

import json
import os
import time

from . import process
from .session import ok

OLD = time.time() - 3600


def write(path, content, old=True):
    """Writes a file, by default with a modification time an hour ago."""
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    path.chmod(0o644)
    if old:
        os.utime(path, (OLD, OLD))


def wait_for(session, query, expected, seconds=30):
    """Waits until a query gives some rows."""
    found = []

    def look():
        found[:] = ok(session, query)
        return found == expected
    try:
        process.wait_until(look, seconds, f"{query} gives {expected}", 0.05)
    except TimeoutError as error:
        status = ok(session, "SELECT status, detail, missing FROM orochi.pipelines")
        letters = ok(session, "SELECT source, position, message, error FROM orochi.pipeline_dead_letters LIMIT 5")
        raise TimeoutError(f"{error}, not {found[:20]}; {status}; {letters}") from None


def json_lines(*messages):
    return "".join(json.dumps(message) + "\n" for message in messages)


def create(session, source, target, form="json", name="p", **options):
    """Creates a pipeline and returns its ID."""
    (number,), = ok(session, "SELECT pipeline_id FROM orochi.create_pipeline(%s, %s, %s::regclass, %s, %s::jsonb)",
                    (name, source, target, form, json.dumps(options)))
    return int(number)


def start(session, source, target, form="json", name="p", **options):
    """Creates and starts a pipeline, and returns its ID."""
    number = create(session, source, target, form, name, **options)
    ok(session, f"SELECT orochi.start_pipeline({number})")
    return number


def alter(session, pipeline, **options):
    ok(session, "SELECT orochi.alter_pipeline(%s, %s)", (pipeline, json.dumps(options)))


def wait_for_messages(session, pipeline, count, seconds=120):
    wait_for(session, f"SELECT messages FROM orochi.pipeline_stats({pipeline})", [(str(count),)], seconds)


def wait_for_failure(session, pipeline, pattern):
    wait_for(session, f"SELECT status, detail ~ $${pattern}$$ FROM orochi.pipeline_status({pipeline})", [("failing", "t")], 60)


def load(session, folder, target, messages, **options):
    """Loads JSON messages through a temporary pipeline, and returns the SQLSTATE and error of each dead letter."""
    write(folder / f"{target}.json", json_lines(*messages))
    pipeline = start(session, "file", target, name=target, path=f"{folder}/{target}.json", **options)
    wait_for_messages(session, pipeline, len(messages))
    letters = ok(session, f"SELECT sqlstate, error FROM orochi.pipeline_dead_letters WHERE pipeline_id = {pipeline} ORDER BY position")
    ok(session, f"SELECT orochi.drop_pipeline({pipeline})")
    return letters
