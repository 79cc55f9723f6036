//! Requests from a coordinator that are not SQL.
//!
//! A request travels as the parameter of a fixed query, whose plan gets a ClusterControl node. That needs no SQL function, and only a
//! statement that an authenticated node has sent is recognised. For a client, the same query just returns its parameter.

use super::replay::{self, Changes};
use super::scope;
use super::statement_triggers::Report;
use crate::cluster::connection::relay::visibility::ScopeId;
use crate::cluster::connection::{self, Shape};
use crate::cluster::map::NodeId;
use crate::cluster::write::row_store::Row;
use crate::execution::custom_node::{self, Methods};
use crate::pg::error::error_fields;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::Ref;
use crate::pg::pg_sys::{
    self, CustomExecMethods, CustomScan, CustomScanState, EState, NodeTag, PlannedStmt, Query, TupleTableSlot,
};
use crate::pg::statement::{self, CheckAs, Deparsed};
use pgrx::pg_guard;
use serde::{Deserialize, Serialize};
use std::ffi::{CStr, CString};

const QUERY: &str = "SELECT $1::pg_catalog.text AS orochi_control";

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Begins a statement scope.
    Begin,
    /// The same for one that nested queries can name. Since cluster version 2.
    BeginNamed(ScopeId),
    /// The next fragment belongs to the innermost scope.
    Join {
        defers_triggers: bool,
        /// It reads with the snapshot at which the scope began.
        #[serde(default)]
        shares_snapshot: bool,
    },
    /// Ends the innermost scope, and fires its triggers.
    End,
    /// The same, with statement triggers left to this node. Since cluster version 2.
    EndFor(NodeId),
    /// To that node, while the triggers fire.
    Report(Report),
    Replay(Changes),
}

impl Request {
    /// Has other nodes execute it, all at the same time.
    pub fn send(&self, nodes: &[NodeId]) -> Result<(), OrochiError> {
        let parameters = [serde_json::to_vec(self).ok().and_then(|json| CString::new(json).ok())];
        let send = |node: &NodeId| {
            let link = connection::to(*node)?;
            link.may_have_written.set(true);
            link.query_deparsed(
                Deparsed { text: QUERY, check_as: CheckAs::default() },
                Some(Shape::default()),
                &parameters,
            )
        };
        for reply in nodes.iter().map(send).collect::<Result<Vec<_>, _>>()? {
            while reply.next()?.is_some() {}
            if matches!(self, Self::Replay(_)) {
                reply.note_written();
            }
        }
        Ok(())
    }

    fn execute(self) -> Result<(), OrochiError> {
        crate::pg::server::forbid_if_read_only(c"a distributed write");
        match self {
            Self::Begin => scope::begin(None),
            Self::BeginNamed(id) => scope::begin(Some(id)),
            Self::Join { defers_triggers, shares_snapshot } => scope::expect_remote(defers_triggers, shares_snapshot)?,
            Self::End => scope::end(None)?,
            Self::EndFor(origin) => scope::end(Some(origin))?,
            Self::Report(report) => report.apply(),
            Self::Replay(changes) => replay::apply(&changes)?,
        }
        Ok(())
    }
}

/// Every other query that nodes deparse for each other has a table. Raises nothing.
pub fn is_request(query: Ref<Query>) -> bool {
    let is_marker = |entry: Ref<pg_sys::TargetEntry>| {
        // SAFETY: the name of an output column is null or terminated.
        !entry.resname.is_null() && unsafe { CStr::from_ptr(entry.resname) } == c"orochi_control"
    };
    query.rtable.is_null()
        && !query.hasSubLinks
        && query.cteList.is_null()
        && statement::is_deparsed(query.stmt_location)
        && query.outputs().any(is_marker)
}

/// Puts the node on top of a request's plan.
pub fn place(plan: &mut PlannedStmt) {
    let mut node = CustomScan { methods: &raw const SCAN_METHODS.0, ..Default::default() };
    // SAFETY: the plan has one output column, and the new node gets its tag.
    unsafe {
        let output = pg_sys::list_nth((*plan.planTree).targetlist, 0).cast();
        node.scan.plan.targetlist = crate::pg::compat::list([custom_node::column(output, false)]);
        (node.scan.plan.type_, node.scan.plan.lefttree) = (NodeTag::T_CustomScan, plan.planTree);
        plan.planTree = Ref::alloc(node).raw().cast();
    }
}

custom_node::named_node!(c"ClusterControl", Ref<pg_sys::PlanState>);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ..custom_node::NO_METHODS
});

#[pg_guard]
unsafe extern "C-unwind" fn create(_plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: the executor creates nodes in the query's memory context.
    unsafe { custom_node::create::<Ref<pg_sys::PlanState>>(&raw const EXEC_METHODS.0, None).cast() }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: `place` gave the plan a child, whose state is the node's state.
    unsafe {
        custom_node::set_state(node, Ref::of(pg_sys::ExecInitNode((*(*node).ss.ps.plan).lefttree, estate, flags)))
    };
}

#[pg_guard]
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    error_fields::keep(|| {
        // SAFETY: the node has begun, and its child returns one column of type text.
        let json = unsafe {
            Row::all_of(*state(node))
                .find_map(|row| row.value(0))
                .map(|text| CStr::from_ptr(pg_sys::text_to_cstring(text.cast_mut_ptr())))
        };
        let request = serde_json::from_slice::<Request>(json.unwrap_or_default().to_bytes());
        request
            .map_err(|error| OrochiError::Internal(format!("invalid request from the coordinator: {error}")))
            .and_then(Request::execute)
            .or_raise();
        std::ptr::null_mut()
    })
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: the child was initialised in `begin`.
    unsafe { pg_sys::ExecEndNode(state(node).raw()) };
}
