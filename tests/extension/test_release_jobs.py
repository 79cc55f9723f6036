"""`make test-all` in a miniature checkout, whose builds only write to a journal."""

import importlib
import os
import re
import shutil
import subprocess
import textwrap

import pytest

from harness import costs, deadlines, inputs, jobs, rolling_upgrade

pytestmark = pytest.mark.once
ROOT = costs.TESTS.parent
STUB = '#!/bin/sh\necho "$(basename "$0")" "$@" >> journal\n'
CONFTEST = """
    import os
    def pytest_runtest_call(item):
        with open("journal", "a") as journal:
            print(item.name, "seed", os.environ["OROCHI_SEED"], file=journal)
"""
EMPTY_INPUTS = ["Cargo.lock", "build.rs", "clippy.toml", "orochi.control", "crates", "examples", "sql", "tests/files", "benches", "bin", "demo",
                "monitoring", "packaging"]
FILES = {
    "Cargo.toml": 'version = "1.0"\n',
    "src/lib.rs": "",
    "docs/read.md": "",
    "docs/unread.md": "",
    "tests/conftest.py": CONFTEST,
    "tests/costs/server.txt": "",
    "tests/costs/smoke.txt": "",
    "tests/every_major.txt": "tests/a/test_plain.py::test_plain\n",
    "tests/a/test_plain.py": """
        import pytest
        def test_plain(): pass
        @pytest.mark.deadline
        def test_timed(): pass
    """,
    "tests/a/test_quiet.py": """
        import pytest
        def test_quiet(): pass
        @pytest.mark.deadline
        def test_quiet_and_timed(): pass
    """,
    "tests/b/test_page.py": "PAGE = 'read.md'\ndef test_page(): pass\n",
    "tests/upgrade/test_old.py": "import pytest\n@pytest.mark.old_release('0.4.0')\ndef test_old(): pass\n",
    "tests/upgrade/test_upgrade.py": "def test_major(): pass\n",
    "tests/upgrade/test_major_version.py": "",
    "tests/upgrade/test_ctl_major_upgrade.py": "",
}


class Checkout:
    def __init__(self, root):
        self.root = root
        for name, text in FILES.items():
            self.write(name, textwrap.dedent(text))
        for name in ("setup", "install", "build-postgres", "build-previous", "check-majors"):
            self.write(f"scripts/{name}", STUB)
        self.write("scripts/upgrade", '#!/bin/sh\nexec /usr/bin/python3 -m pytest tests/upgrade/test_upgrade.py "$@"\n')
        self.write("pg15/bin/pg_config", "#!/bin/sh\necho PostgreSQL 15.1\n")
        self.write(".build/pg18/bin/pg_config", "#!/bin/sh\necho PostgreSQL 18.1\n")
        for name in ("Makefile", "scripts/aliases.mk", "scripts/jobs.sh", "tests/pytest.ini"):
            shutil.copy(ROOT / name, root / name)
        # No server is started, and no unit test is compiled.
        self.write("scripts/common.sh", (ROOT / "scripts/common.sh").read_text() + 'as_server() { "$@"; }\n')
        self.write("scripts/test", (ROOT / "scripts/test").read_text().replace("unit) unit_tests ;;", "unit) echo unit >> journal ;;"))
        for name in ("__init__", "costs", "inputs", "jobs", "ports", "process", "settings", "sharing"):
            self.write(f"tests/harness/{name}.py", (costs.TESTS / f"harness/{name}.py").read_text())
        for name in EMPTY_INPUTS:
            self.write(name, "")

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o755)

    def make(self, *arguments, succeeds=True):
        """Returns the output and the journal."""
        self.write("journal", "")
        environment = {"PATH": os.environ["PATH"], "PG_CONFIG": str(self.root / "pg15/bin/pg_config"), "OROCHI_TEST_18": "1", "OROCHI_TEST_JOBS": "2",
                       "OROCHI_CACHE_DIR": str(self.root / "cache"), "OROCHI_RUN_DIR": str(self.root / "run"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        done = subprocess.run(["make", "test-all", *arguments], cwd=self.root, env=environment, text=True, capture_output=True, check=False)
        assert (done.returncode == 0) == succeeds, done.stdout + done.stderr
        # test_quiet.py is left out, because it runs concurrently with other files.
        journal = (self.root / "journal").read_text().splitlines()
        return done.stdout + done.stderr, [line for line in journal if not line.startswith(("setup", "build-postgres", "test_quiet"))]

    def pending(self, patterns=""):
        output, journal = self.make(f"JOB=list {patterns}")
        assert not journal
        return re.findall(r"^(\S+) +pending", output, re.M)


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


@pytest.mark.slow
def test_results_last_until_their_inputs_change(checkout):
    names = ["clippy", "unit", "18-a-1", "18-b-1", "18-upgrade-from-0.4.0-1", "18-a-alone-1", "smoke-1", "smoke-alone-1", "major-upgrade-1"]
    assert checkout.pending() == names
    assert checkout.make()[1] == ["check-majors", "unit", "install --debug", "test_plain seed 1", "test_page seed 1", "build-previous 0.4.0",
                                  "test_old seed 1", "test_timed seed 1", "install --debug", "test_plain seed 1", "test_timed seed 1", "test_major seed 1"]
    logs = {path.name for path in checkout.root.glob(".build/results/all/*/18-a-*.log")}
    assert logs == {"18-a-1-1.log", "18-a-1-2.log", "18-a-alone-1-1.log"}

    checkout.write("docs/unread.md", "changed")
    assert checkout.make()[1] == []
    checkout.write("docs/read.md", "changed")
    checkout.write("tests/c/test_new.py", "def test_new(): pass\n")
    assert checkout.pending() == ["18-b-1", "18-c-1"]
    checkout.write("src/lib.rs", "changed")
    assert checkout.pending("unit 18-a-*") == ["unit", "18-a-1", "18-a-alone-1"]


@pytest.mark.slow
def test_selection_and_failures(checkout):
    checkout.write("tests/a/test_failing.py", "def test_failing(): assert False\n")
    output, journal = checkout.make("TESTS=tests/a", "OROCHI_SEED=7", succeeds=False)
    assert "1 of 2 jobs have failed: 18-a-1" in output
    assert sorted(journal) == ["install --debug", "test_failing seed 7", "test_plain seed 7", "test_timed seed 7"]
    assert checkout.make("JOB=18-a-1", "OROCHI_SEED=7", succeeds=False)[1] == ["install --debug", "test_failing seed 7"]
    assert checkout.make("JOB=18-a-alone-1")[1] == ["install --debug", "test_timed seed 1"]
    assert "no job matches" in checkout.make("JOB=typo", succeeds=False)[0]
    checkout.write("tests/a/test_failing.py", "syntax error")
    assert "could not be collected" in checkout.make("TESTS=tests/a", succeeds=False)[0]


def test_only_long_files_are_split():
    seconds = {"a::1": 0.3, "a::2": 0.3, "b::1": 0.3, "b::2": 0.3, "c::1": 0.3, "d::1": 0.7, "d::2": 1.5, "d::3": 0.1}
    tests = [jobs.Test(name, share * jobs.JOB_SECONDS) for name, share in seconds.items()]
    divided = jobs.divide({jobs.Group("folder", False, ()): tests}, "18")
    assert [[test.name for test in job.tests] for job in divided] == [["a::1", "a::2"], ["b::1", "b::2", "c::1"], ["d::1"], ["d::2"], ["d::3"]]
    assert divided[-1].name == "18-folder-5"


def test_inputs_include_imported_tests_and_what_they_read():
    def names(file):
        return {path.name.partition(".")[0] for path in inputs.inputs(costs.TESTS / file)}

    assert {"test_deployment", "deployment"} <= names("upgrade/test_ctl_upgrade.py")
    assert "tutorial" not in names("upgrade/test_ctl_upgrade.py")
    assert {"tutorial", "CONTRIBUTING"} <= names("extension/test_docs.py")
    assert "upserts" in names("sql/test_sql_files.py")


def test_only_test_files_name_pages():
    """A change of a page invalidates only the results of the test files that name it."""
    shared = [path for path in costs.TESTS.rglob("*.py") if not path.name.startswith(("test_", "check_")) and path.name != "inputs.py"]
    assert not [path for path in shared if inputs.PAGE_NAME.search(path.read_text(encoding="utf-8"))]


def test_helpers_with_deadlines_exist():
    for name in deadlines.HELPERS:
        module, _, attribute = name.rpartition(".")
        assert hasattr(importlib.import_module(module), attribute), name


def test_deadlines_are_found_through_fixtures_and_functions(request, uses_machines):
    assert request.node.get_closest_marker("deadline")


@pytest.fixture
def uses_machines():
    return lambda: rolling_upgrade.upgrade_under_load
