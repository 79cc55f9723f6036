//! Attaches state to PostgreSQL's own executor nodes, which have no field for it.

use crate::pg::executor::ExecNode;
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

    pub fn insert(map: &'static LocalKey<Self>, node: ExecNode, state: T) -> Rc<RefCell<T>> {
        node.executor().context().own(Registration(map, node.raw()));
        let state = Rc::new(RefCell::new(state));
        map.with(|map| map.0.borrow_mut().insert(node.raw(), state.clone()));
        state
    }
}
