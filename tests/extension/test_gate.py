"""The plugin behind `make test` and `make test-all`: selection, budget, measurement and resumption."""

import os
import subprocess
import sys

import pytest

from harness import costs

pytestmark = pytest.mark.once


@pytest.fixture
def run(tmp_path):
    """Runs the files of tmp_path, and returns pytest's status and output."""
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = slow\n  gate\n")

    def run_suite(*options):
        for claim in tmp_path.glob("*.claimed"):
            claim.unlink()
        done = subprocess.run([sys.executable, "-B", "-m", "pytest", "-p", "harness.sharing", f"--results={tmp_path}", *options], cwd=tmp_path,
                              env={**os.environ, "PYTHONPATH": str(costs.TESTS)}, text=True, capture_output=True, check=False)
        return done.returncode, done.stdout + done.stderr

    return run_suite


def test_slow_tests_are_left_out(run, tmp_path):
    (tmp_path / "test_a.py").write_text("""import pytest
@pytest.mark.slow
def test_long(): assert False
@pytest.mark.slow(unless="^small$")
@pytest.mark.parametrize("size", ["small", "large"])
def test_sizes(size): assert size == "small"
""")
    assert "2 failed, 1 passed" in run()[1]
    assert "1 passed, 2 deselected" in run("--gate")[1]


def test_slow_file_keeps_a_sample(run, tmp_path):
    (tmp_path / "test_a.py").write_text("""import pytest
pytestmark = pytest.mark.slow
def test_long(): assert False
@pytest.mark.gate
def test_short(): pass
@pytest.mark.gate
@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("n", range(9))
def test_cases(n): assert n in (0, 4, 8)
""")
    assert " 4 passed, 7 deselected" in run("--gate")[1]


def test_budget_is_enforced(run, tmp_path):
    count = int(costs.BUDGETS["server"] / costs.UNRECORDED_SECONDS) + 1
    (tmp_path / "test_a.py").write_text(f"import pytest\n@pytest.mark.parametrize('n', range({count}))\ndef test_new(n): pass\n")
    status, output = run("--gate")
    assert status == pytest.ExitCode.USAGE_ERROR and "the budget is" in output


def test_only_failed_and_changed_files_run_again(run, tmp_path):
    for name, result in (("kept", True), ("changed", True), ("failing", False)):
        (tmp_path / f"test_{name}.py").write_text(f"def test_one(): assert {result}\ndef test_two(): pass\n")
    assert "1 failed, 5 passed" in run()[1]
    (tmp_path / "test_changed.py").write_text("def test_other(): pass\n")
    assert "1 failed, 2 passed" in run()[1]


def test_cost_includes_running_children():
    before = costs.cpu_seconds()
    program = "import sys, time\nwhile time.process_time() < 0.3: pass\nprint(flush=True)\nsys.stdin.read()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        assert costs.cpu_seconds() - before > 0.2
