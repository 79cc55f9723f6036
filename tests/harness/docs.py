"""Runs the SQL examples of a Markdown page, and compares their output. CONTRIBUTING.md describes the markup."""

import re
import time
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
_COMMENT = re.compile(r"^<!-- (error|eventually|not run|without the library|nodes|standbys|on node|kill machine)(?:: (.+?))? -->$", re.M)
_EXAMPLE = re.compile(r"^(?P<comments>(?:<!--[^\n]*\n+)*)```sql\n(?P<sql>.*?)\n```$(?:\n+```(?:text)?\n(?P<output>.*?)\n```$)?", re.M | re.S)
#: Undoes the search path that test servers have in their configuration.
_DEFAULT_PATH = "DO $$BEGIN PERFORM set_config(name, boot_val, false) FROM pg_settings WHERE name = 'search_path' AND source = 'configuration file'; END$$;"
#: How examples name the Nth server.
ADDRESS = re.compile(r"'db(\d)\.example\.com', 5432")
#: Seconds until a block that is marked `eventually` must print its output.
EVENTUALLY_TIMEOUT = 60


class Block(NamedTuple):
    """A fenced block of SQL: the line of its first statement, its text, the comments before it, and the output after it."""

    line: int
    text: str
    marks: dict
    output: str | None


def blocks(page):
    text = page.read_text(encoding="utf-8")
    found = [Block(text.count("\n", 0, match.start("sql")) + 1, match["sql"], dict(_COMMENT.findall(match["comments"])), match["output"])
             for match in _EXAMPLE.finditer(text)]
    assert len(found) == len(re.findall(r"^```sql$", text, re.M)), f"{page.name} has an unterminated block"
    # scripts/private_state.py delimits its tables with comments.
    comments = re.findall(r"^<!--(?! /?marks\b)", text, re.M)
    assert sum(len(block.marks) for block in found) == len(comments), f"{page.name} has an unknown or misplaced comment"
    return found


def _matches(shown, printed):
    return re.fullmatch(".*".join(map(re.escape, shown.split("..."))), printed) is not None


def _unpadded(result):
    """The header and rows of a result, without the padding, the rule and the row count."""
    return ["|".join(map(str.strip, line.split("|"))) for line in result.splitlines() if not re.fullmatch(r"[-+]+|\(\d+ rows?\)", line)]


def _shows_result(shown, printed):
    if _unpadded(printed)[:1] == ["QUERY PLAN"]:
        remaining = (line[1:] for line in printed.splitlines()[2:])
        return all(any(_matches(line, actual) for actual in remaining) for line in shown.splitlines())
    shown, printed = _unpadded(shown), _unpadded(printed)
    return len(shown) == len(printed) and all(map(_matches, shown, printed))


def shows(output, printed):
    """Whether `output` is the last of the printed results. `...` matches any part of a line, and a plan may omit lines."""
    shown, results = output.split("\n\n"), printed.rstrip("\n").split("\n\n")
    return len(shown) <= len(results) and all(map(_shows_result, shown, results[-len(shown):]))


def shows_command(output, printed):
    """Whether `output` is the last lines that a program has printed, apart from their padding."""
    shown, lines = ([" ".join(line.split()) for line in text.splitlines()] for text in (output, printed))
    return len(shown) <= len(lines) and all(map(_matches, shown, lines[-len(shown):]))


def _execute(server, database, page, block, text):
    """Returns what the block's output is compared with: the results, the notices or the expected error."""
    # The padding makes psql count lines as the page does.
    done = server.run("psql", "-X", "-q", "-P", "footer=off", "-v", "ON_ERROR_STOP=1", "-v", "VERBOSITY=verbose", "-d", server.dsn(database), "-f", "-",
                      stdin=_DEFAULT_PATH + "\n" * (block.line - 1) + text, check=False)
    where = f"{page.name}:{block.line}"
    if sqlstate := block.marks.get("error"):
        last = block.line + text.rstrip().count("\n")
        error = re.search(rf"^psql:<stdin>:{last}: ERROR:  {sqlstate}: (.*(?:\n(?:DETAIL|HINT): .*)*)", done.stderr, re.M)
        assert error, f"{where}: the last statement does not fail with {sqlstate}\n{done.stderr}"
        return f"ERROR:  {error[1]}"
    assert done.returncode == 0, f"{where}: the block fails\n{done.stderr.replace('psql:<stdin>', page.name)}"
    if block.output and block.output.startswith("NOTICE:"):
        return "\n".join(f"NOTICE:  {message}" for message in re.findall(r"NOTICE:  \w{5}: (.*)", done.stderr))
    return done.stdout


def run(server, database, page, block, servers=(), hosts=None):
    """Runs a block in a session of its own.

    `servers` stand for db1.example.com, db2.example.com and so on. `hosts` has the server for each `host=NAME.example.com` in a connection string.
    """
    text = ADDRESS.sub(lambda match: f"'127.0.0.1', {servers[int(match[1]) - 1].port}", block.text).replace("/tmp/", f"{server.root}/")
    if hosts:
        text = re.sub(r"host=(\w+)\.example\.com", lambda match: f"host=127.0.0.1 port={hosts[match[1]].port}", text)
    printed = _execute(server, database, page, block, text)
    deadline = time.monotonic() + EVENTUALLY_TIMEOUT
    while "eventually" in block.marks and not shows(block.output, printed) and time.monotonic() < deadline:
        time.sleep(0.5)
        printed = _execute(server, database, page, block, text.splitlines()[-1])
    assert block.output is None or shows(block.output, printed), f"{page.name}:{block.line}: the page shows\n{block.output}\nbut psql prints\n{printed}"
