//! Puts our nodes in the places of ModifyTable.

use super::direct::Direct;
use super::node::SCAN_METHODS;
use super::text::{self, Pieces};
use super::{checks, parts, subquery, target, views, with};
use crate::cluster::definition::Distribution;
use crate::cluster::part;
use crate::execution::custom_node;
use crate::pg::compat::{self, list, list_of_ints, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{error_fields, plan_tree};
use pgrx::pg_sys::*;
use std::ffi::CStr;
use std::result::Result;

/// Whether a statement may write to several nodes, asked for every query. Raises nothing.
///
/// # Safety
/// `query` must be valid.
pub unsafe fn may_concern(query: *const Query) -> bool {
    use CmdType::{CMD_SELECT, CMD_UTILITY};
    // SAFETY: the caller's promise.
    let writes = unsafe { (*query).hasModifyingCTE || !matches!((*query).commandType, CMD_SELECT | CMD_UTILITY) };
    writes && !target::is_alone()
}

/// The table that a statement writes to, if it is meant as a whole and lies on several nodes.
///
/// # Safety
/// `query` must be an analysed statement that writes.
pub unsafe fn concerned(query: *const Query) -> Result<Option<(Oid, Distribution)>, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let entry = list_nth((*query).rtable, (*query).resultRelation - 1).cast::<RangeTblEntry>();
        let alias = (*entry).alias.as_ref().map(|alias| CStr::from_ptr(alias.aliasname).to_string_lossy());
        if alias.is_some_and(|alias| part::version(&alias).is_some()) {
            return Ok(None);
        }
        Ok(target::distribution((*entry).relid)?.map(|distribution| ((*entry).relid, distribution)))
    }
}

/// Whether a statement is one by which a foreign key changes or deletes rows that refer to one that is gone. It does so on the node that has the row.
///
/// # Safety
/// `text` must be null or a terminated string.
unsafe fn is_of_foreign_key(text: *const std::ffi::c_char) -> bool {
    // SAFETY: the caller's promise. Triggers of users may run in the same way; PostgreSQL writes these statements with such operators, users hardly.
    unsafe {
        InNoForceRLSOperation() && !text.is_null() && CStr::from_ptr(text).to_string_lossy().contains(" OPERATOR(")
    }
}

/// Takes from a statement what nodes are to do; null if it concerns this one alone. What is left is to be planned, and then [`place`] called. The result has a
/// statement for each query that writes: first the one that ends it, then those of WITH; null stands for those that are this node's alone.
///
/// # Safety
/// `query` and `text` must be what the planner is called with.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn take(query: *mut Query, text: *const std::ffi::c_char) -> *mut List {
    // SAFETY: the caller's promise.
    error_fields::keep(|| unsafe {
        if is_of_foreign_key(text) {
            return std::ptr::null_mut();
        }
        let taken = taken(query).or_raise();
        if taken.iter().all(|statement| statement.is_null()) { std::ptr::null_mut() } else { list(taken) }
    })
}

unsafe fn taken(query: *mut Query) -> Result<Vec<*mut Query>, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let writing = parts::writing(query);
        let mut statements = vec![std::ptr::null_mut()];
        // What a query of WITH reads of another one becomes part of it.
        for inner in &writing {
            if let Some((table, _)) = concerned(*inner)?
                && (**inner).commandType != CmdType::CMD_INSERT
                && (!with::inline_into(query, *inner) || subquery::looks_outside(inner.cast()))
            {
                let what =
                    "cannot be changed in WITH by what another query of WITH has written, or gives anew each time";
                return Err(checks::refused(table, what, "Use a statement for each."));
            }
        }
        if !writing.is_empty() {
            parts::check(query)?;
        }
        for inner in writing {
            statements.push(match concerned(inner)? {
                Some(concerned) => of_nodes(inner, concerned)?,
                None => std::ptr::null_mut(),
            });
        }
        if (*query).commandType != CmdType::CMD_SELECT
            && let Some(concerned) = concerned(query)?
        {
            let table = concerned.0;
            statements[0] = of_nodes(query, concerned)?;
            // Its node takes the rows that queries of WITH return, so no other one can have them.
            if (*statements[0]).commandType != CmdType::CMD_INSERT
                && parts::writing(query).into_iter().any(|inner| subquery::looks_outside(inner.cast()))
            {
                let what = "cannot be changed by a statement in which queries of WITH read each other";
                return Err(checks::refused(table, what, "Use a statement for each."));
            }
        }
        Ok(statements)
    }
}

/// What nodes are to do of a query that writes to a table of theirs.
unsafe fn of_nodes(query: *mut Query, (table, distribution): (Oid, Distribution)) -> Result<*mut Query, OrochiError> {
    // SAFETY: `query` is analysed, and its parts are not shared.
    unsafe {
        checks::statement(query, table, &distribution)?;
        Ok(match (*query).commandType {
            CmdType::CMD_INSERT => without_rows(query),
            _ => whole(query),
        })
    }
}

/// A copy of an INSERT without what gives its rows; what is left of the statement gives nothing else.
unsafe fn without_rows(query: *mut Query) -> *mut Query {
    // SAFETY: `query` is an analysed INSERT, whose parts are not shared.
    unsafe {
        let entries = pointers::<RangeTblEntry>((*query).rtable).into_iter().map(|entry| {
            let kept = matches!((*entry).rtekind, RTEKind::RTE_RELATION);
            let other = palloc0(size_of::<RangeTblEntry>()).cast::<RangeTblEntry>();
            *other = RangeTblEntry {
                type_: NodeTag::T_RangeTblEntry,
                rtekind: RTEKind::RTE_RESULT,
                eref: (*entry).eref,
                ..*other
            };
            if kept { entry } else { other }
        });
        let mut rest = *query;
        rest.rtable = list(entries);
        rest.targetList = std::ptr::null_mut();
        rest.cteList = std::ptr::null_mut();
        rest.jointree = makeFromExpr(std::ptr::null_mut(), std::ptr::null_mut());
        rest.override_ = OverridingKind::OVERRIDING_NOT_SET;
        rest.withCheckOptions = views::options(query);
        let rest = copyObjectImpl((&raw const rest).cast()).cast::<Query>();
        // A view leaves its own `excluded` behind, for which that of the table would get another name.
        let excluded = (*rest).onConflict.as_ref().map(|conflict| conflict.exclRelIndex);
        for (entry, number) in pointers::<RangeTblEntry>((*rest).rtable).into_iter().zip(1..) {
            if (*entry).relkind as u8 == RELKIND_COMPOSITE_TYPE && Some(number) != excluded {
                (*entry).alias = makeAlias(c"orochi_unused".as_ptr(), std::ptr::null_mut());
            }
        }
        (*query).onConflict = std::ptr::null_mut();
        (*query).returningList = described((*query).returningList);
        (*query).withCheckOptions = std::ptr::null_mut();
        rest
    }
}

/// A copy of an UPDATE, DELETE or MERGE. What is left is the simplest statement for the same table and with the same rights, for nodes do the rest.
unsafe fn whole(query: *mut Query) -> *mut Query {
    // SAFETY: `query` is an analysed UPDATE or DELETE.
    unsafe {
        let copy = copyObjectImpl(query.cast()).cast();
        compat::forget_merge(query);
        (*query).commandType = CmdType::CMD_INSERT;
        (*query).jointree = makeFromExpr(std::ptr::null_mut(), std::ptr::null_mut());
        (*query).targetList = std::ptr::null_mut();
        (*query).returningList = described((*query).returningList);
        (*query).withCheckOptions = std::ptr::null_mut();
        (*query).hasSubLinks = false;
        // The planner would look for the outer joins that these stand for.
        let joins = pointers::<RangeTblEntry>((*query).rtable).into_iter();
        joins
            .filter(|entry| (**entry).rtekind == RTEKind::RTE_JOIN)
            .for_each(|join| (*join).jointype = JoinType::JOIN_INNER);
        copy
    }
}

/// Columns of the same types and names, without what they are computed from.
unsafe fn described(returned: *mut List) -> *mut List {
    // SAFETY: the list has what a statement returns.
    unsafe { list(pointers::<TargetEntry>(returned).into_iter().map(|entry| custom_node::column(entry, false))) }
}

/// Puts our nodes into a plan, in the places of those that write.
///
/// # Safety
/// `plan` must be that of a query from which [`take`] has taken `statements`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn place(plan: *mut PlannedStmt, statements: *mut List) {
    // SAFETY: the caller's promise.
    unsafe {
        let statements = pointers::<Query>(statements);
        // Queries of WITH that write have plans of their own, in the same order.
        let below = pointers::<Plan>((*plan).subplans).into_iter().enumerate();
        let below = below.filter(|(_, plan)| !plan.is_null() && (**plan).type_ == NodeTag::T_ModifyTable);
        let below: Vec<_> = below.collect();
        if below.len() + 1 != statements.len() {
            OrochiError::Internal("a statement that writes in WITH has an unexpected plan".into()).raise();
        }
        for ((number, modify), statement) in below.iter().zip(&statements[1..]) {
            if !statement.is_null() {
                let node = node(modify.cast(), *statement, &[]);
                (*(*(*plan).subplans).elements.add(*number)).ptr_value = node.cast();
            }
        }
        let statement = statements[0];
        if statement.is_null() {
            return;
        }
        if (*(*plan).planTree).type_ != NodeTag::T_ModifyTable {
            OrochiError::Internal("a statement that writes has an unexpected plan".into()).raise();
        }
        let places: Vec<_> = below.iter().map(|(number, _)| *number as i32).collect();
        (*plan).planTree = node((*plan).planTree.cast(), statement, &places).cast();
        (*plan).commandType = (*statement).commandType;
        (*plan).hasReturning = !(*statement).returningList.is_null();
    }
}

/// What nodes get of an INSERT, if nothing of it depends on the session.
unsafe fn pieces(statement: *mut Query) -> Option<*mut List> {
    // SAFETY: `statement` is an INSERT without its rows.
    unsafe {
        if !(*statement).onConflict.is_null()
            || !(*statement).returningList.is_null()
            || !(*statement).withCheckOptions.is_null()
        {
            return None;
        }
        let entry = list_nth((*statement).rtable, (*statement).resultRelation - 1).cast::<RangeTblEntry>();
        let table = target::open((*entry).relid);
        let write = |version| text::insert(table.rel(), copyObjectImpl(statement.cast()).cast(), version);
        let pieces = write(0).ok().and_then(|_| Pieces::new(|version| write(version).unwrap_or_default()));
        pieces.map(|pieces| pieces.encode())
    }
}

/// Our node for a statement, in the place of another one. `places` says which plans give the rows of the queries in WITH that write.
unsafe fn node(modify: *mut ModifyTable, statement: *mut Query, places: &[i32]) -> *mut CustomScan {
    // SAFETY: both are of the same statement; the node is zeroed, then its fields are set.
    unsafe {
        let inserts = (*statement).commandType == CmdType::CMD_INSERT;
        let returned = pointers::<TargetEntry>((*statement).returningList);
        let scan = palloc0(size_of::<CustomScan>()).cast::<CustomScan>();
        (*scan).scan.plan = Plan {
            type_: NodeTag::T_CustomScan,
            startup_cost: (*modify).plan.startup_cost,
            total_cost: (*modify).plan.total_cost,
            plan_rows: if returned.is_empty() { 0.0 } else { (*modify).plan.plan_rows },
            plan_node_id: -1,
            targetlist: list(returned.iter().map(|entry| custom_node::column(*entry, true))),
            lefttree: if inserts { (*modify).plan.lefttree } else { std::ptr::null_mut() },
            initPlan: (*modify).plan.initPlan,
            extParam: (*modify).plan.extParam,
            allParam: (*modify).plan.allParam,
            ..Default::default()
        };
        (*scan).custom_scan_tlist = list(returned.iter().map(|entry| custom_node::column(*entry, false)));
        let numbers = std::iter::once((*modify).nominalRelation.cast_signed()).chain(places.iter().copied());
        let known = if inserts { pieces(statement) } else { Direct::of(statement).map(|direct| direct.encode()) };
        let private = [statement.cast::<Node>(), list_of_ints(numbers).cast()].into_iter();
        let entry = list_nth((*statement).rtable, (*statement).resultRelation - 1).cast::<RangeTblEntry>();
        let label = Distribution::of((*entry).relid).map(|distribution| distribution.to_string());
        let label = plan_tree::string(&label.unwrap_or_default());
        (*scan).custom_private = list(private.chain([label]).chain(known.map(|known| known.cast())));
        (*scan).methods = &raw const SCAN_METHODS.0;
        scan
    }
}
