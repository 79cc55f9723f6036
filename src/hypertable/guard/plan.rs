//! Puts the guard into plans.

use super::node::SCAN_METHODS;
use super::triggers;
use crate::hypertable::definition::Definition;
use crate::pg::compat::{int_list, list, list_of_ints, pointers};
use crate::pg::pg_sys::*;
use crate::pg::{LockMode, OpenRel};

/// Whether a plan may write to a hypertable. Asked for every plan, and raises nothing.
///
/// # Safety
/// `plan` must be valid.
pub unsafe fn concerns(plan: *const PlannedStmt) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let plan = &*plan;
        let writes = matches!(plan.commandType, CmdType::CMD_INSERT | CmdType::CMD_UPDATE | CmdType::CMD_MERGE);
        plan.hasModifyingCTE || (writes && writes_to_partitions(plan, plan.planTree))
    }
}

/// Whether a plan's top is a ModifyTable for a partitioned table.
///
/// # Safety
/// `top` must be null or a plan of `statement`.
unsafe fn writes_to_partitions(statement: &PlannedStmt, top: *const Plan) -> bool {
    // SAFETY: the caller's promise; the tag says which type the node has.
    unsafe {
        !top.is_null()
            && (*top).type_ == NodeTag::T_ModifyTable
            && entry(statement, (*top.cast::<ModifyTable>()).nominalRelation)
                .is_some_and(|entry| (*entry).relkind as u8 == RELKIND_PARTITIONED_TABLE)
    }
}

/// An entry of the range table, which counts from 1.
///
/// # Safety
/// `statement` must be valid.
unsafe fn entry(statement: &PlannedStmt, index: Index) -> Option<*mut RangeTblEntry> {
    // SAFETY: the caller's promise; a range table is a list of entries.
    unsafe {
        let table = statement.rtable.as_ref()?;
        let index = usize::try_from(index).ok()?.checked_sub(1).filter(|index| *index < table.length as usize)?;
        Some((*table.elements.add(index)).ptr_value.cast())
    }
}

/// Puts guards where rows are inserted into hypertables, or may get another time.
///
/// # Safety
/// `plan` must be valid, and its tables locked.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn add(plan: *mut PlannedStmt) {
    // SAFETY: the caller's promise.
    unsafe {
        let statement = &*plan;
        // Those of WITH are subplans.
        for top in std::iter::once(statement.planTree).chain(pointers::<Plan>(statement.subplans)) {
            if writes_to_partitions(statement, top) {
                protect(statement, top.cast());
            }
        }
    }
}

/// # Safety
/// `modify` must write to a partitioned table, and be a plan of `statement`.
unsafe fn protect(statement: &PlannedStmt, modify: *mut ModifyTable) {
    // SAFETY: the caller's promise.
    unsafe {
        let Some(entry) = entry(statement, (*modify).nominalRelation) else { return };
        let table = OpenRel::table((*entry).relid, LockMode::NoLock);
        let Some(definition) = Definition::of(table.rel()) else { return };
        let place = match (*modify).operation {
            CmdType::CMD_INSERT => Some(i32::from(definition.column.number)),
            // Triggers may change the time, too: the guard then looks at what they return.
            CmdType::CMD_UPDATE => updated_place(statement, modify, (*entry).relid, definition.column.number)
                .or_else(|| triggers::may_change_updates((*table.rel().raw()).trigdesc).then_some(0)),
            // Its actions say what the time will be.
            CmdType::CMD_MERGE => Some(0),
            _ => None,
        };
        if let Some(place) = place {
            (*modify).plan.lefttree = guard((*modify).plan.lefttree, place);
        }
    }
}

/// Where in the rows of an UPDATE the new time is; `None` if it stays. They begin with the columns that are set, whose numbers are those of the
/// partition that is updated.
///
/// # Safety
/// As for [`protect`].
unsafe fn updated_place(
    statement: &PlannedStmt,
    modify: *const ModifyTable,
    table: Oid,
    column: AttrNumber,
) -> Option<i32> {
    // SAFETY: the caller's promise; both lists begin with the same partition.
    unsafe {
        let partition = int_list((*modify).resultRelations).first().copied()?;
        let partition = (*entry(statement, partition as Index)?).relid;
        let number = get_attnum(partition, get_attname(table, column, false));
        let set = int_list(pointers::<List>((*modify).updateColnosLists).first().copied()?);
        set.iter().position(|set| *set == i32::from(number)).map(|place| place as i32 + 1)
    }
}

/// A guard above `child`, whose rows it passes on.
///
/// # Safety
/// `child` must be a valid plan.
unsafe fn guard(child: *mut Plan, place: i32) -> *mut Plan {
    // SAFETY: the caller's promise; the node is zeroed, then its fields are set.
    unsafe {
        let scan = palloc0(size_of::<CustomScan>()).cast::<CustomScan>();
        (*scan).scan.plan = Plan {
            type_: NodeTag::T_CustomScan,
            startup_cost: (*child).startup_cost,
            total_cost: (*child).total_cost,
            plan_rows: (*child).plan_rows,
            plan_width: (*child).plan_width,
            // Only nodes that run in parallel are told apart by it.
            plan_node_id: -1,
            targetlist: list(pointers::<TargetEntry>((*child).targetlist).into_iter().map(|entry| passed_on(entry))),
            lefttree: child,
            extParam: bms_copy((*child).extParam),
            allParam: bms_copy((*child).allParam),
            ..Default::default()
        };
        (*scan).custom_private = list_of_ints([place]);
        (*scan).methods = &raw const SCAN_METHODS.0;
        scan.cast()
    }
}

/// A column of the child.
///
/// # Safety
/// `entry` must be one of the child's target list.
unsafe fn passed_on(entry: *mut TargetEntry) -> *mut TargetEntry {
    // SAFETY: the caller's promise.
    unsafe {
        let expression = (*entry).expr.cast::<Node>();
        // For columns that are dropped or generated PostgreSQL wants to see that nothing is given.
        if (*expression).type_ == NodeTag::T_Const && (*expression.cast::<Const>()).constisnull {
            return copyObjectImpl(entry.cast()).cast();
        }
        let variable = makeVar(
            OUTER_VAR as _,
            (*entry).resno,
            exprType(expression),
            exprTypmod(expression),
            exprCollation(expression),
            0,
        );
        makeTargetEntry(variable.cast(), (*entry).resno, (*entry).resname, (*entry).resjunk)
    }
}
