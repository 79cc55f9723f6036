//! What a statement's conditions and assignments say about the distribution column.

use super::target::Target;
use super::tree;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::metadata::shard_pruning::{DistributionKey, Shards};
use crate::pg::catalog::{self, BuiltinType, types};
use crate::pg::ffi::externs::datum_image_eq;
use crate::pg::node::{NodeRef, Ref, children};
use crate::pg::partition::HashKey;
use crate::pg::pg_sys::{Datum, Oid, Query, TargetEntry};

/// The nodes with rows that can meet the WHERE clause of a statement whose constants are folded.
pub fn nodes(statement: Ref<Query>, target: &Target) -> Vec<NodeId> {
    let shards = DistributionKey::of(target.table.oid()).and_then(|key| {
        let filter =
            key.filter(statement.resultRelation, &tree::quals(statement), |value| value.as_const().is_some())?;
        Some(key.constant_shards(filter, target.placements.len()))
    });
    target.nodes_of(&shards.unwrap_or(Shards::All))
}

/// Whether an expression is the distribution column of the statement's target.
pub fn is_column(node: NodeRef, statement: Ref<Query>, key: &HashKey) -> bool {
    let column = node.without_relabeling().as_var();
    column.is_some_and(|column| {
        (column.varno, column.varattno, column.varlevelsup) == (statement.resultRelation, key.column(), 0)
    })
}

/// The other operand of `key = value`.
pub fn compared_with(condition: NodeRef, statement: Ref<Query>, key: &HashKey) -> Option<NodeRef> {
    let call = condition.as_op()?;
    let [left, right] = children!(call.args)[..] else { return None };
    let (column, value) =
        [(left, right), (right, left)].into_iter().find(|(side, _)| is_column(*side, statement, key))?;
    let has_same_collation = catalog::is_deterministic(call.inputcollid) || call.inputcollid == column.collation();
    (catalog::is_hash_equality(call.opno, key.family()) && has_same_collation).then_some(value)
}

/// What a SET or INSERT list assigns to the distribution column.
pub fn assigned(mut entries: impl Iterator<Item = Ref<TargetEntry>>, key: &HashKey) -> Option<NodeRef> {
    entries.find(|entry| !entry.resjunk && entry.resno == key.column()).map(Ref::value)
}

/// Whether an UPDATE provably keeps the value, as `SET id = $1 ... WHERE id = $1` does.
pub fn is_unchanged(statement: Ref<Query>, key: &HashKey) -> bool {
    assigned(statement.outputs(), key).is_none_or(|new| {
        let mut old =
            tree::quals(statement).into_iter().filter_map(|condition| compared_with(condition, statement, key));
        is_column(new, statement, key)
            || old.any(|old| is_same_constant(old, new) || old.equals(new) && !new.is_volatile())
    })
}

/// Whether two constants have the same representation, or are equal integers.
pub fn is_same_constant(left: NodeRef, right: NodeRef) -> bool {
    let (Some(one), Some(other)) = (left.as_const(), right.as_const()) else { return false };
    if one.constisnull || other.constisnull {
        return one.constisnull && other.constisnull;
    }
    // SAFETY: both values have the representation of the second constant.
    converted(left, other.consttype)
        .is_some_and(|value| unsafe { datum_image_eq(value, other.constvalue, other.constbyval, other.constlen) })
}

/// Whether [`converted`] handles these types.
pub fn is_convertible(from: Oid, to: Oid) -> bool {
    let (from, to) = (catalog::base_type(from), catalog::base_type(to));
    BuiltinType::is_integer(from) && BuiltinType::is_integer(to) || types::is_binary_coercible(from, to)
}

/// A constant as a value of another type; `None` if it is null or that type has no such value.
pub fn converted(constant: NodeRef, to: Oid) -> Option<Datum> {
    let value = constant.datum().filter(|_| is_convertible(constant.result_type(), to))?;
    let number = match BuiltinType::of(catalog::base_type(constant.result_type())) {
        Some(BuiltinType::Int2) => i64::from(value.value() as i16),
        Some(BuiltinType::Int4) => i64::from(value.value() as i32),
        Some(BuiltinType::Int8) => value.value() as i64,
        _ => return Some(value),
    };
    match BuiltinType::of(catalog::base_type(to)) {
        Some(BuiltinType::Int2) => i16::try_from(number).ok().map(Into::into),
        Some(BuiltinType::Int4) => i32::try_from(number).ok().map(Into::into),
        _ => Some(number.into()),
    }
}
