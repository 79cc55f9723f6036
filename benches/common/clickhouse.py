"""Embedded ClickHouse (chdb from PyPI, kept in .build) as a side of a race."""

import importlib
import json
import subprocess
import sys
import time
from pathlib import Path

from benches.common import race, racers, results

PACKAGE = "chdb==4.6.0"
CACHE = Path(__file__).parents[2] / ".build" / "chdb"


class ClickHouse:
    """A new database with two threads, after some statements. `texts` has each query's text by name."""

    name = "ClickHouse 2"
    ours = once = alone = False

    def __init__(self, path: Path, statements: list[str], texts: dict[str, str]) -> None:
        if not (CACHE / "chdb").exists():
            subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--only-binary", ":all:", "--target", str(CACHE), PACKAGE], check=True)
        sys.path.insert(0, str(CACHE))
        self.session, self.texts = importlib.import_module("chdb.session").Session(str(path)), texts
        # The condition cache would replay the filter results of the previous round.
        for statement in ["SET max_threads = 2, use_query_condition_cache = 0", *statements]:
            self.session.query(statement)

    def run(self, query: race.Query, timeout: float) -> tuple[float, results.Result]:
        """Seconds and result."""
        self.session.query(f"SET max_execution_time = {timeout}")
        start = time.perf_counter()
        try:
            lines = self.session.query(self.texts[query.name], "JSONCompactEachRow").bytes()
        except RuntimeError as error:
            raise (racers.TimedOut if "TIMEOUT_EXCEEDED" in str(error) else racers.Failed)(str(error)) from error
        return time.perf_counter() - start, results.of_duckdb([json.loads(line) for line in lines.splitlines()])

    def close(self) -> None:
        """Ends the session."""
        self.session.close()
