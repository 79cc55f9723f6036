//! What is refused.

use super::calls::{self, Allowed};
use super::colocated::{self, Together};
use super::{parts, sent, subquery, transition, views, with};
use crate::cluster::definition::Distribution;
use crate::pg::compat::{self, pointers};
use crate::pg::error::OrochiError;
use crate::pg::partition::HashKey;
use crate::pg::{OpenRel, Rel, stack};
use pgrx::pg_sys::{self, CmdType, Node, NodeTag, Oid, Query, RangeTblEntry, TargetEntry, Var};
use std::ffi::{CStr, c_void};

/// An error that says what is not done to a table.
pub fn refused(table: Oid, what: &str, hint: &'static str) -> OrochiError {
    // SAFETY: within a transaction; a name that is there is terminated.
    let name = unsafe {
        let name = pg_sys::get_rel_name(table);
        if name.is_null() { String::new() } else { CStr::from_ptr(name).to_string_lossy().into_owned() }
    };
    OrochiError::Unsupported { what: format!("distributed table \"{name}\" {what}"), hint: Some(hint) }
}

/// Refuses a statement that would not do on several nodes what it does on one.
///
/// # Safety
/// `query` must be analysed, and write to `table`, which is locked.
pub unsafe fn statement(query: *mut Query, table: Oid, distribution: &Distribution) -> Result<(), OrochiError> {
    let refuse = |what, hint| Err(refused(table, what, hint));
    // SAFETY: the caller's promise.
    unsafe {
        let open = OpenRel::table(table, pg_sys::NoLock);
        let writes = (*query).commandType;
        if pg_sys::GetDatabaseEncoding() != pg_sys::pg_enc::PG_UTF8 as i32 {
            return refuse("cannot be written to in this encoding", "The database has to be in UTF8.");
        }
        if !(*open.rel().raw()).rd_rules.is_null() {
            return refuse("cannot be written to, for it has rules", "Use triggers for each row.");
        }
        triggers(open.rel(), distribution)?;
        if writes == CmdType::CMD_MERGE && !views::options(query).is_null() {
            return refuse("cannot be merged through a view WITH CHECK OPTION", "Write to the table.");
        }
        let key = HashKey::of(open.rel()).map(|key| key.column());
        let sets = |entries| pointers::<TargetEntry>(entries).iter().any(|entry| Some((**entry).resno) == key);
        let conflict = (*query).onConflict;
        if !conflict.is_null() && sets((*conflict).onConflictSet) {
            return Err(key_changes(table));
        }
        if writes != CmdType::CMD_INSERT {
            with::inline(query);
        }
        let expressions = pointers::<pg_sys::CommonTableExpr>((*query).cteList);
        if writes == CmdType::CMD_MERGE && expressions.len() > parts::writing(query).len() {
            return refuse("cannot be merged by a statement with this WITH", "Use subqueries.");
        }
        // Nodes write with the rights of the user, and know nothing of the view.
        if writes_to_view(query) {
            let entry = pg_sys::list_nth((*query).rtable, (*query).resultRelation - 1).cast::<RangeTblEntry>();
            let owner = compat::rights_of(query, entry);
            let is_same = owner == pg_sys::InvalidOid || owner == pg_sys::GetUserId();
            let (has_policies, has_barriers) =
                ((*(*open.rel().raw()).rd_rel).relrowsecurity, !(*entry).securityQuals.is_null());
            if has_policies && (has_barriers || !is_same) {
                return refuse(
                    "cannot be changed through a view by a role that its policies apply to",
                    "Change the table.",
                );
            }
            if has_barriers && writes == CmdType::CMD_MERGE {
                return refuse("cannot be merged through a view with security_barrier", "Write to the table.");
            }
            if has_barriers {
                views::add_barriers(query, entry);
            }
        }
        match look(query, table, distribution)? {
            // Their rows are found here then.
            Some(_) if matches!(writes, CmdType::CMD_UPDATE | CmdType::CMD_DELETE) => Ok(()),
            apart => apart.map_or(Ok(()), Err),
        }
    }
}

/// Refuses a statement that needs rows which nodes do not have, unless they can be sent along.
///
/// # Safety
/// As for [`statement`].
pub unsafe fn rows_are_there(query: *mut Query, table: Oid) -> Result<(), OrochiError> {
    let Some(distribution) = Distribution::of(table) else { return Ok(()) };
    // SAFETY: the caller's promise.
    unsafe { look(query, table, &distribution) }?.map_or(Ok(()), Err)
}

/// Refuses a statement that nodes cannot execute as it is.
///
/// # Safety
/// As for [`statement`]; its constants must be filled in.
pub unsafe fn for_nodes(query: *mut Query, table: Oid, allowed: Allowed) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise.
    unsafe { rows_are_there(query, table).and_then(|()| calls::check(query.cast(), table, allowed)) }
}

/// Whether the user sees some rows of the table only.
pub fn hides_rows(table: Oid) -> bool {
    /// RLS_ENABLED
    const ENABLED: i32 = 2;
    // SAFETY: within a transaction.
    unsafe { pg_sys::check_enable_rls(table, pg_sys::InvalidOid, true) == ENABLED }
}

/// The distribution column says on which node a row is.
pub fn key_changes(table: Oid) -> OrochiError {
    refused(table, "cannot have its distribution column changed", "Delete the row and insert it anew.")
}

/// Triggers for each row run where the row is, and those for statements on the node that was asked. What changes rows of a reference table has to do the same everywhere.
unsafe fn triggers(table: Rel, distribution: &Distribution) -> Result<(), OrochiError> {
    // SAFETY: the table is open.
    unsafe {
        let Some(triggers) = (*table.raw()).trigdesc.as_ref() else { return Ok(()) };
        if transition::has_any(table) && !transition::may_see_all(table.oid()) {
            let what = "has triggers with transition tables, and cannot be written to by who may not read all its rows";
            return Err(refused(table.oid(), what, "Grant SELECT on all its rows, or use triggers for each row."));
        }
        let is_for_rows = |number| {
            let trigger = &*triggers.triggers.add(number);
            !trigger.tgisinternal && trigger.tgtype & pg_sys::TRIGGER_TYPE_ROW as i16 != 0
        };
        let count = usize::try_from(triggers.numtriggers).unwrap_or(0);
        if *distribution == Distribution::Reference && (0..count).any(is_for_rows) {
            let hint = "It is whole on every node, where triggers could do different things. Drop them.";
            return Err(refused(table.oid(), "cannot be written to, for it is a reference table with triggers", hint));
        }
        Ok(())
    }
}

/// Whether the table was reached through a view, whose entry then stays among those of the statement.
unsafe fn writes_to_view(query: *const Query) -> bool {
    // SAFETY: `query` is analysed.
    unsafe {
        pointers::<RangeTblEntry>((*query).rtable).iter().any(|entry| {
            (**entry).rtekind == pg_sys::RTEKind::RTE_RELATION && (**entry).relkind as u8 == pg_sys::RELKIND_VIEW
        })
    }
}

/// What is looked for, and what was found.
struct Search {
    table: Oid,
    /// Which group the table's shards belong to, if it has any.
    group: Option<String>,
    /// Tables of the levels around a query whose rows lie where those of the table do.
    levels: Vec<Together>,
    /// Where RETURNING names xmin and xmax of the table.
    returned: Vec<*mut Node>,
    /// Why the statement cannot be done at all.
    found: Option<OrochiError>,
    /// Why nodes cannot do it by themselves.
    apart: Option<OrochiError>,
}

/// Looks for rows that nodes do not have where they need them, and for what differs between nodes. An INSERT gets its rows here; what it does and
/// returns then is done by the nodes. Returns why they cannot do it by themselves, if so.
unsafe fn look(query: *mut Query, table: Oid, distribution: &Distribution) -> Result<Option<OrochiError>, OrochiError> {
    let group = match distribution {
        Distribution::Hash { group, .. } => Some(group.clone()),
        Distribution::Reference => None,
    };
    let mut search = Search { table, group, levels: Vec::new(), returned: Vec::new(), found: None, apart: None };
    // SAFETY: `query` is analysed.
    unsafe {
        let numbers = [pg_sys::MinTransactionIdAttributeNumber, pg_sys::MaxTransactionIdAttributeNumber];
        let is_number =
            |var: &*mut Var| (**var).varno == (*query).resultRelation && numbers.contains(&(**var).varattno.into());
        let returned = pointers::<Var>(pg_sys::pull_vars_of_level((*query).returningList.cast(), 0));
        search.returned = returned.into_iter().filter(is_number).map(|var| var.cast()).collect();
        if (*query).commandType == CmdType::CMD_INSERT {
            search.levels.push(vec![((*query).resultRelation, table)]);
            let context = (&raw mut search).cast::<c_void>();
            visit((*query).onConflict.cast(), context);
            visit((*query).returningList.cast(), context);
            visit(views::options(query).cast(), context);
        } else {
            visit(query.cast(), (&raw mut search).cast());
        }
    }
    search.found.map_or(Ok(search.apart), Err)
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn visit(node: *mut Node, context: *mut c_void) -> bool {
    if node.is_null() {
        return false;
    }
    // SAFETY: the walkers pass valid nodes, and the search.
    unsafe {
        let search = &mut *context.cast::<Search>();
        let table = search.table;
        let mut refuse = |what, hint| {
            search.found = Some(refused(table, what, hint));
            true
        };
        match (*node).type_ {
            NodeTag::T_Query => visit_query(node.cast(), search),
            // What does not depend on the row is computed first.
            NodeTag::T_SubLink if subquery::is_independent(node.cast()) => {
                visit((*node.cast::<pg_sys::SubLink>()).testexpr, context)
            }
            // `RETURNING xmax = 0` tells whether ON CONFLICT has inserted the row. Numbers of transactions are those of the row's node.
            NodeTag::T_Var if search.returned.contains(&node) => false,
            NodeTag::T_Var if (*node.cast::<Var>()).varattno < 0 => {
                refuse("has no system columns that mean the same on all nodes", "Use its key.")
            }
            _ => pg_sys::expression_tree_walker(node, Some(visit), context),
        }
    }
}

/// # Safety
/// `query` must be analysed, and its tables locked.
unsafe fn visit_query(query: *mut Query, search: &mut Search) -> bool {
    stack::check_depth();
    // SAFETY: the caller's promise.
    unsafe {
        let entries = pointers::<RangeTblEntry>((*query).rtable);
        let written = (*query).resultRelation;
        let own = if written > 0 { vec![(written, search.table)] } else { Vec::new() };
        let together = match &search.group {
            Some(group) => colocated::together(query, &search.levels, own, group),
            None => own,
        };
        let sent = if written > 0 { sent::candidates(query) } else { Vec::new() };
        let is_elsewhere = entries.iter().zip(1..).any(|(entry, number)| {
            let is_table = (**entry).rtekind == pg_sys::RTEKind::RTE_RELATION
                && ![pg_sys::RELKIND_VIEW, pg_sys::RELKIND_COMPOSITE_TYPE].contains(&((**entry).relkind as u8));
            is_table
                && !together.iter().any(|(known, _)| *known == number)
                && !sent.contains(&number)
                && Distribution::of((**entry).relid) != Some(Distribution::Reference)
        });
        if is_elsewhere {
            let what = "cannot be changed by a statement that joins it with a table whose rows may be on other nodes";
            let hint = "Compare the distribution columns of both, select from the other table in a subquery that does not depend on the row, or make it a reference table.";
            search.apart = Some(refused(search.table, what, hint));
        }
        if !(*query).limitCount.is_null() || !(*query).limitOffset.is_null() {
            let what = "cannot be changed by a statement with LIMIT in a subquery that depends on the row";
            search.apart = Some(refused(search.table, what, "Select the rows first."));
        }
        search.levels.push(together);
        let context = (&raw mut *search).cast::<c_void>();
        let found = pg_sys::query_tree_walker(query, Some(visit), context, pg_sys::QTW_IGNORE_RT_SUBQUERIES as i32)
            || entries.iter().zip(1..).any(|(entry, number)| {
                let is_subquery = (**entry).rtekind == pg_sys::RTEKind::RTE_SUBQUERY;
                is_subquery && !sent.contains(&number) && visit((**entry).subquery.cast(), context)
            });
        search.levels.pop();
        found
    }
}
