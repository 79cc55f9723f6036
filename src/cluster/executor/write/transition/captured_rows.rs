//! Captures transition table rows on a participant, by substituting an internal function for the trigger's.

use crate::pg::catalog::relations;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::row_queue::RowQueue;
use crate::pg::executor::{OwnedSlot, Slot, SlotKind};
use crate::pg::fmgr::function;
use crate::pg::memory::Context;
use crate::pg::node::dml;
use crate::pg::pg_sys::{self, Datum, FunctionCallInfo, Oid};
use crate::pg::statement::result_relation::ResultRelation;
use crate::pg::statement::transition_tables::Transition;
use crate::pg::statement::trigger_call::TriggerCall;
use crate::pg::transaction::ids::SubXid;
use crate::pg::transaction::resource_owner::ResourceOwner;
use crate::pg::types::exact_text::ExactText;
use crate::pg::{LockMode, OpenRel};
use pgrx::prelude::*;
use std::cell::RefCell;

/// The rows of one statement: in `work_mem` for each transition table, and beyond that in a temporary file.
pub struct CapturedRows {
    table: Oid,
    /// Owns the memory and the files of the copies.
    subtransaction: SubXid,
    /// Each has the identity of its source, because several triggers may see the same transition table.
    copies: Vec<(Transition, usize, RowQueue)>,
}

thread_local! {
    /// The statement that began last is on top: triggers and functions may execute others before its rows are fetched.
    static CAPTURED: RefCell<Vec<CapturedRows>> = RefCell::default();
}

/// Discards the unfetched rows when the transaction ends.
struct Forget;

impl Drop for Forget {
    fn drop(&mut self) {
        CAPTURED.take();
    }
}

/// Whether the user may read all rows of a table. That is required, because they are fetched by a query of that user.
pub fn may_see_all(table: Oid) -> bool {
    relations::may_select(table) && !dml::has_row_security(table)
}

/// Makes a statement that has just started save its rows for the coordinator, instead of running its AFTER STATEMENT triggers.
pub fn capture(relation: ResultRelation) {
    relation.redirect_statement_triggers(copy_tables);
    if CAPTURED.with_borrow(|captured| captured.capacity() == 0) {
        Context::transaction().own(Forget);
    }
    put(CapturedRows { table: relation.table().oid(), subtransaction: SubXid::current(), copies: Vec::new() });
}

fn put(rows: CapturedRows) {
    CAPTURED.with_borrow_mut(|captured| captured.push(rows));
}

/// The rows of this subtransaction's last statement. Entries of later subtransactions have been rolled back.
pub fn take() -> Result<CapturedRows, OrochiError> {
    let current = SubXid::current();
    let found = CAPTURED.with_borrow_mut(|captured| {
        captured.retain(|rows| rows.subtransaction <= current);
        captured.pop_if(|rows| rows.subtransaction == current)
    });
    found.ok_or_else(|| OrochiError::OperationFailed {
        what: "no transition table rows are available".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: "The coordinator calls this function after a participant has executed its part of a statement.".into(),
        hint: None,
    })
}

/// Replaces the function of a statement trigger.
#[pg_guard]
unsafe extern "C-unwind" fn copy_tables(call: FunctionCallInfo) -> Datum {
    // SAFETY: `call` is the frame of this call.
    let Some(call) = (unsafe { TriggerCall::new(call) }) else { return Datum::null() };
    let template = OwnedSlot::new(call.table().descriptor(), SlotKind::Minimal);
    let mut captured = take().or_raise();
    for changed in call.transition_tables() {
        if captured.copies.iter().any(|(_, copied, _)| *copied == changed.identity()) {
            continue;
        }
        // SAFETY: the template is a live slot. `take` returns the queue only within this subtransaction, whose memory it is in.
        let create = || unsafe { RowQueue::new(template.raw(), Context::subtransaction().raw()) };
        let mut copy = ResourceOwner::subtransaction().run(create);
        // SAFETY: the rows and the template have the table's type.
        changed.for_each(|row| unsafe { copy.push(row.raw()) });
        captured.copies.push((changed.kind, changed.identity(), copy));
    }
    put(captured);
    Datum::null()
}

impl CapturedRows {
    /// The next row, which is valid until the next call. Each copy is freed after its last row.
    pub fn next(&mut self) -> Option<(Transition, Slot)> {
        loop {
            let (kind, _, copy) = self.copies.last_mut()?;
            if let Some(slot) = copy.pop() {
                // SAFETY: the queue's slot lives until a later call ends the queue.
                return Some((*kind, unsafe { Slot::of(slot) }));
            }
            self.copies.pop()?.2.end();
        }
    }
}

/// The rows that the last fragment has changed, each prefixed with the letter of its transition table.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.changed_rows() RETURNS SETOF text
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn changed_rows() -> SetOfIterator<'static, String> {
    let mut captured = take().or_raise();
    let table = OpenRel::table(captured.table, LockMode::AccessShare);
    if !may_see_all(captured.table) {
        OrochiError::OperationFailed {
            what: format!("permission denied for table {}", table.rel().name()),
            sqlstate: PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
            detail: "Its triggers have transition tables, whose rows are fetched with the user's privileges.".into(),
            hint: Some("Grant SELECT on all its rows, or use row triggers."),
        }
        .raise();
    }
    SetOfIterator::new(std::iter::from_fn(move || {
        let (kind, slot) = captured.next()?;
        let _exact = ExactText::begin();
        // SAFETY: `record_out` accepts any composite value, and its text is copied before the call's memory is reset.
        let row = unsafe { function::output_with(pg_sys::F_RECORD_OUT, slot.to_composite()) };
        Some(format!("{}{}", super::letter(kind), row.to_string_lossy()))
    }))
}
