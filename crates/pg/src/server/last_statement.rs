//! Recognizes a statement that is a whole transaction: PostgreSQL commits as soon as it has finished.

use super::{backend, transaction_level};
use crate::compat::session::next_message_type;
use crate::executor::ExecNode;
use crate::node::{NodeRef, Ref, child, field, items, nodes};
use crate::pg_sys::{self, FunctionScan, NodeTag, Plan, PlannedStmt, PortalData, RangeTblFunction};
use crate::transaction::state;

const SYNC: u8 = b'S';

// PRIVATE: [session] Reads the active portal's flags and `MyXactFlags`, to commit early a statement that is a whole
// transaction.
// Check: `exec_simple_query` hides its portal; when `exec_execute_message` commits.
/// The portal of such a statement, and its plan.
fn running() -> Option<(PortalData, Ref<PlannedStmt>)> {
    // SAFETY: the pointer is null or a portal in use, which has a terminated name and owns its list of plans.
    let (portal, is_unnamed, plans, flags) = unsafe {
        let portal = *pg_sys::ActivePortal.as_ref().filter(|_| !state::is_block())?;
        (portal, *portal.name == 0, NodeRef::members(portal.stmts), pg_sys::MyXactFlags.cast_unsigned())
    };
    let [plan] = plans[..] else { return None };
    let is_alone = is_unnamed
        && portal.status == pg_sys::PortalStatus::PORTAL_ACTIVE
        && backend::is_client_backend()
        && transaction_level() == 1
        && flags & pg_sys::XACT_FLAGS_PIPELINING == 0
        // Only the simple protocol hides its portal. In the extended one, the transaction lasts until Sync.
        && (!portal.visible || next_message_type() == Some(SYNC));
    is_alone.then_some(portal).zip(plan.cast())
}

/// Whether a plan node only passes on the rows that it gets.
fn computes_nothing(plan: Ref<Plan>) -> bool {
    plan.qual.is_null() && items!(plan.targetlist, TargetEntry).all(|entry| entry.value().as_var().is_some())
}

/// Whether the commit follows once a running node has returned its rows, without further work.
pub fn ends_with(node: ExecNode) -> bool {
    let Some((portal, original)) = running() else { return false };
    let (executor, plan) = (node.executor(), node.plan());
    // SAFETY: the portal has no query descriptor, or one that has started.
    let is_outermost = match unsafe { portal.queryDesc.as_ref() } {
        Some(query) => query.estate == executor.raw(),
        None => {
            executor.es_sourceText == portal.sourceText
                && executor.statement().is_some_and(|it| !it.resultRelations.is_null())
        }
    };
    is_outermost
        && original.utilityStmt.is_null()
        && executor.es_auxmodifytables.is_null()
        && executor.statement().is_some_and(|statement| statement.planTree == plan.raw())
        && computes_nothing(plan)
}

/// Whether the commit follows a CALL that the client has sent.
pub fn is_call() -> bool {
    running().and_then(|(_, plan)| child!(plan.utilityStmt)).is_some_and(|node| node.tag() == NodeTag::T_CallStmt)
}

/// The call in such a statement if it is `SELECT f(...)` or `SELECT * FROM f(...)`.
pub fn only_function_call() -> Option<NodeRef> {
    let statement = running().map(|(_, plan)| plan).filter(|plan| !plan.hasModifyingCTE)?;
    let plan = field!(statement.planTree).filter(|plan| plan.lefttree.is_null())?;
    if plan.type_ == NodeTag::T_Result {
        return Some(nodes!(plan.targetlist).only()?.cast::<pg_sys::TargetEntry>()?.value());
    }
    let scan = plan.node().cast::<FunctionScan>().filter(|_| computes_nothing(plan))?;
    let source = nodes!(scan.functions).only()?.cast::<RangeTblFunction>()?;
    child!(source.funcexpr)
}
