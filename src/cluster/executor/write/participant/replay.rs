//! Applies the coordinator's changes to this node's copy of a reference table.
//!
//! The coordinator has checked privileges and policies, and has fired user triggers. Constraints are checked again here, and foreign key
//! actions reach this node's shards.

use crate::cluster::executor::write::reference::row_finder::RowFinder;
use crate::cluster::executor::write::reference::row_format::TextRow;
use crate::cluster::executor::write::target;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map;
use crate::cluster::moves::relocation::stored_columns;
use crate::cluster::transport::codec::Decoder;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::Slot;
use crate::pg::memory::ScratchContext;
use crate::pg::node::Command;
use crate::pg::statement::standalone::{RowWriter, with_executor};
use crate::pg::statement::triggers::{Trigger, TriggerLevel};
use crate::pg::{LockMode, OpenRel, Rel, check_for_interrupts, pg_sys, server};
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
    let level = (!changes.is_in_scope).then(TriggerLevel::begin);
    with_executor(|executor| {
        let writer = RowWriter::new(executor, table, |trigger| fires(trigger, table, changes.is_cascade));
        // SAFETY: the slot and the decoders are for the same table. Each write clears the slot before its values are freed.
        let mut load = |row| unsafe { store(row, &mut decoders, writer.input()) }.or_raise();
        for (position, (old, new)) in changes.rows.iter().enumerate() {
            check_for_interrupts();
            let _scratch = ScratchContext::enter();
            if let Some(old) = old {
                server::next_command();
                load(old);
                let remaining = changes.rows[position..].iter().filter_map(|(old, _)| old.as_ref());
                // SAFETY: the finder and the writer are for the same table.
                unsafe { finder.find(&writer, old, remaining) }.or_raise();
            }
            new.iter().for_each(&mut load);
            writer.write(match (old, new) {
                (None, _) => Command::Insert,
                (_, None) => Command::Delete,
                _ => Command::Update,
            });
        }
        writer.close();
    });
    if let Some(level) = level {
        level.end(None);
    }
    Ok(())
}

/// Locks the table until the end of the transaction. The user needs no privilege on its schema.
pub fn open_by_name(schema: &CStr, table: &CStr) -> OpenRel {
    // SAFETY: the names are terminated, and outlive the lookup.
    let oid = server::as_superuser(|| unsafe {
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

fn fires(trigger: &Trigger, table: Rel, is_cascade: bool) -> bool {
    if trigger.is_referenced_side() {
        // The coordinator replicates what its own action does to another reference table.
        return Distribution::of(trigger.tgconstrrelid) != Some(Distribution::Reference);
    }
    // Checks lock the referenced row on every node. These two could run before all cascaded changes have arrived, and the transaction
    // holds the write lock of the referenced table anyway.
    let is_premature = trigger.checks_updated_reference() && (is_cascade || trigger.tgconstrrelid == table.oid());
    trigger.tgisinternal && !is_premature
}

/// # Safety
/// `slot` must be a virtual slot for the table that the decoders and their positions belong to.
unsafe fn store(row: &TextRow, decoders: &mut [(usize, Decoder)], slot: Slot) -> Result<(), OrochiError> {
    if row.len() != decoders.len() {
        return Err(OrochiError::Internal(format!(
            "replicated row has {} columns instead of {}",
            row.len(),
            decoders.len()
        )));
    }
    // SAFETY: the positions are within the slot's arrays, and each value is decoded by the type of its column.
    unsafe {
        slot.store_nulls();
        for (text, (position, decoder)) in row.iter().zip(decoders) {
            let value = text.as_deref().map(|text| decoder.decode(&CString::new(text).unwrap_or_default()));
            slot.set(*position, value);
        }
    }
    Ok(())
}
