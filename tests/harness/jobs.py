"""A plugin that divides the collected tests into the jobs of `make test-all`, for scripts/jobs.sh. It needs harness.sharing.

The plan is a directory. JOB.tests lists the tests of a job, and each line of `jobs` has these fields:

    NAME  alone|shared  passed|pending  ESTIMATED_SECONDS  TESTS  FILES  [OLD_RELEASE...]
"""

from collections import Counter, defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import pytest

from . import costs, inputs, settings, sharing

#: Half of the 20 minutes that a job may take, because the estimates are rough.
JOB_SECONDS = 600
UNRECORDED_SLOW_SECONDS = 10
#: Tests with deadlines mostly wait, which their CPU time does not show.
MIN_DEADLINE_SECONDS = 20
#: The estimate of a test that raises its timeout, for each multiple of the default.
SECONDS_PER_TIMEOUT = 150


class Group(NamedTuple):
    """Only tests that agree in these share a job."""

    folder: str
    runs_alone: bool
    old_releases: tuple[str, ...]


class Test(NamedTuple):
    name: str
    seconds: float


@dataclass
class Job:
    name: str
    group: Group
    tests: list[Test]

    def names_by_file(self) -> dict[str, list[str]]:
        return {file: [test.name for test in tests] for file, tests in _by_file(self.tests).items()}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--plan", type=Path, help="the directory for the plan")
    parser.addoption("--job-prefix", default="", help="the start of each job's name")


def pytest_collection_finish(session: pytest.Session) -> None:
    options = session.config.option
    recorded = costs.read(costs.recorded_path(options.suite))
    groups = defaultdict(list)
    for item in session.items:
        groups[_group(item, options.suite)].append(Test(costs.name_of(item.nodeid), _estimate(item, recorded)))
    lines = []
    for job in divide(groups, options.job_prefix):
        files = job.names_by_file()
        digests = {file: inputs.digest(session.config.rootpath / file, names) for file, names in files.items()}
        has_passed = all(sharing.result_path(options.results, file, digest, "passed").exists() for file, digest in digests.items())
        fields = [job.name, "alone" if job.group.runs_alone else "shared", "passed" if has_passed else "pending",
                  round(_seconds(job.tests)), len(job.tests), len(files), *job.group.old_releases]
        lines.append(" ".join(map(str, fields)) + "\n")
        (options.plan / f"{job.name}.tests").write_text("".join(f"{test.name}\n" for test in job.tests), encoding="utf-8")
    (options.plan / "jobs").write_text("".join(lines), encoding="utf-8")


def _is_skipped(item: pytest.Item) -> bool:
    return item.get_closest_marker("skip") is not None or any(marker.args[:1] == (True,) for marker in item.iter_markers("skipif"))


def _group(item: pytest.Item, suite: str) -> Group:
    # The smoke tests are a few files of each folder.
    folder = "" if suite == "smoke" else costs.file_of(item.nodeid).rpartition("/")[0].replace("/", "-")
    if _is_skipped(item):
        return Group(folder, False, ())
    releases = sorted(release for marker in item.iter_markers("old_release") for release in marker.args)
    return Group(folder, item.get_closest_marker("deadline") is not None, tuple(releases))


def _estimate(item: pytest.Item, recorded: dict[str, float]) -> float:
    """Seconds in one process."""
    if _is_skipped(item):
        return 0
    unrecorded = UNRECORDED_SLOW_SECONDS if item.get_closest_marker("slow") else costs.UNRECORDED_SECONDS
    seconds = recorded.get(costs.name_of(item.nodeid), unrecorded)
    if item.get_closest_marker("deadline"):
        seconds = max(2 * seconds, MIN_DEADLINE_SECONDS)
    timeout = item.get_closest_marker("timeout")
    if timeout and timeout.args and timeout.args[0] > settings.TIMEOUT:
        seconds = max(seconds, SECONDS_PER_TIMEOUT * timeout.args[0] / settings.TIMEOUT)
    return seconds


def divide(groups: dict[Group, list[Test]], prefix: str) -> list[Job]:
    jobs = []
    numbers: Counter[str] = Counter()
    # The tests that share the CPUs come first, because they find the most in the least time.
    for group in sorted(groups, key=lambda group: (group.runs_alone, group)):
        parts = [prefix, group.folder, "alone" if group.runs_alone else "", *(f"from-{release}" for release in group.old_releases)]
        stem = "-".join(filter(None, parts))
        for tests in _fill(groups[group]):
            numbers[stem] += 1
            jobs.append(Job(f"{stem}-{numbers[stem]}", group, tests))
    return jobs


def _fill(tests: list[Test]) -> list[list[Test]]:
    """Fills one job after another with whole files. Only a file that is too long for a job is split, and shares none with other files."""
    files = [tests for _, tests in sorted(_by_file(tests).items())]
    jobs = _next_fit([file for file in files if _seconds(file) <= JOB_SECONDS])
    for file in files:
        if _seconds(file) > JOB_SECONDS:
            jobs += _next_fit([[test] for test in file])
    return jobs


def _next_fit(units: list[list[Test]]) -> list[list[Test]]:
    jobs: list[list[Test]] = []
    for unit in units:
        if not jobs or _seconds(jobs[-1]) + _seconds(unit) > JOB_SECONDS:
            jobs.append([])
        jobs[-1] += unit
    return jobs


def _by_file(tests: list[Test]) -> dict[str, list[Test]]:
    files = defaultdict(list)
    for test in tests:
        files[costs.file_of(test.name)].append(test)
    return files


def _seconds(tests: list[Test]) -> float:
    return sum(test.seconds for test in tests)
