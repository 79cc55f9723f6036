//! Raises the same error for a NULL time value as an unpartitioned table would, with all its fields.

use crate::pg::compat::{int_list, pointers};
use crate::pg::copy::ExecComputeStoredGenerated;
use crate::pg::pg_sys::*;

/// Raises the error that the constraints of the hypertable give for a row. `table` is the one whose columns the row has; null for a row of the plan.
///
/// # Safety
/// `statement` must be running, and `row` hold a row that it is about to write.
pub unsafe fn refuse(statement: *mut ModifyTableState, table: *mut ResultRelInfo, row: *mut TupleTableSlot) {
    // SAFETY: the caller's promise. Slots go with the statement, which ends here.
    unsafe {
        let root = (*statement).rootResultRelInfo;
        let (table, row) = match (table.is_null(), (*statement).operation) {
            (false, _) => (table, row),
            (true, CmdType::CMD_UPDATE) => match updated(statement, row) {
                Some(updated) => updated,
                None => return,
            },
            (true, _) => (root, row),
        };
        let row = copied(row);
        let relation = (*root).ri_RelationDesc;
        let whole = MakeSingleTupleTableSlot((*relation).rd_att, &raw const TTSOpsVirtual);
        let map = if table == root { std::ptr::null_mut() } else { ExecGetChildToRootMap(table) };
        match map.as_ref() {
            Some(map) => {
                execute_attr_map_slot(map.attrMap, row, whole);
            }
            None => {
                take_values(whole, row);
                ExecStoreVirtualTuple(whole);
            }
        }
        (*whole).tts_tableOid = (*relation).rd_id;
        let estate = (*statement).ps.state;
        if let Some(constraints) = (*(*relation).rd_att).constr.as_ref() {
            if constraints.has_generated_stored {
                ExecComputeStoredGenerated(root, estate, whole, CmdType::CMD_INSERT);
            }
            ExecConstraints(root, whole, estate);
        }
    }
}

/// A row in a slot of its own. What a MERGE has just made has its values, but is not said to be a row yet.
unsafe fn copied(row: *mut TupleTableSlot) -> *mut TupleTableSlot {
    // SAFETY: the caller passes a row, or the values of one.
    unsafe {
        if u32::from((*row).tts_flags) & TTS_FLAG_EMPTY == 0 {
            slot_getallattrs(row);
        }
        let copy = MakeSingleTupleTableSlot((*row).tts_tupleDescriptor, &raw const TTSOpsVirtual);
        take_values(copy, row);
        ExecStoreVirtualTuple(copy)
    }
}

/// Puts the values of a row into an empty virtual slot.
unsafe fn take_values(target: *mut TupleTableSlot, row: *mut TupleTableSlot) {
    // SAFETY: the caller passes a slot whose columns the row begins with, and has fetched them.
    unsafe {
        let count = (*(*target).tts_tupleDescriptor).natts.min((*(*row).tts_tupleDescriptor).natts) as usize;
        std::ptr::copy_nonoverlapping((*row).tts_values, (*target).tts_values, count);
        std::ptr::copy_nonoverlapping((*row).tts_isnull, (*target).tts_isnull, count);
    }
}

/// The row that an UPDATE makes of one of its plan, which has the columns that are set and the place of the old row, with the partition that it is in. `None` if that is no table
/// of this server.
unsafe fn updated(
    statement: *mut ModifyTableState,
    planned: *mut TupleTableSlot,
) -> Option<(*mut ResultRelInfo, *mut TupleTableSlot)> {
    // SAFETY: the caller passes a statement that is running, and a row of its plan; both are as `ExecModifyTable` has them.
    unsafe {
        let mut null = false;
        let partition = match (*statement).mt_resultOidAttno {
            0 => (*statement).resultRelInfo,
            number => {
                let oid = slot_getattr(planned, number, &mut null);
                ExecLookupResultRelByOid(statement, Oid::from(oid.value() as u32), true, false)
            }
        };
        let partition_info = partition.as_ref()?;
        let relation = partition_info.ri_RelationDesc;
        if (*(*relation).rd_rel).relkind as u8 != RELKIND_RELATION {
            return None;
        }
        let place = slot_getattr(planned, partition_info.ri_RowIdAttNo.into(), &mut null);
        let old = table_slot_create(relation, std::ptr::null_mut());
        if !table_tuple_fetch_row_version(relation, place.cast_mut_ptr(), &raw mut SnapshotAnyData, old) {
            return None;
        }
        slot_getallattrs(old);
        slot_getallattrs(planned);
        let new = MakeSingleTupleTableSlot((*relation).rd_att, &raw const TTSOpsVirtual);
        take_values(new, old);
        let plan = &*(*statement).ps.plan.cast::<ModifyTable>();
        let number = partition_info.ri_RangeTableIndex as i32;
        let found = int_list(plan.resultRelations).iter().position(|relation| *relation == number)?;
        let set = int_list(pointers::<List>(plan.updateColnosLists).get(found).copied()?);
        for (from, to) in set.into_iter().enumerate() {
            let to = (to - 1) as usize;
            *(*new).tts_values.add(to) = *(*planned).tts_values.add(from);
            *(*new).tts_isnull.add(to) = *(*planned).tts_isnull.add(from);
        }
        ExecStoreVirtualTuple(new);
        Some((partition, new))
    }
}
