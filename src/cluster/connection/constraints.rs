//! Propagates SET CONSTRAINTS to all participants, including those that join the transaction later.

use crate::cluster::definition::Distribution;
use crate::pg::catalog::constraints;
use crate::pg::compat::pointers;
use crate::pg::error::OrRaise;
use crate::pg::error::error_fields;
use crate::pg::memory::ContextOwned;
use crate::pg::{pg_sys, qualified_name};
use std::cell::{Cell, RefCell};
use std::ffi::CStr;

thread_local! {
    /// The statements of the transaction that have not been rolled back, by numbers that grow.
    static STATEMENTS: RefCell<Vec<(u64, String)>> = const { RefCell::new(Vec::new()) };
    static LAST: Cell<u64> = const { Cell::new(0) };
}

/// Goes with the memory of the subtransaction: when that is rolled back, or the transaction ends.
struct Holds(u64);

impl Drop for Holds {
    fn drop(&mut self) {
        STATEMENTS.with_borrow_mut(|all| all.retain(|(number, _)| *number != self.0));
    }
}

/// Adds the statements behind the one that a node was `told` last to a script.
pub(super) fn follow(told: &mut u64, script: &mut Vec<String>) {
    STATEMENTS.with_borrow(|all| {
        script.extend(all.iter().filter(|(number, _)| number > told).map(|(_, statement)| statement.clone()));
        *told = all.last().map_or(*told, |(number, _)| *number);
    });
}

/// Has other nodes do what this one has done.
///
/// # Safety
/// `statement` must be valid, and have been executed.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn after(statement: *const pg_sys::ConstraintsSetStmt) {
    // SAFETY: the caller's promise; it has names, whose texts are terminated.
    error_fields::keep(|| unsafe {
        let named = pointers::<pg_sys::RangeVar>((*statement).constraints);
        let shared = named.iter().filter_map(|name| {
            let (schema, tables) = constraints::find(*name)?;
            let is_shared = tables.into_iter().any(|table| Distribution::of(table).is_some());
            is_shared.then(|| qualified_name(schema, CStr::from_ptr((**name).relname)))
        });
        let names = if named.is_empty() { "ALL".to_owned() } else { shared.collect::<Vec<_>>().join(", ") };
        if names.is_empty() {
            return;
        }
        let mode = if (*statement).deferred { "DEFERRED" } else { "IMMEDIATE" };
        LAST.set(LAST.get() + 1);
        ContextOwned::bind_to(pg_sys::CurTransactionContext, Holds(LAST.get()));
        STATEMENTS.with_borrow_mut(|all| all.push((LAST.get(), format!("SET CONSTRAINTS {names} {mode}"))));
        // What has waited is checked now.
        for link in super::in_transaction().into_iter().filter(|link| link.may_have_written.get()) {
            link.follow(pg_sys::GetCurrentTransactionNestLevel())
                .and_then(|()| link.start_for_client(""))
                .and_then(|()| link.end())
                .or_raise();
        }
    });
}
