//! What `hnsw` and `ivfflat` share apart from scans: the indexed column and row identifiers.

use crate::pg::Rel;
use crate::pg::access::tid;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::index;
use orochi_vectors::space::Space;
use pgrx::PgSqlErrorCode;

/// Length of the longest bit string that can be indexed. The dense types have lower limits of their own.
const MAX_BITS: u32 = 64_000;

/// A tuple identifier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Tid {
    pub block: u32,
    pub offset: u16,
}

impl From<Tid> for tid::Tid {
    fn from(tid: Tid) -> Self {
        Self::new(tid.block, tid.offset)
    }
}

pub fn tid_of(tid: tid::Tid) -> Tid {
    Tid { block: tid.block(), offset: tid.offset() }
}

/// The code of the operator class, and the declared dimensions of the key.
pub fn key_of(indexed: Rel) -> (u16, u32) {
    super::search::settings::declare();
    if BuiltinType::Varbit.is(indexed.column_type(1)) {
        let what = format!("vector index \"{}\" does not support type bit varying", indexed.name());
        OrochiError::Unsupported { what, hint: Some("Index a cast to a fixed length, such as (code::bit(64)).") }
            .raise();
    }
    let Ok(dimensions @ 1..) = u32::try_from(index::column_modifier(indexed, 0)) else {
        OrochiError::InvalidOption {
            what: format!("the key of index \"{}\" does not have dimensions", indexed.name()),
            hint: "Declare the dimensions, as in vector(3), or index the expression (embedding::vector(3)).".into(),
        }
        .raise();
    };
    (index::support_code(indexed, 1) as u16, dimensions)
}

/// The code of the operator class and the space of an index on dense vectors or bit strings.
pub fn space_of(indexed: Rel) -> (u16, Space) {
    let (code, dimensions) = key_of(indexed);
    if dimensions > MAX_BITS {
        let what = format!("the key of index \"{}\" cannot have more than {MAX_BITS} dimensions", indexed.name());
        OrochiError::LimitExceeded { what }.raise();
    }
    let Some(space) = Space::of(code.into(), dimensions as u16) else {
        let what = format!("index \"{}\" has an unsupported operator class", indexed.name());
        OrochiError::InvalidData { what }.raise();
    };
    (code, space)
}

/// Size of a key; 0 for sparse vectors, where it varies.
pub fn vector_bytes(indexed: Rel) -> usize {
    let (code, dimensions) = key_of(indexed);
    Space::of(code.into(), dimensions as u16).map_or(0, Space::bytes)
}

/// Raises the error for an index whose metapage is not recognised.
pub fn refuse_pages(index: Rel) -> ! {
    OrochiError::OperationFailed {
        what: format!("cannot read index \"{}\"", index.name()),
        sqlstate: PgSqlErrorCode::ERRCODE_DATA_EXCEPTION,
        detail: "The index is corrupted, or was written by a later version of Orochi.".into(),
        hint: Some("Rebuild it with REINDEX."),
    }
    .raise()
}

/// Raises an error unless a vector has the dimensions of the index.
pub fn check_dimensions(expected: usize, found: usize) {
    if expected != found {
        OrochiError::InvalidData { what: format!("different vector dimensions {expected} and {found}") }.raise();
    }
}

/// The elements of a query vector in their stored form. NULL, passed as no bytes, becomes the zero vector.
pub fn stored_query(space: Space, mut vector: Vec<u8>) -> Vec<u8> {
    if vector.is_empty() {
        vector = vec![0; space.bytes()];
    }
    if vector.len() != space.bytes() {
        check_dimensions(space.dimensions.into(), vector.len() * 8 / space.element_bits());
    }
    space.stored(&vector).unwrap_or(vector)
}
