"""The cost of many files, and the worker's memory with large messages."""

import pytest

from harness import settings
from harness.pipeline_sources import check_memory, cpu_seconds, id_lines, pipe, wait_for_ids
from harness.pipelines import wait_for_messages, write
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]


@pytest.mark.slow
def test_many_files(db, folder):
    """Ten times the files take at most 12 times the CPU time. The small run only excludes quadratic growth."""
    few, seconds = settings.size(250, 2000), []
    for count in (few, 10 * few):
        (folder / str(count)).mkdir(mode=0o755)
        for number in range(count):
            write(folder / str(count) / f"{number}.json", id_lines(number))
        pipeline = pipe(db, f"t{count}", path=f"{folder}/{count}/*.json")
        wait_for_messages(db, pipeline, count, 300)
        seconds.append(cpu_seconds(db, pipeline))
        assert ok(db, f"SELECT count(*), count(DISTINCT id) FROM t{count}") == [(str(count),) * 2]
        ok(db, f"SELECT orochi.drop_pipeline({pipeline})")
    print(f"CPU seconds for {few} and {10 * few} files: {seconds}")
    assert seconds[1] <= settings.size(30, 12) * seconds[0]


@pytest.mark.parametrize("layout", settings.size(["csv"], ["csv", "lines", "array"]))
def test_oversized_message(db, folder, layout):
    before, after = {"csv": ("id,v\n1,\n2,", "\n3,\n"), "lines": ('{"id": 1}\n{"id": 2, "v": "', '"}\n{"id": 3}\n'),
                     "array": ('[{"id": 1}, {"v": "', '", "x": [\n{"id": 2}]}, {"id": 3}]')}[layout]
    with open(folder / ".a", "wb") as file:
        file.write(before.encode())
        if layout == "csv":
            # A hole takes no space.
            file.seek(settings.size(66, 300) << 20)
        else:
            file.write(b"x" * (66 << 20))
        file.write(after.encode())
    (folder / ".a").chmod(0o644)
    pipeline = pipe(db, "t", form="csv" if layout == "csv" else "json", definition="id int, v text", path=f"{folder}/.a")
    wait_for_messages(db, pipeline, 3, 300)
    wait_for_ids(db, "t", 1, 3)
    assert ok(db, "SELECT sqlstate, error FROM orochi.pipeline_dead_letters") == [("54000", "message exceeds the size limit of 64 MB")]
    check_memory(db, pipeline, 0)


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("shape", ["array", "rows", "text"])
def test_large_message(db, folder, shape):
    size = settings.size(200_000, 18 << 20)
    message = {"array": f'{{"list": [{"1," * (size // 2)}1]}}', "rows": "[" + '{"id":1},' * (size // 9) + '{"id":1}]',
               "text": '{"note": "\\n' + "x" * 3 * size + '"}'}[shape]
    write(folder / "a", f"{id_lines(0)}{message}\n")
    pipeline = pipe(db, "t", definition="id int, list int[], note text", path=str(folder))
    wait_for_messages(db, pipeline, 2, 300)
    assert ok(db, "SELECT error FROM orochi.pipeline_dead_letters") == []
    check_memory(db, pipeline, len(message))
