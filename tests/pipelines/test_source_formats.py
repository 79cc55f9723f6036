"""Formats: spreadsheet dialects, damaged lines, compression, Parquet and Avro."""

import gzip

import pytest

from harness import settings, typed_files
from harness.pipeline_sources import id_lines, pipe, stop, wait_for_ids, wait_for_status
from harness.pipelines import start, wait_for, wait_for_messages, write
from harness.session import ok

pytestmark = [pytest.mark.skipif(not settings.COLUMNAR, reason="about Orochi's workers"), pytest.mark.once]


def copy_samples(folder, pattern):
    paths = sorted(typed_files.FOLDER.glob(pattern))
    for path in paths:
        write(folder / path.name, path.read_bytes())
    return len(paths)


def test_csv_dialects(db, folder):
    clean = "id,name,price,at\n1,Zoë,-1234.5,2025-01-31\n"
    files = [clean, clean.replace(",", ", "), clean.encode("utf-16-be"), clean.replace("\n", "\n  \n"), f"# Export\nReport,,,\n,,,\n{clean}",
             "name\tid\tprice\tat\n\t\t\t\nZoë\t1.0\t(1,234.50)\t1/31/2025\n", "sep=;\r\nID;Name;Price;At;\r\n１;Zoë;1.234,5-;31.01.2025\r\n\x1a"]
    for number, content in enumerate(files):
        write(folder / str(number), content)
    pipe(db, "t", form="csv", definition="id int, name text, price numeric(9, 2), at date", path=str(folder))
    wait_for(db, "TABLE t", [("1", "Zoë", "-1234.50", "2025-01-31")] * len(files))
    assert ok(db, "SELECT error FROM orochi.pipeline_dead_letters") == []


def test_legacy_encodings(db, folder):
    """Headers are decoded, and a trailing byte that looks like a backslash is none."""
    write(folder / "a", "id,größe\n1,5\n".encode("cp1252") + b"2,\x81\n3,\x80\n")
    write(folder / "b", '[{"v": "表"}, {"v": "ボ"}]'.encode("cp932"))
    pipe(db, "a", form="csv", definition='id int, "größe" text', path=f"{folder}/a", encoding="WIN1252", extra_fields="ignore")
    pipe(db, "b", definition="v text", path=f"{folder}/b", encoding="SJIS")
    wait_for(db, "TABLE a", [("1", "5"), ("3", "€")])
    wait_for(db, "TABLE b", [("表",), ("ボ",)])


def test_damage_costs_one_line(db, folder):
    write(folder / "c", 'id,v,at\n1,a,\n2,"cut,\n3,b,\n4,c,99/98/2025\n5,"d",\n')
    write(folder / "j", '{"id": 0,\n{"id": 1, "_id": "x", "v": "äö"}\n'.encode() + b'{"id": 2, "v": "\xc3"}\n' + id_lines(3, 5).encode())
    pipe(db, "c", form="csv", definition="id int, v text, at date", path=f"{folder}/c")
    pipe(db, "j", definition="id int, v text", path=f"{folder}/j")
    for table in "cj":
        wait_for_ids(db, table, 1, 3, 5)
    assert ok(db, "SELECT count(*) FROM orochi.pipeline_dead_letters GROUP BY pipeline_id") == [("2",)] * 2


def test_compressed_files(db, folder):
    """A truncated file loads nothing until it is complete, and an appended gzip member is read."""
    copy_samples(folder, "*.zst")
    member = gzip.compress(b"id\n100\n101\n")
    write(folder / "a.gz", member[:-4])
    pipeline = pipe(db, "t", form="csv", path=str(folder))
    wait_for_status(db, pipeline, "failing", "a.gz.*decompress")
    wait_for_ids(db, "t", *range(100))
    for more, count in ((member[-4:], 102), (gzip.compress(b"102"), 103)):
        with open(folder / "a.gz", "ab") as file:
            file.write(more)
        wait_for_ids(db, "t", *range(count))


@pytest.mark.parametrize(("writer", "form", "columns"), [
    ("duckdb", "parquet", typed_files.DUCKDB), ("pandas", "parquet", typed_files.PANDAS), ("fastavro", "avro", typed_files.PYTHON)])
def test_typed_files_load_exactly(db, database, folder, writer, form, columns):
    """Also after a seek into the file, and in a time zone other than UTC."""
    count, rows = copy_samples(folder, f"{writer}-*"), typed_files.ROWS
    ok(db, f"""ALTER DATABASE "{database}" SET timezone = 'Asia/Kolkata'; CREATE TABLE expected AS {typed_files.query(columns)}""")
    ok(db, "CREATE TABLE t (LIKE expected)")
    pipeline = start(db, "file", "t", form, path=str(folder), extra_fields="error")
    wait_for_messages(db, pipeline, count * rows, 60)
    ok(db, f"SELECT orochi.seek_pipeline({pipeline}, source, 27) FROM orochi.pipeline_checkpoints({pipeline})")
    wait_for_messages(db, pipeline, count * (2 * rows - 27), 60)
    assert ok(db, "SELECT error FROM orochi.pipeline_dead_letters") == []
    expected = ok(db, "TABLE expected ORDER BY id")
    assert ok(db, "TABLE t ORDER BY id") == [row for row in expected for _ in range(count * (1 + (int(row[0]) > 27)))]


@pytest.mark.slow
def test_parquet_batches_and_limits(db, folder):
    copy_samples(folder, "long.parquet")
    copy_samples(folder, "deep.parquet")
    write(folder / "empty", "")
    pipeline = pipe(db, "t", form="parquet", definition="id int, list int[]", path=str(folder))
    loaded = "SELECT count(*), count(DISTINCT id) FILTER (WHERE list = ARRAY[id * 2, id * 2 + 1]) FROM t"
    wait_for_messages(db, pipeline, typed_files.LONG_ROWS)
    wait_for_status(db, pipeline, "failing", "deep.parquet.*64 levels")
    stop(db, pipeline)
    write(folder / "deep.parquet", (folder / "long.parquet").read_bytes()[:-1])
    ok(db, f"SELECT orochi.start_pipeline({pipeline})")
    wait_for_status(db, pipeline, "failing", "deep.parquet.*truncated")
    assert ok(db, loaded) == [(str(typed_files.LONG_ROWS),) * 2]
