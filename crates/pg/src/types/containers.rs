//! The members of records, ranges and `jsonb` values. They point into the value, or into a detoasted copy in the current memory context.

use super::varlena;
use crate::catalog::types::{multirange_info, range_info};
use crate::executor::Descriptor;
use crate::ffi::externs::guarded;
use crate::pg_sys::{self, Datum, JsonbIteratorToken as Token, Oid, jbvType};

guarded! {
    /// Returns the ranges of a multirange (utils/multirangetypes.h).
    fn multirange_deserialize(
        range_type: *mut pg_sys::TypeCacheEntry,
        multirange: *const pg_sys::varlena,
        count: *mut i32,
        ranges: *mut *mut Datum,
    );
}

/// The type, collation and value of each field that is not dropped.
///
/// # Safety
/// `record` must be a composite value that outlives the iterator.
pub unsafe fn record_fields(record: Datum) -> impl Iterator<Item = (Oid, Oid, Option<Datum>)> {
    // SAFETY: a composite datum names its row type, whose descriptor is copied.
    unsafe {
        let record: pg_sys::HeapTupleHeader = pg_sys::pg_detoast_datum(record.cast_mut_ptr()).cast();
        let header = (*record).t_choice.t_datum;
        let descriptor = Descriptor::of(pg_sys::lookup_rowtype_tupdesc_copy(header.datum_typeid, header.datum_typmod));
        descriptor.live_attributes().map(move |field| {
            let mut is_null = false;
            let value = pg_sys::GetAttributeByNum(record, field.attnum, &mut is_null);
            (field.atttypid, field.attcollation, (!is_null).then_some(value))
        })
    }
}

#[derive(Clone, Copy)]
pub struct RangeBound {
    /// `None` if the range is unbounded on this side.
    pub value: Option<Datum>,
    pub is_inclusive: bool,
}

pub struct RangeParts {
    pub subtype: Oid,
    pub collation: Oid,
    /// The lower and the upper bound; `None` if the range is empty.
    pub bounds: Option<[RangeBound; 2]>,
}

impl RangeParts {
    /// # Safety
    /// `range` must be a value of a range type.
    pub unsafe fn of(range: Datum) -> Self {
        let (mut lower, mut upper, mut is_empty) = Default::default();
        // SAFETY: a range names its type, whose cache entry points to that of the subtype.
        let (subtype, collation) = unsafe {
            let range = pg_sys::pg_detoast_datum(range.cast_mut_ptr()).cast::<pg_sys::RangeType>();
            let entry = range_info((*range).rangetypid);
            pg_sys::range_deserialize(entry.raw(), range, &mut lower, &mut upper, &mut is_empty);
            ((*entry.rngelemtype).type_id, entry.rng_collation)
        };
        let bounds = [lower, upper]
            .map(|bound| RangeBound { value: (!bound.infinite).then_some(bound.val), is_inclusive: bound.inclusive });
        Self { subtype, collation, bounds: (!is_empty).then_some(bounds) }
    }

    /// # Safety
    /// `multirange` must be a value of this multirange type, and the current memory context must outlive the iterator.
    pub unsafe fn of_multirange(multirange: Datum, type_oid: Oid) -> impl Iterator<Item = Self> {
        let (mut count, mut ranges) = (0, std::ptr::null_mut());
        // SAFETY: the call returns an array of `count` new ranges.
        unsafe {
            let multirange = pg_sys::pg_detoast_datum(multirange.cast_mut_ptr());
            multirange_deserialize(multirange_info(type_oid).rngtype, multirange, &mut count, &mut ranges);
            (0..count as usize).map(move |index| Self::of(*ranges.add(index)))
        }
    }
}

pub enum JsonbToken<'a> {
    /// Of an array or an object. A top-level scalar is stored as an array of one element.
    Begin {
        is_scalar: bool,
    },
    End,
    /// The payload of a `numeric`.
    Number(&'a [u8]),
    String(&'a [u8]),
    Bool(bool),
    Null,
    Done,
}

/// Visits the tokens in storage order, up to and including `Done`, each with its `JsonbIteratorToken`.
///
/// # Safety
/// `value` must be of type `jsonb`.
pub unsafe fn visit_jsonb(value: Datum, mut visit: impl FnMut(u32, JsonbToken)) {
    // SAFETY: the iterator fills in the member for arrays, keys and values, and its type selects the field of the union.
    unsafe {
        let jsonb = pg_sys::pg_detoast_datum(value.cast_mut_ptr()).cast::<pg_sys::Jsonb>();
        let (mut tokens, mut member) =
            (pg_sys::JsonbIteratorInit(&raw mut (*jsonb).root), pg_sys::JsonbValue::default());
        loop {
            let code = pg_sys::JsonbIteratorNext(&mut tokens, &mut member, false);
            let token = match (code, member.type_) {
                (Token::WJB_DONE, _) => return visit(code, JsonbToken::Done),
                (Token::WJB_BEGIN_ARRAY, _) => JsonbToken::Begin { is_scalar: member.val.array.rawScalar },
                (Token::WJB_BEGIN_OBJECT, _) => JsonbToken::Begin { is_scalar: false },
                (Token::WJB_END_ARRAY | Token::WJB_END_OBJECT, _) => JsonbToken::End,
                (_, jbvType::jbvNumeric) => JsonbToken::Number(varlena::bytes(member.val.numeric.into())),
                (_, jbvType::jbvString) => {
                    let string = member.val.string;
                    JsonbToken::String(std::slice::from_raw_parts(string.val.cast(), string.len as usize))
                }
                (_, jbvType::jbvBool) => JsonbToken::Bool(member.val.boolean),
                _ => JsonbToken::Null,
            };
            visit(code, token);
        }
    }
}
