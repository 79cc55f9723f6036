//! Which nodes have rows that meet a statement's conditions.

use crate::cluster::map::{ClusterMap, NodeId};
use crate::pg::Rel;
use crate::pg::partition::HashKey;
use pgrx::pg_sys::*;
use std::collections::BTreeSet;

/// The other side of `column = value`, converted in the same way, if the column is the key.
///
/// # Safety
/// `clause` must be a condition.
pub unsafe fn equal_to(key: &HashKey, relation: Index, clause: *mut Node) -> Option<*mut Node> {
    // SAFETY: the caller's promise; nodes have the types that their tags say.
    unsafe {
        equal_to_any(key, relation, clause, |value| match (*value).type_ {
            NodeTag::T_Const => true,
            NodeTag::T_Param => (*value.cast::<Param>()).paramkind == ParamKind::PARAM_EXTERN,
            _ => false,
        })
    }
}

/// The same for any value of which `is_known` says so.
///
/// # Safety
/// As for [`equal_to`].
pub unsafe fn equal_to_any(
    key: &HashKey,
    relation: Index,
    clause: *mut Node,
    is_known: impl Fn(*mut Node) -> bool,
) -> Option<*mut Node> {
    const EQUAL: i32 = 1; // HTEqualStrategyNumber
    // SAFETY: the caller's promise; nodes have the types that their tags say.
    unsafe {
        if (*clause).type_ != NodeTag::T_OpExpr {
            return None;
        }
        let operator = &*clause.cast::<OpExpr>();
        let &[left, right] = crate::pg::compat::pointers::<Node>(operator.args).as_slice() else { return None };
        let is_key = |side: *mut Node| {
            let var = strip(side).cast::<Var>();
            (*var).xpr.type_ == NodeTag::T_Var
                && (*var).varno as Index == relation
                && (*var).varlevelsup == 0
                && (*var).varattno == key.column()
        };
        let value = match (is_key(left), is_key(right)) {
            (true, false) => right,
            (false, true) => left,
            _ => return None,
        };
        let by_bytes = operator.inputcollid == InvalidOid || get_collation_isdeterministic(operator.inputcollid);
        if !is_known(strip(value)) || !by_bytes || get_op_opfamily_strategy(operator.opno, key.family()) != EQUAL {
            return None;
        }
        let converted = coerce_to_target_type(
            std::ptr::null_mut(),
            value,
            exprType(value),
            key.value_type(),
            -1,
            CoercionContext::COERCION_IMPLICIT,
            CoercionForm::COERCE_IMPLICIT_CAST,
            -1,
        );
        (!converted.is_null()).then_some(converted)
    }
}

/// What is below conversions that leave a value as it is.
///
/// # Safety
/// `node` must be an expression.
unsafe fn strip(mut node: *mut Node) -> *mut Node {
    // SAFETY: the caller's promise.
    unsafe {
        while (*node).type_ == NodeTag::T_RelabelType {
            node = (*node.cast::<RelabelType>()).arg.cast();
        }
    }
    node
}

/// A value of the distribution column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// None is demanded.
    All,
    /// The one with this hash, as a remainder.
    Shard(u32),
    /// NULL, which equals nothing.
    Nothing,
}

impl Wanted {
    /// Where a value of the type that is hashed lies.
    pub fn by_value(table: Rel, value: Option<Datum>, shards: usize) -> Self {
        match (HashKey::of(table), value, u32::try_from(shards)) {
            (_, None, _) => Self::Nothing,
            (Some(key), value, Ok(shards)) if shards > 0 => Self::Shard(key.remainder(value, shards)),
            _ => Self::All,
        }
    }
}

/// The number of shards of a group; none if the map does not know it.
pub fn shards(map: &ClusterMap, group: &str) -> usize {
    map.groups.get(group).map_or(0, Vec::len)
}

/// The nodes that have the shards that are wanted.
pub fn holders(map: &ClusterMap, group: &str, wanted: Wanted) -> BTreeSet<NodeId> {
    let all = || map.nodes.iter().map(|node| node.id).collect();
    let Some(places) = map.groups.get(group) else { return all() };
    match wanted {
        Wanted::All => places.iter().copied().collect(),
        Wanted::Shard(shard) => places.get(shard as usize).map_or_else(all, |place| BTreeSet::from([*place])),
        Wanted::Nothing => BTreeSet::new(),
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::cluster::map::Node;
    use std::collections::BTreeMap;

    #[test]
    fn only_holders_are_asked() {
        let node = |id| Node { id, host: "127.0.0.1".into(), port: 5432 };
        let groups = BTreeMap::from([("g".to_owned(), vec![1, 3, 3])]);
        let nodes = vec![node(1), node(2), node(3)];
        let map = ClusterMap { version: 1, additions: 0, me: 2, database: "d".into(), nodes, groups };
        assert_eq!(holders(&map, "g", Wanted::All), BTreeSet::from([1, 3]));
        assert_eq!(holders(&map, "g", Wanted::Shard(0)), BTreeSet::from([1]));
        assert_eq!(holders(&map, "g", Wanted::Nothing), BTreeSet::new());
        assert_eq!(holders(&map, "unknown", Wanted::Shard(0)), BTreeSet::from([1, 2, 3]));
    }
}
