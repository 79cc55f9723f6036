//! Attaches state to PostgreSQL's own executor nodes, which have no field for it.

use crate::pg::memory::ContextOwned;
use crate::pg::pg_sys::PlanState;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::thread::LocalKey;

/// An entry lasts until its node's query ends.
pub struct NodeMap<T>(RefCell<BTreeMap<*mut PlanState, Rc<RefCell<T>>>>);

struct Registration<T: 'static>(&'static LocalKey<NodeMap<T>>, *mut PlanState);

impl<T> Drop for Registration<T> {
    fn drop(&mut self) {
        drop(self.0.with(|map| map.0.borrow_mut().remove(&self.1)));
    }
}

impl<T> NodeMap<T> {
    pub const fn new() -> Self {
        Self(RefCell::new(BTreeMap::new()))
    }

    pub fn get(map: &'static LocalKey<Self>, node: *mut PlanState) -> Option<Rc<RefCell<T>>> {
        map.with(|map| map.0.borrow().get(&node).cloned())
    }

    /// # Safety
    /// `node` must be initialized.
    pub unsafe fn insert(map: &'static LocalKey<Self>, node: *mut PlanState, state: T) -> Rc<RefCell<T>> {
        // SAFETY: an initialized node has an executor state with a memory context.
        unsafe { ContextOwned::bind_to((*(*node).state).es_query_cxt, Registration(map, node)) };
        let state = Rc::new(RefCell::new(state));
        map.with(|map| map.0.borrow_mut().insert(node, state.clone()));
        state
    }
}
