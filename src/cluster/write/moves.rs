//! UPDATE of the distribution column: rows leave their shards, and come back as new ones where they belong then.
//!
//! To others it is as if they had been deleted and inserted. So tables are refused where that is something else than an update.

use super::checks::refused;
use super::node::Sender;
use super::returned::Returned;
use super::run::{self, Order};
use super::target::Target;
use super::{copy, key, text, transition};
use crate::cluster::deparse::assignments;
use crate::cluster::map::NodeId;
use crate::pg::Rel;
use crate::pg::compat::{self, list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use crate::pg::values::attributes;
use pgrx::pg_sys::{self, CmdType, Node, NodeTag, Query, TargetEntry, Var};
use std::ffi::c_void;

/// Whether a statement moves rows whose new values the coordinator has to compute. [`update`] gets them from a RETURNING list, where
/// SQL cannot express assignments to elements, fields or several columns.
///
/// # Safety
/// `statement` must be an analysed UPDATE or DELETE of the target.
pub unsafe fn needs_coordinator(statement: *mut Query, target: &Target) -> bool {
    // SAFETY: only reads the statement, whose target list holds nodes.
    unsafe {
        target.key().is_some_and(|key| !key::stays(statement, key))
            && !NodeRef::members((*statement).targetList).into_iter().all(assignments::is_plain_expression)
    }
}

/// Does an UPDATE that changes the distribution column of rows on some nodes, and returns how many rows were written.
///
/// # Safety
/// `statement` must be an UPDATE of the target with its constants filled in, which returns the columns of `returned`.
pub unsafe fn update(
    statement: *mut Query,
    nodes: &[NodeId],
    table: Rel,
    target: &Target,
    returned: Option<&mut Returned>,
) -> Result<u64, OrochiError> {
    // SAFETY: the caller's promise; what is changed is a copy.
    unsafe {
        check(statement, table)?;
        let insert = copy::insert_into(table);
        (*insert).returningList = pg_sys::copyObjectImpl((*statement).returningList.cast()).cast();
        pg_sys::ChangeVarNodes((*insert).returningList.cast(), (*statement).resultRelation, 1, 0);

        let delete = pg_sys::copyObjectImpl(statement.cast()).cast::<Query>();
        (*delete).returningList = new_rows(delete, table);
        (*delete).commandType = CmdType::CMD_DELETE;
        (*delete).targetList = std::ptr::null_mut();
        let delete = text::for_part(delete, target.map.version);
        let mut rows = Returned::new(table.desc());
        let order = |node| Order { node, statement: &delete, parameters: &[], rows: rows.all(), is_planned: false };
        run::write(target, &nodes.iter().copied().map(order).collect::<Vec<_>>(), Some(&rows))?;

        let mut sender = Sender::new(text::insert(table, insert, target.map.version)?, table, target, returned);
        loop {
            let slot = rows.next();
            if slot.is_null() {
                break;
            }
            sender.add(slot)?;
        }
        let written = sender.finish()?;
        rows.end();
        Ok(written)
    }
}

/// What rows are to become, as a list of all columns.
///
/// # Safety
/// `statement` must be an UPDATE of the table.
unsafe fn new_rows(statement: *mut Query, table: Rel) -> *mut pg_sys::List {
    // SAFETY: the caller's promise; the table is open.
    unsafe {
        let set = pointers::<TargetEntry>((*statement).targetList);
        list(attributes(table.desc()).iter().map(|column| {
            let new = set.iter().find(|entry| (***entry).resno == column.attnum).map(|entry| (**entry).expr);
            let (kind, modifier, collation) = (column.atttypid, column.atttypmod, column.attcollation);
            let value = match new {
                _ if column.attisdropped => pg_sys::makeNullConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid).cast(),
                // It is computed when the row is stored.
                _ if column.attgenerated != 0 => pg_sys::makeNullConst(kind, modifier, collation).cast(),
                Some(new) => new,
                None => {
                    pg_sys::makeVar((*statement).resultRelation, column.attnum, kind, modifier, collation, 0).cast()
                }
            };
            pg_sys::makeTargetEntry(value, column.attnum, c"new".as_ptr().cast_mut(), false)
        }))
    }
}

/// # Safety
/// As for [`update`].
unsafe fn check(statement: *mut Query, table: Rel) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise; the table is open.
    unsafe {
        let refuse = |why: &str| {
            let what = format!("cannot have its distribution column changed {why}");
            Err(refused(table.oid(), &what, "Delete the rows and insert them anew."))
        };
        if (*(*table.raw()).rd_rel).relrowsecurity {
            return refuse("while it has policies");
        }
        if transition::has_any(table) {
            return refuse("while it has triggers with transition tables");
        }
        if let Some(triggers) = (*table.raw()).trigdesc.as_ref() {
            let all = std::slice::from_raw_parts(triggers.triggers, usize::try_from(triggers.numtriggers).unwrap_or(0));
            let is_for_rows = |trigger: &pg_sys::Trigger| trigger.tgtype & pg_sys::TRIGGER_TYPE_ROW as i16 != 0;
            if all.iter().any(|trigger| !trigger.tgisinternal && is_for_rows(trigger)) {
                return refuse("while it has triggers for each row");
            }
            // RI_TRIGGER_PK
            if all.iter().any(|trigger| trigger.tgisinternal && pg_sys::RI_FKey_trigger_type(trigger.tgfoid) == 1) {
                return refuse("while foreign keys refer to it");
            }
        }
        let mut relation = (*statement).resultRelation;
        if uses_others((*statement).returningList.cast(), (&raw mut relation).cast()) {
            return refuse("by a statement that returns columns of other tables, or old values");
        }
        Ok(())
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn uses_others(node: *mut Node, relation: *mut c_void) -> bool {
    if node.is_null() {
        return false;
    }
    // SAFETY: the walkers pass valid nodes, and the number of the table.
    unsafe {
        match (*node).type_ {
            NodeTag::T_Var => {
                let column = node.cast::<Var>();
                (*column).varno != *relation.cast::<i32>() || compat::is_old_value(column)
            }
            NodeTag::T_SubLink => true,
            _ => pg_sys::expression_tree_walker(node, Some(uses_others), relation),
        }
    }
}
