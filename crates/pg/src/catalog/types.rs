//! Properties of data types, from `pg_type` and the type cache. A missing operator or function is an invalid OID.

use super::lookups;
use crate::node::Ref;
use crate::pg_sys::{self, FmgrInfo, Oid, TypeCacheEntry};
use std::ffi::c_char;

/// How a type's values are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TypeLayout {
    /// -1 for a varlena, -2 for a C string.
    pub len: i16,
    pub by_value: bool,
    pub align: c_char,
}

impl TypeLayout {
    pub fn of(type_oid: Oid) -> Self {
        let mut layout = Self::default();
        // SAFETY: the output pointers refer to fields of a local.
        unsafe { pg_sys::get_typlenbyvalalign(type_oid, &mut layout.len, &mut layout.by_value, &mut layout.align) };
        layout
    }
}

#[inline]
fn entry(type_oid: Oid, flags: u32) -> Ref<TypeCacheEntry> {
    // SAFETY: the lookup returns an entry or raises an error, and entries are never freed.
    unsafe { Ref::of(pg_sys::lookup_type_cache(type_oid, flags as i32)) }
}

/// The default `<` and `>`.
pub fn ordering_operators(type_oid: Oid) -> (Oid, Oid) {
    let entry = entry(type_oid, pg_sys::TYPECACHE_LT_OPR | pg_sys::TYPECACHE_GT_OPR);
    (entry.lt_opr, entry.gt_opr)
}

pub fn equality_operator(type_oid: Oid) -> Oid {
    entry(type_oid, pg_sys::TYPECACHE_EQ_OPR).eq_opr
}

pub fn btree_family(type_oid: Oid) -> Oid {
    entry(type_oid, pg_sys::TYPECACHE_BTREE_OPFAMILY).btree_opf
}

pub fn btree_input_type(type_oid: Oid) -> Oid {
    entry(type_oid, pg_sys::TYPECACHE_BTREE_OPFAMILY).btree_opintype
}

pub fn hash_family(type_oid: Oid) -> Oid {
    entry(type_oid, pg_sys::TYPECACHE_HASH_OPFAMILY).hash_opf
}

pub fn comparison_function(type_oid: Oid) -> Oid {
    entry(type_oid, pg_sys::TYPECACHE_CMP_PROC).cmp_proc
}

pub fn hash_function(type_oid: Oid) -> Oid {
    entry(type_oid, pg_sys::TYPECACHE_HASH_PROC).hash_proc
}

/// A function whose call information the type cache holds.
#[derive(Clone, Copy)]
pub enum CachedFunction {
    Equality,
    Comparison,
    Hash,
    ExtendedHash,
}

impl CachedFunction {
    /// Valid for the life of the process. `fn_oid` is invalid if the type has no such function.
    #[inline]
    pub fn of(self, type_oid: Oid) -> Ref<FmgrInfo> {
        let entry = |flags| entry(type_oid, flags).raw();
        // SAFETY: each pointer refers to a field of a type cache entry, which is never freed.
        unsafe {
            Ref::of(match self {
                Self::Equality => &raw mut (*entry(pg_sys::TYPECACHE_EQ_OPR_FINFO)).eq_opr_finfo,
                Self::Comparison => &raw mut (*entry(pg_sys::TYPECACHE_CMP_PROC_FINFO)).cmp_proc_finfo,
                Self::Hash => &raw mut (*entry(pg_sys::TYPECACHE_HASH_PROC_FINFO)).hash_proc_finfo,
                Self::ExtendedHash => {
                    &raw mut (*entry(pg_sys::TYPECACHE_HASH_EXTENDED_PROC_FINFO)).hash_extended_proc_finfo
                }
            })
        }
    }
}

/// The entry that PostgreSQL's range functions take.
#[inline]
pub(crate) fn range_info(range_type: Oid) -> Ref<TypeCacheEntry> {
    entry(range_type, pg_sys::TYPECACHE_RANGE_INFO)
}

#[inline]
pub(crate) fn multirange_info(multirange_type: Oid) -> Ref<TypeCacheEntry> {
    entry(multirange_type, pg_sys::TYPECACHE_MULTIRANGE_INFO)
}

/// The input function and its `typioparam` argument.
pub(crate) fn input_function(type_oid: Oid) -> (Oid, Oid) {
    let (mut function, mut parameter) = (Oid::INVALID, Oid::INVALID);
    // SAFETY: the output pointers refer to locals.
    unsafe { pg_sys::getTypeInputInfo(type_oid, &mut function, &mut parameter) };
    (function, parameter)
}

pub(crate) fn output_function(type_oid: Oid) -> Oid {
    let mut function = Oid::INVALID;
    // SAFETY: the output pointers refer to locals.
    unsafe { pg_sys::getTypeOutputInfo(type_oid, &mut function, &mut false) };
    function
}

/// The type and modifier below all domains.
pub fn base_with_typmod(type_oid: Oid, mut typmod: i32) -> (Oid, i32) {
    // SAFETY: the output pointer refers to a local.
    let base = unsafe { pg_sys::getBaseTypeAndTypmod(type_oid, &mut typmod) };
    (base, typmod)
}

lookups! {
    /// Invalid if there is none.
    array_of: get_array_type -> Oid;
    /// Invalid unless the type is an array or a domain over one.
    base_element: get_base_element_type -> Oid;
    /// True for `record`, composite types and domains over them.
    is_row: type_is_rowtype -> bool;
    is_collatable: type_is_collatable -> bool;
}

/// The planner's estimate, in bytes.
pub fn average_width(type_oid: Oid, typmod: i32) -> i32 {
    // SAFETY: a catalog lookup that takes and returns plain values.
    unsafe { pg_sys::get_typavgwidth(type_oid, typmod) }
}

pub fn is_binary_coercible(source: Oid, target: Oid) -> bool {
    // SAFETY: a catalog lookup that takes and returns plain values.
    unsafe { pg_sys::IsBinaryCoercible(source, target) }
}
