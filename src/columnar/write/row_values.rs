//! Converts a slot's datums to values for the stripe writer.

use crate::pg::executor::{Descriptor, values};
use crate::pg::pg_sys;
use crate::pg::pg_sys::Datum;
use orochi_encoding::{ColumnType, MAX_SHORT_CONTENT, Physical, Value};

/// Values and NULL flags of a row, dropped columns included.
pub type Row<'a> = (&'a [Datum], &'a [bool]);

/// Converts the values of one row at a time.
pub struct RowValues {
    columns: Vec<Column>,
    /// Copies of values that were stored out of line, or compressed.
    fetched: Vec<*mut pg_sys::varlena>,
}

#[derive(Clone, Copy)]
struct Column {
    physical: Physical,
    by_value: bool,
    may_shorten: bool,
}

impl RowValues {
    /// For rows of a descriptor whose columns have the given stored types.
    pub fn new(descriptor: Descriptor, types: &[ColumnType]) -> Self {
        let attributes = descriptor.attributes();
        let columns = attributes.iter().zip(types).map(|(attribute, column_type)| Column {
            physical: column_type.physical,
            by_value: attribute.attbyval,
            may_shorten: attribute.attlen == -1 && attribute.attstorage as u8 != b'p',
        });
        Self { columns: columns.collect(), fetched: Vec::new() }
    }

    /// Includes dropped columns.
    #[inline]
    pub fn column_count(&self) -> usize {
        self.columns.len()
    }

    /// The value of a column. A detoasted value is valid until [`RowValues::release`].
    ///
    /// # Safety
    /// The row must match the descriptor, and its data must not change while the value is used.
    #[inline(always)]
    pub unsafe fn get<'a>(&mut self, (values, nulls): Row<'_>, index: usize) -> Value<'a> {
        let (Some(column), Some(datum), Some(false)) =
            (self.columns.get(index).copied(), values.get(index).copied(), nulls.get(index))
        else {
            return Value::Null;
        };
        // SAFETY: the row matches the descriptor, so the datum has this column's type.
        unsafe { self.convert(column, datum) }
    }

    /// Like [`Self::get`], for several values of one column.
    ///
    /// # Safety
    /// The datums must have the column's type, and must not change while the values are used.
    #[inline(always)]
    pub unsafe fn convert_all<'a>(
        &mut self,
        index: usize,
        datums: impl Iterator<Item = Option<Datum>>,
    ) -> impl Iterator<Item = Value<'a>> {
        let column = self.columns[index];
        // SAFETY: each datum is a value of this column.
        datums.map(move |datum| datum.map_or(Value::Null, |datum| unsafe { self.convert(column, datum) }))
    }

    #[inline(always)]
    unsafe fn convert<'a>(&mut self, column: Column, datum: Datum) -> Value<'a> {
        // SAFETY: the datum is not null, and `column` has the length and passing convention of its type.
        unsafe {
            match column.physical {
                Physical::Fixed { .. } if column.by_value => Value::Word(datum.value() as u64),
                Physical::Fixed { len: len @ (1 | 2 | 4 | 8) } => {
                    let mut word = [0u8; 8];
                    std::ptr::copy_nonoverlapping(datum.cast_mut_ptr::<u8>(), word.as_mut_ptr(), usize::from(len));
                    Value::Word(u64::from_le_bytes(word))
                }
                Physical::Fixed { len } => {
                    Value::Bytes(std::slice::from_raw_parts(datum.cast_mut_ptr::<u8>(), usize::from(len)))
                }
                Physical::CString => Value::Bytes(values::pointed_bytes(datum, -2)),
                Physical::Varlena { .. } => self.varlena(datum.cast_mut_ptr(), column.may_shorten),
            }
        }
    }

    /// # Safety
    /// `ptr` must be a valid varlena, wherever it is stored, and stay so while the value is used.
    #[inline(always)]
    unsafe fn varlena<'a>(&mut self, mut ptr: *mut pg_sys::varlena, may_shorten: bool) -> Value<'a> {
        // SAFETY: `ptr` is a varlena, whose header gives its length. A detoasted copy lives until `release`.
        unsafe {
            // Stripes have their own compression, and their statistics need the plain bytes.
            if pgrx::varatt_is_1b_e(ptr) || pgrx::varatt_is_4b_c(ptr) {
                ptr = pg_sys::detoast_attr(ptr);
                self.fetched.push(ptr);
            }
            let len = pgrx::varsize_any(ptr);
            if may_shorten && pgrx::varatt_is_4b_u(ptr) && len <= MAX_SHORT_CONTENT + 4 {
                return Value::Short(std::slice::from_raw_parts(ptr.cast::<u8>().add(4), len.saturating_sub(4)));
            }
            Value::Bytes(std::slice::from_raw_parts(ptr.cast(), len))
        }
    }

    /// Frees the copies.
    #[inline]
    pub fn release(&mut self) {
        for ptr in self.fetched.drain(..) {
            // SAFETY: detoast_attr returned a palloc'd copy.
            unsafe { pg_sys::pfree(ptr.cast()) };
        }
    }
}
