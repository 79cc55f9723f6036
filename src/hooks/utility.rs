//! The ProcessUtility hook.

use super::PREVIOUS;
use crate::cluster::ddl::conversion::single_shard;
use crate::cluster::ddl::unsharded::materialized;
use crate::cluster::ddl::utility::{
    adapt, alter_table, classification, drop_index, indexes, only, repeated, statements,
};
use crate::cluster::ddl::{dump, is_here, partitions, table_locks, write_pause};
use crate::cluster::executor::write;
use crate::cluster::sequences::ddl::parking;
use crate::cluster::transaction::snapshot::{expressions, release};
use crate::cluster::{self, participant};
use crate::columnar::write::write_buffer;
use crate::hypertable::{self, guard};
use crate::partitioning::parts::companion_ddl;
use crate::partitioning::parts::statements::{self as parts, Next, Stage};
use crate::pg::catalog::label;
use crate::pg::commands::utility::{Origin, UtilityPlan};
use crate::pg::copy::Statement;
use crate::pg::error::OrRaise;
use crate::pg::error::OrochiError;
use crate::pg::ffi::unguarded;
use crate::pg::memory::reserve;
use crate::pg::node::NodeRef;
use crate::pg::node::parse_tree::Utility;
use crate::pg::pg_sys::{
    self, CommandTag, DestReceiver, NodeTag, ParamListInfo, PlannedStmt, ProcessUtilityContext, QueryCompletion,
    QueryEnvironment,
};
use crate::pg::server::{extension_script, owner_code};
use crate::pg::transaction::state;
use crate::{ann, clients, columnar, columnstore, import, parquet, timescale, workers};
use pgrx::pg_guard;

#[pg_guard]
extern "C-unwind" fn flush_current() {
    write_buffer::flush_current();
}

/// Unguarded code, and a function that calls it from frames that an ERROR has to unwind.
struct Wrapped<'a> {
    wrapper: &'a dyn Fn(&dyn Fn()),
    body: &'a dyn Fn(),
}

#[pg_guard]
extern "C-unwind" fn call_wrapped(call: &Wrapped) {
    // SAFETY: the bodies in this file own nothing that an ERROR could leak.
    (call.wrapper)(&|| unsafe { pg_sys::ffi::pg_guard_ffi_boundary(call.body) });
}

/// Calls `body`, through `wrapper` if that is needed.
fn wrap_if(is_needed: bool, wrapper: &dyn Fn(&dyn Fn()), body: &dyn Fn()) {
    if !is_needed {
        return body();
    }
    // SAFETY: the utility hook's frames own nothing.
    unsafe { reserve::require() };
    call_wrapped(&Wrapped { wrapper, body });
}

/// The hook's arguments besides the statement. Invariant: they are those of a call that has not returned.
///
/// The methods take the hook's statement or a copy of it. Their frames own nothing, so an ERROR may skip them.
#[derive(Clone, Copy)]
struct Call {
    text: *const std::ffi::c_char,
    read_only: bool,
    context: ProcessUtilityContext::Type,
    params: ParamListInfo,
    environment: *mut QueryEnvironment,
    destination: *mut DestReceiver,
    completion: *mut QueryCompletion,
}

pub unsafe extern "C-unwind" fn process_utility(
    statement: *mut PlannedStmt,
    text: *const std::ffi::c_char,
    read_only: bool,
    context: ProcessUtilityContext::Type,
    params: ParamListInfo,
    environment: *mut QueryEnvironment,
    destination: *mut DestReceiver,
    completion: *mut QueryCompletion,
) {
    reserve::hold();
    let call = Call { text, read_only, context, params, environment, destination, completion };
    // SAFETY: ProcessUtility passes a planned utility statement, which lives until the hook returns.
    let statement = unsafe { UtilityPlan::new(statement) };
    // Read first, because some statements free their own parse tree.
    let is_transaction_control = statement.tag() == NodeTag::T_TransactionStmt;
    let is_confined = !call.is_top_level() && owner_code::is_confined();
    cluster::sequences::calls::synchronize();
    wrap_if(is_confined, &|body| owner_code::outside_statement(body), &|| call.dispatch(statement));
    cluster::sequences::calls::synchronize();
    if !is_transaction_control
        && call.is_top_level()
        && !cluster::metadata::map::is_absent()
        && release::may_be_needed()
    {
        release::after_client_statement();
    }
}

/// Adapts a step to the subsystems, which pass it the statement that they were given, or a changed copy.
fn on_pointer(step: impl Fn(UtilityPlan)) -> impl Fn(*mut PlannedStmt) {
    // SAFETY: a subsystem passes on the hook's statement, or a copy that holds another well-formed parse tree.
    move |statement| step(unsafe { UtilityPlan::new(statement) })
}

impl Call {
    fn origin(self) -> Origin {
        // SAFETY: by the type's invariant, both are arguments of a hook that has not returned.
        unsafe { Origin::new(self.text, self.context) }
    }

    /// Call it before guarded code, which may allocate.
    #[inline(always)]
    fn require_reserve(self) {
        // SAFETY: a `Call` is used only in the hook's frames, which own nothing.
        unsafe { reserve::require() }
    }

    fn is_top_level(self) -> bool {
        self.origin().is_top_level()
    }

    fn is_subcommand(self) -> bool {
        self.origin().is_subcommand()
    }

    /// The stages of a statement. `cluster::ddl::classification` decides what other nodes have to do with it.
    fn dispatch(self, statement: UtilityPlan) {
        if write_pause::may_delay(statement.node()) {
            self.require_reserve();
            write_pause::wait(statement.tag());
        }
        // The most frequent utility statements skip the checks for DDL.
        if let Some(transaction) = statement.node().as_transaction() {
            if transaction.is_two_phase() {
                self.require_reserve();
                // SAFETY: the node is the hook's PREPARE TRANSACTION, COMMIT PREPARED or ROLLBACK PREPARED.
                unsafe { cluster::transaction::before_prepare(transaction.raw()) };
            }
            return self.pass_on(statement);
        }
        // Propagated statements are edited in place, and one within a function has a cached tree.
        // SAFETY: the hook's frames own nothing.
        let statement = if self.read_only && is_here() { unsafe { statement.copy_unguarded() } } else { statement };
        let moves_vectors = ann::placement::may_concern(statement.node()) && {
            self.require_reserve();
            ann::placement::before(statement.node())
        };
        self.run_stages(statement);
        if moves_vectors {
            self.require_reserve();
            ann::placement::after();
        }
    }

    fn run_stages(self, statement: UtilityPlan) {
        if self.intercept(statement) {
            return;
        }
        if table_locks::may_concern(statement.tag()) && !self.is_subcommand() && !cluster::metadata::map::is_absent() {
            self.require_reserve();
            table_locks::before(statement.node());
        }
        let Some(statement) = self.rewrite(statement) else { return };
        self.check(statement);
        if !self.execute_concurrently(statement) {
            self.execute_everywhere(statement);
        }
    }

    /// Returns true if an alias extension or a dump has dealt with the statement, or it was propagated and is not for this node.
    fn intercept(self, statement: UtilityPlan) -> bool {
        let node = statement.node();
        // SAFETY: each subsystem gets a statement that its `may_concern` has accepted.
        unsafe {
            if is_here() {
                self.require_reserve();
                if !adapt::omit_missing(statement) {
                    return true;
                }
            }
            if ann::alias::may_concern(node.raw()) {
                self.require_reserve();
                if ann::alias::intercept(node.raw()) {
                    return true;
                }
            }
            if timescale::statements::may_concern(statement.tag()) {
                self.require_reserve();
                if timescale::statements::intercept(statement.raw(), &Next(&on_pointer(|plain| self.dispatch(plain)))) {
                    return true;
                }
            }
            dump::may_concern(node) && {
                self.require_reserve();
                dump::intercept(statement, self.origin())
            }
        }
    }

    /// The statement that covers a table's chunks and shards; `None` if it has been executed.
    fn rewrite(self, mut statement: UtilityPlan) -> Option<UtilityPlan> {
        if matches!(statement.tag(), NodeTag::T_CallStmt | NodeTag::T_ExecuteStmt) && !write::is_standalone() {
            self.require_reserve();
            // SAFETY: the arguments are the hook's.
            statement = unsafe { expressions::evaluate_arguments(statement, self.text, self.params) };
        }
        // COPY TO cannot read a hypertable or a distributed table, so it becomes a COPY of a query.
        if statement.node().as_copy().is_some() {
            self.require_reserve();
            // SAFETY: the statement is a COPY, and the result is null or a well-formed copy of it.
            statement = unsafe {
                write::copy::as_query(statement.raw()).as_mut().map_or(statement, |copy| UtilityPlan::new(copy))
            };
        }
        if parts::may_concern(statement.tag()) && !self.is_subcommand() {
            self.require_reserve();
            let needs_count = statement.tag() == NodeTag::T_CreateTableAsStmt && !self.is_top_level();
            let Some(rewritten) = parts::intercept(statement, self.is_top_level()) else {
                // SAFETY: the hook's completion is null or valid.
                if let Some(completion) = unsafe { self.completion.as_mut() }.filter(|_| needs_count) {
                    // SPI asserts this tag for a statement WITH DATA.
                    (completion.commandTag, completion.nprocessed) = (pg_sys::CommandTag::CMDTAG_SELECT, 0);
                }
                return None;
            };
            statement = rewritten;
        }
        if only::may_concern(statement.tag()) && !self.is_subcommand() {
            self.require_reserve();
            statement = only::include_shards(statement);
        }
        Some(statement)
    }

    /// Refuses a statement, or prepares this server for it.
    fn check(self, statement: UtilityPlan) {
        let copy = statement.node().as_copy();
        if needs_preparation(statement.tag()) {
            self.require_reserve();
            before_utility(statement);
        }
        if columnstore::statements::may_concern(statement.node()) && !self.is_subcommand() && !is_here() {
            self.require_reserve();
            columnstore::statements::before(statement.node());
        }
        let Some(copy) = copy else { return };
        // SAFETY: `copy` is the hook's statement, checked to be a COPY.
        unsafe {
            if clients::is_restore() {
                self.require_reserve();
                hypertable::continuous::restore::before_copy(copy.raw());
            }
            self.require_reserve();
            crate::mirror::guard::check_copy(&copy);
            if columnar::rewrites::may_concern_copy(copy.raw()) {
                self.require_reserve();
                columnar::rewrites::check_copy(copy.raw());
            }
        }
    }

    /// Returns true if it has executed a statement that takes several transactions.
    fn execute_concurrently(self, statement: UtilityPlan) -> bool {
        if statement.node().as_create_index().is_some_and(|create| create.concurrent) {
            self.require_reserve();
            // The hooks before this one have seen the client's statement, which is still running.
            let step = on_pointer(|step| Self { read_only: true, ..self }.dispatch(step));
            // SAFETY: the hook's frames keep no relation open.
            unsafe { indexes::create(statement, self.origin(), &Next(&step)) }
        } else if statement.node().as_drop().is_some_and(|drop| drop.concurrent) {
            self.require_reserve();
            drop_index::concurrently(statement, self.origin())
        } else {
            false
        }
    }

    /// Executes a statement here, then on the table's parts and on other nodes.
    fn execute_everywhere(self, statement: UtilityPlan) {
        // Read first, because some statements free their own parse tree.
        let tag = statement.tag();
        // SAFETY: each `after` gets the result of its `before` for this statement.
        unsafe {
            let (mut pending, mut follow_up, mut may_be_done) = (std::ptr::null_mut(), std::ptr::null_mut(), false);
            if classification::may_concern(tag) {
                if participant::is_active() || is_here() {
                    self.require_reserve();
                    if !adapt::omit_local(statement) {
                        return;
                    }
                    may_be_done = repeated::may_be_done(statement);
                }
                pending = statements::before(statement, self.origin());
            }
            if parts::may_concern(tag) {
                self.require_reserve();
                follow_up = parts::before(statement, self.is_subcommand());
            }
            wrap_if(may_be_done, &|body| repeated::execute(tag, body), &|| self.execute(statement));
            if !follow_up.is_null() {
                parts::after(follow_up, Stage::ThisNode);
            }
            if !pending.is_null() {
                statements::after(pending);
            }
            if !follow_up.is_null() {
                parts::after(follow_up, Stage::AllNodes);
            }
        }
    }

    /// Executes a statement on this node.
    fn execute(self, statement: UtilityPlan) {
        let (node, run) = (statement.node(), || self.run(statement));
        // SAFETY: the tag proves each cast, and these statements keep their parse trees.
        unsafe {
            match statement.tag() {
                NodeTag::T_CopyStmt => self.copy(statement),
                NodeTag::T_ConstraintsSetStmt => {
                    guard::names::translated(run);
                    if !write::is_standalone() {
                        self.require_reserve();
                        cluster::transaction::constraints::after(node.raw());
                    }
                }
                NodeTag::T_AlterTableStmt => {
                    let may_build = columnstore::statements::may_build_implicitly(node);
                    wrap_if(may_build, &columnstore::statements::deferring_builds, &|| self.alter_table(statement));
                    after_alter_table(statement);
                }
                // Only such a REINDEX can be concurrent, and its failure aborts the whole transaction.
                NodeTag::T_ReindexStmt if self.is_top_level() && !state::is_block() => {
                    self.require_reserve();
                    let next = companion_ddl::reindex_after(statement);
                    columnar::reindex::begin();
                    run();
                    if let Some(next) = next {
                        companion_ddl::before_second_reindex();
                        self.run(next);
                    }
                    columnar::reindex::end();
                }
                NodeTag::T_IndexStmt if self.is_subcommand() => guard::names::translated(run),
                NodeTag::T_IndexStmt => guard::names::translated(|| self.run_with_any_keys(statement)),
                NodeTag::T_RefreshMatViewStmt => {
                    self.require_reserve();
                    if !materialized::refresh(statement, self.origin(), &Next(&on_pointer(|plain| self.run(plain)))) {
                        self.run_keeping_parts(statement);
                    }
                }
                NodeTag::T_TruncateStmt => {
                    let restarts = node.cast::<pg_sys::TruncateStmt>().is_some_and(|truncate| truncate.restart_seqs);
                    self.run_keeping_parts(statement);
                    if restarts && !write::is_standalone() {
                        parking::after_restart_identity();
                    }
                }
                NodeTag::T_AlterSeqStmt if !write::is_standalone() => {
                    self.run_keeping_parts(parking::before_alter(statement));
                    parking::after_alter(statement);
                }
                NodeTag::T_CreateTrigStmt => {
                    self.run_keeping_parts(statement);
                    self.require_reserve();
                    crate::partitioning::parts::triggers::after_create(statement);
                }
                NodeTag::T_CreateExtensionStmt | NodeTag::T_AlterExtensionStmt => {
                    let is_ours = extension_script::is_run_by(node);
                    wrap_if(is_ours, &|body| extension_script::with_settings(body), &|| {
                        self.run_keeping_parts(statement)
                    });
                }
                NodeTag::T_CreateSchemaStmt | NodeTag::T_CommentStmt if self.is_restored(node) => {}
                NodeTag::T_CreateSeqStmt if self.is_subcommand() && !write::is_standalone() => {
                    self.run_keeping_parts(statement);
                    alter_table::after_create_sequence(statement);
                }
                _ => self.run_keeping_parts(statement),
            }
        }
    }

    /// # Safety
    /// The statement must be a COPY.
    unsafe fn copy(self, statement: UtilityPlan) {
        let node = statement.node().raw();
        // SAFETY: the node is a COPY, and the other arguments are the hook's.
        unsafe {
            if self.is_top_level()
                && cluster::moves::relocation::receive(Statement::new(node, self.text, self.environment))
            {
                return;
            }
            guard::names::translated(|| {
                if let Ok(rows) = u64::try_from(copy_data_files(
                    Statement::new(node, self.text, self.environment),
                    &statement.planned(),
                )) {
                    return report_copied(self.completion, rows);
                }
                // A confined operation loads plain tables, and parallel workers would not be confined.
                if owner_code::is_confined() || !execute_copy(node, self.text, self.environment, self.completion) {
                    if !copy_with_sequences(Statement::new(node, self.text, self.environment), self.completion) {
                        self.run(statement);
                    }
                    if !write_buffer::is_empty() {
                        flush_current();
                    }
                }
            });
        }
    }

    fn alter_table(self, statement: UtilityPlan) {
        if self.is_subcommand() {
            return self.run_keeping_parts(statement);
        }
        let with_any_keys = |statement| self.run_with_any_keys(statement);
        let alter = |statement| {
            if !alter_table::execute(statement, self.origin(), &Next(&on_pointer(with_any_keys))) {
                with_any_keys(statement);
            }
        };
        let with_parts = || {
            if !parts::alter_table(statement, self.origin(), &Next(&on_pointer(alter))) {
                alter(statement);
            }
        };
        // SAFETY: neither the closures nor the hook's frames own anything.
        unsafe { guard::names::translated(with_parts) }
    }

    /// Whether a restore's CREATE SCHEMA or COMMENT has nothing to do.
    fn is_restored(self, statement: NodeRef) -> bool {
        self.require_reserve();
        // SAFETY: the statement comes from a handle, and the name is a static C string.
        unsafe { crate::pg::server::restored::is_done(statement.raw(), workers::EXTENSION.as_ptr()) }
    }

    fn run_with_any_keys(self, statement: UtilityPlan) {
        if !single_shard::execute_with_any_keys(statement, &Next(&on_pointer(|plain| self.run(plain)))) {
            self.run(statement);
        }
    }

    fn run_keeping_parts(self, statement: UtilityPlan) {
        let node = statement.node();
        wrap_if(parts::may_separate(node), &|body| parts::around(node, body), &|| self.run(statement))
    }

    fn run(self, statement: UtilityPlan) {
        let tag = statement.tag();
        wrap_if(owner_code::is_confined(), &|body| owner_code::utility_statement(tag, body), &|| {
            self.pass_on(statement)
        });
    }

    fn pass_on(self, statement: UtilityPlan) {
        let Self { text, read_only, context, params, environment, destination, completion } = self;
        let next = PREVIOUS.get().and_then(|p| p.process_utility).unwrap_or(unguarded::standard_ProcessUtility);
        // SAFETY: the statement is the hook's or a copy, and the other arguments belong to the call that is still running.
        unsafe { next(statement.raw(), text, read_only, context, params, environment, destination, completion) }
    }
}

/// Executes a COPY in place of PostgreSQL; true if it is done. Libraries that were loaded earlier then do not see the statement.
/// If there are any, parallel COPY is therefore off, and an auditing library also gets COPY into local hypertables.
///
/// # Safety
/// The arguments must be those of the hook, the statement a COPY.
unsafe fn execute_copy(
    statement: *mut pg_sys::CopyStmt,
    text: *const std::ffi::c_char,
    environment: *mut QueryEnvironment,
    completion: *mut QueryCompletion,
) -> bool {
    // SAFETY: the utility hook has checked that its statement is a COPY.
    unsafe {
        let statement = Statement::new(statement, text, environment);
        if !write::is_standalone() {
            reserve::require();
            if let Ok(rows) = u64::try_from(copy_to_nodes(statement)) {
                if !write_buffer::is_empty() {
                    flush_current();
                }
                report_copied(completion, rows);
                return true;
            }
        }
        let is_only_hook = PREVIOUS.get().is_some_and(|previous| previous.process_utility.is_none());
        let is_audited = PREVIOUS.get().is_some_and(|previous| previous.checks_permissions);
        if !is_only_hook && is_audited || !statement.reads_into_table() {
            return false;
        }
        let rows = copy_from(statement, is_only_hook && statement.fills_table());
        let Ok(rows) = u64::try_from(rows) else { return false };
        report_copied(completion, rows);
        true
    }
}

/// Executes a COPY whose defaults need the cluster's sequence functions; true if it is done.
///
/// # Safety
/// `completion` must be the hook's.
unsafe fn copy_with_sequences(statement: Statement, completion: *mut QueryCompletion) -> bool {
    // An auditing library must see the statement.
    let is_audited = PREVIOUS.get().is_some_and(|it| it.process_utility.is_some() && it.checks_permissions);
    if write::is_standalone() || owner_code::is_confined() || is_audited {
        return false;
    }
    let Ok(rows) = u64::try_from(cluster::sequences::calls::copy::execute(statement)) else { return false };
    // SAFETY: the hook's completion is null or valid.
    unsafe { report_copied(completion, rows) };
    true
}

/// # Safety
/// `completion` must be null or valid.
unsafe fn report_copied(completion: *mut QueryCompletion, rows: u64) {
    // SAFETY: the utility hook's completion is null, or lives until it returns.
    if let Some(completion) = unsafe { completion.as_mut() } {
        completion.commandTag = CommandTag::CMDTAG_COPY;
        completion.nprocessed = rows;
    }
}

/// The number of rows, or -1 unless the format is Parquet or JSON, or the input is in S3.
#[pg_guard]
extern "C-unwind" fn copy_data_files(statement: Statement, planned: &PlannedStmt) -> i64 {
    let is_parquet = parquet::is_requested(&statement);
    if !is_parquet && !import::copy::is_requested(&statement) {
        return -1;
    }
    let kind = if is_parquet { "with format parquet" } else { "from S3 or with format json" };
    let refuse =
        |why: &str, hint| Err(OrochiError::Unsupported { what: format!("cannot use COPY {kind} {why}"), hint });
    let rows = match statement.reads_into_table() {
        _ if owner_code::is_confined() => refuse("in a function that a table conversion or move calls", None),
        true if PREVIOUS.get().is_some_and(|it| it.process_utility.is_some() && it.checks_permissions) => refuse(
            "where an auditing library would not see it",
            Some("List orochi before that library in shared_preload_libraries."),
        ),
        true if is_parquet => parquet::import(&statement),
        true => import::copy::import(&statement),
        false => parquet::export(&statement, planned),
    }
    .or_raise();
    if !write_buffer::is_empty() {
        write_buffer::flush_current();
    }
    rows.cast_signed()
}

/// The number of rows, or -1 if the table is local.
#[pg_guard]
extern "C-unwind" fn copy_to_nodes(statement: Statement) -> i64 {
    write::copy::fill(&statement, hypertable::copy::router)
        .or_raise()
        .map_or(-1, |rows| i64::try_from(rows).unwrap_or(i64::MAX))
}

/// The number of rows, or -1 if the statement is left to PostgreSQL. Errors keep all their fields.
#[pg_guard]
extern "C-unwind" fn copy_from(statement: Statement, may_use_workers: bool) -> i64 {
    let rows = hypertable::copy::execute(&statement).or_else(|| {
        (may_use_workers && columnar::copy::is_wanted()).then(|| columnar::copy::execute(&statement)).flatten()
    });
    rows.map_or(-1, |rows| i64::try_from(rows).unwrap_or(i64::MAX))
}

/// True for the kinds of statement that [`before_utility`] does something about.
fn needs_preparation(tag: NodeTag) -> bool {
    use NodeTag::*;
    matches!(tag, T_SecLabelStmt | T_DiscardStmt) || workers::may_need_database_alone(tag)
}

#[pg_guard]
extern "C-unwind" fn before_utility(statement: UtilityPlan) {
    // SAFETY: each function gets the hook's statement, checked to be of its kind.
    unsafe {
        match statement.node().utility() {
            Utility::SecurityLabel(statement) => label::before_statement(statement),
            Utility::Discard(discard) => cluster::transport::discard(discard.raw()),
            _ => workers::hold_for_statement(statement.node().raw()),
        }
    }
}

#[pg_guard]
extern "C-unwind" fn after_alter_table(statement: UtilityPlan) {
    let Some(alter) = statement.node().as_alter_table() else { return };
    partitions::after_alter_table(alter);
    // SAFETY: ALTER TABLE keeps its parse tree after execution.
    unsafe { columnar::statements::after_alter_table(alter.raw()) }
}
