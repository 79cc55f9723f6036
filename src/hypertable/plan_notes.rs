//! Numbers that accompany a plan as invalidation items, which PostgreSQL copies into the plan cache and otherwise ignores.

use crate::pg::node::{Ref, items};
use crate::pg::pg_sys::{self, List, PlanInvalItem, PlannedStmt};

/// Values of `PlanInvalItem::cacheId` that no system cache has.
#[derive(Clone, Copy)]
pub enum Note {
    Table = -0x4F01,
    /// Of the chunks of the preceding table.
    Checksum = -0x4F02,
    CursorOptions = -0x4F03,
    /// Five in a row: an aggregate's storage, and the halves of a span's ends.
    AggregateRead = -0x4F04,
}

/// # Safety
/// `items` must be null, or a list that only the caller refers to.
pub unsafe fn append(items: &mut *mut List, note: Note, value: u32) {
    let item = PlanInvalItem { type_: pg_sys::NodeTag::T_PlanInvalItem, cacheId: note as i32, hashValue: value };
    // SAFETY: the item has no pointers, and the list is replaced by the result.
    unsafe { *items = pg_sys::lappend(*items, Ref::alloc(item).raw().cast()) };
}

pub fn values(plan: Ref<PlannedStmt>, note: Note) -> impl Iterator<Item = u32> {
    items!(plan.invalItems, PlanInvalItem).filter(move |item| item.cacheId == note as i32).map(|item| item.hashValue)
}
