"""A plugin with which several pytest processes share a suite: a file belongs to the process that reaches it first.

The most expensive files start first, so that the processes finish together. A file whose tests all pass leaves their costs
in the results directory, and a later run with that directory skips it unless its inputs (inputs.py) or its selected tests have changed.
"""

import re
from collections import Counter, defaultdict
from pathlib import Path
from urllib.parse import quote

import pytest

from . import costs, inputs


def pytest_addoption(parser):
    parser.addoption("--suite", choices=list(costs.BUDGETS), default="server", help="selects the recorded costs and the budget")
    parser.addoption("--results", type=Path, help="the directory through which the processes coordinate; remove its *.claimed files to resume")
    parser.addoption("--only", type=Path, help="a file with the names of the tests to run, as jobs.py writes it")
    parser.addoption("--gate", action="store_true", help="skip slow tests, and fail if the recorded costs of the others exceed the budget")


def pytest_configure(config):
    config.pluginmanager.register(SharedRun(config))


def _spread(cases, count):
    """Includes the first and the last case, which differ in every parameter."""
    return {cases[round(index * (len(cases) - 1) / max(count - 1, 1))] for index in range(count)}


def slow_items(items):
    """The tests that the gate leaves out. pytest.ini describes the markers."""
    cases = defaultdict(list)
    for name in dict.fromkeys(costs.name_of(item.nodeid) for item in items):
        function, _, parameters = name.partition("[")
        cases[function].append(parameters[:-1])

    def is_slow(item):
        function, _, parameters = costs.name_of(item.nodeid).partition("[")

        def keeps(unless=None, keep=0):
            return unless is not None and re.search(unless, parameters[:-1]) or parameters[:-1] in _spread(cases[function], keep)

        markers = item.own_markers if item.get_closest_marker("gate") else item.iter_markers()
        return not all(keeps(**marker.kwargs) for marker in markers if marker.name == "slow")

    return set(filter(is_slow, items))


def result_path(results, file, digest, state):
    return results / f"{quote(file, safe='')}.{digest}.{state}"


class SharedRun:
    def __init__(self, config):
        self.config = config
        self.owned = {}
        self.remaining = Counter()
        self.digests = {}
        self.measured = defaultdict(Counter)
        self.failed = set()
        self.current = None
        self.clock = 0.0
        self.expected = 0.0
        self.only = set(config.option.only.read_text(encoding="utf-8").splitlines()) if config.option.only else None
        self.only_paths = {config.rootpath / costs.file_of(name) for name in self.only or ()}

    def path(self, file, state):
        return result_path(self.config.option.results, file, self.digests[file], state)

    def pytest_ignore_collect(self, collection_path):
        """Collecting all files would take longer than many jobs."""
        if self.only is not None and collection_path.match("test_*.py") and collection_path not in self.only_paths:
            return True
        return None

    def select(self, items):
        items[:] = [item for item in items if costs.name_of(item.nodeid) in self.only]
        missing = self.only - {costs.name_of(item.nodeid) for item in items}
        if missing:
            raise pytest.UsageError(f"these tests of the job were not collected: {', '.join(sorted(missing))}")

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        options = self.config.option
        if self.only is not None:
            self.select(items)
        if options.gate:
            slow = slow_items(items)
            self.config.hook.pytest_deselected(items=list(slow))
            items[:] = [item for item in items if item not in slow]
        totals = costs.per_file(costs.read(costs.recorded_path(options.suite)), [costs.name_of(item.nodeid) for item in items])
        self.expected = sum(totals.values())
        if options.gate and self.expected > costs.BUDGETS[options.suite]:
            raise pytest.UsageError(f"the gate's {options.suite} tests cost {self.expected:.0f} CPU seconds, and the budget is {costs.BUDGETS[options.suite]}. "
                                    "Measure new tests with scripts/test record FILE, and mark expensive ones with pytest.mark.slow.")
        # The sort is stable, so the tests of a file keep their order.
        items.sort(key=lambda item: (-totals[costs.file_of(item.nodeid)], costs.file_of(item.nodeid)))
        self.remaining.update(costs.file_of(item.nodeid) for item in items)
        names = defaultdict(list)
        for item in items:
            names[costs.file_of(item.nodeid)].append(costs.name_of(item.nodeid))
        self.digests = {file: inputs.digest(self.config.rootpath / file, names[file]) for file in names}

    def pytest_report_collectionfinish(self):
        return f"recorded cost: {self.expected:.0f} CPU seconds"

    def claim(self, file):
        try:
            self.path(file, "claimed").touch(exist_ok=False)
        except FileExistsError:
            return False
        return not self.path(file, "passed").exists()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item):
        """Skips the files of other processes."""
        file = costs.file_of(item.nodeid)
        if file not in self.owned:
            self.owned[file] = self.claim(file)
            if self.owned[file]:
                self.charge(None)
        self.current = costs.name_of(item.nodeid)
        return None if self.owned[file] else True

    def charge(self, name):
        """Attributes the CPU time since the last call."""
        before, self.clock = self.clock, costs.cpu_seconds()
        if name:
            self.measured[costs.file_of(name)][name] += max(0.0, self.clock - before)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        """A shared fixture is not the cost of its first test. Those of the session are a constant, and are not recorded."""
        if fixturedef.scope != "function":
            self.charge(self.current)
        yield
        if fixturedef.scope != "function":
            self.charge(None if fixturedef.scope == "session" else f"{costs.file_of(self.current)}::@{fixturedef.argname}")

    def pytest_runtest_logreport(self, report):
        if report.failed:
            self.failed.add(costs.file_of(report.nodeid))

    def pytest_runtest_logfinish(self, nodeid):
        self.charge(self.current)
        file = costs.file_of(nodeid)
        self.remaining[file] -= 1
        if not self.remaining[file]:
            costs.write(self.path(file, "failed" if file in self.failed else "passed"), self.measured[file])

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.line(f"measured cost: {sum(file.total() for file in self.measured.values()):.0f} CPU seconds in {len(self.measured)} files")
