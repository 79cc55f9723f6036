"""The manual's site: its table of contents is complete, and broken links are found."""

import os
import runpy
import shutil
import subprocess

import pytest

from harness.docs import ROOT

manual = runpy.run_path(str(ROOT / "scripts/manual.py"))


def test_contents_list_every_page():
    summary = ROOT / "docs/SUMMARY.md"
    listed = manual["LINK"].findall(summary.read_text(encoding="utf-8"))
    pages = {os.path.relpath(page, summary.parent) for page in summary.parent.rglob("*.md") if page != summary}
    assert not pages - set(listed), "add these pages to docs/SUMMARY.md"


@pytest.mark.slow
def test_broken_links_are_found(tmp_path):
    site = tmp_path.resolve() / "site"
    site.mkdir()
    (tmp_path / "outside.html").touch()
    (site / "b c.html").write_text('<h1 id="there">')
    good, bad = ["#here", "b%20c.html#there", "https://example.com/"], ["#there", "b%20c.html#here", "missing.html", "../outside.html"]
    (site / "a.html").write_text('<h1 id="here">' + "".join(f'<a href="{link}">' for link in good + bad) + '<img src="missing.svg">')
    assert manual["broken_links"](site) == [f"a.html: broken link to {link}" for link in [*bad, "missing.svg"]]


@pytest.mark.slow
@pytest.mark.skipif(not any(map(shutil.which, ("mdbook", "micromamba"))), reason="mdBook would have to be compiled")
def test_site_builds():
    subprocess.run([ROOT / "scripts/build-manual"], check=True)
    index, = (ROOT / ".build/manual").glob("searchindex*.js")
    assert "docs/reference/sql/hypertables.html#create_hypertable" in index.read_text(encoding="utf-8")
