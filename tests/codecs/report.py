"""Compares the output of `llvm-cov export`, on standard input, with unreachable.txt."""

import json
import re
import sys
from collections import Counter
from functools import cache
from pathlib import Path

HERE = Path(__file__).resolve().parent
SOURCES = HERE.parent.parent / "crates/encoding/src"
# Stripe structure, statistics and shared types. Every other file is measured, so a new codec is included by default.
NOT_CODECS = {
    "aligned", "bloom", "column", "directory", "error", "footer", "footer_codec", "lib", "meta", "permutation",
    "reader", "sample", "search", "selection", "sketch", "statistics", "types", "writer", "zone",
}
CODECS = {path for path in SOURCES.glob("*.rs") if path.stem not in NOT_CODECS}


@cache
def lines_of(path):
    """The lines of a file before its unit tests."""
    return path.read_bytes().partition(b"#[cfg(test)]\nmod ")[0].splitlines()


def count(export):
    """Executions of each region and branch outcome, summed over the instantiations of generic functions."""
    counts = Counter()
    for function in export["data"][0]["functions"]:
        paths = [Path(name).resolve() for name in function["filenames"]]
        for region in function["regions"]:
            counts[paths[region[5]], *region[:4], "region"] += region[4]
        for branch in function["branches"]:
            counts[paths[branch[6]], *branch[:4], "true"] += branch[4]
            counts[paths[branch[6]], *branch[:4], "false"] += branch[5]
    return {key: hits for key, hits in counts.items() if key[0] in CODECS and key[1] <= len(lines_of(key[0]))}


def describe(path, line, column, end_line, end_column, kind):
    """Identifies a region without its line number, so that unrelated edits do not change it."""
    lines = lines_of(path)
    names = re.findall(rb"\bfn (\$?\w+)", b"\n".join(lines[:line]))
    text = lines[line - 1]
    start, end = column - 1, end_column - 1 if end_line == line else len(text)
    marked = f"{text[:start].decode()}«{text[start:end].decode()}»{text[end:].decode()}".strip()
    return f"{path.name} {names[-1].decode() if names else '-'} {kind}: {marked}"


def main():
    counts = count(json.load(sys.stdin))
    entries = [line for line in (HERE / "unreachable.txt").read_text(encoding="utf-8").splitlines() if line and line[0] != "#"]
    patterns = {entry: re.compile(".*".join(map(re.escape, entry.split("…")))) for entry in entries}
    failures = [f"NO COVERAGE DATA {path.name}" for path in sorted(CODECS - {key[0] for key in counts})]
    used = set()
    for key in sorted(key for key, hits in counts.items() if hits == 0):
        text = describe(*key)
        matching = {entry for entry, pattern in patterns.items() if pattern.fullmatch(text)}
        used |= matching
        if matching:
            print(f"listed, line {key[1]}: {text}")
        else:
            failures.append(f"NOT REACHED, line {key[1]}: {text}")
    failures += [f"STALE ENTRY {entry}" for entry in entries if entry not in used]
    for name, kinds in [("regions", {"region"}), ("branch outcomes", {"true", "false"})]:
        reached = [hits > 0 for key, hits in counts.items() if key[-1] in kinds]
        print(f"{name}: {sum(reached)} of {len(reached)} ({sum(reached) / len(reached):.1%})", flush=True)
    sys.exit("\n".join(failures) or None)


if __name__ == "__main__":
    main()
