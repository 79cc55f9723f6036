//! Operators and operator families. What does not exist is an invalid OID.

use super::lookups;
use crate::node::build::Strategy;
use crate::pg_sys::{self, Oid};

lookups! {
    negator: get_negator -> Oid;
    commutator: get_commutator -> Oid;
}

pub fn input_types(operator: Oid) -> (Oid, Oid) {
    let (mut left, mut right) = (Oid::INVALID, Oid::INVALID);
    // SAFETY: the output pointers refer to locals.
    unsafe { pg_sys::op_input_types(operator, &mut left, &mut right) };
    (left, right)
}

pub fn is_in_family(operator: Oid, family: Oid) -> bool {
    // SAFETY: a catalog lookup that takes and returns plain values.
    unsafe { pg_sys::op_in_opfamily(operator, family) }
}

pub fn is_hashable(operator: Oid, input_type: Oid) -> bool {
    // SAFETY: a catalog lookup that takes and returns plain values.
    unsafe { pg_sys::op_hashjoinable(operator, input_type) }
}

/// `None` for an operator outside the family.
pub fn btree_strategy(operator: Oid, family: Oid) -> Option<Strategy> {
    // SAFETY: a catalog lookup that takes and returns plain values.
    Strategy::from_number(unsafe { pg_sys::get_op_opfamily_strategy(operator, family) })
}

pub fn btree_member(family: Oid, left: Oid, right: Oid, strategy: Strategy) -> Oid {
    // SAFETY: a catalog lookup that takes and returns plain values.
    unsafe { pg_sys::get_opfamily_member(family, left, right, strategy as i16) }
}

pub fn support_function(family: Oid, left: Oid, right: Oid, number: i16) -> Oid {
    // SAFETY: a catalog lookup that takes and returns plain values.
    unsafe { pg_sys::get_opfamily_proc(family, left, right, number) }
}
