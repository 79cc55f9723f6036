//! Caches the effects of functions. A change of a relation discards only those whose analysis has used it, or looked for its name.

use super::Effects;
use crate::pg::catalog::invalidation::{self, Listener};
use crate::pg::catalog::names;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::Oid;
use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::ffi::CString;
use std::rc::Rc;

/// After more changes than this between two lookups, the cache is emptied instead.
const MAX_CHANGES: usize = 256;

/// What an analysis has read of `pg_class`.
#[derive(Default)]
pub struct Sources {
    pub relations: HashSet<Oid>,
    /// A new relation or row type with one of these may be what a body means.
    pub names: HashSet<CString>,
}

#[derive(Default)]
struct Cache {
    function_changes: u64,
    entries: HashMap<Oid, (Rc<Effects>, Sources)>,
}

thread_local! {
    static CACHE: RefCell<Cache> = RefCell::default();
    /// The relations that have changed since the last lookup. The invalid OID stands for all.
    static CHANGED: RefCell<Vec<Oid>> = const { RefCell::new(Vec::new()) };
}

static RELATIONS: Listener = Listener::new(|relation| {
    // The variable is gone while the process exits.
    let _ = CHANGED.try_with(|changed| {
        let mut changed = changed.borrow_mut();
        if changed.len() == MAX_CHANGES {
            *changed = vec![Oid::INVALID];
        }
        changed.push(relation);
    });
});

fn discard_outdated() {
    // Looking up a name can process further invalidations.
    while CHANGED.with_borrow(|changed| !changed.is_empty()) {
        let changed = CHANGED.with_borrow(Vec::clone);
        let is_all = changed.contains(&Oid::INVALID) || CACHE.with_borrow(|cache| cache.entries.is_empty());
        let names =
            Vec::from_iter(changed.iter().filter(|_| !is_all).filter_map(|relation| names::relation(*relation)));
        let is_affected = |sources: &Sources| {
            changed.iter().any(|it| sources.relations.contains(it)) || names.iter().any(|it| sources.names.contains(it))
        };
        CACHE.with_borrow_mut(|cache| cache.entries.retain(|_, (_, sources)| !is_all && !is_affected(sources)));
        CHANGED.with_borrow_mut(|pending| {
            if *pending == changed {
                pending.clear();
            }
        });
    }
    let changes = invalidation::count_functions();
    CACHE.with_borrow_mut(|cache| {
        if std::mem::replace(&mut cache.function_changes, changes) != changes {
            cache.entries.clear();
        }
    });
}

/// `analyze` runs in short-lived memory.
pub fn get(function: Oid, analyze: impl FnOnce() -> (Effects, Sources)) -> Rc<Effects> {
    RELATIONS.start();
    discard_outdated();
    if let Some(effects) = CACHE.with_borrow(|cache| cache.entries.get(&function).map(|(effects, _)| effects.clone())) {
        return effects;
    }
    let before = invalidation::count_with_functions();
    let (effects, sources) = {
        let _scratch = ScratchContext::enter();
        analyze()
    };
    let effects = Rc::new(effects);
    // An answer that was computed during a change may be outdated.
    if invalidation::count_with_functions() == before {
        CACHE.with_borrow_mut(|cache| cache.entries.insert(function, (effects.clone(), sources)));
    }
    effects
}
