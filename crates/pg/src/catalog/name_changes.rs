//! Ends cached plans when a name in a deparsed statement may have changed its meaning.
//!
//! PostgreSQL's plans refer to enum labels, types, fields and collations by number, so renaming one outdates none.
//! Between nodes, a statement is text. The sender's plan holds that text, and the receiver's holds what it once meant.

use super::invalidation::Listener;
use crate::node::NodeRef;
use crate::pg_sys::SysCacheIdentifier::{COLLOID, ENUMOID, TSCONFIGOID, TSDICTOID, TYPEOID};
use crate::pg_sys::{self, Datum, NodeTag, Oid};
use crate::server::guc;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Once;

thread_local! {
    static VERSION: Cell<u64> = const { Cell::new(0) };
    /// The cache hashes of the watched types. Others change too often: each temporary table has one.
    static TYPES: RefCell<BTreeSet<u32>> = const { RefCell::new(BTreeSet::new()) };
    /// The relations that hold the fields of those types.
    static ROW_TYPES: RefCell<BTreeSet<u32>> = const { RefCell::new(BTreeSet::new()) };
}

/// Advances at each such change. It is comparable only within this process.
pub fn version() -> u64 {
    VERSION.get()
}

/// Call it for each tree that is deparsed for another node, or was parsed from another node's text.
pub fn watch(tree: NodeRef) {
    use NodeTag::*;
    listen();
    tree.walk(|node| {
        let may_introduce_type = matches!(node.tag(), T_Var | T_Const | T_Param | T_FuncExpr | T_OpExpr | T_Aggref)
            || matches!(node.tag(), T_RowExpr | T_ArrayExpr | T_CoerceViaIO | T_CoerceToDomain | T_RelabelType);
        if may_introduce_type {
            watch_type(node.result_type());
        }
    });
}

/// Watches a type, and the types within it.
pub fn watch_type(kind: Oid) {
    if super::is_builtin(kind) {
        return;
    }
    listen();
    super::any_type_within(kind, &|inner| {
        let unused = Datum::null();
        // SAFETY: the cache has one key, which is an OID.
        let hash = unsafe { pg_sys::GetSysCacheHashValue(TYPEOID as i32, inner.into(), unused, unused, unused) };
        let relation = super::type_relation(inner);
        TYPES.with_borrow_mut(|types| types.insert(hash));
        // This also adds `InvalidOid`, which stands for an invalidation of all relations.
        ROW_TYPES.with_borrow_mut(|relations| relations.insert(relation.to_u32()));
        false
    });
}

fn listen() {
    static CACHES: Once = Once::new();
    static RELATIONS: Listener = Listener::new(|relation| {
        if ROW_TYPES.with_borrow(|relations| relations.contains(&relation.to_u32())) {
            advance();
        }
    });
    RELATIONS.start();
    CACHES.call_once(|| {
        for cache in [COLLOID, ENUMOID, TSCONFIGOID, TSDICTOID, TYPEOID] {
            // SAFETY: the callback raises nothing, and the library is never unloaded.
            unsafe { pg_sys::CacheRegisterSyscacheCallback(cache as i32, Some(on_change), Datum::null()) };
        }
    });
}

/// A hash of 0 stands for all entries.
extern "C-unwind" fn on_change(_argument: Datum, cache: i32, hash: u32) {
    if cache != TYPEOID as i32 || hash == 0 || TYPES.with_borrow(|types| types.contains(&hash)) {
        advance();
    }
}

fn advance() {
    VERSION.set(VERSION.get() + 1);
    guc::reset_plans(0, std::ptr::null_mut());
}
