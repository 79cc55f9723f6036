//! The node that gives the rows of a whole table, or of its groups: first those that are here, then those of the other nodes, which are asked when the first ones
//! are used up; or those of all nodes, which execute the same statement at once.

use super::answers::{Answers, Question};
use super::conditions::set_parameters;
use super::explain;
use super::here::Here;
use super::late_locks;
use super::locks::Locking;
use super::request::{self, Request};
use crate::cluster::connection;
use crate::cluster::map::{self, ClusterMap, NodeId};
use crate::cluster::parameters;
use crate::cluster::place::{self, Wanted};
use crate::cluster::snapshot::{self, Isolation, Point};
use crate::cluster::unseen;
use crate::execution::custom_node::{self, Methods};
use crate::pg::compat::{custom_scan, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::error_fields::keep;
use crate::pg::{OpenRel, unguarded};
use pgrx::pg_sys::*;
use pgrx::{PgSqlErrorCode, pg_guard, pg_sys};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::result::Result;
use std::string::String;

custom_node::named_node!(c"DistributedScan", State);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    ExplainCustomScan: Some(explain::explain),
    ..custom_node::NO_METHODS
});

/// What the node knows besides core's part.
pub struct State {
    pub request: Request,
    /// The request's, as expressions.
    pub parameters: Vec<(*mut ExprState, Oid)>,
    /// The value of the distribution column, if one is demanded.
    key: Option<*mut ExprState>,
    /// Their sum is how many rows a node sends at most.
    limits: Vec<*mut ExprState>,
    /// There was a local row.
    found_here: bool,
    /// All local rows have been given.
    past_local: bool,
    /// By what other nodes are read; none if each takes its own snapshot.
    point: Option<Rc<Point>>,
    /// Once other nodes were asked.
    answers: Option<Answers>,
}

impl State {
    /// Whether the distribution column has a value while nothing runs: not that of another row, nor a parameter in `EXPLAIN (GENERIC_PLAN)`.
    ///
    /// # Safety
    /// `node` must have begun, and this be its state.
    pub unsafe fn is_key_known(&self, node: *mut CustomScanState) -> bool {
        // SAFETY: the caller's promise; the expression is the plan's.
        self.key.is_some_and(|key| unsafe {
            let has_parameters = !(*(*node).ss.ps.state).es_param_list_info.is_null();
            (*(*key).expr).type_ == NodeTag::T_Const || has_parameters && set_parameters((*key).expr.cast()).is_empty()
        })
    }

    /// How other nodes have come by their rows, if EXPLAIN ANALYZE has asked for that.
    pub fn explained(&self) -> &[(NodeId, String)] {
        self.answers.as_ref().map_or(&[], Answers::explained)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn create(plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: core makes nodes in the memory of the query, from plans of ours.
    unsafe {
        let request = Request::decode((*plan).custom_private);
        let request = request.ok_or_else(|| OrochiError::Internal("a plan lacks its request".into())).or_raise();
        let state = State {
            request,
            parameters: Vec::new(),
            key: None,
            limits: Vec::new(),
            found_here: false,
            past_local: false,
            point: None,
            answers: None,
        };
        let node = custom_node::create(&raw const EXEC_METHODS.0, Some(state)).cast::<CustomScanState>();
        custom_scan::set_slot_ops(node, &raw const TTSOpsMinimalTuple);
        node.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: core's arguments; it has opened the relation.
    unsafe {
        custom_scan::apply_slot_ops(node, estate, &raw const TTSOpsMinimalTuple);
        let plan = (*node).ss.ps.plan.cast::<CustomScan>();
        for child in pointers::<Plan>((*plan).custom_plans) {
            (*node).custom_ps = lappend((*node).custom_ps, ExecInitNode(child, estate, flags).cast());
        }
        // Rows come in the slots of the child, or in our own.
        (*node).ss.ps.resultopsset = true;
        (*node).ss.ps.resultopsfixed = false;
        let parameters = pointers::<pg_sys::Node>(request::expressions(plan)).into_iter();
        let parent = &raw mut (*node).ss.ps;
        let prepared = parameters.map(|node| (ExecInitExpr(node.cast(), parent), exprType(node)));
        let state = state(node);
        state.parameters = prepared.collect();
        state.point = snapshot::point((*estate).es_snapshot);
        if state.request.by_key {
            state.key = state.parameters.pop().map(|(value, _)| value);
        }
        let limits = state.parameters.len().saturating_sub(state.request.limits);
        state.limits = state.parameters.drain(limits..).map(|(value, _)| value).collect();
    }
}

/// The next row. Not guarded: what the child, conditions and the target list raise passes over this frame, which owns nothing, as it was raised.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: core's arguments.
    unsafe {
        if let Some(child) = local(node) {
            if !(*child).chgParam.is_null() {
                unguarded::ExecReScan(child);
            }
            if let Some(next) = (*child).ExecProcNode {
                let slot = next(child);
                if !slot.is_null() && u32::from((*slot).tts_flags) & TTS_FLAG_EMPTY == 0 {
                    if let Some(state) = custom_node::known_state::<State>(node) {
                        state.found_here = true;
                    }
                    return slot;
                }
            }
            if let Some(state) = custom_node::known_state::<State>(node) {
                state.past_local = true;
            }
        }
        if !(*(*node).ss.ps.state).es_epq_active.is_null()
            && let Some(State { request: Request { locking: Some(locking), .. }, found_here, .. }) =
                custom_node::known_state::<State>(node)
        {
            // A row that was here and has changed is checked again, and there are no others; but in a join it may be another table's.
            if *locking == Locking::Joined && !*found_here {
                refuse_to_check();
            }
            return ExecClearTuple((*node).ss.ss_ScanTupleSlot);
        }
        custom_node::computed_row(node, next)
    }
}

/// A join is checked again with the very row that it had from another node, which is not kept.
#[pg_guard]
extern "C-unwind" fn refuse_to_check() {
    OrochiError::NotDone {
        what: "could not lock a row that has changed meanwhile".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: "It is joined with rows of other nodes.".into(),
        hint: Some("Try the transaction again."),
    }
    .raise();
}

/// The plan of the local rows, unless they have all been given.
///
/// # Safety
/// `node` must have begun.
unsafe fn local(node: *mut CustomScanState) -> Option<*mut PlanState> {
    // SAFETY: the caller's promise; an element of a list that is not empty.
    unsafe {
        let past = custom_node::known_state::<State>(node).is_none_or(|state| state.past_local);
        let children = (*node).custom_ps;
        (!past && !children.is_null()).then(|| (*(*children).elements).ptr_value.cast())
    }
}

/// The next row from elsewhere, not yet filtered by the conditions that were not sent.
#[pg_guard]
unsafe extern "C-unwind" fn next(scan: *mut ScanState) -> *mut TupleTableSlot {
    // SAFETY: called by ExecScan with the node that `execute` passed.
    keep(|| unsafe {
        let node = scan.cast::<CustomScanState>();
        let slot = (*scan).ss_ScanTupleSlot;
        let state = state(node);
        if state.answers.is_none() {
            let answers = fetch(node, state).or_raise();
            let context = (*node).ss.ps.ps_ExprContext;
            let number = |value: &*mut ExprState| {
                let mut null = false;
                let value = ExecEvalExprSwitchContext(*value, context, &mut null).value() as i64;
                (!null).then_some(value)
            };
            // The first is that of LIMIT, where NULL means all.
            let most: Vec<_> = state.limits.iter().map(number).collect();
            if most.first().is_some_and(Option::is_some)
                && answers.most_of_a_node() as i64 >= most.into_iter().flatten().sum::<i64>()
            {
                late_locks::note_rest((*node).ss.ps.state);
            }
            state.answers = Some(answers);
        }
        if let Some(answers) = &mut state.answers {
            answers.next(slot);
            if !answers.has_places() {
                (*slot).tts_tableOid = state.request.table;
            }
        }
        slot
    })
}

/// Asks the other nodes.
///
/// # Safety
/// `node` must have begun, and `state` be its state.
unsafe fn fetch(node: *mut CustomScanState, state: &State) -> Result<Answers, OrochiError> {
    // SAFETY: the caller's promise. Rows live as long as the query, values of parameters until the next row is asked for.
    unsafe {
        let context = (*node).ss.ps.ps_ExprContext;
        let row_memory = (*context).ecxt_per_tuple_memory;
        let around = MemoryContextSwitchTo((*(*node).ss.ps.state).es_query_cxt);
        let desc = (*(*node).ss.ss_ScanTupleSlot).tts_tupleDescriptor;
        let mut answers = Answers::new(desc, &state.request)?;
        MemoryContextSwitchTo(row_memory);
        if let Some(map) = map::current()? {
            let parameters = parameters::written(&state.parameters, context);
            let (request, wanted) = (&state.request, wanted(node, state, &map));
            let mut nodes = place::holders(&map, &request.group, wanted);
            let here = (nodes.remove(&map.me) && request.is_for_all).then(|| here(node, state, &map));
            let point = state.point.as_deref();
            // Policies may call functions of users. A join has more tables than the one that is known here.
            let is_join = (*(*node).ss.ps.plan.cast::<Scan>()).scanrelid == 0;
            let may_write =
                is_join || request.locking.is_some() || OpenRel::table(request.table, NoLock).rel().has_policies();
            for other in nodes.iter().filter(|_| unseen::is_any()) {
                match is_join {
                    true => unseen::require_all_seen((*(*node).ss.ps.state).es_plannedstmt, *other)?,
                    false => unseen::require_seen(request.table, *other)?,
                }
            }
            let instruments = (*(*node).ss.ps.state).es_instrument;
            // A plan for each shard pays where the locks on all others would have to be prepared.
            let narrowed = match wanted {
                Wanted::Shard(shard)
                    if !may_write && point.is_none() && instruments == 0 && connection::has_written() =>
                {
                    request.text_for_shard(map.version, shard, place::shards(&map, &request.group))
                }
                _ => None,
            };
            let question = Question {
                statement: &narrowed.unwrap_or_else(|| request.text(map.version, point.is_some())),
                parameters: &parameters,
                reader: request.reader,
                point,
                here: here.as_ref().map(|here| (map.me, here)),
                is_small: request.is_small && instruments == 0,
                is_alone: request.by_key && instruments == 0 && !may_write && point.is_none() && sees_anew(),
                may_write,
                instruments,
            };
            answers.fetch(nodes.into_iter(), &question)?;
        }
        MemoryContextSwitchTo(around);
        Ok(answers)
    }
}

/// Whether each statement sees what has been committed when it begins, and nothing is undone before the transaction ends.
fn sees_anew() -> bool {
    // SAFETY: a variable of this process.
    snapshot::isolation() == Isolation::Statement && unsafe { GetCurrentTransactionNestLevel() } == 1
}

/// The request as this node executes it.
///
/// # Safety
/// As for [`fetch`].
pub unsafe fn here(node: *mut CustomScanState, state: &State, map: &ClusterMap) -> Here {
    // SAFETY: the caller's promise; the expressions are the node's.
    unsafe {
        let value = |(expression, kind): &(*mut ExprState, Oid)| {
            let mut null = false;
            let value = ExecEvalExprSwitchContext(*expression, (*node).ss.ps.ps_ExprContext, &mut null);
            ((!null).then_some(value), *kind)
        };
        let (values, types) = state.parameters.iter().map(value).unzip();
        Here {
            statement: state.request.text(map.version, false),
            types,
            values,
            snapshot: (*(*node).ss.ps.state).es_snapshot,
        }
    }
}

/// The nodes that have wanted rows, as far as the value of the distribution column is known.
///
/// # Safety
/// As for [`fetch`].
pub unsafe fn holders(node: *mut CustomScanState, state: &State, map: &ClusterMap, is_known: bool) -> BTreeSet<NodeId> {
    // SAFETY: the caller's promise.
    place::holders(map, &state.request.group, if is_known { unsafe { wanted(node, state, map) } } else { Wanted::All })
}

/// # Safety
/// As for [`fetch`].
unsafe fn wanted(node: *mut CustomScanState, state: &State, map: &ClusterMap) -> Wanted {
    // SAFETY: the caller's promise; the expression is of the type that is hashed.
    state.key.map_or(Wanted::All, |key| unsafe {
        let mut null = false;
        let value = ExecEvalExprSwitchContext(key, (*node).ss.ps.ps_ExprContext, &mut null);
        let table = OpenRel::table(state.request.table, NoLock);
        Wanted::by_value(table.rel(), (!null).then_some(value), place::shards(map, &state.request.group))
    })
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        let state = state(node);
        state.past_local = false;
        let changed = (*node).ss.ps.chgParam;
        let asked = request::expressions((*node).ss.ps.plan.cast());
        // The rows that have come are kept unless they were asked for by a value that has changed.
        if !changed.is_null() && set_parameters(asked.cast()).into_iter().any(|number| bms_is_member(number, changed)) {
            ExecClearTuple((*node).ss.ss_ScanTupleSlot);
            if let Some(answers) = state.answers.take() {
                answers.end();
            }
        }
        if let Some(answers) = &mut state.answers {
            answers.restart();
        }
        for child in pointers::<PlanState>((*node).custom_ps) {
            custom_node::rescan_child(node, child);
        }
        ExecScanReScan(&raw mut (*node).ss);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        ExecClearTuple((*node).ss.ss_ScanTupleSlot);
        custom_node::end::<State>(node, |state| {
            if let Some(answers) = state.answers.take() {
                answers.end();
            }
        });
    }
}
