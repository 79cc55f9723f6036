//! Hashes of arrays, records, ranges and jsonb.
//!
//! PostgreSQL's hash is kept for a flat container of values that keep theirs. It combines the members' hashes linearly, so that members of
//! nested containers can trade places or cancel out.

use super::{Hasher, Method};
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrRaise;
use crate::pg::memory::stack;
use crate::pg::pg_sys::Datum;
use crate::pg::types::array::FlatArray;
use crate::pg::types::containers::{JsonbToken, RangeParts, record_fields, visit_jsonb};
use orochi_sketches::hash::Hash;

/// PostgreSQL's hash of jsonb rotates 32 bits by one for each member.
const MAX_JSONB_MEMBERS: usize = 32;

/// `None` if PostgreSQL's hash is sound.
///
/// # Safety
/// `value` must be of the hasher's type, which must be a container.
pub unsafe fn revised_hash(hasher: &Hasher, value: Datum) -> Option<Hash> {
    stack::check_depth();
    // Version 1 did not accept anonymous records.
    let mut members = Members { hash: Hash(0), needs_revision: BuiltinType::Record.is(hasher.base_type), tokens: 0 };
    // SAFETY: the method states which kind of container the value is. Each member is hashed as the type that its container names.
    unsafe {
        match hasher.method {
            Method::Array => {
                let array = FlatArray::from_datum(value);
                let element = Hasher::new(array.element_type(), hasher.collation).or_raise();
                array.elements().for_each(|value| members.add(&element, value));
            }
            Method::Record => {
                for (type_oid, collation, value) in record_fields(value) {
                    members.add(&Hasher::new(type_oid, collation).or_raise(), value);
                }
            }
            Method::Range => members.add_range(RangeParts::of(value)),
            Method::Multirange => {
                RangeParts::of_multirange(value, hasher.base_type).for_each(|range| members.add_range(range))
            }
            _ => visit_jsonb(value, |code, token| members.add_token(code, token)),
        }
    }
    members.needs_revision.then_some(members.hash)
}

struct Members {
    hash: Hash,
    needs_revision: bool,
    /// The number of `jsonb` tokens so far.
    tokens: usize,
}

impl Members {
    fn add_word(&mut self, word: u64) {
        self.hash = Hash::revised_bytes([self.hash.0, word].map(u64::to_le_bytes).as_flattened(), 0);
    }

    fn add_hash(&mut self, hash: Hash) {
        self.needs_revision |= hash.is_revised();
        self.add_word(hash.0);
    }

    /// # Safety
    /// `value` must be of the hasher's type.
    unsafe fn add(&mut self, hasher: &Hasher, value: Option<Datum>) {
        use Method::*;
        let Some(value) = value else { return self.add_word(1) };
        // Inside a container, PostgreSQL hashes an enum by its OID.
        self.needs_revision |= matches!(hasher.method, EnumLabel | Array | Record | Range | Multirange | Jsonb);
        // SAFETY: the value has the hasher's type, and is not NULL.
        self.add_hash(unsafe { hasher.hash(value) });
    }

    /// # Safety
    /// The range's bounds must still be allocated.
    unsafe fn add_range(&mut self, range: RangeParts) {
        let hasher = Hasher::new(range.subtype, range.collation).or_raise();
        for bound in range.bounds.into_iter().flatten() {
            self.add_word(bound.is_inclusive.into());
            // SAFETY: a bound is a value of the range's subtype.
            unsafe { self.add(&hasher, bound.value) };
        }
    }

    fn add_token(&mut self, code: u32, token: JsonbToken) {
        self.add_word(code.into());
        match token {
            JsonbToken::Begin { is_scalar } => {
                self.needs_revision |= self.tokens > 0;
                self.add_word(is_scalar.into());
            }
            JsonbToken::End => self.needs_revision |= self.tokens > MAX_JSONB_MEMBERS,
            JsonbToken::Number(number) => self.add_hash(super::numeric(number)),
            JsonbToken::String(string) => self.add_hash(super::bytes(string)),
            JsonbToken::Bool(value) => self.add_word(value.into()),
            JsonbToken::Null => self.add_word(2),
            JsonbToken::Done => {}
        }
        self.tokens += 1;
    }
}
