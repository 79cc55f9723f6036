//! Decides how the keys of aggregations, joins and DISTINCT ON are compared.

use super::server::copied;
use crate::columnar::stripe::columns;
use crate::execution::expression::kind_of;
use crate::pg::catalog::{self, collation::equal_by_bytes};
use crate::pg::memory::ScratchContext;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, Oid, TypeCacheEntry};
use crate::pg::{OidExt, check_for_interrupts};
use orochi_encoding::{Order, Physical};
use orochi_kernels::aggregate::{Equality, Opaque};
use orochi_kernels::batch::Kind;

/// `BTEQUALIMAGE_PROC` of access/nbtree.h.
const EQUAL_IMAGE_SUPPORT: i16 = 4;

pub type KeyType = (Kind, Equality);

/// A copy of a type's cache entry, with the fields that `flags` request.
pub fn type_entry(type_oid: Oid, flags: u32) -> TypeCacheEntry {
    // SAFETY: the lookup returns an entry or raises an error.
    unsafe { *pg_sys::lookup_type_cache(type_oid, flags as i32) }
}

/// The default equality of an expression's type and collation, if it can be hashed.
///
/// # Safety
/// `expression` must be a valid expression.
pub unsafe fn equality_of(expression: *mut pg_sys::Node) -> Option<Equality> {
    // SAFETY: the handle does not outlive this call.
    Some(key_type(unsafe { NodeRef::new(expression) }?)?.1)
}

/// Keys of [`Kind::Word`] are always equal exactly when their bits are.
pub fn key_type(expression: NodeRef) -> Option<KeyType> {
    let (base, collation) = (catalog::base_type(expression.result_type()), expression.collation());
    let kind = kind_of(expression.result_type())?;
    // SAFETY: queries are planned and run inside a transaction.
    let is_deterministic = unsafe { equal_by_bytes(collation, base) };
    let bytewise = if let Kind::Bytes(Physical::Varlena { .. }) = kind { Equality::Content } else { Equality::Whole };
    let equality = match (kind, columns::order(base)) {
        (Kind::Float4, _) => Equality::Float4,
        (Kind::Float8, _) => Equality::Float8,
        (_, Order::Decimal) => Equality::Numeric,
        (_, Order::Bool | Order::Signed | Order::Unsigned | Order::Bytes) if is_deterministic => bytewise,
        (_, Order::Padded) if is_deterministic => Equality::Padded,
        _ if base == pg_sys::INTERVALOID => Equality::Interval,
        _ if [pg_sys::XIDOID, pg_sys::CIDOID].contains(&base) || has_equal_images(base) => bytewise,
        (Kind::Bytes(_), _) if (is_deterministic || collation.is_valid()) && is_hashable(base) => {
            Equality::Opaque(Opaque { type_oid: base.to_u32(), collation: collation.to_u32(), hash, equal })
        }
        _ => return None,
    };
    Some((kind, equality))
}

/// Whether an operator is the equality that [`key_type`] describes. `ORDER BY ... USING` can select another.
pub fn is_key_equality(operator: Oid, expression: NodeRef) -> bool {
    type_entry(expression.result_type(), pg_sys::TYPECACHE_EQ_OPR).eq_opr == operator
}

/// Whether the default B-tree operator class declares that equal values have equal bytes.
fn has_equal_images(type_oid: Oid) -> bool {
    let TypeCacheEntry { btree_opf: family, btree_opintype: input, .. } =
        type_entry(type_oid, pg_sys::TYPECACHE_BTREE_OPFAMILY);
    // SAFETY: a system cache lookup.
    unsafe { pg_sys::get_opfamily_proc(family, input, input, EQUAL_IMAGE_SUPPORT) }.to_u32() == pg_sys::F_BTEQUALIMAGE
}

fn is_hashable(type_oid: Oid) -> bool {
    let entry = type_entry(type_oid, pg_sys::TYPECACHE_EQ_OPR | pg_sys::TYPECACHE_HASH_PROC);
    entry.eq_opr.is_valid() && entry.hash_proc.is_valid()
}

fn hash(opaque: &Opaque, value: &[u8]) -> u32 {
    check_for_interrupts();
    let _memory = ScratchContext::enter();
    // SAFETY: the type is hashable and passed by reference, and its keys hold only its values.
    unsafe {
        let entry = pg_sys::lookup_type_cache(opaque.type_oid.into(), pg_sys::TYPECACHE_HASH_PROC_FINFO as i32);
        pg_sys::FunctionCall1Coll(&raw mut (*entry).hash_proc_finfo, opaque.collation.into(), copied(value)).value()
            as u32
    }
}

fn equal(opaque: &Opaque, a: &[u8], b: &[u8]) -> bool {
    check_for_interrupts();
    let _memory = ScratchContext::enter();
    // SAFETY: as in `hash`.
    unsafe {
        let entry = pg_sys::lookup_type_cache(opaque.type_oid.into(), pg_sys::TYPECACHE_EQ_OPR_FINFO as i32);
        pg_sys::FunctionCall2Coll(&raw mut (*entry).eq_opr_finfo, opaque.collation.into(), copied(a), copied(b)).value()
            as u8
            != 0
    }
}
