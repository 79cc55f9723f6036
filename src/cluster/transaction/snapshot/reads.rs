//! Which nodes a statement reads, and whether its parts need a common snapshot.

use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::metadata::shard_pruning::Shards;
use crate::cluster::planner::function_effects::{Effects, default_arguments, functions_with_effects};
use crate::pg::catalog::{self, Volatility};
use crate::pg::error::OrochiError;
use crate::pg::node::plan_notes::{self, Note};
use crate::pg::node::{Command, EntryKind, NodeList, NodeRef, Ref, child, children, items};
use crate::pg::pg_sys::{List, Oid, ParamKind, PlannedStmt, Query, QueryDesc, RangeTblFunction, WCOKind};
use crate::pg::server::backend::active_portal;
use crate::pg::statement::query_desc::StartingQuery;
use crate::pg::statement::triggers::Trigger;
use crate::pg::{LockMode, OpenRel};
use pgrx::pg_guard;
use std::collections::BTreeSet;
use std::sync::OnceLock;

#[derive(Default)]
pub struct Reads {
    /// The number of remote scans.
    pub scans: usize,
    /// One of them locks rows, or is subject to row security.
    pub scans_may_write: bool,
    /// The other nodes that they read.
    pub nodes: BTreeSet<NodeId>,
    /// Those that functions and writes may read. They need not be reachable.
    pub possible: BTreeSet<NodeId>,
    /// A node may be read several times, or after the transaction has written to it.
    pub repeats: bool,
    /// Tables of this node are read, too.
    pub here: bool,
    /// Other statements of the transaction may write while this one is open.
    pub has_other_writers: bool,
    /// Functions or triggers may read further nodes. Complete only while the transaction's snapshot is not.
    pub runs_user_code: bool,
    pub plan: Option<Ref<PlannedStmt>>,
    /// The distributed writes, whose tables the plan may not list.
    pub writes: Vec<Ref<Query>>,
}

/// Says what the scans of a query that is about to start will read.
///
/// # Safety
/// The query must be valid, and its tables locked.
pub type Reader = unsafe fn(*mut QueryDesc) -> Result<Reads, OrochiError>;

/// Adds what its writes read.
pub type Writer = fn(StartingQuery, &ClusterMap, &mut Reads) -> Result<(), OrochiError>;

pub(super) static READER: OnceLock<Reader> = OnceLock::new();
pub(super) static WRITER: OnceLock<Writer> = OnceLock::new();

impl Reads {
    pub(super) fn of(query: StartingQuery) -> Result<Self, OrochiError> {
        let has = |note| plan_notes::values(query.plan(), note).next().is_some();
        if has(Note::SingleFragment) && !has(Note::Call) && !super::is_transaction_incomplete() {
            return Ok(Self::default());
        }
        // An unreadable map must not affect local tables.
        let (Ok(Some(map)), Some(reader), Some(writer)) = (map::current(), READER.get(), WRITER.get()) else {
            return Ok(Self::default());
        };
        // SAFETY: the descriptor of a starting query is live, and its tables are locked.
        let (mut reads, plan) = (unsafe { reader(query.raw()) }?, query.plan());
        reads.plan = Some(plan);
        let calls = |note| plan_notes::values(plan, note).map(|function| Effects::of(function.into()));
        for effects in calls(Note::Call) {
            reads.add_function(&effects, &map);
            reads.has_other_writers |= effects.may_write;
        }
        reads.runs_user_code = reads.has_other_writers
            || calls(Note::PolicyCall)
                .any(|effects| effects.may_write || effects.reads_any_table || !effects.groups.is_empty());
        let writes = plan.command() != Command::Select || plan.hasModifyingCTE;
        if writes {
            writer(query, &map, &mut reads)?;
        }
        reads.has_other_writers |= active_portal().is_some_and(|portal| portal.is_cursor);
        reads.repeats |= reads.scans > 0 && (writes || reads.has_other_writers);
        // Otherwise one other node runs the only part, and takes the snapshot for its policies itself.
        if reads.here || reads.needs_distributed_snapshot() {
            calls(Note::PolicyCall).for_each(|effects| reads.add_function(&effects, &map));
        }
        Ok(reads)
    }

    /// Whether one snapshot is not enough.
    pub fn needs_distributed_snapshot(&self) -> bool {
        self.repeats || self.scans > 1 || self.nodes.len() + usize::from(self.here) > 1
    }

    pub fn add_possible(&mut self, mut nodes: BTreeSet<NodeId>, map: &ClusterMap) {
        self.here |= nodes.remove(&map.me);
        self.possible.append(&mut nodes);
    }

    fn add_function(&mut self, effects: &Effects, map: &ClusterMap) {
        let all = map.nodes.iter().map(|node| node.id).filter(|_| effects.reads_any_table);
        let named = effects.groups.iter().flat_map(|group| Shards::All.nodes(map, group));
        self.add_possible(all.chain(named).collect(), map);
        self.here |= effects.reads_here;
        self.repeats |= !self.possible.is_empty();
    }
}

/// Whether an expression without columns can be evaluated before its statement has a snapshot. A stable user function may read tables.
pub fn is_known_at_start(value: NodeRef) -> bool {
    let needs_snapshot = |function| {
        !catalog::is_builtin(function) && Volatility::of(function) != Volatility::Immutable && {
            let effects = Effects::of(function);
            !effects.tables.is_empty() || effects.reads_any_table || effects.may_write
        }
    };
    !value.contains(&mut |node| {
        node.as_param().is_some_and(|parameter| parameter.paramkind != ParamKind::PARAM_EXTERN)
            || node.functions().into_iter().any(needs_snapshot)
            || default_arguments(node).is_some_and(|defaults| !is_known_at_start(defaults))
    })
}

/// Lists the user functions of a query for [`note_calls`], because planning consumes the query. Null if there are none.
///
/// # Safety
/// `query` must be the planner's argument.
#[pg_guard]
pub unsafe extern "C-unwind" fn find_calls(query: *mut Query) -> *mut List {
    let mut calls = Calls::default();
    // SAFETY: the planner's argument is a well-formed tree, which is only read.
    calls.visit(unsafe { Ref::of(query) }.node(), false);
    let lists = [calls.plain, calls.in_from, calls.in_policies, calls.triggers];
    if lists.iter().all(Vec::is_empty) || !matches!(map::current(), Ok(Some(_))) {
        return std::ptr::null_mut();
    }
    NodeList::of_lists(lists.map(NodeList::of_oids)).raw()
}

#[derive(Default)]
struct Calls {
    plain: Vec<Oid>,
    /// Set-returning functions, which the planner may inline.
    in_from: Vec<Oid>,
    in_policies: Vec<Oid>,
    /// The BEFORE triggers of the tables that it writes.
    triggers: Vec<Oid>,
    /// The policy expressions of the query levels so far.
    policies: Vec<NodeRef>,
}

impl Calls {
    fn visit(&mut self, node: NodeRef, is_in_policy: bool) {
        let is_in_policy = is_in_policy || self.policies.iter().any(|policy| policy.is(node));
        if let Some(query) = node.as_query().filter(|query| query.hasRowSecurity) {
            let checks = items!(query.withCheckOptions, WithCheckOption);
            self.policies.extend(checks.filter(|check| check.kind != WCOKind::WCO_VIEW_CHECK).map(Ref::node));
            self.policies.extend(query.entries().flat_map(|entry| children!(entry.securityQuals)));
        }
        if let Some(target) = node.as_query().and_then(|query| query.entry(query.resultRelation)?.relation()) {
            let triggers = Trigger::all_of(OpenRel::table(target, LockMode::NoLock).rel());
            self.triggers.extend(triggers.iter().filter(|trigger| trigger.is_before()).map(|trigger| trigger.tgfoid));
        }
        let source = node.cast::<RangeTblFunction>().and_then(|source| child!(source.funcexpr));
        let (node, list) = match source.filter(|call| call.as_func().is_some_and(|call| call.funcretset)) {
            _ if is_in_policy => (node, &mut self.in_policies),
            Some(call) => (call, &mut self.in_from),
            None => (node, &mut self.plain),
        };
        for function in functions_with_effects(node) {
            list.extend((!list.contains(&function)).then_some(function));
        }
        node.for_each_child(|child| self.visit(child, is_in_policy));
    }
}

/// Records the functions in the plan. What they read is looked up at each execution.
///
/// # Safety
/// `plan` must be new, and `calls` the result of [`find_calls`] for its query.
#[pg_guard]
pub unsafe extern "C-unwind" fn note_calls(plan: *mut PlannedStmt, calls: *mut List) {
    // SAFETY: nothing else refers to the new plan yet, and `calls` is a list of OID lists.
    let (plan, calls) = unsafe { (Ref::of(plan), NodeList::new(calls)) };
    let [plain, in_from, in_policies, _] = Vec::from_iter(calls.lists())[..] else { return };
    // The plan shows the scans of an inlined function, with shard pruning.
    let are_inlined = plan.command() == Command::Select
        && !plan.hasModifyingCTE
        && plan.entries().all(|entry| entry.kind() != EntryKind::Function);
    let remaining = |function| if are_inlined { Effects::of(function).callees.clone() } else { vec![function] };
    let direct = plain.oids().into_iter().chain(in_from.oids().into_iter().flat_map(remaining));
    direct.for_each(|function| plan_notes::append(plan, Note::Call, function.to_u32()));
    in_policies.oids().into_iter().for_each(|function| plan_notes::append(plan, Note::PolicyCall, function.to_u32()));
    super::expressions::keep_as_query(plan, &plain.oids());
    if [plain, in_from, in_policies].iter().any(|list| !list.is_empty()) {
        super::note_plan();
    }
}

/// Where and when a plan evaluates a function depends on the views, triggers and defaults that the function reaches.
///
/// # Safety
/// As for [`note_calls`], but the plan may be the router's placeholder.
#[pg_guard]
pub unsafe extern "C-unwind" fn depend_on_calls(plan: *mut PlannedStmt, calls: *mut List) {
    // SAFETY: nothing else refers to the new plan yet, and `calls` is a list of OID lists.
    let (plan, calls) = unsafe { (Ref::of(plan), NodeList::new(calls)) };
    for function in calls.lists().flat_map(NodeList::oids) {
        plan_notes::depend_on_relations(plan, &Effects::of(function).relations);
    }
}
