"""Runs the published benchmarks, and generates docs/benchmarks.md, its charts and the README's figures.

    make bench NAME=report SIZE=full

Repeating the command resumes the run, if the commit, the server and the machine are the same. The documents are written once every benchmark
has finished with correct results. At the small size, they go to the run's directory in .build/bench instead.
"""

import argparse
import hashlib
import json
import os
import platform
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benches.report import render
from benches.report.selection import BENCHMARKS, Benchmark
from harness import scratch, settings

ROOT = Path(__file__).resolve().parents[2]


def output(*command: str | Path) -> str:
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE).stdout.rstrip("\n")


def head(root: Path) -> str:
    return output("git", "-C", root, "rev-parse", "--short=12", "HEAD")


def current_conditions() -> render.Conditions:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.M)
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    file_system = output("df", "--output=fstype", settings.RUN_DIR or tempfile.gettempdir()).split()[-1]
    build = "unknown build" if os.environ.get("OROCHI_NO_INSTALL") == "1" else f"profile `{os.environ.get('OROCHI_PROFILE', 'release')}`"
    return render.Conditions(
        head(ROOT), settings.SIZE, build, postgres=output(scratch.installation().pg_config, "--version"),
        cpus=f"{len(os.sched_getaffinity(0))} CPUs ({model[1] if model else platform.machine()})",
        system=f"{platform.freedesktop_os_release()['PRETTY_NAME']}, {memory:.0f} GiB of memory, data on {file_system}")


class Run:
    """The results that were measured under one set of conditions."""

    def __init__(self, root: Path, conditions: render.Conditions, library: Path) -> None:
        self.root, self.conditions, self.library = root, conditions, library
        self.is_published = conditions.size == "full"
        key = hashlib.sha256(repr((conditions, library)).encode()).hexdigest()[:8]
        self.directory = root / ".build/bench" / f"report-{conditions.commit}-{conditions.size}-{key}"

    def path(self, benchmark: Benchmark) -> Path:
        return self.directory / f"{benchmark.name}.json"

    def pending(self) -> list[Benchmark]:
        return [benchmark for benchmark in BENCHMARKS if not self.path(benchmark).exists()]

    def check_sources(self) -> None:
        """Published figures must be those of their commit."""
        if not self.is_published:
            return
        generated = [f":!{path}" for path in (render.PAGE, render.QUERY_CHART, render.RECALL_CHART, render.README)]
        if changes := output("git", "-C", self.root, "status", "--porcelain", "--", *generated):
            sys.exit(f"the report describes one commit, so commit or remove these changes:\n{changes}")
        if head(self.root) != self.conditions.commit:
            sys.exit(f"the commit has changed; check out {self.conditions.commit} to resume")

    def measure(self, benchmark: Benchmark) -> None:
        """Runs a benchmark, and raises an error unless its results are correct and complete."""
        partial, start = self.path(benchmark).with_suffix(".partial"), time.monotonic()
        partial.unlink(missing_ok=True)
        with partial.with_suffix(".log").open("w") as log:
            status = subprocess.run([self.root / "scripts/gauge", benchmark.name, *benchmark.arguments_at(self.conditions.size)], stdout=log, stderr=log,
                                    env={**os.environ, "OROCHI_NO_INSTALL": "1", "OROCHI_FIGURES": str(partial), "PYTHONUNBUFFERED": "1"}).returncode
        result = json.loads(partial.read_text(encoding="utf-8")) if partial.exists() else None
        if result is None or status not in (0, int(result["missed"])):
            raise ValueError(f"exit status {status}")
        render.method(benchmark, result, self.conditions.size)
        print(*(render.row(figure, result) for figure in benchmark.figures), sep="\n")
        print(f"{time.monotonic() - start:.0f} s{', missed a threshold' if result['missed'] else ''}")

    def resume(self, names: list[str]) -> None:
        """Runs the pending benchmarks among `names`. A failed one stays pending, and does not stop the others."""
        self.check_sources()
        chosen = [benchmark for benchmark in self.pending() if benchmark.name in names]
        if not chosen:
            return
        subprocess.run([self.root / "scripts/install"], check=True)
        installed = self.library.stat().st_mtime_ns
        self.directory.mkdir(parents=True, exist_ok=True)
        for position, benchmark in enumerate(chosen, 1):
            path = self.path(benchmark)
            print(f"==> {benchmark.name} ({position} of {len(chosen)}), log in {path.with_suffix('.log')}", flush=True)
            try:
                self.measure(benchmark)
            except (KeyError, ValueError) as error:
                print(f"FAILED: {'the result lacks ' if isinstance(error, KeyError) else ''}{error}")
                continue
            self.check_sources()
            if self.library.stat().st_mtime_ns != installed:
                sys.exit(f"{self.library} was replaced during the run; repeat the command to resume")
            path.with_suffix(".partial").rename(path)

    def write_documents(self) -> None:
        if pending := self.pending():
            sys.exit(f"no documents were written; repeat the command to run {', '.join(benchmark.name for benchmark in pending)}")
        results = {benchmark.name: json.loads(self.path(benchmark).read_text(encoding="utf-8")) for benchmark in BENCHMARKS}
        for name, text in render.documents(self.conditions, results, (self.root / render.README).read_text(encoding="utf-8")).items():
            path = (self.root if self.is_published else self.directory) / name
            path.parent.mkdir(exist_ok=True)
            path.write_text(text, encoding="utf-8")
            print(f"wrote {path}")


def main() -> None:
    names = [benchmark.name for benchmark in BENCHMARKS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="NAME", help="leave the others for later: %(choices)s")
    options = parser.parse_args()
    run = Run(ROOT, current_conditions(), scratch.installation().libdir / "orochi.so")
    if run.is_published and os.environ.get("OROCHI_NO_INSTALL") == "1":
        sys.exit("the report must build the commit that it describes: unset OROCHI_NO_INSTALL")
    run.resume(options.only)
    run.write_documents()


if __name__ == "__main__":
    main()
