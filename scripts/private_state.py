"""Generates the tables of docs/internals/postgresql-dependencies.md from the `// PRIVATE:` marks in the Rust sources.

    python3 scripts/private_state.py

The page describes the format of a mark. tests/extension/test_private_state.py checks that the page is current.
"""

import os
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PAGE = ROOT / "docs/internals/postgresql-dependencies.md"
SOURCES = ("src", "crates/pg/src")
MAX_COLUMNS = 120
#: The columns of each group's table.
GROUPS = {
    "layout": ("Where", "Copy", "Check"),
    "speed": ("Where", "Shortcut", "Without it", "Check"),
    **dict.fromkeys(("relcache", "catalog", "wal", "snapshot", "planner", "executor", "session"), ("Where", "Dependency", "Check")),
}

#: Also matches misspelled marks, so that they are reported instead of ignored.
START = re.compile(r"//[/!]?\s*PRIVATE\b")
CONTINUATION = re.compile(r"\s*// (?!SAFETY:|PRIVATE:)")
FORMAT = re.compile(r"PRIVATE: \[(?P<group>\w+)\] (?P<description>.+?)\.(?: Without it: (?P<gain>.+?)\.)? Check: (?P<check>.+)\.")
TABLE = re.compile(r"(?<=<!-- marks: )(\w+) -->\n.*?(?=<!-- /marks -->)", re.DOTALL)
#: The path of a relative Markdown link.
LINK = re.compile(r"(?<=\]\()(?!\w+:)[^)#]+")


class FormatError(Exception):
    """A mark or the page is malformed."""


@dataclass(frozen=True)
class Mark:
    path: str
    #: The index of the first line after the mark.
    end: int
    group: str
    description: str
    gain: str | None
    check: str


def source_files() -> list[Path]:
    return sorted(file for folder in SOURCES for file in (ROOT / folder).rglob("*.rs"))


def parse_mark(path: str, lines: list[str], start: int) -> Mark:
    def malformed(reason: str) -> FormatError:
        return FormatError(f"{path}:{start + 1}: {reason}")

    if not lines[start].lstrip().startswith("// PRIVATE: "):
        raise malformed("a mark is a plain comment on its own line that starts with `// PRIVATE: `")
    end = start + 1
    while end < len(lines) and CONTINUATION.match(lines[end]):
        end += 1
    if any(len(line) > MAX_COLUMNS for line in lines[start:end]):
        raise malformed(f"wrap the mark at {MAX_COLUMNS} columns")
    if end == len(lines) or not lines[end].strip():
        raise malformed("put the mark directly above its statement or item")
    above = start - 1
    while above >= 0 and lines[above].lstrip().startswith("//"):
        if lines[above].lstrip().startswith(("///", "// SAFETY:")):
            raise malformed("put the mark above the doc comment or SAFETY comment")
        above -= 1

    parts = FORMAT.fullmatch(" ".join(line.strip().removeprefix("// ") for line in lines[start:end]))
    if not parts:
        raise malformed("expected `PRIVATE: [group] What is done. Check: What to read.`")
    if parts["group"] not in GROUPS:
        raise malformed(f"the group must be one of {', '.join(GROUPS)}")
    if (parts["group"] == "speed") != (parts["gain"] is not None):
        raise malformed("`Without it:` is required in the group speed, and allowed in no other")
    return Mark(path, end, parts["group"], parts["description"], parts["gain"], parts["check"])


def parse(path: str, text: str) -> list[Mark]:
    """The marks of one file, in their order."""
    lines = text.splitlines()
    return [parse_mark(path, lines, index) for index, line in enumerate(lines) if START.search(line)]


def all_marks() -> Iterator[Mark]:
    for file in source_files():
        yield from parse(file.relative_to(ROOT).as_posix(), file.read_text(encoding="utf-8"))


def cell(text: str) -> str:
    """Links in marks are relative to the repository's root."""
    relinked = LINK.sub(lambda link: os.path.relpath(ROOT / link[0], PAGE.parent), text)
    return relinked.replace("|", r"\|")


def table(group: str, marks: list[Mark]) -> str:
    columns = GROUPS[group]
    rows = ["| " + " | ".join(columns) + " |", "|" + "---|" * len(columns)]
    for mark in marks:
        if mark.group == group:
            cells = [f"`{mark.path}`", mark.description, mark.gain, mark.check]
            rows.append("| " + " | ".join(cell(text) for text in cells if text is not None) + " |")
    return "\n".join(rows)


def render(page: str, marks: list[Mark]) -> str:
    """Replaces the tables of a page, and keeps the text around them."""
    if sorted(TABLE.findall(page)) != sorted(GROUPS):
        raise FormatError(f"{PAGE.name} needs one `<!-- marks: GROUP -->` and `<!-- /marks -->` for each of {', '.join(GROUPS)}")
    return TABLE.sub(lambda found: f"{found[1]} -->\n\n{table(found[1], marks)}\n\n", page)


def main() -> None:
    try:
        page = render(PAGE.read_text(encoding="utf-8"), list(all_marks()))
    except FormatError as error:
        sys.exit(str(error))
    PAGE.write_text(page, encoding="utf-8")


if __name__ == "__main__":
    main()
