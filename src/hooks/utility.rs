//! The hook around statements that are not planned.

use super::PREVIOUS;
use crate::cluster::connection::participant;
use crate::cluster::tables::conversion::single_shard;
use crate::cluster::tables::ddl::{
    adapt, alter_table, classification, drop_index, indexes, only, repeated, statements,
};
use crate::cluster::tables::sequences::parking;
use crate::cluster::tables::unsharded::materialized;
use crate::cluster::tables::{dump, is_here, partitions, write_pause};
use crate::cluster::{self, write};
use crate::columnar;
use crate::columnar::write::write_buffer;
use crate::hypertable::{self, guard};
use crate::parquet;
use crate::partitioning::parts::statements::{self as parts, Next, Stage};
use crate::pg::catalog::label;
use crate::pg::compat;
use crate::pg::copy::Statement;
use crate::pg::error::OrRaise;
use crate::pg::error::OrochiError;
use crate::pg::error::error_fields;
use crate::pg::ffi::unguarded;
use crate::pg::memory::reserve;
use crate::pg::node::Ref;
use crate::pg::pg_sys::*;
use crate::pg::server::owner_code;
use crate::{ann, timescale, workers};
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
    error_fields::keep(|| (call.wrapper)(&|| unsafe { ffi::pg_guard_ffi_boundary(call.body) }));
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

type Planned = Ref<PlannedStmt>;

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
    // SAFETY: core passes a well-formed utility statement.
    let statement = unsafe { Ref::of(statement) };
    let is_confined = !call.is_top_level() && owner_code::is_confined();
    cluster::session::sequences::synchronize();
    wrap_if(is_confined, &|body| owner_code::outside_statement(body), &|| call.dispatch(statement));
    cluster::session::sequences::synchronize();
}

fn tag_of(statement: Planned) -> NodeTag {
    // SAFETY: the hook only gets utility statements.
    unsafe { (*statement.utilityStmt).type_ }
}

/// Adapts a step to the subsystems, which pass it the statement that they were given, or a changed copy.
fn on_pointer(step: impl Fn(Planned)) -> impl Fn(*mut PlannedStmt) {
    // SAFETY: such a statement is well-formed.
    move |statement| step(unsafe { Ref::of(statement) })
}

impl Call {
    fn is_top_level(self) -> bool {
        self.context == ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL
    }

    fn is_subcommand(self) -> bool {
        self.context == ProcessUtilityContext::PROCESS_UTILITY_SUBCOMMAND
    }

    /// The stages of a statement. `cluster::tables::classification` decides what other nodes have to do with it.
    fn dispatch(self, statement: Planned) {
        // SAFETY: the statement is well-formed, and the tag proves the cast.
        unsafe {
            if write_pause::may_delay(statement.utilityStmt) {
                reserve::require();
                write_pause::wait(tag_of(statement));
            }
            // The most frequent utility statements skip the checks for DDL.
            if tag_of(statement) == NodeTag::T_TransactionStmt {
                before_transaction_statement(statement.utilityStmt.cast());
                return self.pass_on(statement);
            }
        }
        // Propagated statements are edited in place, and one within a function has a cached tree.
        let statement = if self.read_only && is_here() { private_copy(statement) } else { statement };
        if self.intercept(statement) {
            return;
        }
        let Some(statement) = self.rewrite(statement) else { return };
        self.check(statement);
        if !self.execute_concurrently(statement) {
            self.execute_everywhere(statement);
        }
    }

    /// Returns true if an alias extension or a dump has dealt with the statement, or it was propagated and is not for this node.
    fn intercept(self, statement: Planned) -> bool {
        let node = statement.utilityStmt;
        // SAFETY: each subsystem gets a statement that its `may_concern` has accepted.
        unsafe {
            if is_here() {
                reserve::require();
                if !adapt::omit_missing(node) {
                    return true;
                }
            }
            if ann::alias::may_concern(node) {
                reserve::require();
                if ann::alias::intercept(node) {
                    return true;
                }
            }
            if timescale::statements::may_concern(tag_of(statement)) {
                reserve::require();
                if timescale::statements::intercept(statement.raw(), &Next(&on_pointer(|plain| self.dispatch(plain)))) {
                    return true;
                }
            }
            dump::may_concern(node) && {
                reserve::require();
                dump::intercept(node, self.text)
            }
        }
    }

    /// The statement that covers a table's chunks and shards; `None` if it has been executed.
    fn rewrite(self, statement: Planned) -> Option<Planned> {
        // SAFETY: each function returns its argument or a well-formed copy, and `intercept` may return null.
        unsafe {
            let mut statement = Ref::of(read_whole(statement.raw()));
            if parts::may_concern(tag_of(statement)) && !self.is_subcommand() {
                reserve::require();
                statement = Ref::new(parts::intercept(statement.raw(), self.is_top_level()))?;
            }
            if only::may_concern(tag_of(statement)) && !self.is_subcommand() {
                reserve::require();
                statement = Ref::of(only::include_shards(statement.raw()));
            }
            Some(statement)
        }
    }

    /// Refuses a statement, or prepares this server for it.
    fn check(self, statement: Planned) {
        let (node, tag) = (statement.utilityStmt, tag_of(statement));
        // SAFETY: the tag proves each cast.
        unsafe {
            if concerns_us(tag) {
                reserve::require();
                before_utility(node);
            }
            if tag == NodeTag::T_CopyStmt && crate::pg::server::restored::has_dump_settings() {
                reserve::require();
                hypertable::continuous::restore::before_copy(node.cast());
            }
            if tag == NodeTag::T_CopyStmt {
                reserve::require();
                crate::mirror::guard::check_copy(&Ref::of(node.cast()));
            }
            if tag == NodeTag::T_CopyStmt && columnar::rewrites::may_concern_copy(node.cast()) {
                reserve::require();
                columnar::rewrites::check_copy(node.cast());
            }
        }
    }

    /// Returns true if it has executed a statement that takes several transactions.
    fn execute_concurrently(self, statement: Planned) -> bool {
        let node = statement.utilityStmt;
        // SAFETY: the tag proves each cast.
        unsafe {
            match tag_of(statement) {
                NodeTag::T_IndexStmt if (*node.cast::<IndexStmt>()).concurrent => {
                    reserve::require();
                    indexes::create(statement.raw(), self.text, self.context)
                }
                NodeTag::T_DropStmt if (*node.cast::<DropStmt>()).concurrent => {
                    reserve::require();
                    drop_index::concurrently(node.cast(), self.context)
                }

                _ => false,
            }
        }
    }

    /// Executes a statement here, then on the table's parts and on other nodes.
    fn execute_everywhere(self, statement: Planned) {
        // Read first, because some statements free their own parse tree.
        let (node, tag) = (statement.utilityStmt, tag_of(statement));
        // SAFETY: each `after` gets the result of its `before` for this statement.
        unsafe {
            let (mut pending, mut follow_up, mut may_be_done) = (std::ptr::null_mut(), std::ptr::null_mut(), false);
            if classification::may_concern(tag) {
                if participant::is_active() || is_here() {
                    reserve::require();
                    if !adapt::omit_local(node) {
                        return;
                    }
                    may_be_done = repeated::may_be_done(node);
                }
                pending = statements::before(statement.raw(), self.text, self.context);
            }
            if parts::may_concern(tag) {
                reserve::require();
                follow_up = parts::before(node, self.is_subcommand());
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
    fn execute(self, statement: Planned) {
        let (node, run) = (statement.utilityStmt, || self.run(statement));
        // SAFETY: the tag proves each cast, and these statements keep their parse trees.
        unsafe {
            match tag_of(statement) {
                NodeTag::T_CopyStmt => self.copy(statement),
                NodeTag::T_ConstraintsSetStmt => {
                    guard::names::translated(run);
                    if !write::is_alone() {
                        reserve::require();
                        cluster::connection::constraints::after(node.cast());
                    }
                }
                NodeTag::T_AlterTableStmt => {
                    self.alter_table(statement);
                    after_alter_table(node.cast());
                }
                // Only such a one can be concurrent, and an error in it is one of the whole transaction.
                NodeTag::T_ReindexStmt if self.is_top_level() && !IsTransactionBlock() => {
                    columnar::reindex::begin();
                    run();
                    columnar::reindex::end();
                }
                NodeTag::T_IndexStmt if self.is_subcommand() => guard::names::translated(run),
                NodeTag::T_IndexStmt => guard::names::translated(|| self.run_with_any_keys(statement)),
                NodeTag::T_RefreshMatViewStmt => {
                    reserve::require();
                    if !materialized::refresh(statement.raw(), self.text, &Next(&on_pointer(|plain| self.run(plain)))) {
                        self.run_keeping_parts(statement);
                    }
                }
                NodeTag::T_TruncateStmt => {
                    self.run_keeping_parts(statement);
                    if (*node.cast::<TruncateStmt>()).restart_seqs && !write::is_alone() {
                        parking::after_restart_identity();
                    }
                }
                NodeTag::T_AlterSeqStmt if !write::is_alone() => {
                    self.run_keeping_parts(Ref::of(parking::before_alter(statement.raw())));
                    parking::after_alter(node.cast());
                }
                NodeTag::T_CreateTrigStmt => {
                    self.run_keeping_parts(statement);
                    reserve::require();
                    crate::partitioning::parts::triggers::after_create(node.cast());
                }
                NodeTag::T_CreateSchemaStmt | NodeTag::T_CommentStmt if is_restored(node) => {}
                NodeTag::T_VacuumStmt => {
                    self.run_keeping_parts(statement);
                    compat::restore_prefetch();
                }
                NodeTag::T_CreateSeqStmt if self.is_subcommand() && !write::is_alone() => {
                    self.run_keeping_parts(statement);
                    alter_table::after_create_sequence(node.cast());
                }
                _ => self.run_keeping_parts(statement),
            }
        }
    }

    /// # Safety
    /// The statement must be a COPY.
    unsafe fn copy(self, statement: Planned) {
        let node = statement.utilityStmt.cast();
        // SAFETY: the node is a COPY, and the other arguments are the hook's.
        unsafe {
            if self.is_top_level()
                && cluster::tables::relocation::receive(Statement::new(node, self.text, self.environment))
            {
                return;
            }
            guard::names::translated(|| {
                if let Ok(rows) =
                    u64::try_from(copy_parquet(Statement::new(node, self.text, self.environment), &statement))
                {
                    return report_copied(self.completion, rows);
                }
                // A confined operation loads plain tables, and parallel workers would not be confined.
                if owner_code::is_confined() || !copies(node, self.text, self.environment, self.completion) {
                    if !copies_with_sequences(Statement::new(node, self.text, self.environment), self.completion) {
                        self.run(statement);
                    }
                    if !write_buffer::is_empty() {
                        flush_current();
                    }
                }
            });
        }
    }

    /// # Safety
    /// The statement must be an ALTER TABLE.
    unsafe fn alter_table(self, statement: Planned) {
        if self.is_subcommand() {
            return self.run_keeping_parts(statement);
        }
        let with_any_keys = on_pointer(|statement| self.run_with_any_keys(statement));
        // SAFETY: both functions get an ALTER TABLE with its text, and pass on that or a copy.
        unsafe {
            let alter = |statement| {
                if !alter_table::execute(statement, self.text, &Next(&with_any_keys)) {
                    with_any_keys(statement);
                }
            };
            guard::names::translated(|| {
                if !parts::alter_table(statement.raw(), self.text, &Next(&alter)) {
                    alter(statement.raw());
                }
            });
        }
    }

    fn run_with_any_keys(self, statement: Planned) {
        // SAFETY: the function checks the statement's tag itself.
        if !unsafe { single_shard::execute_with_any_keys(statement.raw(), &Next(&on_pointer(|plain| self.run(plain)))) }
        {
            self.run(statement);
        }
    }

    fn run_keeping_parts(self, statement: Planned) {
        let node = statement.utilityStmt;
        // SAFETY: `around` gets a statement that `may_separate` has accepted.
        unsafe { wrap_if(parts::may_separate(node), &|body| parts::around(node, body), &|| self.run(statement)) }
    }

    fn run(self, statement: Planned) {
        let tag = tag_of(statement);
        wrap_if(owner_code::is_confined(), &|body| owner_code::utility_statement(tag, body), &|| {
            self.pass_on(statement)
        });
    }

    fn pass_on(self, statement: Planned) {
        let Self { text, read_only, context, params, environment, destination, completion } = self;
        let next = PREVIOUS.get().and_then(|p| p.process_utility).unwrap_or(unguarded::standard_ProcessUtility);
        // SAFETY: the arguments are the hook's own.
        unsafe { next(statement.raw(), text, read_only, context, params, environment, destination, completion) }
    }
}

/// # Safety
/// `statement` must be the utility hook's.
unsafe fn before_transaction_statement(statement: *mut TransactionStmt) {
    use TransactionStmtKind::{TRANS_STMT_COMMIT_PREPARED, TRANS_STMT_PREPARE, TRANS_STMT_ROLLBACK_PREPARED};
    // SAFETY: `before_prepare` gets only its three kinds, and the utility hook's frames own nothing.
    unsafe {
        if matches!((*statement).kind, TRANS_STMT_PREPARE | TRANS_STMT_COMMIT_PREPARED | TRANS_STMT_ROLLBACK_PREPARED) {
            reserve::require();
            cluster::transaction::before_prepare(statement);
        }
    }
}

/// Whether there is nothing to do for a statement that makes a schema or a comment.
///
/// # Safety
/// `statement` must be valid.
unsafe fn is_restored(statement: *mut Node) -> bool {
    // SAFETY: the statement is the utility hook's, whose frame owns nothing.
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
    // SAFETY: the statement is the utility hook's, whose frame owns nothing.
    unsafe {
        if (*(*statement).utilityStmt).type_ != NodeTag::T_CopyStmt {
            return statement;
        }
        reserve::require();
        let changed = write::copy::as_query(statement);
        if changed.is_null() { statement } else { changed }
    }
}

/// Executes a COPY in place of PostgreSQL; true if it is done. Libraries that were loaded earlier then do not see the statement.
/// If there are any, parallel COPY is therefore off, and an auditing library also gets COPY into local hypertables.
///
/// # Safety
/// The arguments must be those of the hook, the statement a COPY.
unsafe fn copies(
    statement: *mut CopyStmt,
    text: *const std::ffi::c_char,
    environment: *mut QueryEnvironment,
    completion: *mut QueryCompletion,
) -> bool {
    // SAFETY: the utility hook has checked that its statement is a COPY.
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
        let is_audited = PREVIOUS.get().is_some_and(|previous| previous.checks_permissions);
        if !alone && is_audited || !statement.fills_table() {
            return false;
        }
        let rows = copy_from(statement, alone);
        let Ok(rows) = u64::try_from(rows) else { return false };
        report_copied(completion, rows);
        true
    }
}

/// Executes a COPY whose defaults need the cluster's sequence functions; true if it is done.
///
/// # Safety
/// `completion` must be the hook's.
unsafe fn copies_with_sequences(statement: Statement, completion: *mut QueryCompletion) -> bool {
    // An auditing library must see the statement.
    let is_audited = PREVIOUS.get().is_some_and(|it| it.process_utility.is_some() && it.checks_permissions);
    if write::is_alone() || owner_code::is_confined() || is_audited {
        return false;
    }
    let Ok(rows) = u64::try_from(cluster::session::sequences::copy::execute(statement)) else { return false };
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

/// The number of rows, or -1 if the format is not Parquet.
#[pg_guard]
extern "C-unwind" fn copy_parquet(statement: Statement, planned: &PlannedStmt) -> i64 {
    error_fields::keep(|| {
        if !parquet::is_requested(&statement) {
            return -1;
        }
        let refuse = |why: &str, hint| {
            Err(OrochiError::Unsupported { what: format!("cannot use COPY with format parquet {why}"), hint })
        };
        let rows = match statement.reads_into_table() {
            _ if owner_code::is_confined() => refuse("in a function that a table conversion or move calls", None),
            true if PREVIOUS.get().is_some_and(|it| it.process_utility.is_some() && it.checks_permissions) => refuse(
                "where an auditing library would not see it",
                Some("List orochi before that library in shared_preload_libraries."),
            ),
            true => parquet::import(&statement),
            false => parquet::export(&statement, planned),
        }
        .or_raise();
        if !write_buffer::is_empty() {
            write_buffer::flush_current();
        }
        rows.cast_signed()
    })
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
unsafe extern "C-unwind" fn copy_from(statement: Statement, may_use_workers: bool) -> i64 {
    error_fields::keep(|| {
        let rows = hypertable::copy::execute(&statement).or_else(|| {
            (may_use_workers && columnar::copy::is_wanted()).then(|| columnar::copy::execute(&statement)).flatten()
        });
        rows.map_or(-1, |rows| i64::try_from(rows).unwrap_or(i64::MAX))
    })
}

/// True for the kinds of statement that [`before_utility`] does something about.
fn concerns_us(tag: NodeTag) -> bool {
    use NodeTag::*;
    matches!(tag, T_SecLabelStmt | T_VacuumStmt | T_DiscardStmt) || workers::may_need_database_alone(tag)
}

/// # Safety
/// `node` must be a valid utility statement.
#[pg_guard]
unsafe extern "C-unwind" fn before_utility(node: *mut Node) {
    // SAFETY: each cast follows the node's tag.
    unsafe {
        match (*node).type_ {
            NodeTag::T_SecLabelStmt => label::before_statement(node.cast()),

            NodeTag::T_VacuumStmt => compat::stop_prefetch(),
            NodeTag::T_DiscardStmt => cluster::connection::discard(node.cast()),
            _ => workers::hold_for_statement(node),
        }
    }
}

/// # Safety
/// `statement` must be an ALTER TABLE statement that has been executed.
#[pg_guard]
unsafe extern "C-unwind" fn after_alter_table(statement: *mut AlterTableStmt) {
    // SAFETY: ALTER TABLE keeps its parse tree after execution.
    unsafe {
        partitions::after_alter_table(&*statement);
        columnar::statements::after_alter_table(statement);
    }
}

fn private_copy(statement: Planned) -> Planned {
    // SAFETY: copies a valid tree. The call is unguarded, like the hook's frames.
    unsafe { Ref::of(unguarded::copyObjectImpl(statement.raw().cast()).cast()) }
}
