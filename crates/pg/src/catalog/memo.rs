//! A per-relation cache for answers that depend on several catalog entries. Any relation cache invalidation empties it.

use super::invalidation::Listener;
use crate::memory::ScratchContext;
use crate::pg_sys::Oid;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

static INVALIDATIONS: Listener = Listener::new(drop);

pub struct Memo<T> {
    invalidations: Cell<u64>,
    answers: RefCell<BTreeMap<u32, T>>,
}

impl<T: Copy> Memo<T> {
    pub const fn new() -> Self {
        Self { invalidations: Cell::new(0), answers: RefCell::new(BTreeMap::new()) }
    }

    /// `compute` runs in short-lived memory.
    pub fn get(&self, relation: Oid, compute: impl FnOnce() -> T) -> T {
        let count = INVALIDATIONS.count();
        if self.invalidations.replace(count) != count {
            self.answers.take();
        }
        if let Some(answer) = self.answers.borrow().get(&relation.to_u32()) {
            return *answer;
        }
        let _scratch = ScratchContext::enter();
        let answer = compute();
        self.answers.borrow_mut().insert(relation.to_u32(), answer);
        answer
    }
}
