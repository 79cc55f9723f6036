//! Mirrors the session's transaction and savepoints on a participant.

use crate::pg::compat::workers::find_setting;
use crate::pg::memory::ContextOwned;
use crate::pg::pg_sys;
use std::cell::{Cell, RefCell};

/// The participant's state at one nesting level.
#[derive(Default, Clone, Copy)]
struct Level {
    is_read_only: bool,
    /// The number of the last SET CONSTRAINTS.
    constraints: u64,
}

/// The participant's transaction, then each of its savepoints.
#[derive(Default)]
pub struct Levels(Vec<Level>);

impl Levels {
    /// The statements that take the participant from level `from` to the session's state at level `to`. Level 0 is no transaction. They return no rows.
    pub fn follow(&mut self, from: i32, to: i32) -> Vec<String> {
        let mut script = Vec::new();
        if from == 0 {
            self.0 = vec![Level::default()];
            script.push(begin());
        }
        for level in from.max(1) + 1..=to {
            script.push(format!("SAVEPOINT {}", savepoint(level)));
            self.0.extend(self.0.last().copied());
        }
        let Some(level) = self.0.last_mut() else { return script };
        follow_constraints(&mut level.constraints, &mut script);
        // SAFETY: only the main thread changes settings.
        if unsafe { pg_sys::XactReadOnly } && !level.is_read_only {
            script.push("SET LOCAL transaction_read_only = on".into());
            level.is_read_only = true;
        }
        script
    }

    /// A savepoint has ended. SET CONSTRAINTS survives a release; read-only mode does not.
    pub fn leave(&mut self, is_rolled_back: bool) {
        if let (Some(left), Some(parent), false) = (self.0.pop(), self.0.last_mut(), is_rolled_back) {
            parent.constraints = left.constraints;
        }
    }
}

fn begin() -> String {
    // SAFETY: variables of this process.
    let (isolation, deferrable) = unsafe { (pg_sys::XactIsoLevel as u32, pg_sys::XactDeferrable) };
    let isolation = match isolation {
        pg_sys::XACT_SERIALIZABLE => "SERIALIZABLE",
        pg_sys::XACT_REPEATABLE_READ => "REPEATABLE READ",
        _ => "READ COMMITTED",
    };
    let deferrable = if deferrable { " DEFERRABLE" } else { "" };
    let access = if overrides_read_only_default() { " READ WRITE" } else { "" };
    format!("BEGIN ISOLATION LEVEL {isolation}{deferrable}{access}")
}

/// After `ALTER DATABASE ... SET default_transaction_read_only`, other nodes have that default too.
fn overrides_read_only_default() -> bool {
    thread_local! {
        static SETTING: *const pg_sys::config_bool = find_setting(c"default_transaction_read_only").cast();
    }
    // SAFETY: the record of a built-in Boolean setting is static.
    SETTING.with(|setting| unsafe { !pg_sys::XactReadOnly && (**setting).reset_val })
}

/// The name of the savepoint that begins a level.
pub fn savepoint(level: i32) -> String {
    format!("orochi_{level}")
}

thread_local! {
    /// The statements of the transaction that have not been rolled back, by numbers that grow.
    static STATEMENTS: RefCell<Vec<(u64, String)>> = const { RefCell::new(Vec::new()) };
    static LAST: Cell<u64> = const { Cell::new(0) };
}

/// Goes with the memory of the subtransaction: when that is rolled back, or the transaction ends.
struct SubtransactionMarker(u64);

impl Drop for SubtransactionMarker {
    fn drop(&mut self) {
        STATEMENTS.with_borrow_mut(|all| all.retain(|(number, _)| *number != self.0));
    }
}

/// Adds the statements behind the one that a node was `told` last to a script.
fn follow_constraints(told: &mut u64, script: &mut Vec<String>) {
    STATEMENTS.with_borrow(|all| {
        script.extend(all.iter().filter(|(number, _)| number > told).map(|(_, statement)| statement.clone()));
        *told = all.last().map_or(*told, |(number, _)| *number);
    });
}

/// Records a SET CONSTRAINTS, which each link sends with its next statement.
pub fn record_constraints(statement: String) {
    LAST.set(LAST.get() + 1);
    // SAFETY: a statement is running, so its (sub)transaction has a memory context.
    unsafe { ContextOwned::bind_to(pg_sys::CurTransactionContext, SubtransactionMarker(LAST.get())) };
    STATEMENTS.with_borrow_mut(|all| all.push((LAST.get(), statement)));
}
