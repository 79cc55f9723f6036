//! The readers in this process that need no complete B-tree. `completion.rs` treats all others as unaware of packed entries.

use crate::pg::Rel;
use crate::pg::memory::Context;
use crate::pg::node::{PlanView, Ref, field};
use crate::pg::pg_sys::{CmdType, OnConflictAction, PlannedStmt, QueryDesc};
use crate::pg::transaction::ids::SubXid;
use pgrx::pg_guard;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reader {
    /// A relcache reference to the index with this OID, held for a scan that merges the packed entries.
    Reference(u32),
    /// A statement with ON CONFLICT, by the address of its executor's memory context.
    Upsert(usize),
}

thread_local! {
    static READERS: RefCell<BTreeMap<(Reader, u64), SubXid>> = const { RefCell::new(BTreeMap::new()) };
    static NEXT_ID: Cell<u64> = const { Cell::new(0) };
}

/// Lasts until it is dropped or its subtransaction aborts.
pub struct Registration((Reader, u64));

impl Registration {
    fn new(reader: Reader) -> Self {
        let key = (reader, NEXT_ID.replace(NEXT_ID.get() + 1));
        READERS.with_borrow_mut(|readers| readers.insert(key, SubXid::current()));
        Self(key)
    }

    /// Accounts for one relcache reference, and must not outlive it.
    pub fn of_reference(index: Rel) -> Self {
        Self::new(Reader::Reference(index.oid().to_u32()))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // The map may be gone when the process exits.
        READERS.try_with(|readers| readers.borrow_mut().remove(&self.0)).ok();
    }
}

fn count(reader: Reader) -> usize {
    READERS.with_borrow(|readers| readers.range((reader, 0)..=(reader, u64::MAX)).count())
}

/// The relcache references to an index that are not registered.
pub fn other_references(index: Rel) -> usize {
    index.reference_count().saturating_sub(count(Reader::Reference(index.oid().to_u32())))
}

// PRIVATE: [executor] Recognizes the pre-check of ON CONFLICT by the current memory context.
// Check: `ExecCheckIndexConstraints` scans in the query's context.
/// Whether the executor of an upsert is the caller. The functions and triggers that it calls run in other memory contexts.
pub fn is_upsert_executor() -> bool {
    count(Reader::Upsert(Context::current().raw().addr())) > 0
}

#[inline]
pub fn may_upsert(statement: Ref<PlannedStmt>) -> bool {
    let is_plain = || match field!(statement.planTree).map(|plan| plan.view()) {
        Some(PlanView::ModifyTable(plan)) => plan.onConflictAction == OnConflictAction::ONCONFLICT_NONE,
        _ => false,
    };
    statement.hasModifyingCTE || (statement.commandType == CmdType::CMD_INSERT && !is_plain())
}

/// # Safety
/// `query` must have started.
#[pg_guard]
pub unsafe extern "C-unwind" fn register_upsert(query: *mut QueryDesc) {
    // SAFETY: a started query lives until ExecutorEnd.
    if let Some(context) = unsafe { Ref::of(query) }.executor().map(|executor| executor.context()) {
        context.own(Registration::new(Reader::Upsert(context.raw().addr())));
    }
}

/// An abort releases references at once, but may free the executor that owns their registrations later.
#[inline]
pub fn forget_since(aborted: SubXid) {
    READERS.try_with(|readers| readers.borrow_mut().retain(|_, registered| *registered < aborted)).ok();
}
