//! Restores what the planner hook has noted about a statement, after an error in the planning of another one.
//!
//! Planning may evaluate a function, whose queries are planned meanwhile. The hook restores the outer statement's notes when it
//! returns, but its frames are unguarded, so an error skips that. The function can catch the error only by rolling back a
//! subtransaction, which therefore restores the notes that it began with.

use crate::execution::heap_planning::{self, Statement};
use crate::execution::planning::{has_scans, note_scans};
use crate::hypertable::scans::{self, Allowed};
use crate::pg::transaction::callbacks::{self, SubEvent};
use crate::pg::transaction::ids::SubXid;
use std::cell::RefCell;

struct Notes {
    has_scans: bool,
    statement: Statement,
    chunk_scans: Allowed,
}

impl Notes {
    fn current() -> Self {
        Self { has_scans: has_scans(), statement: heap_planning::statement(), chunk_scans: scans::allowed() }
    }

    fn restore(self) {
        note_scans(self.has_scans);
        heap_planning::end_statement(self.statement);
        scans::allow(self.chunk_scans);
    }
}

thread_local! {
    /// The notes at the start of each open subtransaction, innermost last.
    static SAVED: RefCell<Vec<(SubXid, Notes)>> = const { RefCell::new(Vec::new()) };
}

/// Once, in `_PG_init`.
pub fn init() {
    callbacks::register_sub(at_subtransaction_event);
}

/// Raises nothing.
extern "C-unwind" fn at_subtransaction_event(event: SubEvent, id: SubXid, _parent: SubXid) {
    // A subtransaction may have failed before its start was seen here.
    let take = || SAVED.with_borrow_mut(|saved| saved.pop_if(|(own, _)| *own == id));
    match event {
        SubEvent::Start => SAVED.with_borrow_mut(|saved| saved.push((id, Notes::current()))),
        SubEvent::PreCommit => {}
        SubEvent::Commit => _ = take(),
        SubEvent::Abort => {
            if let Some((_, notes)) = take() {
                notes.restore();
            }
        }
    }
}
