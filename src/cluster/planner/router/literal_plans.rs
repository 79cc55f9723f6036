//! Caches the plans that forward unprepared statements for one row, or with writable CTEs. Their literals become parameters, as they do
//! on the other node.

use super::deferred::Planner;
use super::route::Contents;
use super::{Routing, has_plain_shards};
use crate::cluster::metadata::stream;
use crate::cluster::planner::shippable::literals;
use crate::cluster::transport::parameters;
use crate::pg::catalog::{self, invalidation};
use crate::pg::memory::Context;
use crate::pg::node::plan_notes::{self, Note};
use crate::pg::node::{Command, EntryKind, NodeList, NodeRef, Ref, View, construct, make, nodes, set};
use crate::pg::pg_sys::{self, Oid, PlannedStmt, Query, QueryDesc, RangeTblEntry};
use crate::pg::server::{self, backend};
use pgrx::pg_guard;
use std::cell::RefCell;
use std::ffi::c_char;
use std::ptr::null_mut;

/// A new plan replaces the least recently used one.
const MAX_PLANS: usize = 64;
/// Longer statements are not cached.
const MAX_TEXT_BYTES: usize = 16 << 10;

#[derive(PartialEq)]
struct Signature {
    table: Oid,
    role: Oid,
    options: i32,
    /// Any change of a relation, function or schema outdates all plans.
    invalidations: u64,
}

struct Entry {
    signature: Signature,
    /// The list of the query and its key.
    pattern: NodeRef,
    plan: Ref<PlannedStmt>,
    memory: Context,
}

thread_local! {
    /// The most recently used one is last. Only copies of the plans are executed.
    static ENTRIES: RefCell<Vec<Entry>> = const { RefCell::new(Vec::new()) };
}

/// The plan of a statement that is [forwarded](Routing::Forwarded) by `key`, or null if it does not qualify.
///
/// # Safety
/// `text`, `options` and `bound` must be the planner's arguments for `query`, which must have a text.
#[pg_guard]
pub unsafe extern "C-unwind" fn plan(
    query: Ref<Query>,
    text: *const c_char,
    options: i32,
    bound: pg_sys::ParamListInfo,
    key: NodeRef,
    planner: Planner,
) -> *mut PlannedStmt {
    let plan = |pattern: Ref<Query>, key: NodeRef| {
        let (copy, routing) = (pattern.copy().raw(), Routing::Forwarded(key.copy()));
        // SAFETY: the planner gets a private copy of a rewritten query whose tables are locked. The closure owns nothing.
        unsafe { Ref::of(pg_sys::ffi::pg_guard_ffi_boundary(|| planner(copy, text, options, null_mut(), routing))) }
    };
    // SAFETY: the text is terminated, and the parameters are optional.
    let (is_short, bound) = unsafe { (libc::strnlen(text, MAX_TEXT_BYTES) < MAX_TEXT_BYTES, Ref::new(bound)) };
    is_short.then(|| with_literals(query, bound, key, options, &plan)).flatten().map_or(null_mut(), Ref::raw)
}

fn with_literals(
    query: Ref<Query>,
    bound: Option<Ref<pg_sys::ParamListInfoData>>,
    mut key: NodeRef,
    options: i32,
    plan: &dyn Fn(Ref<Query>, NodeRef) -> Ref<PlannedStmt>,
) -> Option<Ref<PlannedStmt>> {
    // EXPLAIN plans within a portal, and shows the literals.
    if backend::active_portal().is_some() {
        return None;
    }
    let tables = cacheable_tables(query)?;
    let mut is_excluded = |node: NodeRef| {
        is_uncacheable(node) && !(query.hasModifyingCTE && is_plain_subquery_part(node))
            || bound.is_none() && node.as_param().is_some()
    };
    if tables.iter().any(|table| !has_plain_shards(*table) || stream::is_initial_copy(*table))
        || query.node().contains(&mut is_excluded)
    {
        return None;
    }
    let table = *tables.first()?;
    let (generic, mut values) = (query.copy(), Vec::new());
    if bound.is_some() {
        key = key.copy();
        let mut found = Vec::new();
        [generic.node(), key].into_iter().for_each(|tree| tree.walk(|node| found.extend(node.as_param())));
        let (folding, mut numbers) = (crate::pg::node::Planner::for_folding(bound), Vec::new());
        for parameter in found {
            if !numbers.contains(&parameter.paramid) {
                numbers.push(parameter.paramid);
                values.push(folding.fold(parameter.node()).as_const()?.node());
            }
            set!(parameter, paramid = numbers.iter().position(|it| *it == parameter.paramid)? as i32 + 1);
        }
    }
    match query.command() {
        Command::Insert if !query.hasModifyingCTE => literals::parameterize_row(generic, &mut values),
        _ => literals::parameterize(generic, &mut values),
    }
    values.first()?;
    if key.as_const().is_some() {
        values.push(key);
        key = parameters::placeholder(values.len() as i32, key);
    } else if query.hasModifyingCTE {
        key = literals::replace(key, &mut values);
    } else if query.command() == Command::Insert {
        // The row itself decides its node.
        key = key.as_null();
    }
    let signature =
        Signature { table, role: server::current_user(), options, invalidations: invalidation::count_with_functions() };
    let pattern = NodeList::of([generic.node(), key]).node()?;
    let found = find(&signature, pattern).unwrap_or_else(|| add(signature, pattern, plan(generic, key)));
    if !is_reusable(found) {
        return None;
    }
    // PRIVATE: [planner] Carries a statement's literals in an unused range table entry of its plan.
    // Check: The executor and EXPLAIN ignore such an entry: `InitPlan`, `ExplainPreScanNode`.
    let carrier = make!(
        RangeTblEntry,
        rtekind = EntryKind::Result,
        eref = construct::alias(c"*RESULT*", []),
        values_lists = values
    );
    set!(
        found,
        rtable = nodes!(found.rtable).append(carrier),
        queryId = query.queryId,
        stmt_location = query.stmt_location,
        stmt_len = query.stmt_len
    );
    plan_notes::append(found, Note::Literals, 0);
    Some(found)
}

/// The one table of a simple statement, or all those of a statement with writable CTEs.
fn cacheable_tables(query: Ref<Query>) -> Option<Vec<Oid>> {
    if query.hasModifyingCTE {
        return Some(Contents::of(query).tables.iter().map(|(.., entry)| entry.relid).collect());
    }
    let table = nodes!(query.rtable).only()?.cast::<RangeTblEntry>()?.relation()?;
    (!query.hasSubLinks && query.cteList.is_null()).then(|| vec![table])
}

/// What the parts of a statement use to read each other's results.
fn is_plain_subquery_part(node: NodeRef) -> bool {
    match node.view() {
        View::SubLink(_) => true,
        View::Aggref(call) => catalog::is_builtin(call.aggfnoid),
        _ => false,
    }
}

/// Whether a node may name a user-defined object, which could be renamed.
fn is_uncacheable(node: NodeRef) -> bool {
    match node.view() {
        View::Const(value) => !catalog::is_builtin(value.consttype),
        View::OpExpr(call) => !catalog::is_builtin(call.opno),
        View::FuncExpr(call) => !catalog::is_builtin(call.funcid),
        View::Param(_) | View::RelabelType(_) | View::CoerceViaIO(_) => !catalog::is_builtin(node.result_type()),
        View::Var(column) => column.varattno <= 0,
        View::BoolExpr(_)
        | View::CaseExpr(_)
        | View::CoalesceExpr(_)
        | View::NullTest(_)
        | View::NextValueExpr(_)
        | View::SQLValueFunction(_) => false,
        _ => !crate::cluster::planner::shippable::is_structure(node),
    }
}

fn find(signature: &Signature, pattern: NodeRef) -> Option<Ref<PlannedStmt>> {
    ENTRIES.with_borrow_mut(|entries| {
        let position = entries.iter().rposition(|it| it.signature == *signature && it.pattern.equals(pattern))?;
        entries[position..].rotate_left(1);
        Some(entries.last()?.plan.copy())
    })
}

/// A plan may scan local shards, which later statements would not have locked, or run its CTEs as separate fragments.
/// It then stays in the cache only so that it is not made again.
fn is_reusable(plan: Ref<PlannedStmt>) -> bool {
    plan.appendRelations.is_null() && plan.subplans.is_null()
}

fn add(signature: Signature, pattern: NodeRef, plan: Ref<PlannedStmt>) -> Ref<PlannedStmt> {
    let memory = Context::top().child(c"Orochi literal plan");
    let entry = memory.run(|| Entry { signature, pattern: pattern.copy(), plan: plan.copy(), memory });
    ENTRIES.with_borrow_mut(|entries| {
        if entries.len() == MAX_PLANS {
            // SAFETY: only the entry refers to its memory.
            unsafe { entries.remove(0).memory.delete() };
        }
        entries.push(entry);
    });
    plan
}

/// Called for every query on a cluster, and raises nothing.
#[inline]
pub fn has_literals(plan: Ref<PlannedStmt>) -> bool {
    plan_notes::values(plan, Note::Literals).next().is_some()
}

// PRIVATE: [planner] Replaces a query's `params` at `ExecutorStart`.
// Check: `standard_ExecutorStart`.
/// Gives a query that is about to start the literals of its plan as parameters.
#[pg_guard]
pub extern "C-unwind" fn bind(query: Ref<QueryDesc>, plan: Ref<PlannedStmt>) {
    let Some(carrier) = plan.entries().last() else { return };
    let values = nodes!(carrier.values_lists);
    // SAFETY: the new list has an element for each literal, and the plan outlives the query.
    unsafe {
        let list = pg_sys::makeParamList(values.len() as i32);
        for (position, literal) in values.items::<pg_sys::Const>().enumerate() {
            let (value, isnull, ptype) = (literal.constvalue, literal.constisnull, literal.consttype);
            let pflags = pg_sys::PARAM_FLAG_CONST as u16;
            (*list).params.as_mut_ptr().add(position).write(pg_sys::ParamExternData { value, isnull, pflags, ptype });
        }
        (*query.raw()).params = list;
    }
}
