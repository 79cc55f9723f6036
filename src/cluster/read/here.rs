//! This node executes the statement that the others are sent, while they do. So its part has the plan that theirs have: batches, workers, indexes for the first rows.

use super::analyzed;
use super::answers::Question;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::nested_query::{NestedQuery, Run};
use crate::pg::server;
use lru::LruCache;
use pgrx::pg_sys::{self, Datum, Oid, TupleTableSlot};
use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::num::NonZeroUsize;
use std::rc::Rc;

/// A session keeps the plans of so many small statements.
const MOST: NonZeroUsize = NonZeroUsize::MIN.saturating_add(99);

thread_local! {
    /// Not dropped: PostgreSQL is gone when the process ends.
    static PLANNED: RefCell<ManuallyDrop<LruCache<String, Rc<NestedQuery>>>> = RefCell::new(ManuallyDrop::new(LruCache::new(MOST)));
}

/// What this node is asked.
pub struct Here {
    pub statement: String,
    pub types: Vec<Oid>,
    pub values: Vec<Option<Datum>>,
    pub snapshot: pg_sys::Snapshot,
}

impl Here {
    /// Hands each row to `row`. Returns how they were found, if the question asks for that.
    ///
    /// # Safety
    /// The query whose snapshot and values these are must be running.
    pub unsafe fn execute(
        &self,
        question: &Question,
        row: &mut dyn FnMut(*mut TupleTableSlot),
    ) -> Result<Option<String>, OrochiError> {
        let run = Run { values: Some(&self.values), snapshot: self.snapshot, instruments: question.instruments };
        as_reader(question.reader, || {
            let query = self.query(question.is_small)?;
            // SAFETY: the caller's promise.
            Ok(unsafe { query.run(&run, row, |done| (run.instruments != 0).then(|| analyzed::plan_text(done, true))) })
        })
    }

    /// The plan of a statement without parameters, which is not executed.
    ///
    /// # Safety
    /// The query whose snapshot this is must have started.
    pub unsafe fn explain(&self, reader: Oid, costs: bool) -> Result<String, OrochiError> {
        let run = Run { values: None, snapshot: self.snapshot, instruments: 0 };
        as_reader(reader, || {
            // SAFETY: the caller's promise.
            Ok(unsafe { self.query(false)?.run(&run, &mut |_| (), |query| analyzed::plan_text(query, costs)) })
        })
    }

    fn query(&self, is_kept: bool) -> Result<Rc<NestedQuery>, OrochiError> {
        let known = is_kept.then(|| PLANNED.with_borrow_mut(|planned| planned.get(&self.statement).cloned()));
        if let Some(known) = known.flatten() {
            return Ok(known);
        }
        let query = Rc::new(NestedQuery::new(&self.statement, &self.types)?);
        if is_kept {
            PLANNED.with_borrow_mut(|planned| planned.put(self.statement.clone(), query.clone()));
        }
        Ok(query)
    }
}

/// Runs `body` as the role that other nodes are asked as, in memory of its own.
fn as_reader<R>(reader: Oid, body: impl FnOnce() -> R) -> R {
    let _scratch = ScratchContext::enter();
    match [pg_sys::InvalidOid, server::current_user()].contains(&reader) {
        true => body(),
        false => server::as_user(reader, body),
    }
}
