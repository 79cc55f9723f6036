//! The plan representation of VectorSort. `custom_scan_tlist` is the child's output, and `custom_private` a list of integers.

use super::keys::KeyPlan;
use crate::pg::compat::{int_list, list_of_ints};
use crate::pg::pg_sys::{List, Oid};

#[derive(Clone, Default)]
pub struct SortPlan {
    pub keys: Vec<KeyPlan>,
    /// So many leading keys only bring equal values together, in no particular order.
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
pub fn encode(keys: &[KeyPlan], numbers: &[usize]) -> *mut List {
    let fields = keys.iter().flat_map(|key| [key.column, key.operator.to_u32() as usize, key.nulls_first.into()]);
    list_of_ints([keys.len()].into_iter().chain(fields).chain(numbers.iter().copied()).map(|number| number as i32))
}

/// # Safety
/// `list` must come from [`encode`], or be a copy.
pub unsafe fn decode(list: *mut List) -> (Vec<KeyPlan>, Vec<usize>) {
    // SAFETY: `encode` makes a list of integers.
    let numbers: Vec<usize> = unsafe { int_list(list) }.iter().map(|number| *number as u32 as usize).collect();
    let (keys, rest) = numbers[1..].split_at(3 * numbers[0]);
    let key = |key: &[usize]| KeyPlan { column: key[0], operator: Oid::from(key[1] as u32), nulls_first: key[2] == 1 };
    (keys.chunks(3).map(key).collect(), rest.to_vec())
}

impl SortPlan {
    pub fn encode(&self) -> *mut List {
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

    /// # Safety
    /// `list` must come from [`Self::encode`], or be a copy.
    pub unsafe fn decode(list: *mut List) -> Self {
        // SAFETY: `Self::encode` calls `encode`.
        let (keys, numbers) = unsafe { decode(list) };
        let [hashed, group_keys, top, dense, distinct, offset, count] = std::array::from_fn(|index| numbers[index]);
        Self { keys, hashed, group_keys, top, is_dense: dense == 1, is_distinct: distinct == 1, offset, count }
    }
}
