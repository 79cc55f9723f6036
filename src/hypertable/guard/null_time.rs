//! Raises the same error for a NULL time value as an unpartitioned table would, with all its fields.

use crate::pg::catalog::RelKind;
use crate::pg::copy::ExecComputeStoredGenerated;
use crate::pg::executor::{Descriptor, Slot, SlotKind};
use crate::pg::node::{Command, Ref, field, nodes};
use crate::pg::pg_sys::{self, ModifyTable, ModifyTableState, Oid, ResultRelInfo};
use crate::pg::transaction::snapshot::Snap;

/// Raises the error that the hypertable's constraints give for a row. `table` has the row's columns; `None` for a row of the plan.
///
/// # Safety
/// `statement` must be running, and `row` hold the values that it is about to write.
pub unsafe fn refuse(statement: Ref<ModifyTableState>, table: Option<Ref<ResultRelInfo>>, row: Slot) {
    let root = statement.root_target();
    let source = match table {
        // SAFETY: without a table, the row comes from the plan of this UPDATE.
        None if Command::of(statement.operation) == Command::Update => unsafe { updated(statement, row) },
        _ => Some((table.unwrap_or(root), row)),
    };
    let Some((table, row)) = source else { return };
    let (descriptor, executor) = (root.open_table().descriptor(), statement.ps.state);
    // SAFETY: `row` starts with the columns of `table`, which are the root's unless there is a map. The slots are freed with the
    // statement, which ends here.
    unsafe {
        let row = copied(row, row.descriptor());
        let map = if table == root { None } else { Ref::new(pg_sys::ExecGetChildToRootMap(table.raw())) };
        let whole = match map {
            Some(map) => Slot::of(pg_sys::execute_attr_map_slot(
                map.attrMap,
                row.raw(),
                Slot::standalone(descriptor, SlotKind::Virtual).raw(),
            )),
            None => copied(row, descriptor),
        };
        whole.set_table(root.open_table().oid());
        if let Some(constraints) = field!(descriptor.constr) {
            if constraints.has_generated_stored {
                ExecComputeStoredGenerated(root.raw(), executor, whole.raw(), Command::Insert.raw());
            }
            pg_sys::ExecConstraints(root.raw(), whole.raw(), executor);
        }
    }
}

/// A row in a new virtual slot.
///
/// # Safety
/// `row` must start with the descriptor's columns. It may be marked empty if it has its values, as during a MERGE projection.
unsafe fn copied(row: Slot, descriptor: Descriptor) -> Slot {
    if !row.is_empty() {
        row.deform(row.descriptor().len());
    }
    let copy = Slot::standalone(descriptor, SlotKind::Virtual);
    // SAFETY: each index is within both slots, and the arrays of `row` are filled.
    unsafe {
        for index in 0..descriptor.len().min(row.descriptor().len()) {
            copy.set_datum(index, *row.tts_values.add(index), *row.tts_isnull.add(index));
        }
        copy.mark_filled()
    }
}

/// The new version of a row, and its partition; `None` for a foreign table.
///
/// # Safety
/// `planned` must be an input row of this UPDATE: the assigned columns, and junk columns that identify the old row.
unsafe fn updated(statement: Ref<ModifyTableState>, planned: Slot) -> Option<(Ref<ResultRelInfo>, Slot)> {
    let partition = match statement.mt_resultOidAttno {
        0 => field!(statement.resultRelInfo)?,
        number => statement.planned_target(Oid::from(planned.value(number as usize - 1)?.value() as u32))?,
    };
    let table = Some(partition.open_table()).filter(|table| table.kind() == RelKind::TABLE)?;
    let tid = planned.value(partition.ri_RowIdAttNo as usize - 1)?;
    let plan = statement.exec_node().plan().node().cast::<ModifyTable>()?;
    let index = partition.ri_RangeTableIndex.cast_signed();
    let position = nodes!(plan.resultRelations).ints().iter().position(|relation| *relation == index)?;
    let assigned = nodes!(plan.updateColnosLists).lists().nth(position)?.ints();
    // SAFETY: the row identity of a plain table is a TID, and `assigned` maps the leading columns of `planned` to the table's.
    unsafe {
        let old = Slot::of(pg_sys::table_slot_create(table.raw(), std::ptr::null_mut()));
        if !pg_sys::table_tuple_fetch_row_version(table.raw(), tid.cast_mut_ptr(), Snap::any().raw(), old.raw()) {
            return None;
        }
        let new = copied(old, table.descriptor());
        assigned.into_iter().enumerate().for_each(|(from, to)| new.set(to as usize - 1, planned.value(from)));
        Some((partition, new))
    }
}
