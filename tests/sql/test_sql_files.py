"""Each SQL file of this folder has the results of plain PostgreSQL on every kind of table."""

from pathlib import Path

import pytest

from harness import settings
from harness.sql_files.comparison import compare
from harness.sql_files.lexer import InvalidFile
from harness.sql_files.parser import KINDS, SqlFile, parse

#: One kind of each group, except for heaps with a columnstore index.
GATE_KINDS = ("stripes", "compressed_chunks", "distributed")


def cases(path):
    try:
        file = parse(path.read_text(encoding="utf-8"))
    except InvalidFile:
        # Its tests report the error. Raising it here would stop all others.
        file = SqlFile()
    for kind in KINDS:
        marks = []
        if kind in file.skipped:
            marks.append(pytest.mark.skip(reason=f"{path.name} on {kind}: {file.skipped[kind]}"))
        if kind in file.slow_kinds or kind in file.skipped or kind not in GATE_KINDS:
            marks.append(pytest.mark.slow)
        if kind != "stripes" and settings.COLUMNAR:
            marks.append(pytest.mark.once)
        yield pytest.param(path, kind, marks=marks, id=f"{path.stem}-{kind}")


@pytest.mark.parametrize("path, kind", [case for path in sorted(Path(__file__).parent.glob("*.sql")) for case in cases(path)])
def test_file(baseline_of, target, path, kind):
    compare(baseline_of(path.read_text(encoding="utf-8")), kind, *target)
