//! Redirects calls of built-in functions whose effect must reach other nodes. PostgreSQL has no hook for such calls.
//!
//! Before planning, `setval(s, 1)` becomes `orochi_internal.redirected_setval('setval(regclass,bigint)', s, 1, true)`. The signature has the pseudo-type `cstring`, so
//! the call is never pushed down, like the original. The replacement decides at run time whether other nodes are concerned, so cached plans stay valid.
//!
//! - [`builtins`]: the functions. [`guard`]: refuses the calls that the planner never sees.

pub(in crate::cluster) mod builtins;
pub mod guard;

use crate::cluster::metadata::map::{self, Version};
use crate::cluster::metadata::part;
use crate::cluster::planner::function_effects::{Body, may_have_name};
use crate::cluster::session::{backend_state, large_objects, object_ids};
use crate::cluster::{participant, sequences};
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrRaise;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{EntryKind, NodeList, NodeRef, Ref, View, child, construct, field, make, set};
use crate::pg::pg_sys::{self, FuncExpr, Oid, Query};
use crate::pg::server::{function_language, placeholders};
use builtins::{BUILTINS, Builtin, Family};
use pgrx::pg_guard;
use std::ffi::{CStr, CString, c_char};

/// The statements with which version 0.3.0 sets one copy of a sequence. From cluster version 2 on, nodes call `orochi_internal.local_setval` instead.
const LEGACY_LOCAL_SETVAL: [&str; 3] = [
    "SELECT result FROM setval(counter, number, is_called) result",
    "SELECT FROM pg_catalog.pg_sequence s, pg_catalog.setval(s.seqrelid, ",
    "SELECT moved FROM pg_catalog.setval(",
];

pub fn is_member() -> bool {
    matches!(map::current(), Ok(Some(_)))
}

/// Redirects the calls in a query at any depth, or in the arguments of CALL. In a query, [`sequences::rewrite`] follows later.
/// `is_local` says that the query uses only this node's shards.
///
/// # Safety
/// `query` must be analyzed and modifiable, and `text` must be null or its source.
#[pg_guard]
pub unsafe extern "C-unwind" fn apply(query: *mut Query, text: *const c_char, is_local: bool) {
    if !is_member() {
        return;
    }
    // SAFETY: an analyzed query is well-formed, and its source text is terminated unless it is null.
    let (query, text) = unsafe { (Ref::of(query), if text.is_null() { c"" } else { CStr::from_ptr(text) }) };
    let tree = match child!(query.utilityStmt).map(NodeRef::utility) {
        Some(Utility::Call(call)) => child!(call.funcexpr).inspect(|call| _ = sequences::calls::rewrite::visit(*call)),
        _ => Some(query.node()),
    };
    large_objects::catalog_queries::redirect_function_lookup(query, text);
    let (Some(tree), mut found) = (tree, Found::default()) else { return };
    visit(tree, text, &mut found);
    if found.object_id {
        object_ids::check(tree, is_local, &found.lock_keys).or_raise();
    }
    if found.backend_state {
        backend_state::redirect(tree, text, is_local);
    }
}

/// What takes a second pass, which most statements do not need.
#[derive(Default)]
struct Found {
    backend_state: bool,
    object_id: bool,
    lock_keys: Vec<NodeRef>,
}

fn visit(node: NodeRef, text: &CStr, found: &mut Found) -> bool {
    found.object_id |= object_ids::may_be(node);
    match node.view() {
        View::Var(_) | View::Const(_) | View::Param(_) => return false,
        View::FuncExpr(call) if call.funcid == pg_sys::F_SET_CONFIG.into() => {
            backend_state::setting_name(call).inspect(|name| placeholders::expect(name));
        }
        View::FuncExpr(call) => found.backend_state |= backend_state::concerns(call),
        _ => {}
    }
    if let Some(call) = node.as_func()
        && let Some(builtin) = Builtin::find(call.funcid)
        && !builtin.family.is_replaced_late()
        && let Some((function, takes_signature)) = target(builtin, text)
    {
        if builtin.family == Family::Advisory {
            found.lock_keys.extend(call.positional_arguments());
        }
        replace_call(call, builtin, function, takes_signature);
    }
    node.any_child(&mut |child| visit(child, text, found))
}

/// Turns a call of `builtin` into one of its replacement `function`, in place.
pub fn replace_call(call: Ref<FuncExpr>, builtin: &Builtin, function: Oid, takes_signature: bool) {
    let signature = takes_signature.then(|| cstring_constant(builtin.signature));
    let is_called = (builtin.oid == pg_sys::F_SETVAL_REGCLASS_INT8).then(|| construct::boolean(true));
    let arguments = NodeList::of(signature.into_iter().chain(call.positional_arguments()).chain(is_called));
    set!(call, funcid = function, args = arguments);
}

/// Reads a function instead of a relation. The original entry moves to the end, where it is still locked and checked for privileges.
///
/// # Safety
/// The query must be modifiable, and `call` must return the relation's `columns` columns, which are the only ones that the query uses.
pub unsafe fn replace_scan(query: Ref<Query>, index: i32, call: NodeRef, columns: i32) {
    let Some(entry) = query.entry(index) else { return };
    let function = make!(RangeTblFunction, funcexpr = call, funccolcount = columns);
    let scan = make!(
        RangeTblEntry,
        rtekind = EntryKind::Function,
        functions = [function],
        alias = field!(entry.alias),
        eref = field!(entry.eref),
        inFromCl = entry.inFromCl
    );
    query.add_entry(entry.copy());
    // SAFETY: both entries come from handles, and the new one has the columns that the query uses.
    unsafe { *entry.raw() = *scan };
}

/// The function to call instead, and whether it takes the signature. The alternatives are those of extension version 0.3.0.
fn target(builtin: &Builtin, text: &CStr) -> Option<(Oid, bool)> {
    let plain = |name| builtin.counterpart(name).map(|function| (function, false));
    if builtin.family == Family::Setval
        && map::cluster_version() < Version::V2
        && LEGACY_LOCAL_SETVAL.iter().any(|own| text.to_string_lossy().contains(own))
    {
        return plain(c"local_setval");
    }
    builtin.replacement().map(|function| (function, true)).or_else(|| match builtin.family {
        Family::Setval => plain(c"set_sequence"),
        Family::Notify if participant::is_active() => plain(c"notify"),
        _ => None,
    })
}

pub(super) fn cstring_constant(text: &'static CStr) -> NodeRef {
    // SAFETY: a `cstring` datum points to a terminated string. This one is static, and PostgreSQL does not modify constants.
    unsafe { construct::datum_constant(BuiltinType::Cstring.oid(), -1, Oid::INVALID, Some(text.as_ptr().into())) }
}

/// Whether inlining a function could hide a call from [`apply`], or a part alias from its check. Its body is then planned as a query of its own.
#[pg_guard]
pub extern "C-unwind" fn prevents_inlining(function: Oid) -> bool {
    if !is_member() {
        return false;
    }
    let Some(body) = function_language::sql_body(function) else { return false };
    let others = backend_state::functions::hidden_by_inlining(participant::is_active());
    match body {
        function_language::SqlBody::Source(text) => {
            // The view calls one of the functions.
            let hidden = BUILTINS.iter().map(Builtin::name).chain(others.map(|it| it.name())).chain(["pg_sequences"]);
            let is_hidden = |name: &CString| hidden.clone().any(|other| other.as_bytes() == name.as_bytes());
            may_have_name(&text, [part::PREFIX].into_iter())
                || may_have_name(&text, hidden.clone()) && Body::parse(function).names().iter().any(is_hidden)
        }
        function_language::SqlBody::Tree(tree) if tree.contains(part::PREFIX) => true,
        function_language::SqlBody::Tree(tree) => {
            tree.split(":funcid ").filter_map(|rest| rest.split_once(' ')?.0.parse::<u32>().ok()).any(|called| {
                BUILTINS.iter().any(|builtin| builtin.oid == called) || others.clone().any(|it| it.oid == called)
            })
        }
    }
}
