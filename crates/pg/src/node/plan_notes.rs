//! Numbers that accompany a plan as invalidation items, which PostgreSQL copies into the plan cache and otherwise ignores.

use crate::node::{Planner, Ref, field, items, make, nodes, set};
use crate::pg_sys::{Oid, PlanInvalItem, PlannedStmt};

// PRIVATE: [planner] Stores Orochi's own data in a plan's `invalItems`, with negative cache IDs.
// Check: `PlanCacheObjectCallback` ignores them; `standard_planner` copies them.
/// Values of `PlanInvalItem::cacheId` that no system cache has.
#[derive(Clone, Copy)]
pub enum Note {
    /// A user function that the statement calls.
    Call = -0x4F10,
    /// One that a row security policy calls.
    PolicyCall = -0x4F11,
    Table = -0x4F01,
    /// Of the chunks of the preceding table.
    Checksum = -0x4F02,
    CursorOptions = -0x4F03,
    /// Five in a row: an aggregate's storage, and the halves of a span's ends.
    AggregateRead = -0x4F04,
    /// The minute from which bounds for `now()` were derived.
    Clock = -0x4F05,
    /// The first item of a plan that only stands for others. Its value is the cursor options.
    Deferred = -0x4F06,
    /// The plan writes to this node's shards without fragments.
    LocalWrite = -0x4F07,
    /// Its last range table entry carries the values of its parameters.
    Literals = -0x4F08,
    /// The plan only sends one fragment, which takes its own snapshot.
    SingleFragment = -0x4F09,
    /// The chunks of a joined table that are planned only at run time.
    UnplannedChunks = -0x4F0A,
}

/// Adds a note to the plan that is being built.
pub fn record(root: Planner, note: Note, value: u32) {
    if let Some(global) = field!(root.glob) {
        set!(global, invalItems = nodes!(global.invalItems).append(item(note, value)));
    }
}

/// Adds a note to a finished plan.
pub fn append(plan: Ref<PlannedStmt>, note: Note, value: u32) {
    set!(plan, invalItems = nodes!(plan.invalItems).append(item(note, value)));
}

/// Makes the plan cache discard a finished plan when a relation changes.
pub fn depend_on_relation(plan: Ref<PlannedStmt>, relation: Oid) {
    depend_on_relations(plan, &[relation]);
}

/// The same for several.
pub fn depend_on_relations(plan: Ref<PlannedStmt>, relations: &[Oid]) {
    let mut known = std::collections::HashSet::<Oid>::from_iter(nodes!(plan.relationOids).oids());
    for relation in relations.iter().copied().filter(|relation| known.insert(*relation)) {
        set!(plan, relationOids = nodes!(plan.relationOids).append_oid(relation));
    }
}

fn item(note: Note, value: u32) -> Ref<PlanInvalItem> {
    make!(PlanInvalItem, cacheId = note as i32, hashValue = value)
}

pub fn values(plan: Ref<PlannedStmt>, note: Note) -> impl Iterator<Item = u32> {
    items!(plan.invalItems, PlanInvalItem).filter(move |item| item.cacheId == note as i32).map(|item| item.hashValue)
}
