"""The map of src/ in docs/architecture.md: a folder uses only what stands below it, so that there is no circle."""

import re
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

pytestmark = pytest.mark.once

ROOT = Path(__file__).resolve().parents[2]
SRC = ROOT / "src"
_ROW = re.compile(r"^\| `([\w/]+(?:\.rs)?)` \|", re.MULTILINE)
_NOT_CODE = re.compile(r'//[^\n]*|r#".*?"#|"(?:\\.|[^"\\])*"', re.DOTALL)
_USE = re.compile(r"\buse\s+([^;]+);")
_SAFETY = re.compile(r"// SAFETY:(.*(?:\n *//.*)*)")
_STOCK_PHRASE = re.compile(
    r"\b(?:(?:by |per )?(?:the )?caller(?:'s (?:promises?|contract|guarantees?)| (?:promises|guarantees)(?: it| this)?)"
    r"|(?:promised|guaranteed) by the caller|as promised|(?:the )?same|(?:as|see) (?:above|before|below)"
    r"|(?:core|postgresql)'s arguments?|likewise|ditto|and)\b",
    re.IGNORECASE,
)
MAX_RAW_BINDING_USES = 2_500
_PATH = re.compile(r"\b(?:crate|super|self)(?:::\w+)+")


def places():
    """The files and folders of the map, from top to bottom."""
    page = (ROOT / "docs/architecture.md").read_text(encoding="utf-8")
    return _ROW.findall(page.split("## The map of src/")[1].split("\n## ")[0])


def modules():
    """The file of each module, by its path as a tuple."""
    found = {}
    for file in SRC.rglob("*.rs"):
        parts = file.relative_to(SRC).with_suffix("").parts
        found[parts[:-1] if parts[-1] == "mod" else parts] = file
    return found


def branches(text):
    """The paths of a `use` declaration: `a::{b, c::d}` has two."""
    stack, path, found = [()], (), []
    for word in [*re.findall(r"\w+|[{},]", re.sub(r"\bas\s+\w+", "", text)), ","]:
        if word == "{":
            stack.append(path)
        elif word in ",}":
            # Behind a brace there is nothing new.
            if path != stack[-1]:
                found.append(path)
            if word == "}":
                stack.pop()
            path = stack[-1]
        else:
            path += (word,)
    return found


def imports(module, known):
    """The modules of which a file names something."""
    text = _NOT_CODE.sub('""', known[module].read_text(encoding="utf-8"))
    # In a module for tests at the end of a file, `super` is the file itself.
    text, _, tests = text.partition("#[cfg(test)]\nmod ")
    if not tests:
        text, _, tests = text.partition("\nmod tests {")
    named = [path for use in _USE.findall(text) for path in branches(use)]
    named += [tuple(path.split("::")) for path in _PATH.findall(_USE.sub("", text))]
    named += [path for use in _USE.findall(tests) for path in branches(use) if path[0] == "crate"]
    for path in named:
        at = () if path[0] == "crate" else module
        while path and path[0] in ("crate", "super", "self"):
            at = at[:-1] if path[0] == "super" else at
            path = path[1:]
        full = at + path
        while full and full not in known:
            full = full[:-1]
        if full:
            yield full


def place(file, order):
    """Number of the row that says most about a file."""
    name = file.relative_to(SRC).as_posix()
    rows = [(len(row), number) for number, row in enumerate(order) if name == row or name.startswith(row)]
    assert rows, f"src/{name} is not on the map"
    return max(rows)[1]


def test_folders_use_what_is_below_them():
    order, known = places(), modules()
    assert all((SRC / row).exists() for row in order)
    upwards = set()
    for module, file in known.items():
        own = place(file, order)
        for other in imports(module, known):
            # What a folder consists of is named by its `mod.rs`.
            is_part = file.name in ("mod.rs", "lib.rs") and other[: len(module)] == module
            if place(known[other], order) < own and not is_part:
                upwards.add(f"{file.relative_to(ROOT)} uses {known[other].relative_to(ROOT)}")
    assert not upwards, "\n".join(["these stand higher on the map in docs/architecture.md:", *sorted(upwards)])


@pytest.mark.parametrize("folder", ["moves", "connection"])
def test_cluster_folder_has_no_import_cycle(folder):
    known = modules()
    files = {module for module in known if module[:2] == ("cluster", folder)}
    graph = {module: files.intersection(imports(module, known)) - {module} for module in files}
    assert len(list(TopologicalSorter(graph).static_order())) == len(files) > 1


def test_safety_comments_give_a_reason():
    without_reason = []
    for file in [*SRC.rglob("*.rs"), *ROOT.glob("crates/*/src/**/*.rs")]:
        text = file.read_text(encoding="utf-8")
        for comment in _SAFETY.finditer(text):
            if not re.search(r"\w", _STOCK_PHRASE.sub("", comment[1])):
                line = text.count("\n", 0, comment.start()) + 1
                without_reason.append(f"{file.relative_to(ROOT)}:{line}")
    assert not without_reason, "\n".join(["say why these unsafe blocks are sound:", *sorted(without_reason)])


def test_features_use_wrappers_instead_of_raw_bindings():
    uses = sum(file.read_text(encoding="utf-8").count("pg_sys::") for module, file in modules().items() if module[0] != "pg")
    assert uses < MAX_RAW_BINDING_USES, "use the wrappers in src/pg, or add one"


def test_each_hook_is_assigned_in_one_place():
    """Code that restores a hook also removes those that were installed meanwhile."""
    assignment = re.compile(r"(?:install!\(|addr_of_mut!\(|&(?:raw )?mut )\s*(?:\w+::)*(\w+_hook)\b|(?<![.\w])(?<!let )(\w+_hook)\)?\s*=(?!=)")
    files = {}
    for file in SRC.rglob("*.rs"):
        for borrowed, assigned in assignment.findall(file.read_text(encoding="utf-8")):
            files.setdefault(borrowed or assigned, []).append(file.relative_to(SRC).as_posix())
    assert "object_access_hook" in files
    assert {hook: found for hook, found in files.items() if found != ["hooks/mod.rs"]} == {
        "ClientAuthentication_hook": ["cluster/failover/fence/enforce.rs"],
        "explain_per_node_hook": ["pg/compat/custom_scan.rs"],
        "shmem_request_hook": ["pg/server/shmem.rs"],
        "shmem_startup_hook": ["pg/server/shmem.rs"],
    }
    table = (ROOT / "docs/architecture.md").read_text(encoding="utf-8").split("## Hooks")[1].split("\n## ")[0]
    assert not [hook for hook in files if f"`{hook.removesuffix('_hook')}`" not in table]


def test_changes_of_private_state_are_listed():
    page = (ROOT / "docs/internals/postgresql-dependencies.md").read_text(encoding="utf-8")
    listed = set(re.findall(r"`(\w+/[\w/]+\.rs)`", page))
    assert not [name for name in listed if not (SRC / name).exists()]
    change = re.compile(r"::(?:XLogInsert|CatalogTupleUpdate)\(|\.rd_(?!amcache)\w+ [-+]?= |\.(?:fn_addr|ExecProcNode\w*)\.replace\(")
    found = {file.relative_to(SRC).as_posix() for file in SRC.rglob("*.rs") if change.search(file.read_text(encoding="utf-8"))}
    assert found and not found - listed
