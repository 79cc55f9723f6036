//! Hashes of arrays, records, ranges and jsonb.
//!
//! PostgreSQL's hash is kept for a flat container of values that keep theirs. It combines the members' hashes linearly, so that members of
//! nested containers can trade places or cancel out.

use super::{Hasher, Method};
use crate::pg::compat;
use crate::pg::error::OrRaise;
use crate::pg::ffi::externs::guarded;
use crate::pg::memory::stack;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::types::varlena;
use orochi_sketches::hash::Hash;
use std::ptr::null_mut;

guarded! {
    /// Returns the ranges of a multirange (utils/multirangetypes.h).
    fn multirange_deserialize(
        range_type: *mut pg_sys::TypeCacheEntry,
        multirange: *const pg_sys::varlena,
        count: *mut i32,
        ranges: *mut *mut Datum,
    );
}

/// PostgreSQL's hash of jsonb rotates 32 bits by one for each member.
const MAX_JSONB_MEMBERS: usize = 32;

/// `None` if PostgreSQL's hash is sound.
///
/// # Safety
/// `value` must be of the hasher's type, which must be a container.
pub unsafe fn revised_hash(hasher: &Hasher, value: Datum) -> Option<Hash> {
    stack::check_depth();
    // SAFETY: all containers have a variable length, and the method states which kind this is.
    unsafe {
        let (value, r#type) = (pg_sys::pg_detoast_datum(value.cast_mut_ptr()), (*hasher.entry).type_id);
        // Version 1 did not accept anonymous records.
        let mut members = Members { hash: Hash(0), needs_revision: r#type == pg_sys::RECORDOID };
        match hasher.method {
            Method::Array => members.add_array(value.cast(), hasher.collation),
            Method::Record => members.add_record(value.cast()),
            Method::Range => members.add_range(value.cast()),
            Method::Multirange => members.add_multirange(value, r#type),
            _ => members.add_jsonb(value.cast()),
        }
        members.needs_revision.then_some(members.hash)
    }
}

/// The unsafe methods take a detoasted value of the kind that they name.
struct Members {
    hash: Hash,
    needs_revision: bool,
}

impl Members {
    fn add_word(&mut self, word: u64) {
        self.hash = Hash::revised_bytes([self.hash.0, word].map(u64::to_le_bytes).as_flattened(), 0);
    }

    fn add_hash(&mut self, hash: Hash) {
        self.needs_revision |= hash.is_revised();
        self.add_word(hash.0);
    }

    unsafe fn add(&mut self, hasher: &Hasher, value: Option<Datum>) {
        use Method::*;
        let Some(value) = value else { return self.add_word(1) };
        // Inside a container, PostgreSQL hashes an enum by its OID.
        self.needs_revision |= matches!(hasher.method, EnumLabel | Array | Record | Range | Multirange | Jsonb);
        // SAFETY: each hasher below is made for the type that the container states for its member.
        self.add_hash(unsafe { hasher.hash(value) });
    }

    unsafe fn add_array(&mut self, array: *mut pg_sys::ArrayType, collation: Oid) {
        // SAFETY: the iterator returns the array's elements.
        unsafe {
            let hasher = Hasher::new((*array).elemtype, collation).or_raise();
            let (mut value, mut is_null) = (Datum::null(), false);
            let elements = pg_sys::array_create_iterator(array, 0, null_mut());
            while pg_sys::array_iterate(elements, &mut value, &mut is_null) {
                self.add(&hasher, (!is_null).then_some(value));
            }
        }
    }

    unsafe fn add_record(&mut self, record: pg_sys::HeapTupleHeader) {
        // SAFETY: a composite datum names its row type, whose descriptor is copied.
        unsafe {
            let header = (*record).t_choice.t_datum;
            let descriptor = pg_sys::lookup_rowtype_tupdesc_copy(header.datum_typeid, header.datum_typmod);
            for field in compat::attributes(descriptor).iter().filter(|field| !field.attisdropped) {
                let mut is_null = false;
                let value = pg_sys::GetAttributeByNum(record, field.attnum, &mut is_null);
                self.add(&Hasher::new(field.atttypid, field.attcollation).or_raise(), (!is_null).then_some(value));
            }
        }
    }

    unsafe fn add_range(&mut self, range: *mut pg_sys::RangeType) {
        // SAFETY: a range names its type. The finite bounds of one that is not empty have values.
        unsafe {
            let entry = pg_sys::lookup_type_cache((*range).rangetypid, pg_sys::TYPECACHE_RANGE_INFO as i32);
            let hasher = Hasher::new((*(*entry).rngelemtype).type_id, (*entry).rng_collation).or_raise();
            let (mut lower, mut upper, mut is_empty) = Default::default();
            pg_sys::range_deserialize(entry, range, &mut lower, &mut upper, &mut is_empty);
            for bound in [lower, upper].into_iter().filter(|_| !is_empty) {
                self.add_word(bound.inclusive.into());
                self.add(&hasher, (!bound.infinite).then_some(bound.val));
            }
        }
    }

    unsafe fn add_multirange(&mut self, multirange: *mut pg_sys::varlena, r#type: Oid) {
        // SAFETY: the call returns an array of `count` new ranges.
        unsafe {
            let entry = pg_sys::lookup_type_cache(r#type, pg_sys::TYPECACHE_MULTIRANGE_INFO as i32);
            let (mut count, mut ranges) = (0, null_mut());
            multirange_deserialize((*entry).rngtype, multirange, &mut count, &mut ranges);
            (0..count as usize).for_each(|index| self.add_range((*ranges.add(index)).cast_mut_ptr()));
        }
    }

    unsafe fn add_jsonb(&mut self, jsonb: *mut pg_sys::Jsonb) {
        use pg_sys::JsonbIteratorToken::*;
        use pg_sys::jbvType::*;
        // SAFETY: the iterator fills in the member for keys and values, and its type selects the field of the union.
        unsafe {
            let (mut tokens, mut member) =
                (pg_sys::JsonbIteratorInit(&raw mut (*jsonb).root), pg_sys::JsonbValue::default());
            for position in 0.. {
                let token = pg_sys::JsonbIteratorNext(&mut tokens, &mut member, false);
                self.add_word(token.into());
                match (token, member.type_) {
                    (WJB_DONE, _) => break,
                    (WJB_BEGIN_ARRAY | WJB_BEGIN_OBJECT, _) => {
                        self.needs_revision |= position > 0;
                        self.add_word((token == WJB_BEGIN_ARRAY && member.val.array.rawScalar).into());
                    }
                    (WJB_END_ARRAY | WJB_END_OBJECT, _) => self.needs_revision |= position > MAX_JSONB_MEMBERS,
                    (_, kind) if kind == jbvNumeric => {
                        self.add_hash(super::numeric(varlena::bytes(member.val.numeric.into())));
                    }
                    (_, kind) if kind == jbvString => {
                        let string = member.val.string;
                        self.add_hash(super::bytes(std::slice::from_raw_parts(string.val.cast(), string.len as usize)));
                    }
                    (_, kind) => self.add_word(if kind == jbvBool { member.val.boolean.into() } else { 2 }),
                }
            }
        }
    }
}
