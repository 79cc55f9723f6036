//! COPY of distributed and reference tables. The coordinator parses the rows and routes them like those of an INSERT.

mod buffer;

use super::dispatch::Dispatcher;
use super::errors::unsupported;
use super::execute::insert::Inserter;
use super::reference::capture::{self, Capture};
use super::row_store::Row;
use super::scope::Scope;
use super::target::{self, Target};
use super::triggers::Triggers;
use super::{fragment, tree, volatile};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::{map, part};
use crate::cluster::participant::relay;
use crate::cluster::planner::write::validate;
use crate::cluster::sequences::calls::copy::draws_remotely;
use crate::cluster::transaction::unseen;
use crate::pg::catalog::{RelKind, unsharded};
use crate::pg::copy::{CopyInput, Load, Router, Statement};
use crate::pg::error::OrochiError;
use crate::pg::executor::{CompiledExpr, SlotKind};
use crate::pg::node::{Command, Nil, NodeList, NodeRef, Ref, child, dml, parse_tree, set};
use crate::pg::pg_sys::{CopyStmt, PlannedStmt};
use crate::pg::statement::standalone::with_executor;
use crate::pg::statement::supplied_columns;
use crate::pg::statement::triggers::TriggerLevel;
use crate::pg::transaction::ids::Cid;
use crate::pg::{Rel, check_for_interrupts, server};
use buffer::{CopyBuffer, CopyError};
use std::ptr::null_mut;

/// Executes COPY FROM for a table that involves other nodes, and returns the number of rows. `None` if it is left to
/// PostgreSQL. `router` routes the local rows to their partitions.
pub fn fill(statement: &Statement, router: fn(&Load) -> Box<dyn Router>) -> Result<Option<u64>, OrochiError> {
    if !statement.reads_into_table() {
        return Ok(None);
    }
    let part = statement.without(part::COPY_OPTION);
    if let (Some((_, version)), Some(map)) = (&part, map::current()?) {
        map::check_version(&map, version.parse().unwrap_or(0))?;
    }
    let (statement, is_part) = part.as_ref().map_or((statement, false), |(statement, _)| (statement, true));
    let Some(oid) = statement.open().map(|open| open.rel().oid()) else { return Ok(None) };
    crate::cluster::metadata::placement::check_copy(oid, part.as_ref().and_then(|(_, version)| version.parse().ok()))?;
    let open = target::open(oid);
    let table = open.rel();
    let distribution = if is_part { Distribution::of(oid) } else { target::distribution(oid)? };
    let Some(distribution) = distribution.filter(|_| RelKind::of(oid) != RelKind::MATVIEW) else {
        return Ok(None);
    };
    let (plain, freezes) = statement.without_freeze();
    if freezes && is_part {
        server::forbid_if_read_only(c"COPY FROM");
        return Ok(Some(statement.execute()));
    }
    let statement = &plain;
    let columns = statement.columns(table);
    let supplied =
        if is_part { supplied_columns::parse(table, statement.text()).unwrap_or_default() } else { columns.clone() };
    let parse = statement.parse_state(table, &supplied);
    // SAFETY: the result is null or a list of expressions in the statement's memory.
    let condition = unsafe { NodeList::new(parse.condition(statement)) };
    // PostgreSQL reports these errors.
    if !statement.may_read() || !is_part && !parse.is_permitted() || dml::has_row_security(table.oid()) {
        return Ok(None);
    }

    if uses_generated(condition, table) {
        let detail = "The WHERE clause uses a generated column.";
        return Err(unsupported("copy into", table.oid(), detail, "Use the column's expression."));
    }
    server::forbid_if_read_only(c"COPY FROM");
    validate::table(table)?;
    validate::transition_tables(table)?;
    capture::flush_enclosing()?;
    let target = Target::new(table, &distribution)?;
    // SAFETY: `open` and `parse` are locals that outlive the input.
    let mut input = unsafe { CopyInput::begin(statement, table, &parse, columns.len()) };
    let filter = condition.node();
    // A domain alone does not keep PostgreSQL's COPY from buffering rows either.
    let checks_domains = volatile::domains_observe_changes(table)
        && (input.has_volatile_defaults()
            || filter.is_some_and(NodeRef::is_volatile)
            || target::has_own_triggers(table));
    let is_unbatched = checks_domains
        || filter.is_some_and(volatile::observes_changes)
        || !is_part && volatile::storing_reads_drawn_values(table)
        || volatile::defaults_observe_changes(table, if statement.has_default_marker() { &[] } else { &columns });
    if is_part {
        input.hide_values();
    }
    if !statement.reads_rows() && !input.has_lines() {
        return Err(unsupported(
            "copy into",
            table.oid(),
            "ON_ERROR is not supported on this release of PostgreSQL.",
            "Omit ON_ERROR.",
        ));
    }
    let fired = target::UserTriggers::of(table);
    if fired.any_deferrable {
        crate::cluster::transaction::expect_deferred_checks();
    }
    // User code may need the connections while rows are streaming.
    let runs_user_code = || checks_domains || fired.any || volatile::checks_observe_changes(table);
    let is_streamed = is_part
        || condition.is_empty()
            && statement.reads_rows()
            && !target.is_reference()
            && !runs_user_code()
            && !columns.is_empty()
            && !relay::is_active()
            && !draws_remotely(statement, table);
    if !statement.reads_or_skips_rows() || freezes && !(is_streamed && unsharded::is(oid)) {
        let detail = "FREEZE needs a single-shard table without triggers, and a COPY that skips no rows.";
        return Err(unsupported("copy into", oid, detail, "Omit FREEZE."));
    }
    // SAFETY: the input, the condition, the load and the buffer are all for `table`, which stays open, as `parse` stays
    // valid.
    let rows = input.in_context(|input| unsafe {
        match is_streamed {
            true => {
                let nodes = if is_part { Vec::new() } else { target.nodes() };
                nodes.into_iter().try_for_each(|node| unseen::write(table.oid(), node))?;
                let load =
                    Load::begin(table, &parse, statement.command(), !is_unbatched && !input.has_volatile_defaults());
                let buffer = CopyBuffer::new(&target, &supplied, is_unbatched, freezes);
                Ok(stream(input, table.is_partitioned().then(|| router(&load)), load, &target, is_part, buffer))
            }
            false => insert_in_batches(input, condition, &target, &supplied, is_unbatched),
        }
    })?;
    input.report_skipped();
    input.end();
    Ok(Some(rows))
}

/// Stores the rows of this node, and sends the others to theirs, which store them at the same time.
///
/// # Safety
/// `load` must be one of the table, into which rows are copied.
unsafe fn stream(
    input: &mut CopyInput,
    mut router: Option<Box<dyn Router>>,
    mut load: Load,
    target: &Target,
    is_part: bool,
    mut buffer: CopyBuffer,
) -> u64 {
    let key = target.key.as_ref().map_or(0, |key| usize::from(key.column().unsigned_abs()));
    while load.read(input) {
        check_for_interrupts();
        match (!is_part).then(|| target.node_of(load.value(key))).filter(|node| *node != target.map.me) {
            // SAFETY: `load` has just read a row of the table for which the buffer was created.
            Some(node) => unsafe {
                let sent = buffer.add(node, input.place().0, |column| load.value(column));
                sent.unwrap_or_else(|fault| raise(input, fault));
            },
            None => match &mut router {
                Some(router) => router.store(&mut load, input),
                None => load.store_unrouted(input),
            },
        }
    }
    buffer.send_rest().unwrap_or_else(|fault| raise(input, fault));
    load.forget_batches(input);
    let rows = load.end(router.map(Router::end));
    rows + buffer.finish().unwrap_or_else(|fault| raise(input, fault))
}

/// Raises an error of another node, with the input line as its context.
fn raise(input: &mut CopyInput, fault: CopyError) -> ! {
    let CopyError { error, line } = fault;
    let Some(line) = line else { error.raise() };
    input.at_lines(|at| {
        at(line);
        error.raise()
    });
    unreachable!("an error was raised")
}

/// Whether a condition on the table, as the first range table entry, uses a generated column.
fn uses_generated(condition: NodeList, table: Rel) -> bool {
    let columns = table.descriptor().attributes();
    let is_generated =
        |number| columns.iter().any(|column| column.attgenerated != 0 && [0, column.attnum].contains(&number));
    condition.node().is_some_and(|condition| condition.column_numbers(1).any(is_generated))
}

/// # Safety
/// `input` and `condition` must be those of a COPY into the target.
unsafe fn insert_in_batches(
    input: &mut CopyInput,
    condition: NodeList,
    target: &Target,
    supplied: &[i16],
    is_unbatched: bool,
) -> Result<u64, OrochiError> {
    let table = target.table;
    with_executor(|executor| {
        let (context, slot) = (executor.per_tuple_context(), executor.new_slot(table.descriptor(), SlotKind::Virtual));
        let condition = CompiledExpr::standalone_qual(condition.iter());
        let text = fragment::insert_sql(
            table,
            tree::insert_into(table),
            supplied,
            &[],
            part::Aliases::plain(target.map.version),
        )?;
        let level = TriggerLevel::begin();
        let triggers = Triggers::without_plan(executor, table, Command::Insert, &[]);
        let scope = Scope::new(Cid::for_write());
        scope.runs_user_code.set(target::has_triggers(table) || volatile::checks_observe_changes(table));
        let is_ordered = volatile::storing_observes_changes(table, &[Command::Insert]);
        if super::transition::needs_scope(table) {
            scope.open();
        }
        let mut capture = None;
        if target.is_reference() && target::has_own_triggers(table) {
            // AFTER triggers have to wait until the rows are replicated.
            scope.open();
            let is_observed = is_unbatched || triggers.tables.is_some() || is_ordered;
            capture = Some(Capture::begin(target, &scope, is_observed, false)?);
        }
        let mut inserter = Inserter::new(
            text,
            Dispatcher {
                target,
                scope: &scope,
                owner: None,
                transition_tables: triggers.tables,
                after_row: None,
                snapshot: None,
            },
            None,
        );
        (inserter.is_unbatched, inserter.is_ordered) = (is_unbatched, is_ordered);
        triggers.before();
        loop {
            check_for_interrupts();
            slot.clear();
            // SAFETY: the slot is cleared before the memory of its values is reset. The input fills it with a row of the table,
            // which is what the condition and the inserter expect.
            unsafe {
                context.row_memory().reset();
                if !context.row_memory().run(|| input.next_values(context.raw(), slot.raw())) {
                    break;
                }
                if input.skips_row()? {
                    continue;
                }
                context.set_scan_row(slot.mark_filled());
                if condition.is_none_or(|condition| condition.is_true(context)) {
                    inserter.push(Row(slot))?;
                }
            }
        }
        let rows = inserter.finish()?;
        capture.into_iter().try_for_each(|capture| capture.flush())?;
        scope.leave()?;
        triggers.after();
        level.end(Some(executor));
        Ok(rows)
    })
}

/// `COPY table TO` as `COPY (SELECT ... FROM table) TO`, if the table is distributed; null otherwise.
///
/// # Safety
/// `statement` must have a COPY.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn as_query(statement: *mut PlannedStmt) -> *mut PlannedStmt {
    // SAFETY: the utility hook's statement is a well-formed tree, which is only read.
    with_select(unsafe { Ref::of(statement) }).map_or(null_mut(), Ref::raw)
}

fn with_select(statement: Ref<PlannedStmt>) -> Option<Ref<PlannedStmt>> {
    let copy =
        child!(statement.utilityStmt)?.cast::<CopyStmt>().filter(|copy| !copy.is_from && !copy.relation.is_null())?;
    // SAFETY: the node outlives this function. Neither the text nor the environment is needed to open the table and list columns.
    let copy = unsafe { Statement::new(copy.raw(), std::ptr::null(), null_mut()) };
    let open = copy.open_to_read()?;
    let table = open.rel();
    // PostgreSQL refuses to copy from a partitioned table.
    let is_left_to_postgres =
        unsharded::is(table.oid()) && (table.is_partitioned() || crate::cluster::metadata::settings::dump_own_shards());
    let needs_planner =
        |found| found != Distribution::Reference || crate::cluster::metadata::stream::is_initial_copy(table.oid());
    let needs_query = crate::partitioning::parts::is_hypertable(table.oid())
        || !is_left_to_postgres && Distribution::of(table.oid()).is_some_and(needs_planner);
    if !needs_query {
        crate::cluster::transaction::snapshot::before_copy(table.oid());
        return None;
    }
    let columns: Vec<_> = copy.columns(table).into_iter().map(|column| table.sql_column(column)).collect();
    let only = if table.is_partitioned() { "" } else { "ONLY " };
    let select =
        parse_tree::single_statement(&format!("SELECT {} FROM {only}{}", columns.join(", "), table.sql_name()))?;
    let changed = statement.copy();
    set!(child!(changed.utilityStmt)?.cast::<CopyStmt>()?, relation = Nil, attlist = Nil, query = select);
    Some(changed)
}
