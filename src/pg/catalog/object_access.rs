//! Listeners on `object_access_hook`. A permanent hook adds work to every query, so only sessions of a cluster have one.

use crate::pg::error::error_fields;
use crate::pg::pg_sys::{self, ObjectAccessType, Oid};
use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_void};
use std::rc::Rc;
use std::sync::OnceLock;

/// A kind of access, and the catalog of the objects.
type Event = (ObjectAccessType::Type, Oid);
type Callback = Rc<dyn Fn(Oid)>;

thread_local! {
    static LISTENERS: RefCell<Vec<(Event, Callback)>> = const { RefCell::new(Vec::new()) };
    static PREVIOUS: Cell<pg_sys::object_access_hook_type> = const { Cell::new(None) };
}

/// Receives the events of whole objects while it lives. Listeners must be dropped in reverse order of creation.
pub struct Listener(());

impl Listener {
    pub fn new(event: Event, callback: impl Fn(Oid) + 'static) -> Self {
        LISTENERS.with_borrow_mut(|listeners| {
            if listeners.is_empty() {
                // SAFETY: only the main thread uses the hook, and `on_access` chains to its predecessor.
                PREVIOUS.set(unsafe { std::ptr::replace(&raw mut pg_sys::object_access_hook, Some(on_access)) });
            }
            listeners.push((event, Rc::new(callback)));
        });
        Self(())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // The list may already be destroyed at process exit.
        let _ = LISTENERS.try_with(|listeners| {
            listeners.borrow_mut().pop();
            if listeners.borrow().is_empty() {
                // SAFETY: only the main thread uses the hook, and nested users have restored it.
                unsafe { pg_sys::object_access_hook = PREVIOUS.get() };
            }
        });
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

unsafe extern "C-unwind" fn on_access(
    access: ObjectAccessType::Type,
    catalog: Oid,
    object: Oid,
    column: c_int,
    argument: *mut c_void,
) {
    if let Some(previous) = PREVIOUS.get() {
        // SAFETY: the arguments are passed on unchanged, and this frame owns nothing that an ERROR could leak.
        unsafe { previous(access, catalog, object, column, argument) };
    }
    if column == 0 {
        dispatch(access, catalog, object);
    }
}

#[pgrx::pg_guard]
extern "C-unwind" fn dispatch(access: ObjectAccessType::Type, catalog: Oid, object: Oid) {
    error_fields::keep(|| {
        let listeners = LISTENERS.with_borrow(Vec::clone).into_iter();
        listeners.filter(|(event, _)| *event == (access, catalog)).for_each(|(_, callback)| callback(object));
    });
}

/// The permanent hook's callback and predecessor.
static CALL_WATCHER: OnceLock<(fn(Oid), pg_sys::object_access_hook_type)> = OnceLock::new();

/// From now on, calls `callback` without a guard for each function that an expression is prepared to call. Call it when no [`Listener`] exists.
pub fn watch_function_calls(callback: fn(Oid)) {
    // SAFETY: only the main thread uses the hook, and `on_any_access` chains to its predecessor.
    CALL_WATCHER.get_or_init(|| unsafe {
        (callback, std::ptr::replace(&raw mut pg_sys::object_access_hook, Some(on_any_access)))
    });
}

pub fn watches_function_calls() -> bool {
    CALL_WATCHER.get().is_some()
}

#[inline(never)]
unsafe extern "C-unwind" fn on_any_access(
    access: ObjectAccessType::Type,
    catalog: Oid,
    object: Oid,
    column: c_int,
    argument: *mut c_void,
) {
    let Some((callback, previous)) = CALL_WATCHER.get() else { return };
    if let Some(previous) = previous {
        // SAFETY: the arguments are passed on unchanged, and this frame owns nothing that an ERROR could leak.
        unsafe { previous(access, catalog, object, column, argument) };
    }
    if access == ObjectAccessType::OAT_FUNCTION_EXECUTE {
        callback(object);
    }
}
