//! Compares rows in slots, as MergeAppend does.

use super::SortKey;
use crate::executor::values::fetch_columns;
use crate::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg_sys::{self, SortSupportData, TupleTableSlot};
use std::cmp::Ordering;

/// Valid as long as the memory context in which it was created.
pub struct RowComparator(Vec<SortSupportData>);

impl RowComparator {
    pub fn new(keys: &[SortKey]) -> Self {
        let prepare = |key: &SortKey| SortSupportData {
            ssup_nulls_first: key.nulls_first,
            ssup_attno: key.attribute,
            ..prepare_support(key.operator, key.collation, false)
        };
        Self(keys.iter().map(prepare).collect())
    }

    /// # Safety
    /// Both slots must hold rows whose key columns have the types of the operators.
    pub unsafe fn compare(&mut self, left: *mut TupleTableSlot, right: *mut TupleTableSlot) -> Ordering {
        for support in &mut self.0 {
            let index = support.ssup_attno as usize - 1;
            // SAFETY: the column is fetched before it is read.
            let values = [left, right].map(|slot| unsafe {
                fetch_columns(slot, index + 1);
                (!*(*slot).tts_isnull.add(index)).then(|| *(*slot).tts_values.add(index))
            });
            let (order, is_reversed) = match (values, support.comparator) {
                ([Some(left), Some(right)], Some(compare)) => {
                    // SAFETY: two values of the comparator's type, and the boundary catches its errors.
                    (unsafe { pg_guard_ffi_boundary(|| compare(left, right, support)) }.cmp(&0), support.ssup_reverse)
                }
                ([left, right], _) => (left.is_none().cmp(&right.is_none()), support.ssup_nulls_first),
            };
            if order.is_ne() {
                return if is_reversed { order.reverse() } else { order };
            }
        }
        Ordering::Equal
    }
}

/// Sets up the comparator of an ordering operator. Its state is allocated in the current memory context.
pub fn prepare_support(operator: pg_sys::Oid, collation: pg_sys::Oid, abbreviate: bool) -> SortSupportData {
    let ssup_cxt = crate::memory::Context::current().raw();
    let mut support = SortSupportData { ssup_cxt, ssup_collation: collation, abbreviate, ..Default::default() };
    // SAFETY: the other fields are zeroed, as the function requires. It raises an error for an operator that does not sort.
    unsafe { pg_sys::PrepareSortSupportFromOrderingOp(operator, &mut support) };
    support
}
