//! Sort keys in plans, and how their values are compared.

use super::comparator::SortSupport;
use crate::columnar::stripe::columns;
use crate::execution::expression::kind_of;
use crate::pg::OidExt;
use crate::pg::catalog::collation::{equal_by_bytes, sorted_by_bytes};
use crate::pg::node::{NodeRef, Ref};
use crate::pg::pg_sys::{self, Oid, PathTarget, SortGroupClause};
use orochi_encoding::{Order, Physical};
use orochi_kernels::aggregate::Equality;
use orochi_kernels::batch::Kind;
use orochi_kernels::order::{Method, OrderKey};
use std::rc::Rc;

#[derive(Clone, Copy, PartialEq)]
pub struct KeyPlan {
    /// The input column, from 0.
    pub column: usize,
    pub operator: Oid,
    pub nulls_first: bool,
}

/// The kind of an expression that the planner has checked.
pub fn kind(expression: NodeRef) -> Kind {
    kind_of(expression.result_type()).unwrap_or_else(|| unreachable!("column of a type that batches cannot hold"))
}

/// The order of a type's values in batches. A domain has that of its base type, if it is held in the same way.
pub fn native_order(type_oid: Oid) -> Order {
    // SAFETY: a catalog lookup, which raises an error for an unknown type.
    let base = unsafe { pg_sys::getBaseType(type_oid) };
    if kind_of(base) == kind_of(type_oid) { columns::order(base) } else { Order::None }
}

/// The default less-than and greater-than operators of a type.
pub fn default_operators(type_oid: Oid) -> [Oid; 2] {
    // SAFETY: entries of the type cache are never freed.
    let entry =
        unsafe { &*pg_sys::lookup_type_cache(type_oid, (pg_sys::TYPECACHE_LT_OPR | pg_sys::TYPECACHE_GT_OPR) as i32) };
    [entry.lt_opr, entry.gt_opr]
}

/// How the values of an expression are hashed, if its default equality needs no comparator.
pub fn default_equality(value: NodeRef) -> Option<Equality> {
    KeyPlan { column: 0, operator: default_operators(value.result_type())[0], nulls_first: false }
        .method(value, value.collation())
        .1
}

impl KeyPlan {
    /// The keys of sort or group clauses, if the target has their columns.
    pub fn find(clauses: impl IntoIterator<Item = Ref<SortGroupClause>>, target: Ref<PathTarget>) -> Option<Vec<Self>> {
        let references = match target.sortgrouprefs.is_null() {
            true => &[],
            // SAFETY: the array has one member per expression.
            false => unsafe { std::slice::from_raw_parts(target.sortgrouprefs, target.expressions().len()) },
        };
        let key = |clause: Ref<SortGroupClause>| {
            let column = references.iter().position(|reference| *reference == clause.tleSortGroupRef)?;
            clause.sortop.is_valid().then_some(Self {
                column,
                operator: clause.sortop,
                nulls_first: clause.nulls_first,
            })
        };
        clauses.into_iter().map(key).collect()
    }

    pub fn method(self, value: NodeRef, collation: Oid) -> (Method, Option<Equality>) {
        let type_oid = value.result_type();
        if !default_operators(type_oid).contains(&self.operator) {
            return (Method::Comparator, None);
        }
        // SAFETY: catalog lookups within the query's transaction.
        let (is_bytewise, is_deterministic, is_enum) = unsafe {
            (
                sorted_by_bytes(collation, type_oid),
                equal_by_bytes(collation, type_oid),
                pg_sys::type_is_enum(pg_sys::getBaseType(type_oid)),
            )
        };
        let string = |method, equality| {
            (if is_bytewise { method } else { Method::Comparator }, is_deterministic.then_some(equality))
        };
        match (native_order(type_oid), kind(value)) {
            _ if is_enum => (Method::Comparator, Some(Equality::Whole)),
            (Order::Bool | Order::Signed, _) => (Method::Signed, Some(Equality::Whole)),
            (Order::Unsigned, _) => (Method::Unsigned, Some(Equality::Whole)),
            (Order::Float4, _) => (Method::Float4, Some(Equality::Float4)),
            (Order::Float8, _) => (Method::Float8, Some(Equality::Float8)),
            (Order::Decimal, _) => (Method::Numeric, Some(Equality::Numeric)),
            (Order::Bytes, Kind::Bytes(Physical::Varlena { .. })) => string(Method::Bytewise, Equality::Content),
            (Order::Bytes, _) => string(Method::Bytewise, Equality::Whole),
            (Order::Padded, _) => string(Method::Padded, Equality::Padded),
            (Order::None, _) => (Method::Comparator, None),
        }
    }

    /// # Safety
    /// The key must only compare values of `value`'s type, while the current memory context lives.
    pub unsafe fn compile(self, value: NodeRef, collation: Oid) -> OrderKey {
        let (method, equality) = self.method(value, collation);
        // SAFETY: the parser chose the operator for this type, and the caller guarantees the lifetime.
        let comparator = Rc::new(unsafe { SortSupport::new(self.operator, collation) });
        let Self { column, nulls_first, .. } = self;
        OrderKey {
            column,
            kind: kind(value),
            method,
            equality,
            descending: comparator.is_descending(),
            nulls_first,
            comparator,
        }
    }

    /// # Safety
    /// As for [`Self::compile`], with batches of these columns.
    pub unsafe fn compile_all(keys: &[Self], columns: &[NodeRef]) -> Vec<OrderKey> {
        // SAFETY: each key is compiled for the column that it reads.
        keys.iter().map(|key| unsafe { key.compile(columns[key.column], columns[key.column].collation()) }).collect()
    }
}
