"""Times the development loop, CI and the demo, and fails if one exceeds its budget for two cores."""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
#: Elapsed time, except that the demo counts CPU time.
BUDGET_MINUTES = {"crate": 20 / 60, "edit": 2, "demo": 30, "cold": 70, "warm": 35}
ONE_TEST = ["scripts/test", "server", "tests/timeseries/test_functions.py", "-k", "test_sizes"]
#: A change to the body of a function that most modules call.
EXTENSION_EDIT = "crates/pg/src/error/mod.rs", "an ERROR report returned", "an ERROR report has returned"
CRATE_TEST = ["cargo", "test", "--package", "orochi-encoding", "search::"]
CRATE_EDIT = "crates/encoding/src/search.rs", "step.saturating_mul(4)", "step.saturating_mul(2).saturating_mul(2)"


def timed(command: list[str], directory: Path, cache: Path | None = None) -> float:
    environment = {**os.environ, "OROCHI_CACHE_DIR": str(cache)} if cache else None
    start = time.monotonic()
    subprocess.run(command, cwd=directory, env=environment, check=True)
    return time.monotonic() - start


@contextmanager
def scratch() -> Iterator[Path]:
    """A temporary directory that the servers' user can enter."""
    with tempfile.TemporaryDirectory(prefix="orochi-times-") as name:
        os.chmod(name, 0o755)
        yield Path(name)


@contextmanager
def fresh_clone() -> Iterator[Path]:
    with scratch() as clone:
        subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
        yield clone


@contextmanager
def edited(checkout: Path, name: str, old: str, new: str) -> Iterator[None]:
    file = checkout / name
    source = file.read_text()
    if old not in source:
        sys.exit(f"{file} does not contain {old!r}")
    try:
        file.write_text(source.replace(old, new))
        yield
    finally:
        file.write_text(source)


def edit(test: list[str], name: str, old: str, new: str) -> float:
    """From saving one Rust file to the result of one test."""
    timed(test, ROOT)
    with edited(ROOT, name, old, new):
        return timed(test, ROOT)


def children_cpu_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system


def demo() -> float:
    with fresh_clone() as clone, scratch() as cache:
        try:
            before = children_cpu_seconds()
            print(f"make demo took {timed(['make', 'demo'], clone, cache) / 60:.1f} minutes")
            return children_cpu_seconds() - before
        finally:
            timed(["make", "stop"], clone, cache)


def cold_ci(cache: Path | None) -> float:
    with fresh_clone() as clone:
        return timed(["bash", ".ci/run"], clone, cache)


def warm_ci(cache: Path | None) -> float:
    with fresh_clone() as clone, edited(clone, *EXTENSION_EDIT):
        return timed(["bash", ".ci/run"], clone, cache)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    default = ",".join(BUDGET_MINUTES) if os.environ.get("OROCHI_SIZE") == "full" else "crate,edit"
    parser.add_argument("--only", default=default, help=f"some of {','.join(BUDGET_MINUTES)} (default: all at full size, else crate,edit)")
    parser.add_argument("--cache", type=Path, help="an empty directory for the cold run, which is kept (default: a temporary one)")
    options = parser.parse_args()
    names = options.only.split(",")
    if unknown := set(names) - set(BUDGET_MINUTES):
        parser.error(f"unknown measurement: {', '.join(unknown)}")
    if options.cache and any(options.cache.glob("*")):
        parser.error(f"{options.cache} is not empty")
    with scratch() as empty:
        # Without a cold run, the warm one uses the user's cache.
        cache = (options.cache or empty).resolve() if "cold" in names else None
        measure = {"crate": lambda: edit(CRATE_TEST, *CRATE_EDIT), "edit": lambda: edit(ONE_TEST, *EXTENSION_EDIT),
                   "demo": demo, "cold": lambda: cold_ci(cache), "warm": lambda: warm_ci(cache)}
        minutes = {name: run() / 60 for name, run in measure.items() if name in names}
    for name, taken in minutes.items():
        print(f"{name:5} {taken:5.2f} minutes, budget {BUDGET_MINUTES[name]:.2f}")
    sys.exit(any(taken > BUDGET_MINUTES[name] for name, taken in minutes.items()))


if __name__ == "__main__":
    main()
