//! Shard pruning: which shards and nodes can have rows that meet a statement's conditions.

use super::map::{ClusterMap, NodeId};
use crate::pg::catalog::{self, operators, types};
use crate::pg::node::{NodeRef, children, construct};
use crate::pg::partition::HashKey;
use crate::pg::partition::key_hasher::KeyHasher;
use crate::pg::pg_sys::{Datum, Oid, ScalarArrayOpExpr};
use crate::pg::session_state::CatalogCache;
use crate::pg::types::array::FlatArray;
use crate::pg::{LockMode, OidExt, OpenRel};
use std::collections::BTreeSet;

/// The support function that hash partitioning uses (access/hash.h).
const HASHEXTENDED_PROC: i16 = 2;

/// The distribution column of a table.
#[derive(Clone, Copy)]
pub struct DistributionKey {
    /// 0 for a single-shard table, whose key is a boolean constant.
    pub column: i16,
    /// Values that are equal by an operator of this family have the same hash, even if their types differ.
    pub family: Oid,
    pub hashed_type: Oid,
    collation: Oid,
    /// For values of `hashed_type`.
    hash_function: Oid,
}

/// `key = value`, or `key = ANY (value)`.
#[derive(Clone, Copy)]
pub struct KeyFilter {
    pub value: NodeRef,
    pub is_array: bool,
}

impl DistributionKey {
    /// The table must be locked.
    pub fn of(table: Oid) -> Option<Self> {
        thread_local! {
            static KEYS: CatalogCache<Option<DistributionKey>> = const { CatalogCache::for_relations() };
        }
        CatalogCache::get(&KEYS, table, || Self::read(table))
    }

    fn read(table: Oid) -> Option<Self> {
        let table = OpenRel::table(table, LockMode::NoLock);
        let key = HashKey::of(table.rel())?;
        Some(Self {
            column: key.column(),
            family: key.family(),
            hashed_type: key.value_type(),
            collation: key.collation(),
            hash_function: operators::support_function(
                key.family(),
                key.value_type(),
                key.value_type(),
                HASHEXTENDED_PROC,
            ),
        })
    }

    pub fn is_single_shard(&self) -> bool {
        self.column == 0
    }

    /// The key of all rows of a single-shard table.
    pub fn constant_value(&self) -> Option<NodeRef> {
        self.is_single_shard().then(|| construct::boolean(true))
    }

    /// Whether values that an operator calls equal are in the same shard.
    pub fn is_equality(&self, operator: Oid, collation: Oid) -> bool {
        catalog::is_hash_equality(operator, self.family) && catalog::is_deterministic(collation)
    }

    /// The operands of a condition that is such an equality.
    pub fn equated(&self, condition: NodeRef) -> Option<[NodeRef; 2]> {
        let call = condition.as_op()?;
        children!(call.args).try_into().ok().filter(|_| self.is_equality(call.opno, call.inputcollid))
    }

    /// The most selective filter on the key of a range table entry, among conditions that all have to hold. `is_known` accepts the values
    /// that the caller can evaluate.
    pub fn filter(
        &self,
        relation: i32,
        conditions: &[NodeRef],
        is_known: impl Fn(NodeRef) -> bool,
    ) -> Option<KeyFilter> {
        let is_key = |side: NodeRef| {
            let column = side.without_relabeling().as_var();
            column
                .is_some_and(|column| (column.varno, column.varattno, column.varlevelsup) == (relation, self.column, 0))
        };
        let filters = conditions.iter().filter_map(|condition| {
            let any = condition
                .cast::<ScalarArrayOpExpr>()
                .filter(|any| any.useOr && self.is_equality(any.opno, any.inputcollid));
            let [left, right] =
                any.map_or_else(|| self.equated(*condition), |any| children!(any.args).try_into().ok())?;
            let value = if is_key(left) { right } else { (any.is_none() && is_key(right)).then_some(left)? };
            is_known(value).then_some(KeyFilter { value, is_array: any.is_some() })
        });
        filters.min_by_key(|filter| (filter.is_array, filter.value.as_const().is_none()))
    }

    /// The shards, out of `count`, that a filter selects if its value is a constant.
    pub fn constant_shards(&self, filter: KeyFilter, count: usize) -> Shards {
        let Some(constant) = filter.value.as_const() else { return Shards::All };
        // SAFETY: a constant's value has the constant's type.
        unsafe { self.shards(filter, (!constant.constisnull).then_some(constant.constvalue), count) }
    }

    fn hash_function(&self, filter: KeyFilter) -> Oid {
        let kind = filter.value.result_type();
        if kind == self.hashed_type && !filter.is_array {
            return self.hash_function;
        }
        let kind = catalog::base_type(kind);
        let kind = if filter.is_array { catalog::base_type(catalog::element_type(kind)) } else { kind };
        let kind = if types::is_binary_coercible(kind, self.hashed_type) { self.hashed_type } else { kind };
        operators::support_function(self.family, kind, kind, HASHEXTENDED_PROC)
    }

    /// The shards for a value that has been computed.
    ///
    /// # Safety
    /// `value` must be the result of the filter's expression, and the filter must be one for this key.
    pub unsafe fn shards(&self, filter: KeyFilter, value: Option<Datum>, count: usize) -> Shards {
        let Some(value) = value else { return Shards::Only(BTreeSet::new()) };
        let function = self.hash_function(filter);
        if function.is_invalid() || count == 0 {
            return Shards::All;
        }
        let mut hasher = KeyHasher::new(function, self.collation);
        // SAFETY: `value` is an array if the filter says so. The function hashes the type of the value or of its elements, or
        // one with the same representation.
        unsafe {
            let mut shard = |value| hasher.remainder(Some(value), count) as u32;
            Shards::Only(match filter.is_array {
                true => FlatArray::from_datum(value).elements().flatten().map(shard).collect(),
                false => [shard(value)].into(),
            })
        }
    }
}

/// Shards of a co-location group, by their remainders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shards {
    All,
    Only(BTreeSet<u32>),
}

impl Shards {
    /// The nodes that hold them; all nodes for a group that the map does not know.
    pub fn nodes(&self, map: &ClusterMap, group: &str) -> BTreeSet<NodeId> {
        let Some(placements) = map.groups.get(group) else { return map.nodes.iter().map(|node| node.id).collect() };
        match self {
            Self::All => placements.iter().copied().collect(),
            Self::Only(shards) => shards.iter().filter_map(|shard| placements.get(*shard as usize).copied()).collect(),
        }
    }
}

/// 0 for a group that the map does not know.
pub fn shard_count(map: &ClusterMap, group: &str) -> usize {
    map.groups.get(group).map_or(0, Vec::len)
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn only_nodes_with_selected_shards_are_used() {
        let mut map: ClusterMap = serde_json::from_str(
            r#"{"version": 1, "me": 2, "database": "d", "nodes": [], "groups": {"g": [1, 3, 3]}}"#,
        )
        .unwrap();
        map.nodes = (1..=3)
            .map(|id| crate::cluster::metadata::map::Node { id, host: "127.0.0.1".into(), port: 5432, epoch: 0 })
            .collect();
        assert_eq!(Shards::All.nodes(&map, "g"), [1, 3].into());
        assert_eq!(Shards::Only([1, 2].into()).nodes(&map, "g"), [3].into());
        assert_eq!(Shards::Only([].into()).nodes(&map, "g"), [].into());
        assert_eq!(Shards::Only([0].into()).nodes(&map, "unknown"), [1, 2, 3].into());
    }
}
