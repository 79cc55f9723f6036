//! The DELETE with which a row leaves its shard. It marks the row as moved, or a write that waits for it would be lost.

use crate::columnar;
use crate::pg::access::{moved_row, tid::Tid};
use crate::pg::executor::{ExecNode, Slot};
use crate::pg::node::{Command, Ref};
use crate::pg::pg_sys::QueryDesc;
use crate::pg::statement::result_relation::{ResultRelation, RowObserver};
use crate::pg::transaction::ids::Cid;
use crate::pg::{LockMode, OpenRel};
use std::ffi::CStr;

/// Ends the text of such a fragment. Nodes before version 0.7.0 ignore it.
pub const COMMENT: &str = " /* orochi_moved */";

struct Marker;

impl RowObserver for Marker {
    unsafe fn row_changed(&self, old: Option<Slot>, _new: Option<Slot>) {
        if let Some(old) = old {
            moved_row::mark(OpenRel::table(old.tts_tableOid, LockMode::NoLock).rel(), Tid::from(old.tts_tid));
        }
    }
}

/// For any query that has started. `top` is its top node.
pub fn attach(query: Ref<QueryDesc>, top: ExecNode) {
    if Command::of(query.operation) != Command::Delete {
        return;
    }
    // SAFETY: the text of a query is null or terminated.
    let text = (!query.sourceText.is_null()).then(|| unsafe { CStr::from_ptr(query.sourceText) });
    let is_marked = text.is_some_and(|text| text.to_bytes().ends_with(COMMENT.as_bytes()));
    if !is_marked {
        return;
    }
    let executor = top.executor();
    executor.context().own(columnar::MovingRows::begin(Cid(executor.es_output_cid)));
    for relation in ResultRelation::all_of(top).into_iter().filter(|relation| relation.table().is_heap()) {
        // SAFETY: the relation belongs to this executor, and the observer is static.
        unsafe { relation.observe_rows(executor, &Marker) };
    }
}
