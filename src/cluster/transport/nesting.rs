//! Mirrors the session's transaction and savepoints on a participant.

use crate::pg::compat::workers::find_setting;
use crate::pg::memory::Context;
use crate::pg::pg_sys;
use crate::pg::transaction::state::{self, Isolation};
use std::cell::{Cell, RefCell};
use std::time::Instant;

/// A participant logs in with READ COMMITTED as its default.
pub const PLAIN_BEGIN: &str = "BEGIN";

/// The participant's state at one nesting level.
#[derive(Default, Clone, Copy)]
struct Level {
    is_read_only: bool,
    /// The number of the last SET CONSTRAINTS.
    constraints: u64,
    /// The number of its savepoint. It is not reused, so that a skipped RELEASE cannot make a rollback undo too much.
    savepoint: u64,
}

/// The participant's transaction, then each of its savepoints, and how many it has had.
#[derive(Default)]
pub struct Levels(Vec<Level>, u64);

impl Levels {
    /// The statements that take the participant from level `from` to the session's state at level `to`. Level 0 is no transaction. They return no rows.
    pub fn follow(&mut self, from: i32, to: i32) -> Vec<String> {
        let mut script = Vec::new();
        if from == 0 {
            *self = Self(vec![Level::default()], 1);
            script.push(begin());
        }
        for _ in from.max(1)..to {
            self.1 += 1;
            self.0.push(Level { savepoint: self.1, ..self.0.last().copied().unwrap_or_default() });
            script.push(format!("SAVEPOINT {}", self.savepoint()));
        }
        let Some(level) = self.0.last_mut() else { return script };
        follow_constraints(&mut level.constraints, &mut script);
        if state::is_read_only() && !level.is_read_only {
            script.push("SET LOCAL transaction_read_only = on".into());
            level.is_read_only = true;
        }
        script
    }

    /// The name of the innermost savepoint.
    pub fn savepoint(&self) -> String {
        format!("orochi_{}", self.0.last().map_or(0, |level| level.savepoint))
    }

    /// A savepoint has ended. SET CONSTRAINTS survives a release; read-only mode does not.
    pub fn leave(&mut self, is_rolled_back: bool) {
        if let (Some(left), Some(parent), false) = (self.0.pop(), self.0.last_mut(), is_rolled_back) {
            parent.constraints = left.constraints;
        }
    }
}

fn begin() -> String {
    let isolation = match state::isolation() {
        Isolation::Serializable => " ISOLATION LEVEL SERIALIZABLE",
        Isolation::RepeatableRead => " ISOLATION LEVEL REPEATABLE READ",
        _ => "",
    };
    let deferrable = if state::is_deferrable() { " DEFERRABLE" } else { "" };
    let access = if overrides_read_only_default() { " READ WRITE" } else { "" };
    format!("{PLAIN_BEGIN}{isolation}{deferrable}{access}")
}

/// After `ALTER DATABASE ... SET default_transaction_read_only`, other nodes have that default too.
fn overrides_read_only_default() -> bool {
    thread_local! {
        static SETTING: *const pg_sys::config_bool = find_setting(c"default_transaction_read_only").cast();
    }
    // SAFETY: the record of a built-in Boolean setting is static.
    SETTING.with(|setting| !state::is_read_only() && unsafe { (**setting).reset_val })
}

/// The savepoints that were sent ahead of a statement. Canceling one would abort the transaction around it.
#[derive(Default)]
pub struct UnconfirmedSavepoints {
    /// The unread results up to that of the last SAVEPOINT.
    results: Cell<usize>,
    sent_at: Cell<Option<Instant>>,
}

impl UnconfirmedSavepoints {
    /// Notes that `pending` is sent after some other statements. Returns how many of `pending` must not be canceled.
    pub fn note_sent(&self, preceding: usize, pending: &[String]) -> usize {
        let last = pending.iter().rposition(|statement| statement.starts_with("SAVEPOINT "));
        self.results.set(last.map_or(0, |last| preceding + last + 1));
        self.sent_at.set(last.map(|_| Instant::now()));
        last.map_or(0, |last| last + 1)
    }

    pub fn note_result(&self, has_failed: bool) {
        self.results.set(if has_failed { 0 } else { self.results.get().saturating_sub(1) });
    }

    /// `None` if all are confirmed.
    pub fn sent_at(&self) -> Option<Instant> {
        self.sent_at.get().filter(|_| self.results.get() > 0)
    }
}

thread_local! {
    /// The transaction's SET CONSTRAINTS statements that have not been rolled back, with ascending numbers.
    static STATEMENTS: RefCell<Vec<(u64, String)>> = const { RefCell::new(Vec::new()) };
    static LAST: Cell<u64> = const { Cell::new(0) };
}

/// Dropped with the subtransaction's memory context: at its rollback, or at the end of the transaction.
struct SubtransactionMarker(u64);

impl Drop for SubtransactionMarker {
    fn drop(&mut self) {
        STATEMENTS.with_borrow_mut(|all| all.retain(|(number, _)| *number != self.0));
    }
}

/// Appends the statements after number `last_sent` to a script.
fn follow_constraints(last_sent: &mut u64, script: &mut Vec<String>) {
    STATEMENTS.with_borrow(|all| {
        script.extend(all.iter().filter(|(number, _)| number > last_sent).map(|(_, statement)| statement.clone()));
        *last_sent = all.last().map_or(*last_sent, |(number, _)| *number);
    });
}

/// Records a SET CONSTRAINTS, which each link sends with its next statement.
pub fn record_constraints(statement: String) {
    LAST.set(LAST.get() + 1);
    Context::subtransaction().own(SubtransactionMarker(LAST.get()));
    STATEMENTS.with_borrow_mut(|all| all.push((LAST.get(), statement)));
}
