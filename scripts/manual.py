"""Renders the manual with mdBook into a directory, and checks the links of the result. scripts/build-manual runs it."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parents[1]
#: The path of a relative Markdown link.
LINK = re.compile(r"(?<=\]\()(?!\w+:)[^)#]+")


def stage(book: Path) -> None:
    """Copies the pages and the files that they link to. The repository's layout is kept, so the same links work in both places."""
    contents = (ROOT / "docs/SUMMARY.md").read_text(encoding="utf-8") + "\n[Contents](SUMMARY.md)\n"
    summary = LINK.sub(lambda link: os.path.normpath(f"docs/{link[0]}"), contents)
    pages = [ROOT / name for name in LINK.findall(summary)]
    linked = [(page.parent / name).resolve() for page in pages for name in LINK.findall(page.read_text(encoding="utf-8"))]
    for path in {*pages, *linked}:
        if path.is_file() and path.is_relative_to(ROOT):
            copy = book / "src" / path.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, copy)
    (book / "src/SUMMARY.md").write_text(summary, encoding="utf-8")
    shutil.copytree(ROOT / "docs/site", book, dirs_exist_ok=True)


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: list[str] = []
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.anchors.update(value for name, value in attrs if value and name == "id")
        self.links.extend(value for name, value in attrs if value and name in ("href", "src"))


def broken_links(site: Path) -> list[str]:
    """Links to files or anchors that the site lacks. Links to other sites are not followed."""
    pages, broken = {path: Page(path) for path in sorted(site.rglob("*.html"))}, []
    for path, page in pages.items():
        for url in map(urlsplit, page.links):
            if url.scheme or url.netloc:
                continue
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            has_anchor = not url.fragment or target in pages and unquote(url.fragment) in pages[target].anchors
            if not (target.is_relative_to(site) and target.is_file() and has_anchor):
                broken.append(f"{path.relative_to(site)}: broken link to {url.geturl()}")
    return broken


def main() -> None:
    site = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as book:
        stage(Path(book))
        done = subprocess.run(["mdbook", "build", "--dest-dir", site, book], stderr=subprocess.PIPE, text=True, env={**os.environ, "MDBOOK_LOG": "warn"})
    # mdBook only warns about text that it takes for an HTML tag, which then vanishes from the page.
    if done.returncode or done.stderr:
        sys.exit(f"mdbook reported problems:\n{done.stderr}")
    if broken := broken_links(site):
        sys.exit("\n".join([*broken, "A page is rendered only if docs/SUMMARY.md lists it."]))
    print(f"the manual is at {(site / 'index.html').as_uri()}")


if __name__ == "__main__":
    main()
