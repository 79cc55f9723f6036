//! The hook around statements that are not planned.

use super::PREVIOUS;
use crate::cluster::tables::{
    alter_table, drop_index, dump, indexes, only, partitions, single_shard, statements, write_pause,
};
use crate::cluster::{self, write};
use crate::columnar::write::write_buffer;
use crate::columnar::{self, am};
use crate::hypertable::{self, guard};
use crate::partitioning::parts::statements::{self as parts, Next, Stage};
use crate::pg::catalog::label;
use crate::pg::commands::truncate;
use crate::pg::compat;
use crate::pg::copy::Statement;
use crate::pg::error::OrRaise;
use crate::pg::error::error_fields;
use crate::pg::ffi::unguarded;
use crate::pg::memory::reserve;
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
    // SAFETY: the arguments are passed on unchanged.
    let body =
        || unsafe { dispatch(statement, text, read_only, context, params, environment, destination, completion) };
    let is_nested = context != ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL;
    wrap_if(is_nested && owner_code::is_confined(), &|body| owner_code::outside_statement(body), &body);
}

unsafe extern "C-unwind" fn dispatch(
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
        let original = (*statement).utilityStmt;
        if write_pause::may_delay(original) {
            reserve::require();
            write_pause::wait((*original).type_);
        }
        let next = PREVIOUS.get().and_then(|p| p.process_utility).unwrap_or(unguarded::standard_ProcessUtility);
        let pass_on =
            |statement| next(statement, text, read_only, context, params, environment, destination, completion);
        // The most frequent utility statements skip the checks for DDL.
        if (*original).type_ == NodeTag::T_TransactionStmt {
            use TransactionStmtKind::{TRANS_STMT_COMMIT_PREPARED, TRANS_STMT_PREPARE, TRANS_STMT_ROLLBACK_PREPARED};
            let kind = (*original.cast::<TransactionStmt>()).kind;
            if matches!(kind, TRANS_STMT_PREPARE | TRANS_STMT_COMMIT_PREPARED | TRANS_STMT_ROLLBACK_PREPARED) {
                reserve::require();
                cluster::transaction::before_prepare(original.cast());
            }
            return pass_on(statement);
        }
        let run = |statement: *mut PlannedStmt| {
            let tag = (*(*statement).utilityStmt).type_;
            wrap_if(owner_code::is_confined(), &|body| owner_code::utility_statement(tag, body), &|| {
                pass_on(statement)
            });
        };
        if ann::alias::may_concern(original) {
            reserve::require();
            if ann::alias::intercept(original) {
                return;
            }
        }
        if timescale::statements::may_concern((*original).type_) {
            reserve::require();
            let execute =
                |plain| dispatch(plain, text, read_only, context, params, environment, destination, completion);
            if timescale::statements::intercept(statement, &Next(&execute)) {
                return;
            }
        }
        if dump::may_concern(original) {
            reserve::require();
            if dump::intercept(original, text) {
                return;
            }
        }
        let mut statement = read_whole(statement);
        let is_subcommand = context == ProcessUtilityContext::PROCESS_UTILITY_SUBCOMMAND;
        if parts::may_concern((*original).type_) && !is_subcommand {
            reserve::require();
            statement = parts::intercept(statement, context == ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL);
            if statement.is_null() {
                return;
            }
        }
        if only::may_concern((*(*statement).utilityStmt).type_) && !is_subcommand {
            reserve::require();
            statement = only::include_shards(statement);
        }
        let node = (*statement).utilityStmt;
        // Asked before: some statements free their own parse tree.
        let tag = (*node).type_;
        if concerns_us(tag) {
            reserve::require();
            before_utility(node);
        }
        if tag == NodeTag::T_CopyStmt && crate::pg::server::restored::has_dump_settings() {
            reserve::require();
            hypertable::continuous::restore::before_copy(node.cast());
        }
        if tag == NodeTag::T_CopyStmt && columnar::rewrites::may_concern_copy(node.cast()) {
            reserve::require();
            columnar::rewrites::check_copy(node.cast());
        }
        if tag == NodeTag::T_IndexStmt && (*node.cast::<IndexStmt>()).concurrent {
            reserve::require();
            if indexes::create(statement, text, context) {
                return;
            }
        }
        if tag == NodeTag::T_DropStmt && (*node.cast::<DropStmt>()).concurrent {
            reserve::require();
            if drop_index::concurrently(node.cast(), context) {
                return;
            }
        }
        let pending = match statements::may_concern(tag) {
            true => statements::before(statement, text, context),
            false => std::ptr::null_mut(),
        };
        let mut follow_up = std::ptr::null_mut();
        if parts::may_concern(tag) {
            reserve::require();
            follow_up = parts::before(node, is_subcommand);
        }
        let execute = || run(statement);
        let run_with_any_keys = |statement| {
            if !single_shard::execute_with_any_keys(statement, &Next(&run)) {
                run(statement);
            }
        };
        match tag {
            NodeTag::T_CopyStmt
                if context == ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL
                    && cluster::tables::relocation::receive(Statement::new(node.cast(), text, environment)) => {}
            NodeTag::T_CopyStmt => guard::names::translated(|| {
                // A confined operation loads plain tables, and parallel workers would not be confined.
                if owner_code::is_confined() || !copies(node.cast(), text, environment, completion) {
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
            NodeTag::T_AlterTableStmt if !is_subcommand => guard::names::translated(|| {
                let alter = |statement| {
                    if !alter_table::execute(statement, text, &Next(&run_with_any_keys)) {
                        run_with_any_keys(statement);
                    }
                };
                if !parts::alter_table(statement, text, &Next(&alter)) {
                    alter(statement);
                }
            }),
            // Only such a one can be concurrent, and an error in it is one of the whole transaction.
            NodeTag::T_ReindexStmt
                if context == ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL && !IsTransactionBlock() =>
            {
                columnar::reindex::begin();
                execute();
                columnar::reindex::end();
            }
            NodeTag::T_IndexStmt if !is_subcommand => guard::names::translated(|| run_with_any_keys(statement)),
            NodeTag::T_IndexStmt => guard::names::translated(execute),
            NodeTag::T_TruncateStmt if truncates(node.cast()) => {}
            NodeTag::T_CreateSchemaStmt | NodeTag::T_CommentStmt if is_restored(node) => {}
            _ => wrap_if(parts::may_separate(node), &|body| parts::around(node, body), &execute),
        }
        match tag {
            NodeTag::T_VacuumStmt => compat::restore_prefetch(),
            NodeTag::T_AlterTableStmt => after_alter_table(node.cast()),
            NodeTag::T_CreateSeqStmt if is_subcommand && !write::is_alone() => {
                alter_table::after_create_sequence(node.cast())
            }
            _ => {}
        }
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

/// Executes a TRUNCATE in place of PostgreSQL, unless an earlier library hooks utility statements; true if it is done.
///
/// # Safety
/// `statement` must be valid.
unsafe fn truncates(statement: *mut TruncateStmt) -> bool {
    let alone = PREVIOUS.get().is_some_and(|previous| previous.process_utility.is_none());
    // SAFETY: the statement is the utility hook's, whose frame owns nothing.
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
    // SAFETY: the utility hook has checked the statement's tag.
    error_fields::keep(|| unsafe { truncate::execute(statement, am::is_columnar) })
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

/// # Safety
/// `completion` must be null or valid.
unsafe fn report_copied(completion: *mut QueryCompletion, rows: u64) {
    // SAFETY: the utility hook's completion is null, or lives until it returns.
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
    let publishes = matches!(tag, T_CreatePublicationStmt | T_AlterPublicationStmt);
    publishes || matches!(tag, T_SecLabelStmt | T_VacuumStmt | T_DiscardStmt) || workers::may_need_database_alone(tag)
}

/// # Safety
/// `node` must be a valid utility statement.
#[pg_guard]
unsafe extern "C-unwind" fn before_utility(node: *mut Node) {
    // SAFETY: each cast follows the node's tag.
    unsafe {
        match (*node).type_ {
            NodeTag::T_SecLabelStmt => label::before_statement(node.cast()),
            NodeTag::T_CreatePublicationStmt | NodeTag::T_AlterPublicationStmt => {
                columnar::statements::check_publication(node)
            }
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
