//! Reads and checks the footer of a Parquet file.
//!
//! The `parquet` crate recurses over the schema and allocates whatever sizes a file declares, so it sees a footer only
//! once its depth and its memory are known.

use super::blob::Blob;
use super::memory::{Budget, Reservation};
use super::thrift::{Item, walk_struct};
use super::{MAX_NESTING, require};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData};
use std::io;

const MAX_FOOTER_BYTES: u64 = 32 << 20;
/// The footer's length and the magic number.
const TRAILER_BYTES: u64 = 8;
/// Estimated memory of a schema element in all its representations, and of a string besides its bytes.
const FIELD_BYTES: usize = 512;
const STRING_BYTES: usize = 48;

// Paths of field IDs in parquet.thrift, from FileMetaData.
const SCHEMA_ELEMENT: &[i64] = &[2];
const SCHEMA_NAME: &[i64] = &[2, 4];
const SCHEMA_CHILDREN: &[i64] = &[2, 5];
const ROW_GROUP: &[i64] = &[4];
const COLUMN_CHUNK: &[i64] = &[4, 1];
const KEY_VALUE: &[i64] = &[5];

pub struct Footer {
    pub metadata: ParquetMetaData,
    /// The sum over the row groups. Some writers leave the file's own count at 0.
    pub rows: i64,
    _memory: Reservation,
}

impl Footer {
    pub fn read(blob: &dyn Blob, budget: &Budget) -> io::Result<Self> {
        let end = blob.size().saturating_sub(TRAILER_BYTES);
        let [a, b, c, d, b'P', b'A', b'R', b'1'] = blob.read_range(end, TRAILER_BYTES as usize)?[..] else {
            return Err(io::Error::other("no Parquet footer: the file is truncated, encrypted or in another format"));
        };
        let length = u64::from(u32::from_le_bytes([a, b, c, d]));
        require(length <= end.min(MAX_FOOTER_BYTES), "Parquet footer is corrupt or larger than 32 MB")?;
        let _stored = budget.reserve(length as usize)?;
        let stored = blob.read_range(end - length, length as usize)?;
        let _memory = budget.reserve(decoded_size(&stored)?)?;
        let metadata = ParquetMetaDataReader::decode_metadata(&stored)?;
        reject_concatenation(blob, &metadata)?;
        Ok(Self { rows: count_rows(&metadata)?, metadata, _memory })
    }

    /// The top-level fields.
    pub fn field_names(&self) -> impl Iterator<Item = &str> {
        self.metadata.file_metadata().schema().get_fields().iter().map(|field| field.name())
    }
}

/// Estimates the memory of a decoded footer, and checks the depth of its schema.
fn decoded_size(footer: &[u8]) -> io::Result<usize> {
    // The schema is a list in depth-first order. Each open group has the children that it still expects, and the size
    // of its path, of which every column below it holds a copy.
    let mut groups: Vec<(usize, usize)> = Vec::new();
    let (mut size, mut path_size) = (footer.len(), 0);
    walk_struct(&mut &*footer, &mut |path, item| {
        size += match (path, item) {
            (SCHEMA_NAME, Item::Binary { length }) => {
                while groups.pop_if(|(children, _)| *children == 0).is_some() {}
                path_size = STRING_BYTES + length;
                if let Some((children, parent_size)) = groups.last_mut() {
                    *children -= 1;
                    path_size += *parent_size;
                }
                path_size + length
            }
            (SCHEMA_CHILDREN, _) => {
                require(item.count()? < footer.len(), "Parquet schema is corrupt")?;
                groups.push((item.count()?, path_size));
                item.count()? * size_of::<usize>()
            }
            (SCHEMA_ELEMENT, _) => FIELD_BYTES,
            (ROW_GROUP, _) => size_of::<RowGroupMetaData>(),
            (COLUMN_CHUNK, _) => size_of::<ColumnChunkMetaData>(),
            (KEY_VALUE, _) => 2 * STRING_BYTES,
            _ => size_of::<i64>(),
        };
        require(groups.len() <= MAX_NESTING, "Parquet schema is nested more than 64 levels deep")
    })?;
    Ok(size)
}

fn count_rows(metadata: &ParquetMetaData) -> io::Result<i64> {
    let mut rows = 0_i64;
    for group in metadata.row_groups() {
        let is_empty = || group.num_rows() == 0 && group.columns().iter().all(|chunk| chunk.num_values() == 0);
        require(group.num_rows() > 0 || is_empty(), "Parquet row group has more rows than it declares")?;
        rows = rows.saturating_add(group.num_rows());
    }
    require(rows >= metadata.file_metadata().num_rows(), "Parquet file has fewer rows than it declares").map(|()| rows)
}

/// If files of the same layout are concatenated, the last footer describes the first file, and the rest goes unread.
fn reject_concatenation(blob: &dyn Blob, metadata: &ParquetMetaData) -> io::Result<()> {
    /// The high byte of a footer's length, two magic numbers, and the start of a page header or footer.
    const JOINT: &[u8] = b"\0PAR1PAR1\x15";
    const STEP: usize = 256 << 10;
    let ranges = metadata.row_groups().iter().flat_map(RowGroupMetaData::columns).map(ColumnChunkMetaData::byte_range);
    let data_end = ranges.map(|(start, length)| start + length).max().unwrap_or(0);
    if data_end <= blob.size() / 2 {
        for offset in (data_end..blob.size()).step_by(STEP) {
            let joint = memchr::memmem::find(&blob.read_range(offset, STEP + JOINT.len())?, JOINT);
            require(joint.is_none(), "it is a concatenation of several Parquet files")?;
        }
    }
    Ok(())
}
