//! A cache of answers that depend on several catalog entries.

use crate::catalog::invalidation::{self, Listener};
use crate::memory::ScratchContext;
use crate::pg_sys::Oid;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::thread::LocalKey;

/// Answers by the OID of an object. Any change of the kind that it depends on empties the cache.
pub struct CatalogCache<T> {
    count_changes: fn() -> u64,
    changes: Cell<u64>,
    answers: RefCell<BTreeMap<u32, T>>,
}

fn count_relation_changes() -> u64 {
    static RELATIONS: Listener = Listener::new(drop);
    RELATIONS.count()
}

impl<T: Clone> CatalogCache<T> {
    const fn new(count_changes: fn() -> u64) -> Self {
        Self { count_changes, changes: Cell::new(0), answers: RefCell::new(BTreeMap::new()) }
    }

    /// For answers that depend only on relations.
    pub const fn for_relations() -> Self {
        Self::new(count_relation_changes)
    }

    /// For answers that also depend on functions, schemas or the meaning of names.
    pub const fn for_functions() -> Self {
        Self::new(invalidation::count_with_functions)
    }

    /// The answer, if it is cached. Calls nothing of PostgreSQL, so it needs no guard.
    #[inline]
    pub fn peek(cache: &'static LocalKey<Self>, object: Oid) -> Option<T> {
        cache.with(|cache| {
            let answer = cache.answers.borrow().get(&object.to_u32()).cloned()?;
            // The call that computed the answer has registered the callbacks.
            (cache.changes.get() == (cache.count_changes)()).then_some(answer)
        })
    }

    /// `compute` runs in short-lived memory, and may use the same cache.
    pub fn get(cache: &'static LocalKey<Self>, object: Oid, compute: impl FnOnce() -> T) -> T {
        cache.with(|cache| {
            let changes = (cache.count_changes)();
            if cache.changes.replace(changes) != changes {
                cache.answers.take();
            }
            if let Some(answer) = cache.answers.borrow().get(&object.to_u32()) {
                return answer.clone();
            }

            let _scratch = ScratchContext::enter();
            let answer = compute();
            // An answer that was computed during a change may be outdated.
            if (cache.count_changes)() == changes {
                cache.answers.borrow_mut().insert(object.to_u32(), answer.clone());
            }
            answer
        })
    }
}
