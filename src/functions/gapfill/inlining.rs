//! The planner inlines set-returning SQL functions too late for the rewrite. Those that fill gaps are therefore kept from being inlined,
//! so that their queries are planned on their own.

use super::marker;
use crate::pg::error::OrochiError;
use crate::pg::memory::stack;
use crate::pg::node::{EntryKind, NodeList, NodeRef, Planner, Ref, field, make, set};
use crate::pg::pg_sys::{Datum, FuncExpr, NodeTag, Oid, Query, SysCacheIdentifier};
use crate::pg::{catalog, pg_sys, server};
use pgrx::datum::Internal;
use pgrx::prelude::*;
use std::cell::RefCell;
use std::collections::HashSet;
use std::sync::Once;

thread_local! {
    /// Functions with the user, on whose privileges inlining depends. Cleared when a function or a view changes.
    static EXAMINED: RefCell<HashSet<(Oid, Oid)>> = RefCell::default();
    /// Never cleared, because an invalidation can arrive between the examination and the inlining.
    static FILLING: RefCell<Vec<Oid>> = const { RefCell::new(Vec::new()) };
}

/// For `needs_fmgr_hook`. Raises nothing.
pub fn prevents_inlining(function: Oid) -> bool {
    FILLING.try_with(|functions| functions.borrow().contains(&function)).unwrap_or(false)
}

pub fn is_unexamined(function: Oid) -> bool {
    let key = (function, server::current_user());
    !EXAMINED.with_borrow(|examined| examined.contains(&key))
}

extern "C-unwind" fn invalidate(_: Datum, _: i32, _: u32) {
    // The variable is gone while the process exits.
    let _ = EXAMINED.try_with(RefCell::take);
}

/// Examines the set-returning functions that a query calls, and those that they call.
pub fn examine_functions(query: Ref<Query>) {
    static REGISTER: Once = Once::new();
    REGISTER.call_once(|| {
        for cache in [SysCacheIdentifier::PROCOID, SysCacheIdentifier::RULERELNAME] {
            // SAFETY: the callback raises nothing and lives as long as the process.
            unsafe { pg_sys::CacheRegisterSyscacheCallback(cache as i32, Some(invalidate), Datum::null()) };
        }
    });
    stack::check_depth();
    let mut calls = Vec::new();
    query.node().walk(|node| calls.extend(node.cast::<pg_sys::RangeTblFunction>()));
    for source in calls {
        let Some(call) = called(source).filter(|call| is_unexamined(call.funcid)) else { continue };
        let (body, key) = (inlined(source, call), (call.funcid, server::current_user()));
        EXAMINED.with_borrow_mut(|examined| examined.insert(key));
        match body {
            Some(body) if body.levels().into_iter().any(marker::fills_gaps) => {
                FILLING.with_borrow_mut(|functions| functions.push(call.funcid))
            }
            Some(body) => examine_functions(body),
            None => {}
        }
    }
}

/// The set-returning function of a FROM item, unless it is built in.
pub fn called(source: Ref<pg_sys::RangeTblFunction>) -> Option<Ref<FuncExpr>> {
    let call = field!(source.funcexpr)?.node().cast::<FuncExpr>()?;
    (call.funcretset && catalog::is_user_defined(call.funcid)).then_some(call)
}

/// The query that the planner would substitute for a call of this function with the simplest arguments.
fn inlined(source: Ref<pg_sys::RangeTblFunction>, call: Ref<FuncExpr>) -> Option<Ref<Query>> {
    let arguments = NodeList::of(call.positional_arguments().into_iter().map(NodeRef::as_null));
    let (source, call) = (source.shallow_copy(), call.shallow_copy());
    set!(call, args = arguments);
    set!(source, funcexpr = call.node());
    let entry = make!(RangeTblEntry, rtekind = EntryKind::Function, functions = [source]);
    // SAFETY: inlining reads only these fields of the entry, and `glob` of the planner's state.
    unsafe { Ref::new(pg_sys::inline_set_returning_function(Planner::for_folding(None).raw(), entry.raw())) }
}

/// The planner support function of `time_bucket_gapfill`. A query that has escaped the rewrite fails rather than omit rows.
#[pg_extern(sql = false)]
fn gapfill_support(request: Internal) -> Internal {
    // SAFETY: the planner passes a request node, whose tag proves its layout. Its planner state is optional.
    let root = unsafe {
        let request = request.unwrap().and_then(|request| NodeRef::new(request.cast_mut_ptr::<pg_sys::Node>()));
        let request = request.filter(|request| request.tag() == NodeTag::T_SupportRequestSimplify);
        request.and_then(|request| Ref::new((*request.raw::<pg_sys::SupportRequestSimplify>()).root))
    };
    if root.and_then(|root| field!(root.parse)).is_some_and(marker::fills_gaps) {
        EXAMINED.take();
        OrochiError::Unsupported {
            what: "cannot use time_bucket_gapfill in this query".into(),
            hint: Some("Add orochi to shared_preload_libraries. If the query is in an SQL function, declare the function VOLATILE."),
        }
        .raise();
    }
    Internal::from(Some(Datum::null()))
}
