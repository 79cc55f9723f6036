//! Row counts and memory of Parquet files, which are assembled from single pages.

use super::{
    Format::Parquet, MEMORY_LIMIT, assert_exceeds_memory, assert_fails, assert_records, encode_varint, gzip, messages,
};
use parquet::basic::{Compression, Encoding};
use parquet::column::page::{CompressedPage, Page, PageWriter};
use parquet::file::metadata::*;
use parquet::file::writer::{SerializedPageWriter, TrackedWrite};
use parquet::schema::{parser::parse_message_type, types::SchemaDescriptor};
use std::io::Write;
use std::sync::Arc;

const FLAT: &str = "required int32 a;";
const LIST: &str = "repeated int32 a;";

/// The number of values, and the bytes before compression.
type PlainPage = (usize, Vec<u8>);

fn integers(values: &[i32]) -> PlainPage {
    (values.len(), values.iter().flat_map(|value| value.to_le_bytes()).collect())
}

/// `repetitions` are runs of a length and a level.
fn lists(repetitions: &[(usize, u8)], values: &[i32]) -> PlainPage {
    let levels = |runs: &[(usize, u8)]| {
        let runs: Vec<_> = runs.iter().flat_map(|run| [encode_varint(2 * run.0), vec![run.1]]).flatten().collect();
        [&(runs.len() as u32).to_le_bytes(), &runs[..]].concat()
    };
    let count = repetitions.iter().map(|run| run.0).sum();
    (count, [levels(repetitions), levels(&[(count, 1)]), integers(values).1].concat())
}

/// Row groups with their declared row counts. All columns share the same pages.
fn file(columns: &str, groups: &[(i64, &[PlainPage])]) -> Vec<u8> {
    let schema =
        Arc::new(SchemaDescriptor::new(parse_message_type(&format!("message m {{{columns}}}")).unwrap().into()));
    let (mut out, mut written) = (TrackedWrite::new(Vec::new()), Vec::new());
    out.write_all(b"PAR1").unwrap();
    for (rows, pages) in groups {
        let start = out.bytes_written() as i64;
        for (count, bytes) in *pages {
            let page = Page::DataPage {
                buf: gzip(bytes).into(),
                num_values: *count as u32,
                encoding: Encoding::PLAIN,
                def_level_encoding: Encoding::RLE,
                rep_level_encoding: Encoding::RLE,
                statistics: None,
            };
            SerializedPageWriter::new(&mut out).write_page(CompressedPage::new(page, bytes.len())).unwrap();
        }
        let chunks = schema.columns().iter().map(|column| {
            ColumnChunkMetaData::builder(column.clone())
                .set_compression(Compression::GZIP(Default::default()))
                .set_data_page_offset(start)
                .set_total_compressed_size(out.bytes_written() as i64 - start)
                .set_num_values(pages.iter().map(|page| page.0 as i64).sum())
                .build()
                .unwrap()
        });
        let group = RowGroupMetaData::builder(schema.clone()).set_num_rows(*rows);
        written.push(group.set_column_metadata(chunks.collect()).build().unwrap());
    }
    let metadata = ParquetMetaData::new(FileMetaData::new(1, 0, None, None, schema, None), written);
    let mut file = out.into_inner().unwrap();
    ParquetMetaDataWriter::new(&mut file, &metadata).finish().unwrap();
    file
}

fn patched(mut file: Vec<u8>, old: &[u8], new: &[u8]) -> Vec<u8> {
    let at = memchr::memmem::find(&file, old).unwrap();
    file[at..at + new.len()].copy_from_slice(new);
    file
}

#[test]
fn empty_pages_and_row_groups_do_not_end_a_file() {
    let pages = [&[][..], &[1], &[], &[], &[2], &[]].map(integers);
    let file = file(FLAT, &[(0, &[]), (2, &pages), (0, &pages[..1]), (1, &[integers(&[3])]), (0, &[])]);
    assert_records(Parquet, &file, &[r#"{"a":1}"#, r#"{"a":2}"#, r#"{"a":3}"#]);
}

#[test]
fn an_empty_page_does_not_end_a_list() {
    let pages = [lists(&[(2, 0)], &[1, 2]), lists(&[], &[]), lists(&[(1, 1), (1, 0)], &[3, 4]), lists(&[], &[])];
    assert_records(Parquet, &file(LIST, &[(3, &pages)]), &[r#"{"a":[1]}"#, r#"{"a":[2,3]}"#, r#"{"a":[4]}"#]);
}

#[test]
fn a_wrong_row_count_is_an_error() {
    for (column, page) in [(FLAT, integers(&[1, 2])), (LIST, lists(&[(2, 0)], &[1, 2]))] {
        let pages = [page.clone(), page];
        for rows in [-1, 0, 1, 2, 3, 5] {
            let problem = if rows < 4 { "more rows" } else { "fewer rows" };
            assert_fails(Parquet, &file(column, &[(4, &pages), (rows, &pages), (4, &pages)]), problem);
        }
    }
}

#[test]
fn the_total_row_count_hides_no_rows() {
    // FileMetaData.num_rows precedes the list of row groups.
    let declaring = |rows: u8| patched(file(FLAT, &[(1, &[integers(&[1])])]), b"\x16\x02\x19\x1c", &[0x16, 2 * rows]);
    assert_records(Parquet, &declaring(0), &[r#"{"a":1}"#]);
    assert_fails(Parquet, &declaring(2), "fewer rows");
}

#[test]
fn concatenated_files_are_an_error() {
    assert_fails(Parquet, &[1, 2].map(|value| file(FLAT, &[(1, &[integers(&[value])])])).concat(), "concatenation");
}

#[test]
fn a_page_is_not_inflated_beyond_its_declared_size() {
    let file = patched(file(FLAT, &[(2, &[integers(&[1, 2])])]), b"\x15\0\x15\x10", b"\x15\0\x15\x08");
    assert_fails(Parquet, &file, "declared size");
}

#[test]
fn the_memory_limit_covers_the_current_pages_of_all_columns() {
    let length = MEMORY_LIMIT / 5;
    let pages = vec![(1, [&(length as u32).to_le_bytes(), &vec![b'x'; length][..]].concat()); 8];
    let column = "required binary a (UTF8);";
    assert_eq!(messages(Parquet, &file(column, &[(8, &pages)]), 0).0.len(), 8);
    assert_exceeds_memory(Parquet, &file(&column.repeat(5), &[(1, &pages[..1])]));
}

#[test]
fn long_rows_and_footers_count_toward_the_memory_limit() {
    assert_exceeds_memory(Parquet, &file(LIST, &[(1, &[lists(&[(1, 0), (1 << 25, 1)], &[])])]));
    assert_exceeds_memory(Parquet, &file(&FLAT.repeat(50), &[(0, &[][..]); 60]));
    let long_paths = format!("required group {} {{{}}}", "g".repeat(20_000), FLAT.repeat(60));
    assert_exceeds_memory(Parquet, &file(&long_paths, &[]));
}
