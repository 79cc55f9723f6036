//! Applies the coordinator's changes to this node's copy of a reference table.
//!
//! The coordinator has checked privileges and policies, and has fired user triggers. Constraints are checked again here, and foreign key
//! actions reach this node's shards.

use crate::cluster::codec::Decoder;
use crate::cluster::definition::Distribution;
use crate::cluster::map;
use crate::cluster::tables::relocation::stored_columns;
use crate::cluster::write::reference::row_finder::RowFinder;
use crate::cluster::write::reference::row_format::TextRow;
use crate::cluster::write::target;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::{self, Datum, ResultRelInfo, Trigger, TupleTableSlot};
use crate::pg::{LockMode, OpenRel, Rel, check_for_interrupts};
use serde::{Deserialize, Serialize};
use std::ffi::{CStr, CString};
use std::ptr::null_mut;

#[derive(Serialize, Deserialize)]
pub struct Changes {
    pub schema: CString,
    pub table: CString,
    pub map_version: u64,
    /// They come from a foreign key action.
    pub is_cascade: bool,
    /// Triggers wait for the end of the innermost statement scope.
    pub is_in_scope: bool,
    /// The identity of the old row and the new row, in the order of the changes.
    pub rows: Vec<(Option<TextRow>, Option<TextRow>)>,
}

pub fn apply(changes: &Changes) -> Result<(), OrochiError> {
    map::current()?.map_or(Ok(()), |map| map::check_nodes(&map, changes.map_version))?;
    let open = open(changes)?;
    let table = open.rel();
    let columns = stored_columns(table).into_iter();
    let mut decoders: Vec<_> =
        columns.map(|column| (column.attnum as usize - 1, Decoder::new(column.atttypid, column.atttypmod))).collect();
    let mut finder = RowFinder::new(table);
    // SAFETY: the table is open, and all slots are for its rows. There is no BEFORE trigger that would need an EvalPlanQual state. The
    // slots are cleared before the memory of their values is freed.
    unsafe {
        let estate = pg_sys::CreateExecutorState();
        let relation = result_relation(table, changes.is_cascade);
        let found = pg_sys::table_slot_create(table.raw(), &raw mut (*estate).es_tupleTable);
        let given = pg_sys::ExecInitExtraTupleSlot(estate, table.desc(), &raw const pg_sys::TTSOpsVirtual);
        if !changes.is_in_scope {
            pg_sys::AfterTriggerBeginQuery();
        }
        for (position, (old, new)) in changes.rows.iter().enumerate() {
            check_for_interrupts();
            let _scratch = ScratchContext::enter();
            if let Some(old) = old {
                pg_sys::CommandCounterIncrement();
                store(old, &mut decoders, given)?;
                finder.find(given, old, changes.rows[position..].iter().filter_map(|(old, _)| old.as_ref()), found)?;
            }
            new.iter().try_for_each(|new| store(new, &mut decoders, given))?;
            pg_sys::PushActiveSnapshot(pg_sys::GetLatestSnapshot());
            ((*estate).es_snapshot, (*estate).es_output_cid) =
                (pg_sys::GetActiveSnapshot(), pg_sys::GetCurrentCommandId(true));
            // Indexes and constraints cache state in the current memory context.
            pg_sys::MemoryContextSwitchTo((*estate).es_query_cxt);
            match (old, new) {
                (None, _) => pg_sys::ExecSimpleRelationInsert(relation, estate, given),
                (_, None) => pg_sys::ExecSimpleRelationDelete(relation, estate, null_mut(), found),
                _ => pg_sys::ExecSimpleRelationUpdate(relation, estate, null_mut(), found, given),
            }
            pg_sys::PopActiveSnapshot();
            pg_sys::ExecClearTuple(given);
            pg_sys::ExecClearTuple(found);
        }
        pg_sys::ExecCloseIndices(relation);
        pg_sys::ExecResetTupleTable((*estate).es_tupleTable, false);
        pg_sys::FreeExecutorState(estate);
        if !changes.is_in_scope {
            pg_sys::AfterTriggerEndQuery(null_mut());
        }
    }
    Ok(())
}

/// Locks the table until the end of the transaction. The user needs no privilege on its schema.
pub fn open_by_name(schema: &CStr, table: &CStr) -> OpenRel {
    // SAFETY: the names are terminated, and outlive the lookup.
    let oid = crate::pg::server::as_superuser(|| unsafe {
        let name = pg_sys::makeRangeVar(schema.as_ptr().cast_mut(), table.as_ptr().cast_mut(), -1);
        pg_sys::RangeVarGetRelidExtended(name, LockMode::RowExclusive.raw(), 0, None, null_mut())
    });
    target::open(oid)
}

fn open(changes: &Changes) -> Result<OpenRel, OrochiError> {
    let open = open_by_name(&changes.schema, &changes.table);
    match Distribution::of(open.rel().oid()) {
        Some(Distribution::Reference) => Ok(open),
        _ => {
            Err(OrochiError::WrongObject { what: format!("{:?} is not a reference table on this node", changes.table) })
        }
    }
}

fn result_relation(table: Rel, is_cascade: bool) -> *mut ResultRelInfo {
    // SAFETY: the table is open, and a result relation has its own copy of the trigger descriptor.
    unsafe {
        let relation = pg_sys::palloc0(size_of::<ResultRelInfo>()).cast::<ResultRelInfo>();
        pg_sys::InitResultRelInfo(relation, table.raw(), 0, null_mut(), 0);
        pg_sys::ExecOpenIndices(relation, false);
        if let Some(all) = (*relation).ri_TrigDesc.as_mut() {
            (all.trig_insert_before_row, all.trig_update_before_row, all.trig_delete_before_row) =
                (false, false, false);
            let triggers = std::slice::from_raw_parts_mut(all.triggers, all.numtriggers as usize).iter_mut();
            triggers
                .filter(|trigger| !fires(trigger, table, is_cascade))
                .for_each(|trigger| trigger.tgenabled = pg_sys::TRIGGER_DISABLED as _);
        }
        relation
    }
}

fn fires(trigger: &Trigger, table: Rel, is_cascade: bool) -> bool {
    if target::is_referenced_side(trigger) {
        // The coordinator replicates what its own action does to another reference table.
        return Distribution::of(trigger.tgconstrrelid) != Some(Distribution::Reference);
    }
    // Checks lock the referenced row on every node. These two could run before all cascaded changes have arrived, and the transaction
    // holds the write lock of the referenced table anyway.
    let is_premature =
        trigger.tgfoid.to_u32() == pg_sys::F_RI_FKEY_CHECK_UPD && (is_cascade || trigger.tgconstrrelid == table.oid());
    trigger.tgisinternal && !is_premature
}

/// # Safety
/// `slot` must be a virtual slot for the table that the decoders and their positions belong to.
unsafe fn store(
    row: &TextRow,
    decoders: &mut [(usize, Decoder)],
    slot: *mut TupleTableSlot,
) -> Result<(), OrochiError> {
    if row.len() != decoders.len() {
        return Err(OrochiError::Internal(format!(
            "replicated row has {} columns instead of {}",
            row.len(),
            decoders.len()
        )));
    }
    // SAFETY: the positions are within the slot's arrays, and each value is decoded by the type of its column.
    unsafe {
        pg_sys::ExecStoreAllNullTuple(slot);
        for (text, (position, decoder)) in row.iter().zip(decoders) {
            let value = text.as_deref().map(|text| decoder.decode(&CString::new(text).unwrap_or_default()));
            (*(*slot).tts_values.add(*position), *(*slot).tts_isnull.add(*position)) =
                (value.unwrap_or(Datum::null()), value.is_none());
        }
    }
    Ok(())
}
