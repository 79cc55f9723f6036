//! Requests from a coordinator that are not SQL.
//!
//! A request travels as the parameter of a fixed query, whose plan gets a ClusterControl node. That needs no SQL function, and only a
//! statement that an authenticated node has sent is recognised. For a client, the same query just returns its parameter.

use super::replay::{self, Changes};
use super::scope;
use super::statement_triggers::Report;
use crate::cluster::executor::write::row_store::Row;
use crate::cluster::executor::write::tree;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::participant::backend::visibility::ScopeId;
use crate::cluster::sys::deparsed::Deparsed;
use crate::cluster::sys::privileges::CheckAs;
use crate::cluster::transaction::snapshot;
use crate::cluster::transport::{self, Shape};
use crate::execution::custom_node::{self};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{ExecFlags, ExecNode, Executor};
use crate::pg::node::{NodeList, Ref, c_string, field, items, set};
use crate::pg::pg_sys::{self, CustomScanState, EState, PlannedStmt, Query, TupleTableSlot};
use crate::pg::statement;
use crate::pg::transaction::ids::Cid;
use crate::pg::types::varlena;
use pgrx::pg_guard;
use serde::{Deserialize, Serialize};
use std::ffi::CString;

const QUERY: &str = "SELECT $1::pg_catalog.text AS orochi_control";

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Begins a statement scope.
    Begin,
    /// The same for one that nested queries can name. Since cluster version 2.
    BeginNamed(ScopeId),
    /// The same, with the command ID of the selected snapshot. Since cluster version 3.
    BeginAtSnapshot(ScopeId),
    /// The next fragment belongs to the innermost scope.
    Join {
        defers_triggers: bool,
        /// It reads with the snapshot at which the scope began. Only coordinators of 0.4.0 set it.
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
            let link = transport::to(*node)?;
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
            Self::Begin => scope::begin(None, Cid::for_write()),
            Self::BeginNamed(id) => scope::begin(Some(id), Cid::for_write()),
            Self::BeginAtSnapshot(id) => scope::begin(Some(id), snapshot::command_id_in_use()?),
            Self::Join { defers_triggers, shares_snapshot } => scope::expect_remote(defers_triggers, shares_snapshot)?,
            Self::End => scope::end(None)?,
            Self::EndFor(origin) => scope::end(Some(origin))?,
            Self::Report(report) => report.apply(),
            Self::Replay(changes) => replay::apply(&changes)?,
        }
        Ok(())
    }
}

/// Executes the requests that precede a fragment.
pub fn execute_all(requests: serde_json::Value) -> Result<(), OrochiError> {
    serde_json::from_value::<Vec<Request>>(requests).map_err(invalid)?.into_iter().try_for_each(Request::execute)
}

fn invalid(error: serde_json::Error) -> OrochiError {
    OrochiError::Internal(format!("invalid request from the coordinator: {error}"))
}

/// Every other query that nodes deparse for each other has a table. Raises nothing.
pub fn is_request(query: Ref<Query>) -> bool {
    let is_marker = |entry: Ref<pg_sys::TargetEntry>| c_string!(entry.resname) == Some(c"orochi_control");
    query.rtable.is_null()
        && !query.hasSubLinks
        && query.cteList.is_null()
        && statement::is_deparsed(query.stmt_location)
        && query.outputs().any(is_marker)
}

/// Puts the node on top of a request's plan.
pub fn place(plan: Ref<PlannedStmt>) {
    let Some(top) = field!(plan.planTree) else { return };
    let output =
        items!(top.targetlist, TargetEntry).next().map(|entry| tree::retargeted(entry, entry.value().as_null()));
    let node = Ref::custom_scan(&SCAN_METHODS.0, NodeList::of(output));
    set!(node, scan.plan.lefttree = top);
    set!(plan, planTree = node.as_plan());
}

custom_node::row_node!(lazy c"ClusterControl", ExecNode);

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: the executor is initializing this node with `estate`, and `place` gave its plan a child.
    unsafe {
        custom_node::set_state(
            node,
            Executor::of(estate).init_node(Ref::of((*(*node).ss.ps.plan).lefttree), ExecFlags(flags)),
        )
    };
}

#[pg_guard]
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: the node has begun, and its child returns one column of type text.
    let json = unsafe { Row::all_of(*state(node)).find_map(|row| row.value(0)).map(|text| varlena::bytes(text)) };
    let request = serde_json::from_slice::<Request>(json.unwrap_or_default());
    request.map_err(invalid).and_then(Request::execute).or_raise();
    std::ptr::null_mut()
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: `begin` initialized the child, and the executor ends a node only once.
    unsafe { state(node).end() };
}
