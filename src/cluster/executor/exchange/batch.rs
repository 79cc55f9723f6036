//! The format of rows in an exchange.
//!
//! A batch has a header of its row count and a signature of its column types, then the values row by row. Each has a prefix of its
//! length plus one, or 0 for NULL. Common types keep their on-disk form; all others are text, which contains no OIDs.

use crate::cluster::planner::shippable;
use crate::cluster::transport::codec::{Decoder, Encoder};
use crate::execution::{Gatherer, Rows};
use crate::pg::OidExt;
use crate::pg::catalog::{self, BuiltinType, Catalog};
use crate::pg::error::OrochiError;
use crate::pg::executor::values;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, Datum, Oid};
use base64::prelude::{BASE64_STANDARD_NO_PAD as BASE64, Engine};
use std::ffi::CStr;

const HEADER: usize = 8;
/// A prefix that is followed by a length of four bytes.
const LONG: u8 = u8::MAX;

/// Whether every node can read an expression's values, and has its collation.
pub fn is_supported(column: NodeRef) -> bool {
    let (kind, collation) = (column.result_type(), column.collation());
    shippable::is_transferable(kind)
        && !catalog::contains_oid_alias(kind)
        && !catalog::type_contains(kind, &catalog::TYPES_WITHOUT_INPUT)
        // It names roles, which may exist on one node only.
        && !catalog::type_contains(kind, &[BuiltinType::AclItem.oid()])
        && collation.is_invalid() == catalog::type_collation(kind).is_invalid()
        && shippable::is_on_all_nodes(Catalog::Collation.object(collation))
}

pub fn malformed() -> OrochiError {
    OrochiError::Internal("an exchange has received a malformed batch".into())
}

/// `T` converts from or to text.
enum Format<T> {
    /// Passed by value, with this size in bytes.
    Word(usize),
    Fixed(usize),
    Varlena,
    Text(T),
}

impl<T> Format<T> {
    fn of(kind: Oid, text: impl FnOnce() -> T) -> Self {
        use BuiltinType::*;
        match BuiltinType::of(catalog::base_type(kind)) {
            Some(Bool) => Self::Word(1),
            Some(Int2) => Self::Word(2),
            Some(Int4 | Float4 | Date) => Self::Word(4),
            Some(Int8 | Float8 | Time | Timestamp | TimestampTz) => Self::Word(8),
            Some(Uuid | Interval) => Self::Fixed(16),
            Some(Text | Varchar | Bpchar | Bytea | Numeric | Jsonb) => Self::Varlena,
            _ => Self::Text(text()),
        }
    }
}

impl Format<Decoder> {
    /// Appends an encoded value to a column. `image` is working memory.
    ///
    /// # Safety
    /// The gatherer must have the kind of the format's type.
    #[inline]
    unsafe fn gather(
        &mut self,
        bytes: Option<&[u8]>,
        gatherer: &mut Gatherer,
        image: &mut Vec<u8>,
    ) -> Result<(), OrochiError> {
        let Some(bytes) = bytes else {
            // SAFETY: NULL is a value of every kind.
            return unsafe { gatherer.push(None) };
        };
        match self {
            Self::Word(size) | Self::Fixed(size) if *size == bytes.len() => gatherer.push_stored(bytes),
            Self::Word(_) | Self::Fixed(_) => Err(malformed()),
            Self::Varlena => {
                image.clear();
                match u8::try_from(bytes.len() + 1).ok().filter(|length| *length < 1 << 7) {
                    Some(length) => image.push(length << 1 | 1),
                    None => image.extend(((bytes.len() as u32 + 4) << 2).to_le_bytes()),
                }
                image.extend_from_slice(bytes);
                gatherer.push_image(image)
            }
            Self::Text(decoder) => {
                let value = decoder.decode(CStr::from_bytes_with_nul(bytes).map_err(|_| malformed())?);
                // SAFETY: the decoder returns values of the format's type.
                unsafe { gatherer.push(Some(value)) }
            }
        }
    }
}

/// Keeps a node whose schema differs from reading bytes as another type.
fn signature(types: &[Oid]) -> u32 {
    let portable = types.iter().map(|kind| Some(catalog::base_type(*kind)).filter(|kind| catalog::is_builtin(*kind)));
    portable.fold(1, |hash: u32, kind| hash.wrapping_mul(0x0100_0193) ^ kind.map_or(0, Oid::to_u32))
}

#[derive(Clone, Default)]
pub struct Batch(pub Vec<u8>);

impl Batch {
    /// Batches travel as text.
    pub fn to_base64(&self) -> String {
        BASE64.encode(&self.0)
    }

    pub fn from_base64(text: &[u8]) -> Result<Self, OrochiError> {
        BASE64.decode(text).map(Self).map_err(|_| malformed())
    }

    fn word(&self, offset: usize) -> u32 {
        self.0.get(offset..).and_then(<[u8]>::first_chunk).map_or(0, |bytes| u32::from_le_bytes(*bytes))
    }

    pub fn rows(&self) -> u32 {
        self.word(0)
    }

    pub fn values(&self) -> Values<'_> {
        Values(self.0.get(HEADER..).unwrap_or_default())
    }

    #[inline]
    fn push(&mut self, value: &[u8]) {
        match u8::try_from(value.len() + 1) {
            Ok(prefix) if prefix != LONG => self.0.push(prefix),
            _ => self.0.extend([LONG].into_iter().chain((value.len() as u32).to_le_bytes())),
        }
        self.0.extend_from_slice(value);
    }
}

/// The encoded values of a batch. It ends early if the batch is truncated.
pub struct Values<'a>(&'a [u8]);

impl<'a> Iterator for Values<'a> {
    type Item = Option<&'a [u8]>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let length = match *self.0.split_off_first()? {
            0 => return Some(None),
            LONG => u32::from_le_bytes(self.0.split_off(..4)?.try_into().ok()?) as usize,
            prefix => usize::from(prefix - 1),
        };
        self.0.split_off(..length).map(Some)
    }
}

/// The rows of a batch that are yet to be decoded.
#[derive(Default)]
pub struct Cursor {
    batch: Batch,
    rows: u32,
    offset: usize,
}

impl Cursor {
    pub fn is_at_end(&self) -> bool {
        self.rows == 0
    }
}

/// Valid as long as the memory context in which it was created.
pub struct RowEncoder {
    formats: Vec<Format<Encoder>>,
    signature: u32,
}

impl RowEncoder {
    pub fn new(types: &[Oid]) -> Self {
        let formats = types.iter().map(|kind| Format::of(*kind, || Encoder::new(*kind))).collect();
        Self { formats, signature: signature(types) }
    }

    /// May allocate in the current memory context.
    ///
    /// # Safety
    /// `value` must return a value of each column's type.
    #[inline]
    pub unsafe fn append(&mut self, batch: &mut Batch, value: impl Fn(usize) -> Option<Datum>) {
        if batch.0.is_empty() {
            batch.0.extend([0, self.signature].into_iter().flat_map(u32::to_le_bytes));
        }
        let rows = batch.rows() + 1;
        batch.0[..4].copy_from_slice(&rows.to_le_bytes());
        for (index, format) in self.formats.iter_mut().enumerate() {
            let Some(value) = value(index) else {
                batch.0.push(0);
                continue;
            };
            // SAFETY: the format is that of the value's type, and a varlena is detoasted before it is read.
            unsafe {
                match format {
                    Format::Word(size) => batch.push(&(value.value() as u64).to_le_bytes()[..*size]),
                    Format::Fixed(size) => batch.push(values::pointed_bytes(value, *size as i16)),
                    Format::Varlena => batch.push(pgrx::varlena_to_byte_slice(values::plain(value, -1).cast_mut_ptr())),
                    Format::Text(encoder) => batch.push(encoder.encode(value).to_bytes_with_nul()),
                }
            }
        }
    }
}

/// Valid as long as the memory context in which it was created.
pub struct RowDecoder {
    formats: Vec<Format<Decoder>>,
    signature: u32,
}

impl RowDecoder {
    pub fn new(types: &[Oid]) -> Self {
        let formats = types.iter().map(|kind| Format::of(*kind, || Decoder::new(*kind, -1))).collect();
        Self { formats, signature: signature(types) }
    }

    fn check(&self, batch: &Batch) -> Result<(), OrochiError> {
        if batch.word(4) != self.signature {
            return Err(OrochiError::OperationFailed {
                what: "could not read the rows of another node".into(),
                sqlstate: pgrx::PgSqlErrorCode::ERRCODE_DATATYPE_MISMATCH,
                detail: "Their column types differ between the nodes.".into(),
                hint: Some("Check orochi.health() for schema drift."),
            });
        }
        Ok(())
    }

    pub fn open(&self, batch: Batch) -> Result<Cursor, OrochiError> {
        self.check(&batch)?;
        Ok(Cursor { rows: batch.rows(), batch, offset: HEADER })
    }

    /// Moves rows from a cursor into columns, until one of them ends. Allocates in the current memory context.
    ///
    /// # Safety
    /// The cursor must come from this decoder, and each gatherer must have the kind of its column's type.
    pub unsafe fn gather(&mut self, cursor: &mut Cursor, rows: &mut Rows) -> Result<(), OrochiError> {
        let mut encoded = Values(cursor.batch.0.get(cursor.offset..).unwrap_or_default());
        let mut image = Vec::new();
        while cursor.rows > 0 && rows.has_capacity() {
            let before = encoded.0.len();
            for (format, gatherer) in self.formats.iter_mut().zip(&mut rows.gatherers) {
                let bytes = encoded.next().ok_or_else(malformed)?;
                if let Some(gatherer) = gatherer {
                    // SAFETY: the format and the gatherer belong to the same column.
                    unsafe { format.gather(bytes, gatherer, &mut image) }?;
                }
            }
            rows.len += 1;
            rows.bytes += before - encoded.0.len();
            cursor.rows -= 1;
        }
        cursor.offset = cursor.batch.0.len() - encoded.0.len();
        Ok(())
    }

    /// Passes the values and null flags of each row to `row`, which may only copy them into a tuple: they need not be aligned.
    /// Allocates in the current memory context.
    pub fn decode(&mut self, batch: &Batch, mut row: impl FnMut(&mut [Datum], &mut [bool])) -> Result<(), OrochiError> {
        self.check(batch)?;
        let (mut values, mut nulls) = (vec![Datum::null(); self.formats.len()], vec![true; self.formats.len()]);
        let mut encoded = batch.values();
        for _ in 0..batch.rows() {
            for ((format, value), is_null) in self.formats.iter_mut().zip(&mut values).zip(&mut nulls) {
                let bytes = encoded.next().ok_or_else(malformed)?;
                *is_null = bytes.is_none();
                let Some(bytes) = bytes else { continue };
                *value = match format {
                    Format::Word(_) => bytes.iter().rev().fold(0u64, |word, byte| word << 8 | u64::from(*byte)).into(),
                    Format::Fixed(size) if *size == bytes.len() => bytes.as_ptr().into(),
                    Format::Fixed(_) => return Err(malformed()),
                    // SAFETY: the pointer and the length are those of one slice, which is copied without being
                    // inspected.
                    Format::Varlena => unsafe {
                        pg_sys::cstring_to_text_with_len(bytes.as_ptr().cast(), bytes.len() as i32).into()
                    },
                    Format::Text(decoder) => decoder.decode(CStr::from_bytes_with_nul(bytes).map_err(|_| malformed())?),
                };
            }
            row(&mut values, &mut nulls);
        }
        Ok(())
    }
}
