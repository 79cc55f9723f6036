//! UPDATE and DELETE that no node can execute by itself: they look at rows of other nodes, or call functions that only this session may.
//!
//! The node that was asked finds the rows and computes what they are to become ([`chosen`]), has them locked ([`places`]), and sends the new values with what names
//! each row. If one has changed before it was locked, all are looked for again; locks stay, so that this comes to an end.

mod chosen;
mod fetched;
mod places;

use super::calls::Allowed;
use super::node::execute_all;
use super::returned::Returned;
use super::target::Target;
use super::{checks, key, literal, moves, text};
use crate::cluster::map::NodeId;
use crate::pg::compat::{list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::{Rel, plan_tree};
use chosen::{Chosen, Columns};
use pgrx::PgSqlErrorCode;
use pgrx::pg_sys::{self, CmdType, List, Node, ParamListInfo, Query, RangeTblEntry, TargetEntry};
use std::collections::BTreeMap;

/// Rows that nodes get at a time.
const BATCH: usize = 2000;
/// How often the rows are looked for at most.
const ATTEMPTS: usize = 40;
/// Of these, how many take no lock behind a row that has changed.
const CAREFUL_ATTEMPTS: usize = 20;

/// Does the statement, and returns how many rows were written.
///
/// # Safety
/// `statement` must be an UPDATE or DELETE of the target with its constants filled in, which returns the columns of `returned`.
pub unsafe fn change(
    statement: *mut Query,
    table: Rel,
    target: &Target,
    parameters: ParamListInfo,
    mut returned: Option<&mut Returned>,
) -> Result<u64, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let columns = Columns::of(statement, table, target)?;
        // What nodes would refuse of it is refused whether there are rows or not.
        let sample = for_rows(statement, &columns, vec![columns.nulls()]);
        (*(*sample).jointree).quals = std::ptr::null_mut();
        checks::for_nodes(sample, table.oid(), Allowed::Users.at_most(target))?;
        let moves = target.key().is_some_and(|key| !key::stays(statement, key));
        let locks = !target.is_reference() && places::may_lock(statement, table);
        let mut chosen = choose(statement, table, target, &columns, parameters, locks)?;
        let mut written = 0;
        while let Some(parts) = next_batch(&mut chosen, &columns, target) {
            let _scratch = parts.memory;
            let parts = parts.rows.into_iter().map(|(node, rows)| (node, for_rows(statement, &columns, rows)));
            if moves {
                for (node, part) in parts {
                    written += moves::update(part, &[node], table, target, returned.as_deref_mut())?;
                }
            } else {
                let texts: Vec<_> =
                    parts.map(|(node, part)| (node, text::for_part(part, target.map.version))).collect();
                written += execute_all(&texts, target, returned.as_deref())?;
            }
        }
        // Triggers may have spared some.
        let all = chosen.places.len() as u64;
        if !locks && !target.is_reference() && written < all && written + chosen.places.count(table, target)? < all {
            return Err(changed_meanwhile(table));
        }
        chosen.end();
        Ok(written)
    }
}

/// The rows that the statement concerns, locked if it `locks`.
///
/// # Safety
/// As for [`change`].
unsafe fn choose(
    statement: *mut Query,
    table: Rel,
    target: &Target,
    columns: &Columns,
    parameters: ParamListInfo,
    locks: bool,
) -> Result<Chosen, OrochiError> {
    for attempt in 0..ATTEMPTS {
        // SAFETY: the caller's promise.
        let (chosen, deletes) = unsafe {
            (
                Chosen::find(statement, table, target, columns, parameters)?,
                (*statement).commandType == CmdType::CMD_DELETE,
            )
        };
        if !locks || chosen.places.lock(table, target, deletes, attempt >= CAREFUL_ATTEMPTS)? {
            return Ok(chosen);
        }
        chosen.end();
    }
    Err(changed_meanwhile(table))
}

fn changed_meanwhile(table: Rel) -> OrochiError {
    OrochiError::NotDone {
        what: format!(
            "could not change rows of distributed table \"{}\" that others have changed meanwhile",
            table.name()
        ),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: "They were chosen on one node, and lie on others.".into(),
        hint: Some("Try the transaction again."),
    }
}

/// Rows for each node, as constants, and the memory that has them.
struct Batch {
    rows: BTreeMap<NodeId, Vec<*mut List>>,
    memory: ScratchContext,
}

/// # Safety
/// The rows must have these columns.
unsafe fn next_batch(chosen: &mut Chosen, columns: &Columns, target: &Target) -> Option<Batch> {
    let mut batch = Batch { rows: BTreeMap::new(), memory: ScratchContext::enter() };
    // A later batch would take a row for another one whose key it has got.
    let most = if columns.sets_identity { usize::MAX } else { BATCH };
    // SAFETY: the caller's promise.
    let nulls = unsafe { columns.nulls() };
    for (slot, node) in std::iter::from_fn(|| chosen.next()).take(most) {
        // SAFETY: as above.
        let row = unsafe { literal::row(slot, nulls) };
        for node in node.map_or_else(|| target.nodes(), |node| vec![node]) {
            batch.rows.entry(node).or_default().push(row);
        }
    }
    (!batch.rows.is_empty()).then_some(batch)
}

/// The statement that writes some rows: of the table and VALUES.
///
/// # Safety
/// `statement` must be what the columns are of, and the rows have those.
unsafe fn for_rows(statement: *mut Query, columns: &Columns, rows: Vec<*mut List>) -> *mut Query {
    // SAFETY: the caller's promise; what is changed is new, or a copy.
    unsafe {
        let table = pg_sys::list_nth((*statement).rtable, (*statement).resultRelation - 1);
        let table = pg_sys::copyObjectImpl(table).cast::<RangeTblEntry>();
        (*table).securityQuals = std::ptr::null_mut();
        let values = pg_sys::palloc(size_of::<RangeTblEntry>()).cast::<RangeTblEntry>();
        let names = (1..=columns.values.len()).map(|place| plan_tree::string(&format!("orochi_value_{place}")));
        values.write(literal::values(c"orochi_rows", list(names), rows));
        let same = columns.identity.iter().enumerate().map(|(place, (column, equals))| {
            let (column, value) = (pg_sys::copyObjectImpl(column.cast()).cast::<Node>(), columns.value(place));
            let collation = pg_sys::exprCollation(column);
            let none = pg_sys::InvalidOid;
            pg_sys::make_opclause(*equals, pg_sys::BOOLOID, false, column.cast(), value.cast(), none, collation)
        });
        let set = pointers::<TargetEntry>((*statement).targetList).into_iter().filter(|entry| !(**entry).resjunk);
        let set = set.zip(columns.identity.len()..).map(|(entry, place)| {
            pg_sys::makeTargetEntry(columns.value(place).cast(), (*entry).resno, (*entry).resname, false)
        });
        let from = list([literal::reference_to(1), literal::reference_to(2)]);
        let query = pg_sys::palloc(size_of::<Query>()).cast::<Query>();
        query.write(Query {
            resultRelation: 1,
            rtable: list([table, values]),
            jointree: pg_sys::makeFromExpr(from, pg_sys::make_ands_explicit(list(same)).cast()),
            targetList: list(set),
            returningList: pg_sys::copyObjectImpl(columns.returned.cast()).cast(),
            cteList: std::ptr::null_mut(),
            withCheckOptions: std::ptr::null_mut(),
            rowMarks: std::ptr::null_mut(),
            ..*statement
        });
        query
    }
}
