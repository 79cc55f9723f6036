"""Runs a file on plain PostgreSQL and on one kind of table, and turns the differences into a test outcome."""

from dataclasses import dataclass

import pytest

from ..server import Server
from .execution import Execution, Hooks, NotApplicable
from .kinds import BY_NAME
from .parser import KIND_GROUPS, SqlFile
from .results import Result, difference
from .survey import Survey


@dataclass
class Baseline:
    """What a file does on plain PostgreSQL."""

    file: SqlFile
    results: dict[int, Result]
    survey: Survey
    major: int


def run_baseline(file: SqlFile, server: Server, database: str) -> Baseline:
    survey = Survey()
    needs_survey = any(kind not in file.skipped for kind in KIND_GROUPS["hypertable"] + KIND_GROUPS["cluster"])
    execution = Execution([server], database, survey if needs_survey else Hooks())
    execution.run(file.steps)
    return Baseline(file, execution.results, survey, server.installation.major)


def check_errors(baseline: Baseline) -> None:
    """A statement with a typing error would fail alike everywhere, and test nothing."""
    problems = []
    for index, result in sorted(baseline.results.items()):
        step = baseline.file.steps[index]
        must_fail = step.errors and (step.succeeds_from is None or baseline.major < step.succeeds_from)
        if must_fail and result.sqlstate not in step.errors:
            problems.append(f"line {step.line}: {step.text}\nshould fail with {' or '.join(step.errors)} on plain PostgreSQL, but got {result.summary()}")
        elif not must_fail and result.sqlstate:
            problems.append(f"line {step.line}: {step.text}\nfails on plain PostgreSQL with {result.summary()}\n"
                            f"If that is intended, add: -- @error {result.sqlstate}")
    if problems:
        pytest.fail("\n\n".join(problems), pytrace=False)


def compare(baseline: Baseline, kind_name: str, servers: list[Server], database: str) -> None:
    """Returns only if all statements ran on tables of the kind, and had the results of plain PostgreSQL."""
    check_errors(baseline)
    kind = BY_NAME[kind_name](baseline.survey)
    execution = Execution(servers, database, kind)
    try:
        execution.run(baseline.file.steps)
        reason_to_skip = kind.reason_to_skip()
    except NotApplicable as refusal:
        reason_to_skip = str(refusal)

    problems = []
    known_failures = []
    for index, actual in sorted(execution.results.items()):
        step = baseline.file.steps[index]
        actual.notices = [notice for notice in actual.notices if not notice.startswith(kind.own_notices)]
        found = difference(step, baseline.results[index], actual, kind.compares_messages)
        known = step.known_failures.get(kind_name)
        if found and known:
            known_failures.append(f"line {step.line}: {known}")
        elif found:
            problems.append(f"line {step.line}: {step.text}\n{found}")
        elif known:
            problems.append(f"line {step.line}: {step.text}\nhas the right result; remove its @known_failure for {kind_name}")
    if problems:
        pytest.fail("\n\n".join([f"{kind_name}: {', '.join(kind.converted)}", *problems]), pytrace=False)
    if known_failures:
        pytest.xfail("; ".join(known_failures))
    if reason_to_skip:
        pytest.skip(f"{kind_name}: {reason_to_skip}")
