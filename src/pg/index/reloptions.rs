//! Integer storage parameters (reloptions) of Orochi's access methods, with defaults and bounds.

use crate::pg::Rel;
use crate::pg::pg_sys::{self, Datum};
use std::cell::RefCell;
use std::ffi::{CStr, c_int};

/// An option.
#[derive(Clone, Copy)]
pub struct Choice {
    pub name: &'static CStr,
    pub description: &'static CStr,
    pub default: i32,
    pub least: i32,
    pub most: i32,
}

thread_local! {
    /// The kinds that this process has made known to PostgreSQL, by the name of their first option.
    static KINDS: RefCell<Vec<(&'static CStr, pg_sys::relopt_kind::Type)>> = const { RefCell::new(Vec::new()) };
}

fn kind_of(choices: &[Choice]) -> pg_sys::relopt_kind::Type {
    let Some(first) = choices.first() else { return 0 };
    if let Some((_, kind)) = KINDS.with_borrow(|kinds| kinds.iter().find(|(name, _)| *name == first.name).copied()) {
        return kind;
    }
    // SAFETY: core copies the texts, which are terminated.
    let kind = unsafe {
        let kind = pg_sys::add_reloption_kind();
        for choice in choices {
            let lock = pg_sys::AccessExclusiveLock as pg_sys::LOCKMODE;
            let (name, description) = (choice.name.as_ptr(), choice.description.as_ptr());
            pg_sys::add_int_reloption(kind, name, description, choice.default, choice.least, choice.most, lock);
        }
        kind
    };
    KINDS.with_borrow_mut(|kinds| kinds.push((first.name, kind)));
    kind
}

/// Where core puts the options: the length, then their values.
#[repr(C)]
struct Parsed<const N: usize> {
    header: i32,
    values: [c_int; N],
}

/// What the function `amoptions` returns: the options of WITH, checked if need be.
///
/// # Safety
/// `options` must be what core passes to that function.
#[allow(clippy::needless_update, reason = "18 has one field more than 15")]
pub unsafe fn parse<const N: usize>(options: Datum, validate: bool, choices: &[Choice; N]) -> *mut pg_sys::bytea {
    let places: [pg_sys::relopt_parse_elt; N] = std::array::from_fn(|number| pg_sys::relopt_parse_elt {
        optname: choices[number].name.as_ptr(),
        opttype: pg_sys::relopt_type::RELOPT_TYPE_INT,
        offset: (std::mem::offset_of!(Parsed<N>, values) + number * size_of::<c_int>()) as c_int,
        ..Default::default()
    });
    // SAFETY: the caller's promise; the places lie within the structure.
    unsafe {
        pg_sys::build_reloptions(
            options,
            validate,
            kind_of(choices),
            size_of::<Parsed<N>>(),
            places.as_ptr(),
            N as c_int,
        )
        .cast()
    }
}

/// The values of an index's options.
pub fn values<const N: usize>(index: Rel, choices: &[Choice; N]) -> [i32; N] {
    // SAFETY: the index is open; its options are what `parse` has returned.
    unsafe {
        let parsed = (*index.raw()).rd_options.cast::<Parsed<N>>();
        if parsed.is_null() { choices.map(|choice| choice.default) } else { (*parsed).values }
    }
}
