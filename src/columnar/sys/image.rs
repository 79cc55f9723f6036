//! Row images for logical decoding: heap tuples without out-of-line values.

use crate::pg::access::tuple::IMAGE_SKIP;
use crate::pg::ffi::externs::toast_flatten_tuple;
use crate::pg::pg_sys::{self, Datum};
use crate::pg::{Rel, compat};
use std::slice::from_raw_parts;

/// Valid as long as the memory context in which it was formed.
pub struct Image(pg_sys::HeapTuple);

/// The columns of a table that an image has. The others are null.
pub enum Columns {
    All,
    /// Positions, from 0.
    Key(Vec<usize>),
}

impl Columns {
    /// The replica identity; `None` if the table has none.
    pub fn identity(table: Rel) -> Option<Self> {
        let kind = pg_sys::IndexAttrBitmapKind::INDEX_ATTR_BITMAP_IDENTITY_KEY;
        // SAFETY: the table is open, and the set is a copy.
        unsafe {
            if (*(*table.raw()).rd_rel).relreplident as u8 == pg_sys::REPLICA_IDENTITY_FULL {
                return Some(Self::All);
            }
            let set = pg_sys::RelationGetIndexAttrBitmap(table.raw(), kind);
            let members = crate::pg::node::Relids(crate::pg::node::Ref::new(set)).iter();
            let key = Vec::from_iter(
                members.map(|member| (member + pg_sys::FirstLowInvalidHeapAttributeNumber - 1) as usize),
            );
            pg_sys::bms_free(set);
            (!key.is_empty()).then_some(Self::Key(key))
        }
    }

    fn contains(&self, position: usize) -> bool {
        match self {
            Self::All => true,
            Self::Key(key) => key.contains(&position),
        }
    }
}

impl Image {
    /// # Safety
    /// `slot` must hold a row of the table.
    pub unsafe fn of_slot(table: Rel, slot: *mut pg_sys::TupleTableSlot, columns: &Columns) -> Self {
        // SAFETY: once the row is deformed, both arrays have an element for each column.
        unsafe {
            pg_sys::slot_getallattrs(slot);
            let count = (*table.desc()).natts as usize;
            Self::of_values(
                table,
                from_raw_parts((*slot).tts_values, count),
                from_raw_parts((*slot).tts_isnull, count),
                columns,
            )
        }
    }

    /// # Safety
    /// `values` and `nulls` must be a row of the table.
    pub(super) unsafe fn of_values(table: Rel, values: &[Datum], nulls: &[bool], columns: &Columns) -> Self {
        // SAFETY: the arrays match the descriptor, and `heap_form_tuple` only reads them.
        unsafe {
            let attributes = compat::attributes(table.desc()).iter().enumerate();
            let mut nulls = Vec::from_iter(
                attributes
                    .map(|(position, column)| nulls[position] || column.attisdropped || !columns.contains(position)),
            );
            let image = Self(pg_sys::heap_form_tuple(table.desc(), values.as_ptr().cast_mut(), nulls.as_mut_ptr()));
            match u32::from((*(*image.0).t_data).t_infomask) & pg_sys::HEAP_HASEXTERNAL {
                0 => image,
                _ => Self(toast_flatten_tuple(image.0, table.desc())),
            }
        }
    }

    /// The tuple from `t_infomask2` on.
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: the tuple has `t_len` initialized bytes, including its padding.
        unsafe { &from_raw_parts((*self.0).t_data.cast(), (*self.0).t_len as usize)[IMAGE_SKIP..] }
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        if !crate::pg::unwinding() {
            // SAFETY: the image is the tuple's only owner.
            unsafe { pg_sys::heap_freetuple(self.0) };
        }
    }
}
