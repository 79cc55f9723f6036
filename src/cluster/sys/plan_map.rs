//! Keeps what has been decoded from a plan, so that the executions of a cached plan share it.

use crate::pg::memory::Context;
use crate::pg::node::Ref;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::thread::LocalKey;

/// Values by the address of a node. An entry is dropped with the memory context of its node.
pub struct PlanMap<T>(RefCell<BTreeMap<usize, Rc<T>>>);

struct Registration<T: 'static>(&'static LocalKey<PlanMap<T>>, usize);

impl<T> Drop for Registration<T> {
    fn drop(&mut self) {
        drop(self.0.with(|map| map.0.borrow_mut().remove(&self.1)));
    }
}

impl<T> PlanMap<T> {
    pub const fn new() -> Self {
        Self(RefCell::new(BTreeMap::new()))
    }

    /// `decode` gets the node's memory context, and runs in it.
    ///
    /// # Safety
    /// `node` must have been allocated by itself with `palloc`, and be freed only with its context.
    pub unsafe fn get<N>(map: &'static LocalKey<Self>, node: Ref<N>, decode: impl FnOnce(Context) -> T) -> Rc<T> {
        let address = node.raw().addr();
        if let Some(known) = map.with(|map| map.0.borrow().get(&address).cloned()) {
            return known;
        }
        // SAFETY: the node is the start of a palloc'd chunk.
        let memory = unsafe { Context::containing(node) };
        let value = Rc::new(memory.run(|| decode(memory)));
        memory.own(Registration(map, address));
        map.with(|map| map.0.borrow_mut().insert(address, value.clone()));
        value
    }
}
