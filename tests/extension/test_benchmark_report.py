"""The benchmark report: how figures are computed, which runs are published, and the generated documents.

files/benchmark_results.json has what each benchmark saved at the small size, cut to a few queries. Its values are not measurements to quote.
"""

import dataclasses
import json
import math
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from xml.etree import ElementTree

import pytest

from harness.docs import ROOT

sys.path.insert(0, str(ROOT))
from benches.common import race
from benches.report import extract, render, report
from benches.report.selection import BENCHMARKS, Figure

pytestmark = pytest.mark.slow

SAVED = Path(__file__).parent / "files/benchmark_results.json"
NAMES = [benchmark.name for benchmark in BENCHMARKS]
CONDITIONS = render.Conditions("0123abcd", "full", "profile `dist`", "PostgreSQL 15", "2 CPUs", "Linux")
#: Replays a saved result, and then runs the test's commands for that benchmark.
GAUGE = """cd "$(dirname "$0")/../.build"
echo "$1" >> calls
cp "$1.json" "$OROCHI_FIGURES"
[ ! -e "$1.sh" ] || . "./$1.sh"
"""


@pytest.fixture
def results():
    return json.loads(SAVED.read_text(encoding="utf-8"))


@pytest.fixture
def run(tmp_path, results):
    """A full-size run in a repository of its own."""
    files = {f".build/{name}.json": json.dumps(result | {"missed": name == "size"}) for name, result in results.items()}
    files |= {"scripts/gauge": f"#!/bin/sh\n{GAUGE}", "scripts/install": "#!/bin/sh\n", ".gitignore": ".build\n", ".build/orochi.so": "", render.PAGE: "old"}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    shutil.copy(ROOT / "README.md", tmp_path)
    subprocess.run("git init -q && git config user.name t && git config user.email t@example.com && git add . && git commit -qm first",
                   shell=True, cwd=tmp_path, check=True)
    return report.Run(tmp_path, dataclasses.replace(CONDITIONS, commit=report.head(tmp_path)), tmp_path / ".build/orochi.so")


def finish(run):
    run.resume(NAMES)
    run.write_documents()
    return (run.root / render.PAGE).read_text(encoding="utf-8")


def test_query_figures():
    times = [("a", [0.004, 0.002], [0.001]), ("b", [0.008], [None])]
    result = {"options": {"timeout": 0.1}, "queries": {kind: {"kind": kind, "seconds": {"columnar": ours, "peer": peer}} for kind, ours, peer in times}}
    assert extract.mean_query("peer")(result) == pytest.approx((4, 10))
    assert extract.mean_query("peer", kind="b")(result) == pytest.approx((8, 100))
    assert extract.worst_query("peer")(result) == pytest.approx((2, 1))
    with pytest.raises(ValueError, match="query b timed out"):
        extract.mean_query("columnar", side="peer")(result)


def test_rows():
    figure = Figure("Load", "rows/s", "Heap", extract.recorded("load", 10))
    assert render.row(figure, {"values": {"load": [1.232, 400]}}) == "| Load (rows/s) | 12.3 | Heap | 4,000 | 0.00308x | higher |"
    relative = Figure("Scan", "relative time", "Heap", extract.recorded_ratio("scan"))
    assert render.row(relative, {"values": {"scan": [0.25, None]}}) == "| Scan (relative time) | 0.250 | Heap | 1.00 | 0.250x | lower |"
    for value in (0, math.nan, math.inf):
        with pytest.raises(ValueError, match="not a measurement"):
            render.row(figure, {"values": {"load": [1, value]}})


@pytest.mark.parametrize("problems", [[], ["the rows differ"]])
def test_race_saves_only_correct_results(tmp_path, monkeypatch, problems):
    monkeypatch.setattr(race, "FIGURES", tmp_path)
    monkeypatch.setenv("OROCHI_FIGURES", str(tmp_path / "saved"))
    contest = race.Race("test", [], [], SimpleNamespace(queries=None, against=None))
    contest.problems, contest.missed = problems, ["mean"]
    with pytest.raises(SystemExit):
        contest.finish()
    assert (tmp_path / "saved").exists() != bool(problems)


@pytest.mark.gate
def test_documents(results):
    """They can replace the present ones without any editing."""
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    documents = render.documents(CONDITIONS, results, readme)
    rows, summary = (re.findall(r"^.*\| (?:lower|higher) \|$", documents[name], re.M) for name in (render.PAGE, render.README))
    assert len({tuple(row.split("|")[1:4:2]) for row in rows}) == len(rows) <= 40
    assert summary and set(summary) < set(rows)
    for subject in ("columnstore indexes", ", routed clients", "unrouted clients", "two-phase commit"):
        assert any(subject in row for row in summary), subject
    assert render.around_figures(documents[render.README]) == render.around_figures(readme)
    assert render.documents(CONDITIONS, results, documents[render.README]) == documents
    assert all(ElementTree.fromstring(documents[name]).tag.endswith("svg") for name in (render.QUERY_CHART, render.RECALL_CHART))
    anchors = {heading.lower().replace(" ", "-") for heading in re.findall(r"^## (.*)", documents[render.PAGE], re.M)}
    for page in [*ROOT.glob("*.md"), *ROOT.glob("*/README.md"), *ROOT.glob("docs/**/*.md")]:
        assert set(re.findall(r"benchmarks\.md#([\w-]+)", page.read_text(encoding="utf-8"))) <= anchors, page


@pytest.mark.parametrize("fault", ['rm "$OROCHI_FIGURES"; exit 1', "exit 1", "kill -9 $$", 'truncate -s 9 "$OROCHI_FIGURES"',
                                   'sed -i s/DuckDB/other/g "$OROCHI_FIGURES"'], ids=["wrong", "late error", "killed", "truncated", "no peer"])
def test_only_failed_benchmarks_are_repeated(run, fault):
    (run.root / ".build/wide.sh").write_text(fault)
    with pytest.raises(SystemExit, match="to run wide$"):
        finish(run)
    assert not report.output("git", "-C", run.root, "status", "--porcelain")
    (run.root / ".build/wide.sh").unlink()
    page = finish(run)
    assert run.conditions.commit in page and finish(run) == page
    assert (run.root / ".build/calls").read_text().split() == [*NAMES, "wide"]


def test_missed_threshold_is_published(run, capsys):
    """The page has the figures without a verdict. Only the command's output reports the miss."""
    (run.root / ".build/size.sh").write_text("exit 1")
    page = finish(run)
    assert "| Size of TPC-H (MB) |" in page and "threshold" not in page
    assert [part.split()[0] for part in capsys.readouterr().out.split("==> ") if "missed a threshold" in part] == ["size"]


@pytest.mark.parametrize("change, message", [("touch ../new.rs", "new.rs"), ("git commit -qm next --allow-empty", "commit has changed"),
                                             ("touch -d 2000-01-01 orochi.so", "was replaced")])
def test_change_during_the_run(run, change, message):
    (run.root / f".build/{NAMES[1]}.sh").write_text(change)
    with pytest.raises(SystemExit, match=message):
        finish(run)
    assert run.pending() == BENCHMARKS[1:]


def test_other_conditions_start_a_new_run(run):
    finish(run)
    for field in dataclasses.fields(run.conditions):
        assert report.Run(run.root, dataclasses.replace(run.conditions, **{field.name: "other"}), run.library).pending() == BENCHMARKS


def test_small_size_is_only_a_preview(run):
    small = report.Run(run.root, dataclasses.replace(run.conditions, size="ci"), run.library)
    assert finish(small) == "old" and "SIZE=ci" in (small.directory / render.PAGE).read_text(encoding="utf-8")


def test_make_bench():
    def make(*arguments):
        environment = {**os.environ, "NAME": "host", "MAKEFLAGS": "", "ARGS": ""}
        return subprocess.run(["make", "-s", *arguments], cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout

    aliased = re.findall(r"scripts/gauge (?:bench_)?(\w+)", (ROOT / "scripts/aliases.mk").read_text())
    assert {*NAMES, *(name.replace("_", "-") for name in aliased)} <= set(re.findall(r"^\S+", make("bench", "NAME=list"), re.M))
    assert "no benchmark called race" in make("bench", "NAME=race")
    assert "gauge 'tpch'" in make("-n", "bench")
    assert "gauge bench_wide" in make("-n", "bench-wide") and "bench-wide" not in make("help-all")
