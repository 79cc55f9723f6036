//! The coordinator runs the SQL that it has sent to the other nodes, at the same time as they do. So its shards get the same plan as theirs.

use crate::cluster::sys::deparsed::Deparsed;
use crate::cluster::sys::nested_query::{NestedQuery, Run};
use crate::cluster::sys::privileges::CheckAs;
use crate::pg::error::OrochiError;
use crate::pg::executor::substatement::plan_text;
use crate::pg::executor::{Executor, Slot};
use crate::pg::memory::ScratchContext;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{Datum, Oid};
use lru::LruCache;
use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::num::NonZeroUsize;
use std::rc::Rc;

/// Per session.
const MAX_CACHED_PLANS: NonZeroUsize = NonZeroUsize::MIN.saturating_add(99);

/// The text, the reader and the types of the parameters.
type CacheKey = (String, Oid, Vec<Oid>);

thread_local! {
    /// Not dropped: PostgreSQL has shut down when the thread ends.
    static PLANS: RefCell<ManuallyDrop<LruCache<CacheKey, Rc<NestedQuery>>>> = RefCell::new(ManuallyDrop::new(LruCache::new(MAX_CACHED_PLANS)));
}

pub struct LocalQuery {
    pub text: String,
    pub reader: Oid,
    pub types: Vec<Oid>,
    /// Of the query around it.
    pub executor: Executor,
}

impl LocalQuery {
    /// Passes each row to `row`. Returns the plan under EXPLAIN ANALYZE.
    ///
    /// # Safety
    /// `values` must have the types of the parameters.
    pub unsafe fn execute(
        &self,
        values: &[Option<Datum>],
        is_cached: bool,
        row: &mut dyn FnMut(Slot),
    ) -> Result<Option<String>, OrochiError> {
        let run =
            Run { values: Some(values), snapshot: self.executor.es_snapshot, instruments: self.executor.es_instrument };
        let _scratch = ScratchContext::enter();
        // SAFETY: an executor's snapshot is registered, and the closure gets a query that has not ended.
        Ok(unsafe {
            self.prepare(is_cached)?.run(&run, &mut |slot| row(Slot::of(slot)), |done| {
                (run.instruments != 0).then(|| plan_text(Ref::of(done), true))
            })
        })
    }

    /// The plan of a query without parameters.
    pub fn explain(&self, costs: bool) -> Result<String, OrochiError> {
        let run = Run { values: None, snapshot: self.executor.es_snapshot, instruments: 0 };
        let _scratch = ScratchContext::enter();
        // SAFETY: an executor's snapshot is registered, and the closure gets a query that has not ended.
        Ok(unsafe { self.prepare(false)?.run(&run, &mut |_| (), |query| plan_text(Ref::of(query), costs)) })
    }

    fn prepare(&self, is_cached: bool) -> Result<Rc<NestedQuery>, OrochiError> {
        let key = is_cached.then(|| (self.text.clone(), self.reader, self.types.clone()));
        if let Some(cached) = key.as_ref().and_then(|key| PLANS.with_borrow_mut(|plans| plans.get(key).cloned())) {
            return Ok(cached);
        }
        let query = Rc::new(NestedQuery::deparsed(
            Deparsed { text: &self.text, check_as: CheckAs::all(self.reader) },
            &self.types,
        )?);
        if let Some(key) = key {
            PLANS.with_borrow_mut(|plans| plans.put(key, query.clone()));
        }
        Ok(query)
    }
}
