//! Has nodes execute a statement, all at the same time.

use super::returned::Returned;
use super::target::Target;
use crate::cluster::connection::{self, Reply};
use crate::cluster::map::NodeId;
use crate::cluster::unseen;
use crate::pg::error::OrochiError;
use crate::pg::libpq::Status;
use crate::pg::{Rel, server, statement};
use pgrx::pg_sys::Tuplestorestate;
use std::ffi::CString;

/// What a node is asked for.
pub struct Order<'a> {
    pub node: NodeId,
    pub statement: &'a str,
    pub parameters: &'a [Option<CString>],
    /// Where rows go that it returns; null if nobody wants them.
    pub rows: *mut Tuplestorestate,
    /// The same text comes again and again, so it is planned once.
    pub is_planned: bool,
}

/// How many rows a statement on another node has written, once it has ended. Those that it returns are added to `rows`.
///
/// # Safety
/// `rows` must be null or a valid store, and the statement return the columns of `returned`.
pub unsafe fn written(
    reply: &Reply,
    rows: *mut Tuplestorestate,
    returned: Option<&Returned>,
) -> Result<u64, OrochiError> {
    let mut count = 0;
    while let Some(answer) = reply.next()? {
        if answer.status() == Status::Rows
            && let Some(returned) = returned.filter(|_| !rows.is_null())
        {
            // SAFETY: the caller's promise.
            unsafe { returned.add(rows, &answer) };
        }
        count = answer.affected();
    }
    if count > 0 {
        reply.note_written();
    }
    Ok(count)
}

/// Other nodes find names in PostgreSQL's own schema only, which is right for the statements that they get.
const FOR_TRIGGERS: &str = "SELECT orochi_internal.exchange_writes($1), pg_catalog.set_config('search_path', coalesce($2, 'pg_catalog'), true)";

/// Has other nodes find names as this session does, or no more, and exchanges with them what has been written.
fn tell_triggers(target: &Target, orders: &[Order], path: Option<&CString>) -> Result<(), OrochiError> {
    for node in orders.iter().map(|order| order.node).filter(|node| *node != target.map.me) {
        let reply =
            connection::to(node)?.query(FOR_TRIGGERS, &[CString::new(unseen::for_node(node)).ok(), path.cloned()])?;
        while let Some(answer) = reply.next()? {
            if let Some(writes) = (answer.rows() > 0).then(|| answer.value(0, 0)).flatten() {
                unseen::learn(Some(node), &writes.to_string_lossy())?;
            }
        }
    }
    Ok(())
}

/// Has nodes execute what they are asked for, and returns how many rows each has written.
///
/// # Safety
/// Rows that the statements return must have the columns of `returned`.
pub unsafe fn on_nodes(
    target: &Target,
    orders: &[Order],
    returned: Option<&Returned>,
) -> Result<Vec<u64>, OrochiError> {
    let me = target.map.me;
    if target.search_path.is_some() {
        tell_triggers(target, orders, target.search_path.as_ref())?;
    }
    // Triggers here may use the same links before all has been read.
    let others = orders.iter().filter(|order| order.node != me);
    let send = |order: &Order| {
        let link = connection::to(order.node)?;
        link.may_have_written.set(true);
        match order.is_planned {
            true => link.query_planned(order.statement, Returned::shape(returned), order.parameters),
            false => link.query_reading(order.statement, order.parameters),
        }
    };
    let replies = others.map(send);
    let mut replies = replies.collect::<Result<Vec<_>, _>>()?.into_iter();
    let mut here = None;
    if let Some(order) = orders.iter().find(|order| order.node == me) {
        let execute = if order.is_planned { statement::execute_planned } else { statement::execute };
        // SAFETY: the caller's promise.
        let run = || unsafe { execute(order.statement, order.parameters, order.rows) };
        here = Some(server::with_standard_literals(run)?);
    }
    let mut counts = Vec::with_capacity(orders.len());
    for order in orders {
        let count = match (order.node == me).then_some(here).flatten() {
            Some(count) => count,
            None => {
                let Some(reply) = replies.next() else { break };
                // SAFETY: the caller's promise.
                unsafe { written(&reply, order.rows, returned)? }
            }
        };
        counts.push(count);
    }
    if target.search_path.is_some() {
        // Those that are deferred run when the transaction ends.
        tell_triggers(target, orders, target.search_path.as_ref().filter(|_| target.has_deferrable_triggers))?;
    }
    Ok(counts)
}

/// The same for statements that write: triggers get the rows that they have changed.
///
/// # Safety
/// As for [`on_nodes`].
pub unsafe fn write(target: &Target, orders: &[Order], returned: Option<&Returned>) -> Result<Vec<u64>, OrochiError> {
    orders.iter().try_for_each(|order| unseen::write(target.table, order.node))?;
    // SAFETY: the caller's promise.
    let counts = unsafe { on_nodes(target, orders, returned)? };
    let Some(tables) = target.transition_tables else { return Ok(counts) };
    for order in orders {
        if order.node == target.map.me {
            tables.add_own()?;
        } else if target.is_reference() {
            // They are the same as here.
            connection::to(order.node)?
                .execute("SELECT pg_catalog.count(*) FROM orochi_internal.changed_rows()", &[])?;
        } else {
            tables.add_of(order.node)?;
        }
    }
    Ok(counts)
}

/// The first number of the advisory locks that keep reference tables equal; the second is a hash of the table's name, which is the same on all nodes.
const LOCKS: i32 = 0x4F52_4F43;

/// Waits until nobody else writes to a reference table, on each node, always in the same order.
pub fn lock(table: Rel, me: NodeId, nodes: &[NodeId]) -> Result<(), OrochiError> {
    let name = [CString::new(table.sql_name()).ok()];
    let statement =
        format!("SELECT pg_catalog.pg_advisory_xact_lock({LOCKS}, pg_catalog.hashtext($1::pg_catalog.text))");
    for node in nodes {
        if *node == me {
            // SAFETY: nobody wants the row.
            unsafe { statement::execute(&statement, &name, std::ptr::null_mut())? };
        } else {
            connection::to(*node)?.execute(&statement, &name)?;
        }
    }
    Ok(())
}
