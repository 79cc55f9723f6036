//! Decides how the keys of aggregations, joins and DISTINCT ON are compared.

use super::server::copied;
use crate::columnar::stripe::columns;
use crate::execution::expression::kind_of;
use crate::pg::catalog::collation::equal_by_bytes;
use crate::pg::catalog::{self, BuiltinType, operators, types};
use crate::pg::fmgr::function::Callable;
use crate::pg::memory::ScratchContext;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{OidExt, check_for_interrupts};
use orochi_encoding::{Order, Physical};
use orochi_kernels::aggregate::{Equality, Opaque};
use orochi_kernels::batch::Kind;

/// `BTEQUALIMAGE_PROC` of access/nbtree.h.
const EQUAL_IMAGE_SUPPORT: i16 = 4;

pub type KeyType = (Kind, Equality);

/// Keys of [`Kind::Word`] are always equal exactly when their bits are.
pub fn key_type(expression: NodeRef) -> Option<KeyType> {
    let (base, collation) = (catalog::base_type(expression.result_type()), expression.collation());
    let kind = kind_of(expression.result_type())?;
    let is_deterministic = equal_by_bytes(collation, base);
    let bytewise = if let Kind::Bytes(Physical::Varlena { .. }) = kind { Equality::Content } else { Equality::Whole };
    let equality = match (kind, columns::order(base)) {
        (Kind::Float4, _) => Equality::Float4,
        (Kind::Float8, _) => Equality::Float8,
        (_, Order::Decimal) => Equality::Numeric,
        (_, Order::Bool | Order::Signed | Order::Unsigned | Order::Bytes) if is_deterministic => bytewise,
        (_, Order::Padded) if is_deterministic => Equality::Padded,
        _ if BuiltinType::Interval.is(base) => Equality::Interval,
        _ if BuiltinType::Xid.is(base) || BuiltinType::Cid.is(base) || has_equal_images(base) => bytewise,
        (Kind::Bytes(_), _) if (is_deterministic || collation.is_valid()) && is_hashable(base) => {
            Equality::Opaque(Opaque { type_oid: base.to_u32(), collation: collation.to_u32(), hash, equal })
        }
        _ => return None,
    };
    Some((kind, equality))
}

/// Whether an operator is the equality that [`key_type`] describes. `ORDER BY ... USING` can select another.
pub fn is_key_equality(operator: Oid, expression: NodeRef) -> bool {
    types::equality_operator(expression.result_type()) == operator
}

/// Whether the default B-tree operator class declares that equal values have equal bytes.
fn has_equal_images(type_oid: Oid) -> bool {
    let (family, input) = (types::btree_family(type_oid), types::btree_input_type(type_oid));
    operators::support_function(family, input, input, EQUAL_IMAGE_SUPPORT).to_u32() == pg_sys::F_BTEQUALIMAGE
}

fn is_hashable(type_oid: Oid) -> bool {
    types::equality_operator(type_oid).is_valid() && types::hash_function(type_oid).is_valid()
}

fn hash(opaque: &Opaque, value: &[u8]) -> u32 {
    check_for_interrupts();
    let _memory = ScratchContext::enter();
    // SAFETY: the type is hashable and passed by reference, and its keys hold only its values.
    unsafe {
        let function = Callable::from_raw(types::CachedFunction::Hash.of(opaque.type_oid.into()).raw());
        function.call(opaque.collation.into(), [copied(value)]).value() as u32
    }
}

fn equal(opaque: &Opaque, a: &[u8], b: &[u8]) -> bool {
    check_for_interrupts();
    let _memory = ScratchContext::enter();
    // SAFETY: the type has an equality operator and is passed by reference, and both copies are aligned values of it.
    unsafe {
        let function = Callable::from_raw(types::CachedFunction::Equality.of(opaque.type_oid.into()).raw());
        function.call(opaque.collation.into(), [copied(a), copied(b)]).value() as u8 != 0
    }
}
