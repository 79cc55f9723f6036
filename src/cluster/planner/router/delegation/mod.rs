//! Runs calls of distributed functions on the node of their distribution argument.
//!
//! The function manager's hook diverts each call once its arguments are evaluated. Delegation never decides which rows a function can
//! reach: its statements for other nodes are relayed. So whenever it might differ from a local call, the call stays here.
//!
//! - [`declaration`]: the function's label. [`remote_call`]: the statement and its result.

mod declaration;
mod remote_call;

pub use declaration::register;

use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::participant::{self, relay};
use crate::cluster::planner::shippable;
use crate::cluster::sys::trigger_depth;
use crate::cluster::transaction::snapshot;
use crate::pg::error::OrRaise;
use crate::pg::fmgr::diversion;
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::{Datum, FmgrInfo, FunctionCallInfo, NullableDatum, Oid};
use crate::pg::server::{discard, last_statement, owner_code};
use crate::pg::transaction::state;
use crate::pg::{partition, server};
use declaration::Declaration;
use pgrx::pg_guard;
use std::cell::Cell;

thread_local! {
    /// Describes the CALL that began last, and stays set until the next one.
    static IS_TOP_LEVEL_CALL: Cell<bool> = const { Cell::new(false) };
}

/// A CALL statement begins.
pub fn note_call(is_top_level: bool) {
    IS_TOP_LEVEL_CALL.set(is_top_level);
}

/// Whether the call is all that its transaction does.
fn is_whole_transaction(frame: Frame) -> bool {
    match frame.is_atomic() {
        true => last_statement::only_function_call().is_some_and(|call| frame.evaluates(call)),
        false => IS_TOP_LEVEL_CALL.get() && last_statement::is_call(),
    }
}

/// Whether [`divert`] must see the calls of a function.
#[pg_guard]
pub extern "C-unwind" fn watches(function: Oid) -> bool {
    !participant::is_active() && Declaration::of(function).is_some()
}

// PRIVATE: [executor] Diverts the calls of distributed functions.
// Check: `fmgr_security_definer`.
/// # Safety
/// `function` must be that of the hook's start event, and no other function may be called before it.
pub unsafe fn divert(function: *mut FmgrInfo) {
    // SAFETY: the function manager owns the structure during the hook.
    let FmgrInfo { fn_oid, fn_retset, fn_extra, .. } = unsafe { *function };
    // A set-returning function that has run here may be in the middle of its set.
    if (!fn_retset || fn_extra.is_null()) && !owner_code::is_confined() && watches(fn_oid) {
        // SAFETY: this is the hook's start event, and `call` resumes first.
        unsafe { diversion::divert_next_call(function, call) };
    }
}

/// Unguarded: it owns nothing.
unsafe extern "C-unwind" fn call(info: FunctionCallInfo) -> Datum {
    let mut result = NullableDatum::default();
    // SAFETY: the function manager passes the frame of the diverted function, whose entry point this was.
    unsafe {
        let Some(entry) = diversion::resume((*info).flinfo) else { return Datum::null() };
        if !delegate(info, &mut result) {
            return entry(info);
        }
        (*info).isnull = result.isnull;
    }
    result.value
}

/// False if the call has to run here.
#[pg_guard]
unsafe extern "C-unwind" fn delegate(info: FunctionCallInfo, result: &mut NullableDatum) -> bool {
    // SAFETY: the frame belongs to a call that is running.
    let frame = unsafe { Frame::new(info) };
    let Some(declaration) = Declaration::of(frame.function()) else { return false };
    let Some(node) = other_node(&declaration, frame) else { return false };
    if !can_leave_backend() {
        return false;
    }
    let Ok(call) = declaration.remote_call() else { return false };
    let Some(value) = call.execute(node, frame, is_whole_transaction(frame)).or_raise() else { return false };
    *result = NullableDatum { value: value.unwrap_or(Datum::null()), isnull: value.is_none() };
    true
}

fn other_node(declaration: &Declaration, frame: Frame) -> Option<NodeId> {
    let map = map::current().ok()?.filter(|map| map.cluster_version >= Version::V3)?;
    // Only coordinators wait at the gate of a cutover.
    let placements = map.groups.get(&declaration.group).filter(|_| map.moves.running().is_none())?;
    let hash = match declaration.argument {
        // SAFETY: the declaration took the type from the signature of the function that is being called.
        Some((position, kind)) => unsafe { partition::hash_of(kind, Some(frame.value(position)?)) }?,
        None => 0,
    };
    placements.get(hash.checked_rem(placements.len() as u64)? as usize).copied().filter(|node| *node != map.me)
}

fn can_leave_backend() -> bool {
    trigger_depth::current() == 0
        && !(relay::is_active() || state::in_parallel_mode() || server::in_recovery())
        && !discard::has_temporary_schema()
        && shippable::has_default_output_styles()
        // Only a query here can take the transaction's snapshot on all nodes.
        && !snapshot::is_transaction_incomplete()
}
