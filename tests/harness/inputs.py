"""What the result of one test file depends on, besides the sources and the harness, which scripts/jobs.sh checks for all files."""

import functools
import hashlib
import re
from collections.abc import Iterable
from pathlib import Path

_IMPORTED_TEST = re.compile(r"^\s*(?:from|import) (?:(\w+)\.)?(test_\w+)", re.M)
#: A string that ends with the name of a page, or with a pattern for pages.
PAGE_NAME = re.compile(r"""([^\s"'/]*\.md)["']""")


def digest(file: Path, tests: Iterable[str]) -> str:
    """Changes with the selected tests of the file, and with the contents of its inputs."""
    checksum = hashlib.sha256("\n".join(sorted(tests)).encode())
    for path in sorted(inputs(file)):
        checksum.update(path.name.encode() + b"\0" + path.read_bytes())
    return checksum.hexdigest()[:16]


def inputs(file: Path) -> set[Path]:
    """The file, the test files that it imports, and the pages and SQL files that those read."""
    tests = file.parents[1]
    modules = [file]
    found = set()
    for module in modules:
        text = module.read_text(encoding="utf-8")
        for folder, name in _IMPORTED_TEST.findall(text):
            imported = (tests / folder if folder else module.parent) / f"{name}.py"
            if imported.exists() and imported not in modules:
                modules.append(imported)
        for name in PAGE_NAME.findall(text):
            found.update(_pages(tests.parent, name))
        if '"*.sql"' in text:
            found.update(module.parent.glob("*.sql"))
    return found | set(modules)


def _pages(checkout: Path, name: str) -> list[Path]:
    is_pattern = re.fullmatch(r"[\w-]+\.md", name) is None
    return [path for path in _documentation(checkout) if is_pattern or path.name == name]


@functools.cache
def _documentation(checkout: Path) -> list[Path]:
    paths = [*checkout.glob("*.md"), *checkout.glob("[!.]*/*.md"), *checkout.glob("tests/*/*.md"), *checkout.glob("docs/**/*")]
    return [path for path in paths if path.is_file()]
