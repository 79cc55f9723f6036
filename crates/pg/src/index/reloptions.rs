//! Integer storage parameters (reloptions) of Orochi's access methods, with defaults and bounds.

use crate::Rel;
use crate::pg_sys::{self, Datum};
use std::cell::RefCell;
use std::ffi::{CStr, c_int};

#[derive(Clone, Copy)]
pub struct IntOption {
    pub name: &'static CStr,
    pub description: &'static CStr,
    pub default: i32,
    pub min: i32,
    pub max: i32,
}

thread_local! {
    /// The kinds that this process has registered, by the name of their first option.
    static KINDS: RefCell<Vec<(&'static CStr, pg_sys::relopt_kind::Type)>> = const { RefCell::new(Vec::new()) };
}

fn kind_of(options: &[IntOption]) -> pg_sys::relopt_kind::Type {
    let Some(first) = options.first() else { return 0 };
    if let Some((_, kind)) = KINDS.with_borrow(|kinds| kinds.iter().find(|(name, _)| *name == first.name).copied()) {
        return kind;
    }
    // SAFETY: the name and the description are C strings, which PostgreSQL copies.
    let kind = unsafe {
        let kind = pg_sys::add_reloption_kind();
        for option in options {
            let lock = pg_sys::AccessExclusiveLock as pg_sys::LOCKMODE;
            let (name, description) = (option.name.as_ptr(), option.description.as_ptr());
            pg_sys::add_int_reloption(kind, name, description, option.default, option.min, option.max, lock);
        }
        kind
    };
    KINDS.with_borrow_mut(|kinds| kinds.push((first.name, kind)));
    kind
}

/// The layout of `rd_options`: a varlena header, then the values.
#[repr(C)]
struct Parsed<const N: usize> {
    header: i32,
    values: [c_int; N],
}

/// Parses a WITH clause into a [`Parsed`].
///
/// # Safety
/// `given` must be a text array or a null pointer.
#[allow(clippy::needless_update, reason = "18 has one field more than 15")]
pub unsafe fn parse(given: Datum, validate: bool, options: &[IntOption]) -> *mut pg_sys::bytea {
    let offset = |number: usize| std::mem::offset_of!(Parsed<0>, values) + number * size_of::<c_int>();
    let fields = Vec::from_iter((0..options.len()).map(|number| pg_sys::relopt_parse_elt {
        optname: options[number].name.as_ptr(),
        opttype: pg_sys::relopt_type::RELOPT_TYPE_INT,
        offset: offset(number) as c_int,
        ..Default::default()
    }));
    // SAFETY: `given` is an array of options, and each field lies within the size that is allocated.
    unsafe {
        pg_sys::build_reloptions(
            given,
            validate,
            kind_of(options),
            offset(fields.len()),
            fields.as_ptr(),
            fields.len() as c_int,
        )
        .cast()
    }
}

/// The values of an index's options.
pub fn values<const N: usize>(index: Rel, options: &[IntOption; N]) -> [i32; N] {
    // SAFETY: the index is open; its options are what `parse` has returned.
    unsafe {
        let parsed = (*index.raw()).rd_options.cast::<Parsed<N>>();
        if parsed.is_null() { options.map(|option| option.default) } else { (*parsed).values }
    }
}
