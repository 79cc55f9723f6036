//! Captures transition table rows on a participant, by substituting an internal function for the trigger's.

use super::{for_each_row, stores};
use crate::cluster::write::target::hides_rows;
use crate::cluster::write::triggers;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::row_queue::RowQueue;
use crate::pg::memory::ContextOwned;
use crate::pg::pg_sys::{self, Datum, FunctionCallInfo, Oid, ResultRelInfo, TupleTableSlot, Tuplestorestate};
use crate::pg::types::exact_text::ExactText;
use crate::pg::{LockMode, OpenRel, server};
use pgrx::prelude::*;
use std::cell::RefCell;
use std::ffi::CStr;

/// The rows of one statement: in `work_mem` for each transition table, and beyond that in a temporary file.
pub struct CapturedRows {
    table: Oid,
    /// Its memory goes with this one.
    subtransaction: pg_sys::SubTransactionId,
    /// With PostgreSQL's store that each is a copy of: several triggers may show the same.
    copies: Vec<(u8, *mut Tuplestorestate, RowQueue)>,
}

thread_local! {
    /// The statement that began last is on top: triggers and functions may execute others before its rows are fetched.
    static CAPTURED: RefCell<Vec<CapturedRows>> = RefCell::default();
}

/// Forgets what was not fetched, when the transaction ends.
struct Forget;

impl Drop for Forget {
    fn drop(&mut self) {
        CAPTURED.take();
    }
}

/// Whether the user may read all rows of a table. Rows travel as answers to him, so he must.
pub fn may_see_all(table: Oid) -> bool {
    // SAFETY: within a transaction.
    unsafe {
        let rights = pg_sys::pg_class_aclcheck(table, server::current_user(), pg_sys::ACL_SELECT as pg_sys::AclMode);
        rights == pg_sys::AclResult::ACLCHECK_OK && !hides_rows(table)
    }
}

/// Has a statement keep its rows for the node that was asked, and run no trigger after it.
///
/// # Safety
/// `table` must be that of a statement which has just started, and have triggers.
pub unsafe fn keep(table: *mut ResultRelInfo) {
    // SAFETY: the caller's promise; what a statement knows of triggers is its own copy, with a place for each one's function.
    unsafe {
        triggers::replace_functions(table, Some(copy_tables));
        if CAPTURED.with_borrow(|kept| kept.capacity() == 0) {
            ContextOwned::bind_to(pg_sys::TopTransactionContext, Forget);
        }
        let (table, subtransaction) = ((*(*table).ri_RelationDesc).rd_id, pg_sys::GetCurrentSubTransactionId());
        put(CapturedRows { table, subtransaction, copies: Vec::new() });
    }
}

fn put(rows: CapturedRows) {
    CAPTURED.with_borrow_mut(|kept| kept.push(rows));
}

/// The rows of the last statement of this subtransaction. What lies above them has been rolled back.
pub fn take() -> Result<CapturedRows, OrochiError> {
    // SAFETY: within a transaction.
    let current = unsafe { pg_sys::GetCurrentSubTransactionId() };
    let found = CAPTURED.with_borrow_mut(|kept| {
        kept.retain(|rows| rows.subtransaction <= current);
        kept.pop_if(|rows| rows.subtransaction == current)
    });
    found.ok_or_else(|| OrochiError::NotDone {
        what: "no transition table rows are available".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: "The coordinator calls this function after a participant has executed its part of a statement.".into(),
        hint: None,
    })
}

/// Stands for the function of a trigger.
#[pg_guard]
unsafe extern "C-unwind" fn copy_tables(call: FunctionCallInfo) -> Datum {
    // SAFETY: called as a trigger, whose stores have rows of its table. They are read by a pointer of our own; the copies belong to the subtransaction.
    unsafe {
        let trigger = &*(*call).context.cast::<pg_sys::TriggerData>();

        let slot =
            pg_sys::MakeSingleTupleTableSlot((*trigger.tg_relation).rd_att, &raw const pg_sys::TTSOpsMinimalTuple);
        let mut kept = take().or_raise();
        for (letter, store) in stores(trigger) {
            if kept.copies.iter().any(|(_, known, _)| *known == store) {
                continue;
            }
            let owner = std::ptr::replace(&raw mut pg_sys::CurrentResourceOwner, pg_sys::CurTransactionResourceOwner);
            let mut copy = RowQueue::new(slot, pg_sys::CurTransactionContext);
            pg_sys::CurrentResourceOwner = owner;
            for_each_row(store, slot, || copy.push(slot));
            kept.copies.push((letter, store, copy));
        }
        put(kept);
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        Datum::null()
    }
}

impl CapturedRows {
    /// The next row and the letter of its table. It stays until the next call; all is freed behind the last.
    pub fn next(&mut self) -> Option<(u8, *mut TupleTableSlot)> {
        loop {
            let (letter, _, copy) = self.copies.last_mut()?;
            if let Some(slot) = copy.pop() {
                return Some((*letter, slot));
            }
            self.copies.pop()?.2.end();
        }
    }
}

/// The rows that the last part of a statement has changed, each behind the letter of its transition table.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.changed_rows() RETURNS SETOF text
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn changed_rows() -> SetOfIterator<'static, String> {
    let mut kept = take().or_raise();
    let table = OpenRel::table(kept.table, LockMode::AccessShare);
    if !may_see_all(kept.table) {
        OrochiError::NotDone {
            what: format!("permission denied for table {}", table.rel().name()),
            sqlstate: PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
            detail: "Its triggers have transition tables, whose rows are fetched with the user's privileges.".into(),
            hint: Some("Grant SELECT on all its rows, or use row triggers."),
        }
        .raise();
    }
    SetOfIterator::new(std::iter::from_fn(move || {
        let (letter, slot) = kept.next()?;
        let _exact = ExactText::begin();
        // SAFETY: the slot has a row of the table's type; the text is terminated, and goes with the memory of the call.
        let row = unsafe {
            let output = Oid::from(pg_sys::F_RECORD_OUT);
            CStr::from_ptr(pg_sys::OidOutputFunctionCall(output, pg_sys::ExecFetchSlotHeapTupleDatum(slot)))
        };
        Some(format!("{}{}", char::from(letter), row.to_string_lossy()))
    }))
}
