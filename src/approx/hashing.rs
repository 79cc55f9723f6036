//! 64-bit hashes for HyperLogLog sketches. Equal values have equal hashes, and stored sketches depend on them never changing.
//!
//! Version 1 sketches used PostgreSQL's hash functions for every value. Some of those discard information: bigint is folded into 32 bits,
//! and numeric loses its sign and magnitude. The affected values have a *revised* hash; all others keep PostgreSQL's.

mod containers;
pub mod enums;

use crate::pg::catalog::BuiltinType;
use crate::pg::catalog::types::CachedFunction;
use crate::pg::error::OrochiError;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::types::varlena;
use crate::pg::{OidExt, catalog};
use orochi_sketches::hash::{self, Hash};
use std::ffi::c_int;

unsafe extern "C" {
    /// Raises no error (common/hashfn.h).
    fn hash_bytes_extended(bytes: *const u8, len: c_int, seed: u64) -> u64;
}

/// PostgreSQL's hash of a byte string.
pub fn bytes(bytes: &[u8]) -> Hash {
    // SAFETY: reads the slice, which is shorter than 1 GB like every value.
    Hash::original(unsafe { hash_bytes_extended(bytes.as_ptr(), bytes.len() as c_int, 0) })
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// Of this many bytes.
    Integer(u8),
    Float8,
    /// The contents of a string or a UUID.
    Bytes,
    Numeric,
    Interval,
    TimeTz,
    /// The OIDs of an enum's values differ between databases.
    EnumLabel,
    Array,
    Record,
    Range,
    Multirange,
    Jsonb,
    /// The type's own hash function.
    Catalog,
}

/// Hashes the values of one type.
#[derive(Clone, Copy)]
pub struct Hasher {
    pub method: Method,
    base_type: Oid,
    /// The type's extended hash function, in the type cache.
    function: Ref<pg_sys::FmgrInfo>,
    collation: Oid,
}

impl Hasher {
    pub fn new(r#type: Oid, collation: Oid) -> Result<Self, OrochiError> {
        let base = catalog::base_type(r#type);
        let collation = if collation.is_invalid() { pg_sys::DEFAULT_COLLATION_OID } else { collation };
        let function = CachedFunction::ExtendedHash.of(base);
        let method = match (BuiltinType::of(base), function.fn_oid.to_u32()) {
            (Some(BuiltinType::Int2), _) => Method::Integer(2),
            (Some(BuiltinType::Int4 | BuiltinType::Date), _) => Method::Integer(4),
            (Some(BuiltinType::Int8 | BuiltinType::Timestamp | BuiltinType::TimestampTz), _) => Method::Integer(8),
            (Some(BuiltinType::Time | BuiltinType::Lsn | BuiltinType::Xid8), _) => Method::Integer(8),
            (Some(BuiltinType::Float8), _) => Method::Float8,
            (Some(BuiltinType::Text | BuiltinType::Varchar), _) if catalog::is_deterministic(collation) => {
                Method::Bytes
            }
            (Some(BuiltinType::Bytea | BuiltinType::Uuid), _) => Method::Bytes,
            (Some(BuiltinType::Numeric), _) => Method::Numeric,
            (Some(BuiltinType::Interval), _) => Method::Interval,
            (Some(BuiltinType::TimeTz), _) => Method::TimeTz,
            (Some(BuiltinType::Jsonb), _) => Method::Jsonb,
            (_, pg_sys::F_HASHENUMEXTENDED) => Method::EnumLabel,
            (_, pg_sys::F_HASH_ARRAY_EXTENDED) => Method::Array,
            (Some(BuiltinType::Record), _) | (_, pg_sys::F_HASH_RECORD_EXTENDED) => Method::Record,
            (_, pg_sys::F_HASH_RANGE_EXTENDED) => Method::Range,
            (_, pg_sys::F_HASH_MULTIRANGE_EXTENDED) => Method::Multirange,
            (_, 0) => {
                return Err(OrochiError::Unsupported {
                    what: format!("could not identify a hash function for type {}", catalog::type_name(r#type)),
                    hint: Some("Cast the values to a type that can be hashed, such as text."),
                });
            }
            _ => Method::Catalog,
        };
        Ok(Self { method, base_type: base, function, collation })
    }

    /// May allocate in the current memory context.
    ///
    /// # Safety
    /// `value` must be of the hasher's type.
    pub unsafe fn hash(&self, value: Datum) -> Hash {
        let word = value.value() as i64;
        // SAFETY: the method was chosen by the value's type, and so states its layout.
        unsafe {
            match self.method {
                Method::Integer(2) => hash::integer((word as i16).into()),
                Method::Integer(4) => hash::integer((word as i32).into()),
                Method::Integer(_) => hash::integer(word),
                Method::Float8 => hash::float(word),
                Method::Bytes if BuiltinType::Uuid.is(self.base_type) => bytes(&*value.cast_mut_ptr::<[u8; 16]>()),
                Method::Numeric => numeric(varlena::bytes(value)),
                Method::Interval => {
                    let interval = value.cast_mut_ptr::<pg_sys::Interval>().read_unaligned();
                    let days = i64::from(interval.month) * 30 + i64::from(interval.day);
                    hash::integer(days.wrapping_mul(86_400_000_000).wrapping_add(interval.time))
                }
                Method::TimeTz => Hash::revised_bytes(&*value.cast_mut_ptr::<[u8; 12]>(), 0),
                Method::EnumLabel => Hash::original(enums::hash(self.base_type, value)),
                Method::Bytes | Method::Catalog => self.original(value),
                Method::Array | Method::Record | Method::Range | Method::Multirange | Method::Jsonb => {
                    containers::revised_hash(self, value).unwrap_or_else(|| self.original(value))
                }
            }
        }
    }

    /// # Safety
    /// `value` must be of the hasher's type, which must not be `record`.
    unsafe fn original(&self, value: Datum) -> Hash {
        // SAFETY: `new` has loaded the function, which takes a value and a seed.
        let hash = unsafe { pg_sys::FunctionCall2Coll(self.function.raw(), self.collation, value, Datum::from(0)) };
        Hash::original(hash.value() as u64)
    }
}

/// PostgreSQL hashes the base-10,000 digits alone, which identify a value if it is a positive integer with no digit omitted.
fn numeric(contents: &[u8]) -> Hash {
    let word = |at: usize| contents.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |word| u16::from_ne_bytes(*word));
    // The formats are those of utils/adt/numeric.c. Digits are stored without leading and trailing zeros.
    let (is_negative, weight, header) = match word(0) >> 14 {
        3 => return Hash::revised_bytes(&[], word(0).into()),
        2 => (word(0) & 0x2000 != 0, (word(0) << 9).cast_signed() >> 9, 2),
        sign => (sign == 1, word(2).cast_signed(), 4),
    };
    match contents.get(header..).unwrap_or_default() {
        [] => Hash::original(u64::MAX),
        digits if !is_negative && i64::from(weight) + 1 == digits.len() as i64 / 2 => {
            Hash::original(bytes(digits).0 ^ weight as u64)
        }
        digits => {
            let exponent = u64::from(weight.cast_unsigned()) << 1 | u64::from(is_negative);
            Hash::revised_bytes(&bytes(digits).0.to_le_bytes(), exponent)
        }
    }
}
