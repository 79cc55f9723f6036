//! Puts the guard into plans.

use super::node::SCAN_METHODS;
use crate::hypertable::definition::Definition;
use crate::pg::catalog::RelKind;
use crate::pg::node::{Command, NodeList, Ref, field, items, make, nodes, set};
use crate::pg::pg_sys::{self, AttrNumber, ModifyTable, Oid, Plan, PlannedStmt, TargetEntry};
use crate::pg::{LockMode, OpenRel, Rel};

/// Whether a plan may write to a hypertable. Called for every plan, and raises nothing.
///
/// # Safety
/// `plan` must be a finished plan.
pub unsafe fn concerns(plan: *const PlannedStmt) -> bool {
    // SAFETY: a finished plan is well-formed, and is only read.
    let plan = unsafe { Ref::of(plan.cast_mut()) };
    let writes = matches!(plan.command(), Command::Insert | Command::Update | Command::Merge);
    plan.hasModifyingCTE || writes && field!(plan.planTree).and_then(|top| partitioned_target(plan, top)).is_some()
}

/// A node and its table, if it is a ModifyTable for a partitioned one.
fn partitioned_target(statement: Ref<PlannedStmt>, top: Ref<Plan>) -> Option<(Ref<ModifyTable>, Oid)> {
    let modify = top.node().cast::<ModifyTable>()?;
    let entry = statement.entry(modify.nominalRelation.cast_signed())?;
    (entry.relation_kind() == RelKind::PARTITIONED_TABLE).then_some((modify, entry.relid))
}

/// Adds a guard wherever rows are inserted into a hypertable, or their time may change.
///
/// # Safety
/// `plan` must be a finished plan that is not in use yet, and its tables locked.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn add(plan: *mut PlannedStmt) {
    // SAFETY: a finished plan is well-formed, and no executor refers to it yet.
    let statement = unsafe { Ref::of(plan) };
    // Data-modifying CTEs are subplans.
    for (modify, table) in statement.roots().filter_map(|top| partitioned_target(statement, top)) {
        if let Some((position, child)) = time_position(statement, modify, table).zip(field!(modify.plan.lefttree)) {
            let columns = NodeList::of(items!(child.targetlist, TargetEntry).map(passed_through));
            let guard = child.below_custom_scan(&SCAN_METHODS.0, columns);
            set!(guard, custom_private = NodeList::of_ints([position]));
            set!(modify, plan.lefttree = guard.as_plan());
        }
    }
}

/// The column of the input rows that has the new time, or 0 if it is computed later. `None` if no guard is needed.
fn time_position(statement: Ref<PlannedStmt>, modify: Ref<ModifyTable>, table: Oid) -> Option<i32> {
    (!crate::cluster::planner::router::has_plain_shards(table)).then_some(())?;
    let table = OpenRel::table(table, LockMode::NoLock);
    let column = Definition::of(table.rel())?.column.number;
    match modify.command() {
        Command::Insert => Some(column.into()),
        // Triggers may change the time too. The guard then checks the rows that they return.
        Command::Update => assigned_position(statement, modify, table.rel(), column)
            .or_else(|| table.rel().has_before_update_row_triggers().then_some(0)),
        // Its actions compute the time.
        Command::Merge => Some(0),
        _ => None,
    }
}

/// The input rows of an UPDATE start with the assigned columns. The plan lists those by their numbers in each partition.
fn assigned_position(
    statement: Ref<PlannedStmt>,
    modify: Ref<ModifyTable>,
    table: Rel,
    column: AttrNumber,
) -> Option<i32> {
    let partition = statement.entry(*nodes!(modify.resultRelations).ints().first()?)?.relid;
    let number = i32::from(table.column_in_partition(column, partition));
    let assigned = nodes!(modify.updateColnosLists).lists().next()?.ints();
    assigned.iter().position(|assigned| *assigned == number).map(|position| position as i32 + 1)
}

/// A reference to a column of the child.
fn passed_through(entry: Ref<TargetEntry>) -> Ref<TargetEntry> {
    // PostgreSQL requires a null constant for dropped and generated columns.
    if entry.value().is_null_constant() {
        return entry.copy();
    }
    let column = entry.value().as_column(pg_sys::OUTER_VAR, entry.resno);
    make!(TargetEntry, expr = column, resno = entry.resno, resname = field!(entry.resname), resjunk = entry.resjunk)
}
