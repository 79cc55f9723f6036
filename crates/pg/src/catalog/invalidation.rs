//! One relation cache callback for all of Orochi, because PostgreSQL has only ten slots for all extensions.

use crate::pg_sys::{self, Oid};
use std::cell::{Cell, RefCell};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

thread_local! {
    static LISTENERS: RefCell<Vec<fn(Oid)>> = const { RefCell::new(Vec::new()) };
    static COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Not guarded. It holds no borrow during a call, because a listener may raise an error or process further invalidations.
extern "C-unwind" fn dispatch(_argument: pg_sys::Datum, relation: Oid) {
    COUNT.set(COUNT.get() + 1);
    for position in 0..LISTENERS.with_borrow(Vec::len) {
        LISTENERS.with_borrow(|all| all[position])(relation);
    }
}

pub struct Listener {
    invalidate: fn(Oid),
    registered: Once,
}

impl Listener {
    /// `invalidate` gets `InvalidOid` for all relations, and needs its own guard if it can raise an error.
    pub const fn new(invalidate: fn(Oid)) -> Self {
        Self { invalidate, registered: Once::new() }
    }

    /// Starts listening, for the life of the process.
    pub fn start(&self) {
        if !self.registered.is_completed() && LISTENERS.with_borrow(Vec::is_empty) {
            // SAFETY: the callback owns nothing, and the library is never unloaded.
            unsafe { pg_sys::CacheRegisterRelcacheCallback(Some(dispatch), 0.into()) };
        }
        self.registered.call_once(|| LISTENERS.with_borrow_mut(|all| all.push(self.invalidate)));
    }

    /// Starts listening, and counts invalidations. What was read between two equal counts can be cached.
    pub fn count(&self) -> u64 {
        self.start();
        COUNT.get()
    }
}

/// Like [`Listener::count`], for changes of any relation, function, schema, cast, operator or constraint, and for [`super::name_changes`].
pub fn count_with_functions() -> u64 {
    static RELATIONS: Listener = Listener::new(drop);
    RELATIONS.count() + count_functions()
}

/// The same without relations.
pub fn count_functions() -> u64 {
    static REGISTERED: Once = Once::new();
    thread_local! {
        static FUNCTIONS: Cell<u64> = const { Cell::new(0) };
    }
    extern "C-unwind" fn count(_argument: pg_sys::Datum, _cache: i32, _hash: u32) {
        FUNCTIONS.set(FUNCTIONS.get() + 1);
    }
    use pg_sys::SysCacheIdentifier::{CASTSOURCETARGET, CONSTROID, NAMESPACEOID, OPEROID, PROCOID};
    let caches = [PROCOID, NAMESPACEOID, CASTSOURCETARGET, OPEROID, CONSTROID];
    // SAFETY: the callback raises nothing, and the library is never unloaded.
    let register = |cache| unsafe { pg_sys::CacheRegisterSyscacheCallback(cache as i32, Some(count), 0.into()) };
    REGISTERED.call_once(|| caches.into_iter().for_each(register));
    FUNCTIONS.get() + super::name_changes::version()
}

/// From now on, any change of a function or a cast discards this session's cached plans, as that of an operator always does.
pub fn reset_plans_when_functions_change() {
    static REGISTERED: Once = Once::new();
    extern "C-unwind" fn reset(_argument: pg_sys::Datum, _cache: i32, _hash: u32) {
        crate::server::guc::reset_plans(0, std::ptr::null_mut());
    }
    use pg_sys::SysCacheIdentifier::{CASTSOURCETARGET, PROCOID};
    // SAFETY: the callback raises nothing, and the library is never unloaded.
    let register = |cache| unsafe { pg_sys::CacheRegisterSyscacheCallback(cache as i32, Some(reset), 0.into()) };
    REGISTERED.call_once(|| [PROCOID, CASTSOURCETARGET].into_iter().for_each(register));
}

/// A point in time, after which relations may have been invalidated.
#[derive(Clone, Copy)]
pub struct Generation(u64);

/// The count at the last invalidation of a relation, by its OID modulo the length. A collision only reports a change too many.
static LAST_CHANGE: [AtomicU64; 1021] = [const { AtomicU64::new(0) }; _];

impl Generation {
    pub fn now() -> Self {
        static RELATIONS: Listener = Listener::new(|relation| match relation {
            Oid::INVALID => LAST_CHANGE.iter().for_each(|slot| slot.store(COUNT.get(), Relaxed)),
            _ => Generation::slot(relation).store(COUNT.get(), Relaxed),
        });
        Self(RELATIONS.count())
    }

    fn slot(relation: Oid) -> &'static AtomicU64 {
        &LAST_CHANGE[relation.to_u32() as usize % LAST_CHANGE.len()]
    }

    pub fn has_changed(self, relation: Oid) -> bool {
        Self::slot(relation).load(Relaxed) > self.0
    }
}

/// Applies the catalog changes that other sessions have committed.
pub fn accept_messages() {
    // SAFETY: every lock acquisition does the same, so all code must tolerate it.
    unsafe { pg_sys::AcceptInvalidationMessages() }
}

/// Makes all sessions rebuild their relation caches and plans when this transaction commits.
pub fn invalidate_all_relations() {
    // SAFETY: only queues a message for the current transaction.
    unsafe { pg_sys::CacheInvalidateRelcacheAll() }
}
