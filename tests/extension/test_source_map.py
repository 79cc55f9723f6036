"""The structure of the source: its layers, its map in docs/architecture.md, and the rules for unsafe code and hooks."""

import re
from collections import defaultdict
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

pytestmark = pytest.mark.once

ROOT = Path(__file__).resolve().parents[2]
SRC = ROOT / "src"
WRAPPERS = ROOT / "crates/pg/src"
_ROW = re.compile(r"^\| `([\w/]+(?:\.rs)?)` \|", re.MULTILINE)
_NOT_CODE = re.compile(r'//[^\n]*|pub\(in [\w:]+\)|r#".*?"#|"(?:\\.|[^"\\])*"', re.DOTALL)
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


def layers():
    """The files and folders of each layer, from top to bottom. An indented line continues the previous one."""
    text = re.sub(r"#.*", "", (SRC / "layers.txt").read_text(encoding="utf-8"))
    return [line.split() for line in text.replace("\n ", " ").splitlines() if line.strip()]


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
    """The number of a file's layer."""
    name = file.relative_to(SRC).as_posix()
    matches = [(len(path), number) for number, paths in enumerate(order) for path in paths if name.startswith(path)]
    assert matches, f"src/{name} is not in src/layers.txt"
    return max(matches)[1]


def test_folders_use_what_is_below_them():
    order = layers()
    known = modules()
    assert not [path for paths in order for path in paths if not (SRC / path).exists()]
    upwards = set()
    for module, file in known.items():
        own = place(file, order)
        for other in imports(module, known):
            # What a folder consists of is named by its `mod.rs`.
            is_part = file.name in ("mod.rs", "lib.rs") and other[: len(module)] == module
            if place(known[other], order) < own and not is_part:
                upwards.add(f"{file.relative_to(ROOT)} uses {known[other].relative_to(ROOT)}")
    assert not upwards, "\n".join(["these stand higher in src/layers.txt:", *sorted(upwards)])


def test_map_has_each_subsystem():
    page = (ROOT / "docs/architecture.md").read_text(encoding="utf-8")
    rows = _ROW.findall(page.split("## The map of src/")[1].split("\n## ")[0])
    folders = [f"{path.relative_to(SRC)}/" for path in [*SRC.iterdir(), *(SRC / "cluster").iterdir()] if path.is_dir()]
    assert sorted(rows) == sorted(folders)


def test_modules_are_public_only_if_others_name_them():
    """Within a subsystem, `pub(super)` or `pub(in ...)` is enough."""
    code = {module: _NOT_CODE.sub("", file.read_text(encoding="utf-8")) for module, file in modules().items()}
    words = defaultdict(set)
    for module, text in code.items():
        words[module[0]].update(re.findall(r"\w+", text))
        words["macros"].update(re.findall(r"\$crate::\w+::(\w+)", text))
    unused = []
    for module, text in code.items():
        for name in re.findall(r"^pub mod (\w+);", text, re.MULTILINE):
            if not any(name in words[subsystem] for subsystem in words if subsystem != module[0]):
                unused.append("::".join([*module, name]))
    assert not unused, "no other subsystem uses these"


@pytest.mark.parametrize("folders", [["moves"], ["transport", "participant"]], ids=["moves", "transport"])
def test_cluster_folder_has_no_import_cycle(folders):
    known = modules()
    files = {module for module in known if module[0] == "cluster" and module[1:2] and module[1] in folders and "relocation" not in module}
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
    uses = sum(file.read_text(encoding="utf-8").count("pg_sys::") for module, file in modules().items() if "sys" not in module)
    assert uses < MAX_RAW_BINDING_USES, "use the wrappers in crates/pg, or add one"


def test_each_hook_is_assigned_in_one_place():
    """Code that restores a hook also removes those that were installed meanwhile."""
    assignment = re.compile(r"(?:install!\(|addr_of_mut!\(|&(?:raw )?mut )\s*(?:\w+::)*(\w+_hook)\b|(?<![.\w])(?<!let )(\w+_hook)\)?\s*=(?!=)")
    files = {}
    for file in [*SRC.rglob("*.rs"), *WRAPPERS.rglob("*.rs")]:
        for borrowed, assigned in assignment.findall(file.read_text(encoding="utf-8")):
            files.setdefault(borrowed or assigned, []).append(file.relative_to(ROOT).as_posix())
    assert "object_access_hook" in files
    assert {hook: found for hook, found in files.items() if found != ["src/hooks/mod.rs"]} == {
        "ClientAuthentication_hook": ["src/cluster/failover/fence/enforce.rs"],
        "explain_per_node_hook": ["crates/pg/src/compat/custom_scan.rs"],
        "shmem_request_hook": ["crates/pg/src/server/shmem.rs"],
        "shmem_startup_hook": ["crates/pg/src/server/shmem.rs"],
    }
    table = (ROOT / "docs/architecture.md").read_text(encoding="utf-8").split("## Hooks")[1].split("\n## ")[0]
    assert not [hook for hook in files if f"`{hook.removesuffix('_hook')}`" not in table]
