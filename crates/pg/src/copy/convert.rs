//! Converts COPY's text fields and batches of datums to tuples.

use super::position::InputPosition;
use super::target::RowTarget;
use crate::catalog;
use crate::executor::values;
use crate::pg_sys::submodules::ffi::pg_guard_ffi_boundary;
use crate::{Rel, pg_sys};
use orochi_formats::datums::{Batch, Value, split_error};
use pgrx::PgLogLevel;
use pgrx::PgSqlErrorCode::ERRCODE_BAD_COPY_FILE_FORMAT;
use std::ffi::{CStr, c_char, c_int};

/// Declared without pgrx's guard: one guard stands around all values of a row.
mod raw {
    pub use crate::ffi::unguarded::{errcode, errfinish, errmsg, errstart};
    use pgrx::pg_sys;
    use std::ffi::c_char;

    unsafe extern "C-unwind" {
        /// Calls a type's input function (fmgr.h).
        pub fn InputFunctionCall(
            function: *mut pg_sys::FmgrInfo,
            text: *const c_char,
            parameter: pg_sys::Oid,
            modifier: i32,
        ) -> pg_sys::Datum;
    }
}

/// How the texts of a column become values.
struct Column {
    number: pg_sys::AttrNumber,
    name: *const c_char,
    function: pg_sys::FmgrInfo,
    parameter: pg_sys::Oid,
    modifier: i32,
    is_domain: bool,
}

impl Column {
    /// Calls the input function with UTF-8, or with NULL for the constraints of a domain.
    #[inline(never)]
    fn parse(&mut self, value: Value, place: &mut InputPosition) -> Option<pg_sys::Datum> {
        place.column = self.name;
        let text = match value {
            Value::Invalid(error) => {
                let (sqlstate, why) = split_error(error);
                raise(sqlstate, c"%s", &crate::types::encoding::message(why))
            }
            // SAFETY: the text ends with a NUL byte, which the length excludes.
            Value::Text(text) => unsafe {
                pg_sys::pg_any_to_server(
                    text.as_ptr().cast(),
                    text.len() as c_int - 1,
                    pg_sys::pg_enc::PG_UTF8 as c_int,
                )
            },
            _ => std::ptr::null_mut(),
        };
        // SAFETY: the function and its arguments were looked up for this column, and the text is terminated or null.
        let datum = unsafe { pg_sys::InputFunctionCall(&mut self.function, text, self.parameter, self.modifier) };
        place.column = std::ptr::null();
        (!text.is_null()).then_some(datum)
    }
}

/// Makes rows of a table out of the texts of some columns. The others are NULL.
pub struct Converter {
    columns: Vec<Column>,
    attributes: usize,
}

impl Converter {
    /// # Safety
    /// The table must stay open while the converter is used, and the current memory context must live as long.
    pub unsafe fn new(table: Rel, columns: &[pg_sys::AttrNumber]) -> Self {
        // SAFETY: the open table owns the descriptor and the column names. The current memory context, which `fmgr_info` records, outlives the converter.
        unsafe {
            let attributes = values::attributes(table.desc());
            let listed = columns.iter().filter_map(|number| attributes.iter().find(|a| a.attnum == *number));
            let columns = listed
                .map(|attribute| {
                    let (mut oid, mut parameter) = (pg_sys::InvalidOid, pg_sys::InvalidOid);
                    let mut function = pg_sys::FmgrInfo::default();
                    pg_sys::getTypeInputInfo(attribute.atttypid, &mut oid, &mut parameter);
                    pg_sys::fmgr_info(oid, &mut function);
                    let name = column_name(table.desc(), attribute.attnum).as_ptr();
                    Column {
                        number: attribute.attnum,
                        name,
                        function,
                        parameter,
                        modifier: attribute.atttypmod,
                        is_domain: catalog::type_kind(attribute.atttypid) == pg_sys::TYPTYPE_DOMAIN,
                    }
                })
                .collect();
            Self { columns, attributes: attributes.len() }
        }
    }

    /// Puts the row of a line into the target's slot and checks the table's constraints. Fields end with a NUL byte; `None` is NULL.
    pub fn convert<'a>(
        &mut self,
        fields: impl ExactSizeIterator<Item = Option<&'a [u8]>>,
        place: &mut InputPosition,
        target: &mut RowTarget,
    ) {
        if fields.len() > self.columns.len() {
            raise(ERRCODE_BAD_COPY_FILE_FORMAT as c_int, c"extra data after last expected column", c"");
        }
        // SAFETY: the slot has as many values as the table has attributes.
        unsafe { target.next_row(|slot| self.fill(fields, place, slot)) };
    }

    /// The same for a row of a batch.
    ///
    /// # Safety
    /// The batch must come from a [`BatchSource`](super::BatchSource) for these columns.
    #[inline]
    pub unsafe fn convert_datums(
        &mut self,
        batch: &Batch,
        row: usize,
        place: &mut InputPosition,
        target: &mut RowTarget,
    ) {
        // SAFETY: the slot is the table's, and all its values are set.
        unsafe {
            target.next_row(|slot| {
                self.fill_datums(batch, row, place, slot);
                true
            })
        };
    }

    /// Returns the approximate size of the row.
    ///
    /// # Safety
    /// As for [`Self::convert_datums`], and the slot must be an empty one of the table.
    #[inline]
    pub(super) unsafe fn fill_datums(
        &mut self,
        batch: &Batch,
        row: usize,
        place: &mut InputPosition,
        slot: *mut pg_sys::TupleTableSlot,
    ) -> usize {
        use std::slice::from_raw_parts_mut;
        // SAFETY: both arrays have an entry for each attribute.
        let (values, nulls) = unsafe {
            (
                from_raw_parts_mut((*slot).tts_values, self.attributes),
                from_raw_parts_mut((*slot).tts_isnull, self.attributes),
            )
        };
        if self.columns.len() < self.attributes {
            nulls.fill(true);
        }
        place.set(batch.start + row as u64 + 1, None);
        let mut size = self.attributes;
        for (column, source) in self.columns.iter_mut().zip(&batch.columns) {
            let datum = match source.get(row) {
                Value::Word(word) => Some(word.into()),
                Value::Reference(bytes) => {
                    size += bytes.len();
                    Some(bytes.as_ptr().into())
                }
                Value::Null if !column.is_domain => None,
                Value::Text(text) => {
                    size += text.len();
                    column.parse(Value::Text(text), place)
                }
                _ => column.parse(source.get(row), place),
            };
            let index = column.number as usize - 1;
            (values[index], nulls[index]) = (datum.unwrap_or(pg_sys::Datum::null()), datum.is_none());
        }
        size
    }

    /// # Safety
    /// The slot must be one for rows of the table.
    unsafe fn fill<'a>(
        &mut self,
        mut fields: impl ExactSizeIterator<Item = Option<&'a [u8]>>,
        place: &mut InputPosition,
        slot: *mut pg_sys::TupleTableSlot,
    ) -> bool {
        let (columns, attributes) = (&mut self.columns, self.attributes);
        // SAFETY: `slot` is the table's, so both arrays have `attributes` elements. Only terminated fields reach input functions, and the closure owns nothing.
        let missing = unsafe {
            let (values, nulls) = ((*slot).tts_values, (*slot).tts_isnull);
            std::ptr::write_bytes(values, 0, attributes);
            std::ptr::write_bytes(nulls.cast::<u8>(), 1, attributes);
            pg_guard_ffi_boundary(|| {
                for column in columns.iter_mut() {
                    let Some(field) = fields.next() else { return Some(column.name) };
                    let text = field.filter(|field| field.last() == Some(&0));
                    place.value = text.map_or(std::ptr::null(), |field| field.as_ptr().cast());
                    place.column = column.name;
                    let datum =
                        raw::InputFunctionCall(&mut column.function, place.value, column.parameter, column.modifier);
                    let at = usize::from(column.number.unsigned_abs()) - 1;
                    *values.add(at) = datum;
                    *nulls.add(at) = text.is_none();
                }
                None
            })
        };
        place.column = std::ptr::null();
        place.value = std::ptr::null();
        if let Some(name) = missing {
            // SAFETY: the name lives as long as the open table.
            let name = unsafe { CStr::from_ptr(name) };
            raise(ERRCODE_BAD_COPY_FILE_FORMAT as c_int, c"missing data for column \"%s\"", name);
        }
        true
    }
}

/// Raises at once, so that whoever stands in the stack of error contexts adds to it: an error raised in Rust is reported when all of
/// them have gone.
fn raise(sqlstate: c_int, format: &'static CStr, argument: &CStr) -> ! {
    // SAFETY: a report like PostgreSQL's own; the formats have at most the one argument.
    unsafe {
        pg_guard_ffi_boundary(|| {
            if raw::errstart(PgLogLevel::ERROR as c_int, std::ptr::null()) {
                raw::errcode(sqlstate);
                raw::errmsg(format.as_ptr(), argument.as_ptr());
                raw::errfinish(c"convert.rs".as_ptr(), line!() as c_int, c"convert".as_ptr());
            }
        });
    }
    unreachable!("an ERROR report returned")
}

/// The name of a column.
///
/// # Safety
/// The descriptor must be valid while the name is used.
pub unsafe fn column_name<'a>(desc: pg_sys::TupleDesc, column: pg_sys::AttrNumber) -> &'a CStr {
    // SAFETY: `desc` outlives the result, the index is checked, and a `NameData` is terminated.
    unsafe {
        let attributes = values::attributes(desc);
        attributes
            .get(usize::try_from(column).unwrap_or(0).wrapping_sub(1))
            .map_or(c"", |attribute| CStr::from_ptr(attribute.attname.data.as_ptr()))
    }
}
