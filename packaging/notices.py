"""Prints the license notices of the code that is linked statically into orochi.so: notices.py MAJOR."""

import html
import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

Crate = dict[str, Any]
#: Also matches the files of bundled C libraries, such as librdkafka/LICENSES.txt.
NOTICE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)(?!.*\.(rs|c|h|py|sh)$)", re.I)


def output(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout


def linked_crates(major: str) -> list[Crate]:
    """Without Orochi's own, and those that run only in builds and tests."""
    options = ["--locked", "--no-default-features", f"--features=pg{major}"]
    tree = output("cargo", "tree", *options, "--package=orochi", "--edges=normal,no-proc-macro", "--prefix=none", "--color=never")
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.M))
    host = output("rustc", "--print=host-tuple").strip()
    crates = json.loads(output("cargo", "metadata", *options, "--format-version=1", f"--filter-platform={host}"))["packages"]
    return [crate for crate in crates if crate["source"] and (crate["name"], crate["version"]) in linked]


def notice_files(crate: Crate, pattern: str) -> list[Path]:
    root = Path(crate["manifest_path"]).parent
    return sorted(path for path in root.glob(pattern) if path.is_file() and any(map(NOTICE_FILE.match, path.relative_to(root).parts)))


def notices_of(crate: Crate, crates: list[Crate], standard_texts: Path) -> list[str]:
    """A crate without a license file gets that of another from its repository, or else the standard texts of its licenses."""
    siblings = [other for other in crates if crate["repository"] and all(other[key] == crate[key] for key in ("repository", "license"))]
    top_level = next((files for other in [crate, *siblings] if (files := notice_files(other, "*"))), [])
    texts = [file.read_text("utf-8", "replace") for file in top_level + notice_files(crate, "*/**/*")]
    if top_level:
        return texts
    declared = [file for name in re.findall(r"[\w.-]+", crate["license"] or "") if (file := standard_texts / f"{name}.txt").exists()]
    if not declared:
        sys.exit(f"notices.py: {crate['name']} has no license file, and there is no standard text for {crate['license']}")
    holders = ", ".join(crate["authors"]) or f"The {crate['name']} authors"
    return texts + [file.read_text("utf-8").replace("<year> <copyright holders>", holders) for file in declared]


def print_section(title: str, text: str) -> None:
    print(f"\n{'=' * 80}\n{title}\n{'=' * 80}\n\n{text}")


def main(major: str) -> None:
    toolchain = Path(output("rustc", "--print=sysroot").strip(), "share/doc/rust")
    library = toolchain / "COPYRIGHT-library.html"
    if not library.exists():
        sys.exit(f"notices.py: {library} is missing: build packages with a toolchain from rustup")
    users: dict[str, set[str]] = defaultdict(set)
    crates = linked_crates(major)
    for crate in crates:
        for text in notices_of(crate, crates, toolchain / "licenses"):
            users[text.strip()].add(f"{crate['name']} {crate['version']} ({crate['license']})")
    print("\norochi.so includes the following software. Each notice is preceded by the crates that it applies to.")
    print("Zstandard is dual-licensed, and is used under its BSD license.")
    for text, names in users.items():
        print_section("\n".join(sorted(names)), text)
    plain = html.unescape(re.sub(r"<[^>]*>", "", library.read_text("utf-8")))
    print_section("The Rust standard library", re.sub(r"\n\s*\n", "\n\n", plain).strip())


if __name__ == "__main__":
    main(sys.argv[1])
