//! The plan representation of VectorSort. `custom_scan_tlist` is the child's output, and `custom_private` a list of integers.

use super::keys::KeyPlan;
use crate::pg::node::NodeList;
use crate::pg::pg_sys::Oid;

#[derive(Clone, Default)]
pub struct SortPlan {
    pub keys: Vec<KeyPlan>,
    /// The number of leading keys that only group equal values, in no particular order.
    pub hashed: usize,
    /// The leading keys that define the groups of `top` and `is_distinct`.
    pub group_keys: usize,
    /// Rows of a higher rank within their group may be dropped. 0 keeps all.
    pub top: usize,
    /// `top` is a dense rank.
    pub is_dense: bool,
    /// Only the first row of each group is returned.
    pub is_distinct: bool,
    pub offset: usize,
    /// 0 for no limit.
    pub count: usize,
}

/// Encodes keys and numbers of up to 32 bits.
pub fn encode(keys: &[KeyPlan], numbers: &[usize]) -> NodeList {
    let fields = keys.iter().flat_map(|key| [key.column, key.operator.to_u32() as usize, key.nulls_first.into()]);
    NodeList::of_ints([keys.len()].into_iter().chain(fields).chain(numbers.iter().copied()).map(|number| number as i32))
}

pub fn decode(list: NodeList) -> (Vec<KeyPlan>, Vec<usize>) {
    let numbers: Vec<usize> = list.ints().iter().map(|number| *number as u32 as usize).collect();
    let (keys, rest) = numbers[1..].split_at(3 * numbers[0]);
    let key = |key: &[usize]| KeyPlan { column: key[0], operator: Oid::from(key[1] as u32), nulls_first: key[2] == 1 };
    (keys.chunks(3).map(key).collect(), rest.to_vec())
}

impl SortPlan {
    pub fn encode(&self) -> NodeList {
        encode(
            &self.keys,
            &[
                self.hashed,
                self.group_keys,
                self.top,
                self.is_dense.into(),
                self.is_distinct.into(),
                self.offset,
                self.count,
            ],
        )
    }

    pub fn decode(list: NodeList) -> Self {
        let (keys, numbers) = decode(list);
        let [hashed, group_keys, top, dense, distinct, offset, count] = std::array::from_fn(|index| numbers[index]);
        Self { keys, hashed, group_keys, top, is_dense: dense == 1, is_distinct: distinct == 1, offset, count }
    }
}
