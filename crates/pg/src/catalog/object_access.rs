//! Temporary listeners for the events of `object_access_hook`.

use crate::pg_sys::{self, ObjectAccessType, Oid};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// A kind of access, and the catalog of the objects.
type Event = (ObjectAccessType::Type, Oid);
type Callback = Rc<dyn Fn(Oid)>;

pub(crate) const FUNCTION_EXECUTE: Event = (ObjectAccessType::OAT_FUNCTION_EXECUTE, pg_sys::ProcedureRelationId);

thread_local! {
    static LISTENERS: RefCell<Vec<(Event, Callback)>> = const { RefCell::new(Vec::new()) };
}
/// The length of `LISTENERS`.
static COUNT: AtomicUsize = AtomicUsize::new(0);

/// Receives the events of whole objects while it lives. It can be dropped at any time, also by its callback.
pub struct Listener(Callback);

impl Listener {
    pub fn new(event: Event, callback: impl Fn(Oid) + 'static) -> Self {
        Self::insert(COUNT.load(Relaxed), event, Rc::new(callback))
    }

    /// Ends elevated privileges when a function is about to run. It precedes the other listeners, which must see the real user.
    pub fn dropping_privileges(callback: fn(Oid)) -> Self {
        Self::insert(0, FUNCTION_EXECUTE, Rc::new(callback))
    }

    fn insert(position: usize, event: Event, callback: Callback) -> Self {
        LISTENERS.with_borrow_mut(|listeners| listeners.insert(position, (event, callback.clone())));
        COUNT.fetch_add(1, Relaxed);
        Self(callback)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        COUNT.fetch_sub(1, Relaxed);
        // The list may already be destroyed at process exit.
        let _ = LISTENERS.try_with(|all| all.borrow_mut().retain(|(_, callback)| !Rc::ptr_eq(callback, &self.0)));
    }
}

/// Runs `body`, and collects what `inspect` returns for each relation at the moment of an access.
pub fn collect<T: 'static>(
    access: ObjectAccessType::Type,
    inspect: fn(Oid) -> Option<T>,
    body: impl FnOnce(),
) -> Vec<T> {
    let found = Rc::new(RefCell::new(Vec::new()));
    let sink = found.clone();
    let _listener = Listener::new((access, pg_sys::RelationRelationId), move |relation| {
        let item = inspect(relation);
        sink.borrow_mut().extend(item);
    });
    body();
    found.take()
}

#[inline]
pub fn has_listeners() -> bool {
    COUNT.load(Relaxed) > 0
}

#[pgrx::pg_guard]
pub extern "C-unwind" fn notify(access: ObjectAccessType::Type, catalog: Oid, object: Oid) {
    let listeners = LISTENERS.with_borrow(Vec::clone).into_iter();
    listeners.filter(|(event, _)| *event == (access, catalog)).for_each(|(_, callback)| callback(object));
}
