"""Files: rotation, paused writers, directories, bad files and released checkpoints."""

import gzip
import os
import shutil

import pytest

from harness import settings
from harness.pipeline_sources import id_lines, pipe, stop, wait_for_ids, wait_for_status
from harness.pipelines import OLD, alter, create, wait_for, write
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]


def append(path, text):
    with open(path, "a", encoding="utf-8") as file:
        file.write(text)


def test_paused_writer(db, folder):
    """A partial line waits however old it is, also across a restart, until it is completed or the file is closed."""
    path = folder / "a.csv"
    write(path, "id\n1\n")
    pipeline = pipe(db, "t", form="csv", path=str(folder))
    wait_for_ids(db, "t", 1)
    with open(path, "ab", buffering=0) as file:
        file.write(b"12")
        os.utime(path, (OLD, OLD))
        write(folder / "b.csv", "id\n2\n")
        wait_for_ids(db, "t", 1, 2)
        alter(db, pipeline, last_line="auto")
        wait_for_status(db, pipeline, "waiting", "unterminated")
        file.write(b"345\n7")
        os.utime(path, (OLD, OLD))
        wait_for_ids(db, "t", 1, 2, 12345)
    wait_for_ids(db, "t", 1, 2, 7, 12345)
    append(path, "8\n9\n")
    wait_for_ids(db, "t", 1, 2, 7, 9, 12345)
    assert ok(db, "SELECT message, error ~ 'remainder of a line' FROM orochi.pipeline_dead_letters") == [("8", "t")]


def test_last_line_option(db, folder):
    write(folder / "a.csv", "id\n1\n2")
    pipeline = pipe(db, "t", form="csv", path=str(folder), last_line="wait")
    wait_for_ids(db, "t", 1)
    alter(db, pipeline, last_line="load")
    wait_for_ids(db, "t", 1, 2)


@pytest.mark.slow(keep=2)
@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize("pattern", ["log", "log*"])
def test_rotation(db, folder, pattern, is_running):
    """Each line is read once and in order, whether or not the path matches the rotated file."""
    def copy(log, old):
        shutil.copy(log, old)
        os.truncate(log, 0)

    def compress(log, old):
        write(old, gzip.compress(log.read_bytes()))
        log.unlink()

    methods = {"copied": copy, "compressed": compress, "renamed": os.rename}
    for name in methods:
        (folder / name).mkdir(mode=0o755)
        write(folder / name / "log", f"id,way\n1,{name}\n")
        (folder / name / "log.current").symlink_to("log")
    pipeline = pipe(db, "t", form="csv", definition="id int, way text, n serial", path=f"{folder}/*/{pattern}", on_replace="restart")
    found = "SELECT string_agg(id::text, '' ORDER BY n) FROM t GROUP BY way"
    wait_for(db, found, [("1",)] * 3)
    for last in (2, 4):
        if not is_running:
            stop(db, pipeline)
        for name, rotate in methods.items():
            log, old = folder / name / "log", folder / name / "log.1"
            if old.exists():
                old.rename(old.with_suffix(".2"))
            append(log, f"{last},{name}\n")
            rotate(log, old)
            append(log, f"id,way\n{last + 1},{name}\n")
        ok(db, f"SELECT orochi.start_pipeline({pipeline})")
        wait_for(db, found, [("12345"[:last + 1],)] * 3)
    append(folder / "renamed" / "log.1", "6,renamed\n")
    wait_for(db, f"{found} ORDER BY way", [("12345",), ("12345",), ("123456",)])


def test_directories(db, folder):
    for number, name in enumerate(["a.json", "x/b.json", "x/y/c.txt", "_tmp/d.json", "x/.e.json", ".z/f.json", "locked/g.json"]):
        (folder / name).parent.mkdir(mode=0o755, exist_ok=True)
        write(folder / name, id_lines(number))
    (folder / "x" / "loop").symlink_to(folder)
    (folder / "locked").chmod(0)
    try:
        pipe(db, "whole", path=f"{folder}/")
        pipeline = pipe(db, "matched", path=f"{folder}/**/*.json")
        wait_for_ids(db, "whole", 0, 1, 2)
        wait_for_ids(db, "matched", 0, 1)
        wait_for_status(db, pipeline, "failing", "locked.*ermission denied")
    finally:
        (folder / "locked").chmod(0o755)
    wait_for_ids(db, "matched", 0, 1, 6)
    wait_for_status(db, pipeline, "running")


def test_bad_files_block_no_others(db, folder):
    """Each is reported until it is removed."""
    corrupt = bytearray(gzip.compress(b"id\n9\n"))
    corrupt[-8] ^= 1
    bad = [("id,at\n1,2025-01-02\n9,01/02/2025\n9,\n", "dates"), ("id,other\n" + f"9,{'0' * 5000}\n" * 30, '"other"'),
           ("field,kind\nage,int\nid,\n9,\n", "no header"), (bytes(corrupt), "decompress"), (b"PK\3\4", "ZIP")]
    for number, (content, _) in enumerate(bad):
        write(folder / f"{number}.csv", content)
    write(folder / "good.csv", "id\n2\n")
    pipeline = pipe(db, "t", form="csv", definition="id int, at date", path=str(folder))
    wait_for_ids(db, "t", 1, 2)
    for number, (_, cause) in enumerate(bad):
        wait_for_status(db, pipeline, "failing", f"{number}.csv.*{cause}")
        (folder / f"{number}.csv").unlink()
    wait_for_status(db, pipeline, "running")
    wait_for_ids(db, "t", 1, 2)


def test_finished_files_survive_drop_column(db, folder):
    for name, content in {"a": "id,x\n1,a\n\n", "b": gzip.compress(b"id,x\n2,b"), "c": "id,x\n"}.items():
        write(folder / name, content)
    pipeline = pipe(db, "t", form="csv", definition="id int, x text", path=str(folder))
    wait_for(db, f"SELECT count(*) FROM orochi.pipeline_checkpoints({pipeline})", [("3",)])
    stop(db, pipeline)
    write(folder / "z", "id,unknown\n")
    write(folder / "d", "id\n3\n")
    ok(db, f"ALTER TABLE t DROP COLUMN x; SELECT orochi.start_pipeline({pipeline})")
    wait_for_ids(db, "t", 1, 2, 3)
    wait_for_status(db, pipeline, "failing", '"unknown"[^(]*skip it')


@pytest.mark.parametrize(("form", "read", "mark", "appended"), [
    ("csv", "id\n1\n\n2", "7:af1d3a248931c7f5:2:02c47d51a40b92e3:11290910@1798424665652931017", "\n3\n"),
    ("json", '[{"id": 1},\n {"id": 2}', "22:4595bc867e801893:12:094811426b385f62", ', {"id": 3}]')], ids=["csv", "json"])
def test_released_checkpoints(db, folder, form, read, mark, appended):
    """The marks are as version 0.2.0-dev writes them."""
    ok(db, "CREATE TABLE t (id int)")
    pipeline = create(db, "file", "t", form, path=f"{folder}/*")
    for name, content in {"same": read + appended, "other": read.replace("2", "5") + appended}.items():
        write(folder / name, content)
        ok(db, "INSERT INTO orochi_internal.pipeline_checkpoint (pipeline_id, source, position, mark) VALUES (%s, %s, %s, %s)",
           (pipeline, str(folder / name), len(read), mark))
    ok(db, f"SELECT orochi.start_pipeline({pipeline})")
    wait_for_status(db, pipeline, "failing", "other was truncated or replaced")
    wait_for_ids(db, "t", 3)
