//! Every hook, chained to its predecessor.
//!
//! A hook is a plain function that owns nothing, and calls what comes next without a guard, for the reason that
//! [`unguarded`] gives. What it does itself is in guarded functions.

use crate::ann;
use crate::cluster::read::analyzed;
use crate::cluster::tables::{indexes, setval, statements, storage};
use crate::cluster::{self, write};
use crate::columnar::stripe::summaries;
use crate::columnar::write::write_buffer;
use crate::columnar::{self, am};
use crate::execution;
use crate::hypertable::{self, guard};
use crate::jobs::{owners, renames};
use crate::monitor::counters::{self, Counter};
use crate::partitioning::{identity, rights};
use crate::pg::copy::Statement;
use crate::pg::error::OrRaise;
use crate::pg::{compat, error_fields, label, prewarm, reserve, truncate, unguarded};
use crate::pipelines;
use crate::planner::{self, one_partition};
use crate::workers;
use pgrx::pg_guard;
use pgrx::pg_sys::*;
use std::sync::OnceLock;

/// The hooks that were there before.
struct Previous {
    planner: planner_hook_type,
    executor_start: ExecutorStart_hook_type,
    executor_finish: ExecutorFinish_hook_type,
    process_utility: ProcessUtility_hook_type,
    set_rel_pathlist: set_rel_pathlist_hook_type,
    join_search: join_search_hook_type,
    set_join_pathlist: set_join_pathlist_hook_type,
    create_upper_paths: create_upper_paths_hook_type,
    get_relation_info: get_relation_info_hook_type,
    get_relation_stats: get_relation_stats_hook_type,
    get_attavgwidth: get_attavgwidth_hook_type,
}

static PREVIOUS: OnceLock<Previous> = OnceLock::new();

/// Installs the hooks. Once, in `_PG_init`.
pub fn init() {
    // SAFETY: called while the library is loaded, before any query of this process runs.
    unsafe {
        let _ = PREVIOUS.set(Previous {
            planner: planner_hook,
            executor_start: ExecutorStart_hook,
            executor_finish: ExecutorFinish_hook,
            process_utility: ProcessUtility_hook,
            set_rel_pathlist: set_rel_pathlist_hook,
            join_search: join_search_hook,
            set_join_pathlist: set_join_pathlist_hook,
            create_upper_paths: create_upper_paths_hook,
            get_relation_info: get_relation_info_hook,
            get_relation_stats: get_relation_stats_hook,
            get_attavgwidth: get_attavgwidth_hook,
        });
        planner_hook = Some(plan);
        ExecutorStart_hook = Some(executor_start);
        ExecutorFinish_hook = Some(executor_finish);
        ProcessUtility_hook = Some(process_utility);
        set_rel_pathlist_hook = Some(set_rel_pathlist);
        join_search_hook = Some(join_search);
        set_join_pathlist_hook = Some(set_join_pathlist);
        create_upper_paths_hook = Some(create_upper_paths);
        get_relation_info_hook = Some(get_relation_info);
        get_relation_stats_hook = Some(get_relation_stats);
        get_attavgwidth_hook = Some(get_attavgwidth);
    }
    prewarm::init();
}

unsafe extern "C-unwind" fn plan(
    query: *mut Query,
    text: *const std::ffi::c_char,
    options: i32,
    parameters: ParamListInfo,
) -> *mut PlannedStmt {
    // SAFETY: core's arguments.
    unsafe {
        if options & CURSOR_OPT_FAST_PLAN as i32 != 0 && !(*query).rowMarks.is_null() && !write::is_alone() {
            reserve::hold();
            reserve::require();
            write::cursors::add_keys(query);
        }
        if !write::may_concern(query) {
            return plan_here(query, text, options, parameters);
        }
        reserve::hold();
        reserve::require();
        let statement = write::take(query, text);
        let is_narrowed = write::one_shard::narrow(query);
        let plan = plan_here(query, text, options, parameters);
        if is_narrowed {
            write::one_shard::finish(plan);
        }
        if !statement.is_null() {
            write::place(plan, statement);
        }
        plan
    }
}

/// Plans what this server is to do.
///
/// # Safety
/// As for the hook.
unsafe fn plan_here(
    query: *mut Query,
    text: *const std::ffi::c_char,
    options: i32,
    parameters: ParamListInfo,
) -> *mut PlannedStmt {
    use execution::planning::note_scans;
    use planner::joined_subqueries::{self, Form, alternative, has_any, is_cheaper, may_have, plan_as};
    // SAFETY: core's arguments. The other forms are made first, for planning uses a query up.
    unsafe {
        let next = PREVIOUS.get().and_then(|p| p.planner).unwrap_or(unguarded::standard_planner);
        reserve::hold();
        if hypertable::now::may_concern(query) {
            reserve::require();
            hypertable::now::add_constants(query);
        }
        if !cluster::map::is_absent() {
            cluster::read::note_only(query, text);
            if (*query).commandType == CmdType::CMD_SELECT && !write::is_alone() {
                setval::replace(query);
            }
        }
        plan_as(None);
        // Planning may evaluate functions whose queries are planned meanwhile.
        let around = note_scans(false);
        if !may_have(query) || !has_any(query) {
            let plan = next(query, text, options, parameters);
            note_scans(around);
            finish_plan(plan);
            return plan;
        }
        let others = [Form::Lateral, Form::Grouped, Form::Restricted].map(|form| (form, alternative(query, form)));
        let plan = next(query, text, options, parameters);
        let mut best = plan;
        for (form, other) in others {
            if other.is_null() {
                continue;
            }
            let other = joined_subqueries::plan(next, other, form, text, options, parameters);
            best = if !other.is_null() && is_cheaper(other, best) { other } else { best };
        }
        if best != plan {
            counters::add(Counter::JoinedSubqueries, 1);
        }
        note_scans(around);
        finish_plan(best);
        best
    }
}

/// Adds what only finished plans can have: guards of chunks, and locks of rows on other nodes.
///
/// # Safety
/// `plan` must be valid. No caller may own anything.
unsafe fn finish_plan(plan: *mut PlannedStmt) {
    summaries::forget_lists();
    // SAFETY: the caller's promise.
    unsafe {
        if one_partition::may_concern(plan) {
            reserve::require();
            one_partition::count_one(plan);
        }
        if guard::concerns(plan) {
            reserve::require();
            guard::add(plan);
        }
        if !(*plan).rowMarks.is_null() {
            reserve::require();
            cluster::read::place_locks(plan);
        }
    }
}

unsafe extern "C-unwind" fn executor_start(query: *mut QueryDesc, flags: i32) {
    // SAFETY: core's arguments.
    unsafe {
        reserve::hold();
        if !write_buffer::is_empty() {
            before_start(query);
        }
        if !cluster::map::is_absent() && cluster::unseen::is_any() {
            reserve::require();
            cluster::unseen::check_query(query);
        }
        let snapshots = cluster::snapshot::may_concern(flags).then(|| {
            reserve::require();
            cluster::snapshot::before_start(query)
        });
        if analyzed::is_wanted() {
            analyzed::begin(query);
        }
        let next = PREVIOUS.get().and_then(|p| p.executor_start).unwrap_or(unguarded::standard_ExecutorStart);
        next(query, flags);
        if let Some(before) = snapshots {
            cluster::snapshot::after_start(before);
        }
        if columnar::rewrites::may_concern((*query).snapshot) && flags & EXEC_FLAG_EXPLAIN_ONLY as i32 == 0 {
            reserve::require();
            columnar::rewrites::check_query(query);
        }
        // Not when a scan begins: 17 begins bitmap scans when it has decided about prefetching.
        if columnar::took_ops() {
            reserve::require();
            prepare_fetches(query);
        }
        if (*query).operation != CmdType::CMD_SELECT && !write::is_alone() {
            reserve::require();
            write::leave_out(query);
        }
        if (*query).operation == CmdType::CMD_SELECT
            && !(*(*query).plannedstmt).rowMarks.is_null()
            && !write::is_alone()
        {
            reserve::require();
            write::cursors::watch(query);
        }
        if guard::begun() {
            guard::bind(query);
        }
        if guard::concerns((*query).plannedstmt) {
            guard::names::watch(query);
        }
    }
}

/// # Safety
/// `query` must be valid.
#[pg_guard]
unsafe extern "C-unwind" fn before_start(query: *mut QueryDesc) {
    // Workers cannot see rows that are still in this process's memory.
    // SAFETY: the caller's promise.
    if unsafe { (*(*query).plannedstmt).parallelModeNeeded } {
        write_buffer::settle_all();
    }
}

/// # Safety
/// `query` must be valid and started.
#[pg_guard]
unsafe extern "C-unwind" fn prepare_fetches(query: *mut QueryDesc) {
    // SAFETY: the caller's promise.
    unsafe { compat::visit_plan_states((*query).planstate, execution::fetches::prepare) };
}

unsafe extern "C-unwind" fn executor_finish(query: *mut QueryDesc) {
    // SAFETY: core's arguments.
    unsafe {
        let finish = || {
            if !write_buffer::is_empty() || columnar::bulk::is_active() {
                before_finish(query);
            }
            let next = PREVIOUS.get().and_then(|p| p.executor_finish).unwrap_or(unguarded::standard_ExecutorFinish);
            next(query);
        };
        // Constraints that are checked at the end of a statement are, now.
        match guard::concerns((*query).plannedstmt) {
            true => guard::names::translated(finish),
            false => finish(),
        }
        if analyzed::is_noting(query) {
            reserve::require();
            analyzed::end(query);
        }
    }
}

/// A query's rows go into stripes when it ends. Not those of the statement whose function ran it: they would make a stripe
/// for every call.
///
/// # Safety
/// `query` must be valid and started.
#[pg_guard]
unsafe extern "C-unwind" fn before_finish(query: *mut QueryDesc) {
    // SAFETY: the caller's promise.
    unsafe {
        let writes = (*query).operation != CmdType::CMD_SELECT || (*(*query).plannedstmt).hasModifyingCTE;
        if writes {
            let cid = (*(*query).estate).es_output_cid;
            columnar::bulk::forget_command(cid);
            write_buffer::flush_command(cid);
        }
    }
}

#[pg_guard]
extern "C-unwind" fn flush_current() {
    write_buffer::flush_current();
}

unsafe extern "C-unwind" fn process_utility(
    statement: *mut PlannedStmt,
    text: *const std::ffi::c_char,
    read_only: bool,
    context: ProcessUtilityContext::Type,
    params: ParamListInfo,
    environment: *mut QueryEnvironment,
    destination: *mut DestReceiver,
    completion: *mut QueryCompletion,
) {
    // SAFETY: core's arguments.
    unsafe {
        reserve::hold();
        let statement = read_whole(statement);
        let node = (*statement).utilityStmt;
        // Asked before: some statements free their own parse tree.
        let tag = (*node).type_;
        if concerns_us(tag) {
            reserve::require();
            before_utility(node);
        }
        if tag == NodeTag::T_CopyStmt && columnar::rewrites::may_concern_copy(node.cast()) {
            reserve::require();
            columnar::rewrites::check_copy(node.cast());
        }
        if tag == NodeTag::T_TransactionStmt
            && (*node.cast::<TransactionStmt>()).kind == TransactionStmtKind::TRANS_STMT_PREPARE
        {
            reserve::require();
            cluster::transaction::before_prepare(node.cast());
        }
        if tag == NodeTag::T_IndexStmt && (*node.cast::<IndexStmt>()).concurrent {
            reserve::require();
            if indexes::create(statement, text, context) {
                return;
            }
        }
        let pending = match statements::may_concern(tag) {
            true => statements::before(statement, text, context),
            false => std::ptr::null_mut(),
        };
        let mut named = std::ptr::null_mut();
        if renames::may_concern(node) {
            reserve::require();
            named = renames::before();
        }
        let next = PREVIOUS.get().and_then(|p| p.process_utility).unwrap_or(unguarded::standard_ProcessUtility);
        let execute = || next(statement, text, read_only, context, params, environment, destination, completion);
        match tag {
            NodeTag::T_CopyStmt => guard::names::translated(|| {
                if !copies(node.cast(), text, environment, completion) {
                    execute();
                    if !write_buffer::is_empty() {
                        flush_current();
                    }
                }
            }),
            NodeTag::T_ConstraintsSetStmt => {
                guard::names::translated(execute);
                if !write::is_alone() {
                    reserve::require();
                    cluster::connection::constraints::after(node.cast());
                }
            }
            NodeTag::T_AlterTableStmt if storage::may_concern(node.cast()) && storage::pass_on(statement, text) => {}
            NodeTag::T_TruncateStmt if truncates(node.cast()) => {}
            NodeTag::T_CreateSchemaStmt | NodeTag::T_CommentStmt if is_restored(node) => {}
            _ => execute(),
        }
        match tag {
            NodeTag::T_VacuumStmt => compat::restore_prefetch(),
            NodeTag::T_AlterTableStmt => after_alter_table(node.cast()),
            NodeTag::T_AlterSeqStmt
                if context != ProcessUtilityContext::PROCESS_UTILITY_SUBCOMMAND && !write::is_alone() =>
            {
                setval::after_alter(node.cast())
            }
            tag if owners::concerns(tag) => after_roles(node),
            _ => {}
        }
        if rights::may_concern(tag) {
            rights::after_statement(node);
        }
        if !named.is_null() {
            renames::after(named);
        }
        if !pending.is_null() {
            statements::after(pending);
        }
    }
}

/// Whether there is nothing to do for a statement that makes a schema or a comment.
///
/// # Safety
/// `statement` must be valid.
unsafe fn is_restored(statement: *mut Node) -> bool {
    // SAFETY: the caller's promise; the hook owns nothing.
    unsafe {
        reserve::require();
        crate::pg::server::restored::is_done(statement, workers::EXTENSION.as_ptr())
    }
}

/// A statement that writes a distributed table out as one that selects from it, for COPY does not know such tables; others as they are.
///
/// # Safety
/// `statement` must be valid.
unsafe fn read_whole(statement: *mut PlannedStmt) -> *mut PlannedStmt {
    // SAFETY: the caller's promise; the hook owns nothing.
    unsafe {
        if (*(*statement).utilityStmt).type_ != NodeTag::T_CopyStmt {
            return statement;
        }
        reserve::require();
        let changed = write::copy::as_query(statement);
        if changed.is_null() { statement } else { changed }
    }
}

/// Executes a TRUNCATE that we rather do than PostgreSQL, under the same condition as [`copies`]; true if it is done.
///
/// # Safety
/// `statement` must be valid.
unsafe fn truncates(statement: *mut TruncateStmt) -> bool {
    let alone = PREVIOUS.get().is_some_and(|previous| previous.process_utility.is_none());
    // SAFETY: the caller's promise; the hook owns nothing.
    unsafe {
        if alone {
            reserve::require();
        }
        alone && truncate_hidden(statement)
    }
}

/// Columnar tables are not decoded, so nobody is told that they are empty.
///
/// # Safety
/// `statement` must be valid.
#[pg_guard]
unsafe extern "C-unwind" fn truncate_hidden(statement: *mut TruncateStmt) -> bool {
    // SAFETY: the caller's promise.
    error_fields::keep(|| unsafe { truncate::execute(statement, am::is_columnar) })
}

/// # Safety
/// `statement` must be a statement on roles that has been executed.
#[pg_guard]
unsafe extern "C-unwind" fn after_roles(statement: *mut Node) {
    // SAFETY: the caller's promise.
    unsafe {
        owners::after(statement);
        pipelines::owners::after(statement);
    }
}

/// Executes a COPY that we rather do than PostgreSQL; true if it is done. Where a library comes after this one it is PostgreSQL's, for
/// that library may want to see the statement.
///
/// # Safety
/// The arguments must be those of the hook, the statement a COPY.
unsafe fn copies(
    statement: *mut CopyStmt,
    text: *const std::ffi::c_char,
    environment: *mut QueryEnvironment,
    completion: *mut QueryCompletion,
) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let statement = Statement::new(statement, text, environment);
        if !write::is_alone() {
            reserve::require();
            if let Ok(rows) = u64::try_from(copy_to_nodes(statement)) {
                if !write_buffer::is_empty() {
                    flush_current();
                }
                report_copied(completion, rows);
                return true;
            }
        }
        let alone = PREVIOUS.get().is_some_and(|previous| previous.process_utility.is_none());
        if !alone || !statement.fills_table() {
            return false;
        }
        let rows = copy_from(statement);
        let Ok(rows) = u64::try_from(rows) else { return false };
        report_copied(completion, rows);
        true
    }
}

/// # Safety
/// `completion` must be null or valid.
unsafe fn report_copied(completion: *mut QueryCompletion, rows: u64) {
    // SAFETY: the caller's promise.
    if let Some(completion) = unsafe { completion.as_mut() } {
        completion.commandTag = CommandTag::CMDTAG_COPY;
        completion.nprocessed = rows;
    }
}

/// The number of rows, or -1 if the table is this node's alone.
#[pg_guard]
unsafe extern "C-unwind" fn copy_to_nodes(statement: Statement) -> i64 {
    error_fields::keep(|| {
        write::copy::fill(&statement, hypertable::copy::router)
            .or_raise()
            .map_or(-1, |rows| i64::try_from(rows).unwrap_or(i64::MAX))
    })
}

/// The number of rows, or -1 if the statement is left to PostgreSQL. What its input functions and constraints report keeps all fields.
#[pg_guard]
unsafe extern "C-unwind" fn copy_from(statement: Statement) -> i64 {
    error_fields::keep(|| {
        let rows = hypertable::copy::execute(&statement)
            .or_else(|| columnar::copy::is_wanted().then(|| columnar::copy::execute(&statement)).flatten());
        rows.map_or(-1, |rows| i64::try_from(rows).unwrap_or(i64::MAX))
    })
}

unsafe extern "C-unwind" fn set_rel_pathlist(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    index: Index,
    entry: *mut RangeTblEntry,
) {
    // SAFETY: core's arguments.
    unsafe {
        if let Some(previous) = PREVIOUS.get().and_then(|p| p.set_rel_pathlist) {
            previous(root, rel, index, entry);
        }
        if (*entry).rtekind == RTEKind::RTE_RELATION
            && (*entry).relkind as u8 != RELKIND_PARTITIONED_TABLE
            && uses_columnar((*entry).relid)
        {
            reserve::require();
            plan_columnar_scan(root, rel, index, entry);
        } else {
            if (*entry).inh && !(*rel).partial_pathlist.is_null() && execution::planning::has_scans() {
                reserve::require();
                limit_workers(root, rel);
            }
            planner::joined_subqueries::correct_groups(root, rel, entry);
            if (*entry).relkind as u8 == RELKIND_PARTITIONED_TABLE && (*entry).rtekind == RTEKind::RTE_RELATION {
                reserve::require();
                cluster::read::set_rel_pathlist(root, rel, index, entry);
            } else if (*entry).inh && (*entry).rtekind == RTEKind::RTE_SUBQUERY && is_dummy_rel(rel) {
                reserve::require();
                cluster::read::revive(root, rel, index);
            }
        }
    }
}

/// True if a relation that the planner has open is a columnar table. Not guarded, because every scan of every query asks.
///
/// # Safety
/// `relation` must be the OID of a relation on which a lock is held. No caller may own anything.
unsafe fn uses_columnar(relation: Oid) -> bool {
    if !am::is_in_use() {
        return false;
    }
    // SAFETY: the caller's promise; the reference is given back.
    unsafe {
        let relation = unguarded::RelationIdGetRelation(relation);
        if relation.is_null() {
            return false;
        }
        let columnar = am::is_columnar(relation);
        unguarded::RelationClose(relation);
        columnar
    }
}

/// # Safety
/// Core's arguments.
#[pg_guard]
unsafe extern "C-unwind" fn plan_columnar_scan(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    index: Index,
    entry: *mut RangeTblEntry,
) {
    // SAFETY: the caller's promise.
    unsafe { execution::planning::set_rel_pathlist(root, rel, index, entry) }
}

/// # Safety
/// Core's arguments.
#[pg_guard]
unsafe extern "C-unwind" fn limit_workers(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the caller's promise.
    unsafe { execution::planning::limit_workers(root, rel) }
}

unsafe extern "C-unwind" fn join_search(root: *mut PlannerInfo, levels: i32, relations: *mut List) -> *mut RelOptInfo {
    // SAFETY: core's arguments; without the hook it goes on in the same way.
    unsafe {
        if execution::planning::has_scans() {
            planner::join_sizes::correct(root, relations);
        }
        match PREVIOUS.get().and_then(|p| p.join_search) {
            Some(previous) => previous(root, levels, relations),
            None if enable_geqo && levels >= geqo_threshold => unguarded::geqo(root, levels, relations),
            None => unguarded::standard_join_search(root, levels, relations),
        }
    }
}

unsafe extern "C-unwind" fn set_join_pathlist(
    root: *mut PlannerInfo,
    output: *mut RelOptInfo,
    outer: *mut RelOptInfo,
    inner: *mut RelOptInfo,
    kind: JoinType::Type,
    extra: *mut JoinPathExtraData,
) {
    // SAFETY: core's arguments.
    unsafe {
        if let Some(previous) = PREVIOUS.get().and_then(|p| p.set_join_pathlist) {
            previous(root, output, outer, inner, kind, extra);
        }
        if execution::planning::has_scans() {
            execution::vector_join::planning::add_paths(root, output, outer, inner, kind, extra);
        }
        if cluster::read::may_concern_join() {
            reserve::require();
            cluster::read::add_join_paths(root, output, outer, inner, kind, extra);
        }
    }
}

unsafe extern "C-unwind" fn create_upper_paths(
    root: *mut PlannerInfo,
    stage: UpperRelationKind::Type,
    input: *mut RelOptInfo,
    output: *mut RelOptInfo,
    extra: *mut std::ffi::c_void,
) {
    // SAFETY: core's arguments.
    unsafe {
        if let Some(previous) = PREVIOUS.get().and_then(|p| p.create_upper_paths) {
            previous(root, stage, input, output, extra);
        }
        let ours = matches!(
            stage,
            UpperRelationKind::UPPERREL_GROUP_AGG
                | UpperRelationKind::UPPERREL_DISTINCT
                | UpperRelationKind::UPPERREL_ORDERED
        );
        if stage == UpperRelationKind::UPPERREL_GROUP_AGG && cluster::read::may_concern_groups(input) {
            reserve::require();
            cluster::read::add_group_path(root, input, output, extra.cast());
        }
        if stage == UpperRelationKind::UPPERREL_FINAL {
            cluster::read::allow_pruning(root);
        }
        if ours && execution::planning::has_scans() {
            plan_upper(root, stage, input, output, extra.cast());
        }
    }
}

/// # Safety
/// Core's arguments.
#[pg_guard]
unsafe extern "C-unwind" fn plan_upper(
    root: *mut PlannerInfo,
    stage: UpperRelationKind::Type,
    input: *mut RelOptInfo,
    output: *mut RelOptInfo,
    extra: *mut GroupPathExtraData,
) {
    // SAFETY: the caller's promise.
    unsafe {
        // Core has appended the partitions again, with what the query wants of them.
        execution::planning::limit_workers(root, input);
        match stage {
            UpperRelationKind::UPPERREL_ORDERED => execution::vector_top_n::planning::add_paths(root, input, output),
            UpperRelationKind::UPPERREL_DISTINCT => {
                execution::vector_aggregate::planning::add_distinct_paths(root, input, output);
                execution::vector_top_n::planning::add_distinct_paths(root, input, output);
            }
            _ => execution::vector_aggregate::planning::add_paths(root, input, output, extra),
        }
    }
}

unsafe extern "C-unwind" fn get_relation_info(
    root: *mut PlannerInfo,
    relation: Oid,
    is_parent: bool,
    rel: *mut RelOptInfo,
) {
    // SAFETY: core's arguments.
    unsafe {
        if let Some(previous) = PREVIOUS.get().and_then(|p| p.get_relation_info) {
            previous(root, relation, is_parent, rel);
        }
        if !(*rel).indexlist.is_null() && (*(*(*root).parse).rtable).length > 1 {
            planner::join_sizes::composite_keys::describe(root, relation, rel);
        }
    }
}

unsafe extern "C-unwind" fn get_relation_stats(
    root: *mut PlannerInfo,
    entry: *mut RangeTblEntry,
    attribute: AttrNumber,
    variable: *mut VariableStatData,
) -> bool {
    // SAFETY: core's arguments.
    unsafe {
        if let Some(previous) = PREVIOUS.get().and_then(|p| p.get_relation_stats)
            && previous(root, entry, attribute, variable)
        {
            return true;
        }
        let relation = (*entry).relid;
        let described = match (*entry).rtekind {
            RTEKind::RTE_CTE | RTEKind::RTE_SUBQUERY => execution::planning::has_scans(),
            _ => summaries::is_noted(relation) && uses_columnar(relation),
        };
        described && describe_variable(root, entry, attribute, variable)
    }
}

/// # Safety
/// Core's arguments.
#[pg_guard]
unsafe extern "C-unwind" fn describe_variable(
    root: *mut PlannerInfo,
    entry: *mut RangeTblEntry,
    attribute: AttrNumber,
    variable: *mut VariableStatData,
) -> bool {
    // SAFETY: the caller's promise.
    unsafe { planner::statistics::describe_variable(root, entry, attribute, variable) }
}

unsafe extern "C-unwind" fn get_attavgwidth(relation: Oid, attribute: AttrNumber) -> i32 {
    // SAFETY: core's arguments.
    unsafe {
        let known = PREVIOUS.get().and_then(|p| p.get_attavgwidth).map_or(0, |previous| previous(relation, attribute));
        let ours = known <= 0 && summaries::is_noted(relation) && uses_columnar(relation);
        if ours { average_width(relation, attribute) } else { known }
    }
}

#[pg_guard]
extern "C-unwind" fn average_width(relation: Oid, attribute: AttrNumber) -> i32 {
    planner::statistics::average_width(relation, attribute)
}

/// True for the kinds of statement that [`before_utility`] does something about.
fn concerns_us(tag: NodeTag) -> bool {
    use NodeTag::*;
    let publishes = matches!(tag, T_CreatePublicationStmt | T_AlterPublicationStmt);
    let others = owners::concerns(tag) || workers::may_need_database_alone(tag);
    publishes
        || matches!(tag, T_SecLabelStmt | T_VacuumStmt | T_GrantStmt | T_DiscardStmt | T_CreateExtensionStmt)
        || others
}

/// # Safety
/// `node` must be a valid utility statement.
#[pg_guard]
unsafe extern "C-unwind" fn before_utility(node: *mut Node) {
    // SAFETY: the caller's promise.
    unsafe {
        match (*node).type_ {
            NodeTag::T_SecLabelStmt => label::before_statement(node.cast()),
            NodeTag::T_CreatePublicationStmt | NodeTag::T_AlterPublicationStmt => {
                columnar::statements::check_publication(node)
            }
            NodeTag::T_VacuumStmt => compat::stop_prefetch(),
            NodeTag::T_GrantStmt => rights::before_grant(node.cast()),
            NodeTag::T_DiscardStmt => cluster::connection::discard(node.cast()),
            NodeTag::T_CreateExtensionStmt => ann::room::before_extension(node.cast()),
            tag if owners::concerns(tag) => {
                owners::before(node);
                pipelines::owners::before(node);
            }
            _ => workers::hold_for_statement(node),
        }
    }
}

/// # Safety
/// `statement` must be an ALTER TABLE statement that has been executed.
#[pg_guard]
unsafe extern "C-unwind" fn after_alter_table(statement: *mut AlterTableStmt) {
    // SAFETY: the caller's promise.
    unsafe {
        identity::after_alter_table(&*statement);
        columnar::statements::after_alter_table(statement);
    }
}
