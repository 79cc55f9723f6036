//! Tables and subqueries that UPDATE and DELETE are joined with, and whose rows are not where those of the written table are. They are read once, by
//! the node that was asked, and their rows stand in the statement that nodes get, as VALUES.

use super::colocated;
use super::literal::{self, Rows};
use super::subquery::{looks_outside, rows};
use super::target::Target;
use crate::cluster::definition::Distribution;
use crate::pg::compat::{self, list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::stack;
use pgrx::pg_sys::{self, JoinExpr, JoinType, Node, NodeTag, ParamListInfo, Query, RTEKind, RangeTblEntry, Var};
use std::collections::BTreeMap;
use std::ffi::{CStr, c_void};

/// What a statement is joined with so that its rows can be sent along, by the numbers of the entries: without them no row would be written.
///
/// # Safety
/// `statement` must be an analysed UPDATE or DELETE.
pub unsafe fn candidates(statement: *mut Query) -> Vec<i32> {
    // SAFETY: the caller's promise.
    unsafe {
        let mut found = Vec::new();
        collect((*statement).jointree.cast(), &mut found, &mut Vec::new());
        let entries = pointers::<RangeTblEntry>((*statement).rtable);
        found.retain(|number| {
            let Some(entry) = entries.get(*number as usize - 1) else { return false };
            let may_be_sent = match (**entry).rtekind {
                RTEKind::RTE_RELATION => (**entry).tablesample.is_null(),
                RTEKind::RTE_SUBQUERY => !(**entry).lateral && !looks_outside((**entry).subquery.cast()),
                _ => false,
            };
            may_be_sent && *number != (*statement).resultRelation && columns(statement, *number).is_some()
        });
        found
    }
}

/// Collects what is joined, and the conditions that hold for all rows.
unsafe fn collect(node: *mut Node, entries: &mut Vec<i32>, conditions: &mut Vec<*mut Node>) {
    stack::check_depth();
    // SAFETY: null, a condition, or what joins are made of; the tag says which type a node has.
    unsafe {
        if node.is_null() {
            return;
        }
        match (*node).type_ {
            NodeTag::T_RangeTblRef => entries.push((*node.cast::<pg_sys::RangeTblRef>()).rtindex),
            NodeTag::T_FromExpr => {
                let from = node.cast::<pg_sys::FromExpr>();
                pointers::<Node>((*from).fromlist).into_iter().for_each(|part| collect(part, entries, conditions));
                collect((*from).quals, entries, conditions);
            }
            NodeTag::T_JoinExpr => {
                let join = node.cast::<JoinExpr>();
                if (*join).jointype == JoinType::JOIN_INNER {
                    [(*join).larg, (*join).rarg, (*join).quals]
                        .into_iter()
                        .for_each(|part| collect(part, entries, conditions));
                }
            }
            NodeTag::T_BoolExpr if (*node.cast::<pg_sys::BoolExpr>()).boolop == pg_sys::BoolExprType::AND_EXPR => {
                let parts = pointers::<Node>((*node.cast::<pg_sys::BoolExpr>()).args);
                parts.into_iter().for_each(|part| collect(part, entries, conditions));
            }
            _ => conditions.push(node),
        }
    }
}

/// Which columns of an entry are used.
struct Used {
    entry: i32,
    depth: u32,
    columns: BTreeMap<i16, *mut Var>,
    /// Others are, too, or the row as a whole.
    others: bool,
    subqueries: bool,
}

/// The columns of an entry that the statement uses, by their numbers; `None` if it uses the row as a whole.
///
/// # Safety
/// `statement` must be analysed.
unsafe fn columns(statement: *mut Query, entry: i32) -> Option<BTreeMap<i16, *mut Var>> {
    // SAFETY: the caller's promise.
    Some(unsafe { used_columns(statement, entry) }).filter(|used| used.keys().all(|number| *number > 0))
}

/// The same with whole rows and system columns.
///
/// # Safety
/// `statement` must be analysed.
pub unsafe fn used_columns(statement: *mut Query, entry: i32) -> BTreeMap<i16, *mut Var> {
    let mut used = Used { entry, depth: 0, columns: BTreeMap::new(), others: false, subqueries: false };
    // SAFETY: the caller's promise.
    unsafe { pg_sys::query_tree_walker(statement, Some(find_columns), (&raw mut used).cast(), 0) };
    used.columns
}

/// Whether a statement uses nothing of an entry but its columns.
///
/// # Safety
/// `statement` must be analysed.
pub unsafe fn uses_columns_alone(statement: *mut Query, entry: i32) -> bool {
    // SAFETY: the caller's promise.
    unsafe { columns(statement, entry).is_some() }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn find_columns(node: *mut Node, context: *mut c_void) -> bool {
    if node.is_null() {
        return false;
    }
    // SAFETY: the walkers pass valid nodes, and what is looked for.
    unsafe {
        let used = &mut *context.cast::<Used>();
        match (*node).type_ {
            NodeTag::T_Query => {
                used.depth += 1;
                used.subqueries = true;
                pg_sys::query_tree_walker(node.cast(), Some(find_columns), context, 0);
                (*context.cast::<Used>()).depth -= 1;
                false
            }
            NodeTag::T_Var => {
                let column = node.cast::<Var>();
                if (*column).varlevelsup == used.depth {
                    match (*column).varno == used.entry {
                        true => _ = used.columns.insert((*column).varattno, column),
                        false => used.others = true,
                    }
                }
                false
            }
            _ => pg_sys::expression_tree_walker(node, Some(find_columns), context),
        }
    }
}

/// Replaces what nodes do not have where they need it by its rows.
///
/// # Safety
/// `statement` must be an analysed UPDATE or DELETE of the target, with its constants filled in, and not shared.
pub unsafe fn along(
    statement: *mut Query,
    table: pg_sys::Oid,
    target: &Target,
    parameters: ParamListInfo,
) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let own = vec![((*statement).resultRelation, table)];
        let together = match Distribution::of(table) {
            Some(Distribution::Hash { group, .. }) if !target.is_reference() => {
                colocated::together(statement, &[], own, &group)
            }
            _ => own,
        };
        for number in candidates(statement) {
            let entry = pg_sys::list_nth((*statement).rtable, number - 1).cast::<RangeTblEntry>();
            let is_there = (*entry).rtekind == RTEKind::RTE_RELATION
                && (together.iter().any(|(known, _)| *known == number)
                    || Distribution::of((*entry).relid) == Some(Distribution::Reference));
            if !is_there {
                replace(statement, number, entry, parameters)?;
            }
        }
        Ok(())
    }
}

/// # Safety
/// `entry` must be one of the candidates, with this number.
unsafe fn replace(
    statement: *mut Query,
    number: i32,
    entry: *mut RangeTblEntry,
    parameters: ParamListInfo,
) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let Rows { mut values, nulls } =
            read(statement, number, entry, conditions(statement, number, |_| true), parameters)?;
        if values.is_empty() {
            // Nothing is written then; VALUES needs a row.
            (*(*statement).jointree).quals = pg_sys::makeBoolConst(false, false);
            values.push(nulls);
        }
        *entry = literal::values(CStr::from_ptr((*(*entry).eref).aliasname), (*(*entry).eref).colnames, values);
        Ok(())
    }
}

/// Reads what a statement is joined with: the columns that it uses, in their places.
///
/// # Safety
/// `entry` must be that of the statement with this number, of which it uses columns alone. `condition` must be null, or one on that relation as the first of a query.
pub unsafe fn read(
    statement: *mut Query,
    number: i32,
    entry: *mut RangeTblEntry,
    condition: *mut Node,
    parameters: ParamListInfo,
) -> Result<Rows, OrochiError> {
    // SAFETY: the caller's promise; nodes are copied or new.
    unsafe {
        let used = columns(statement, number).unwrap_or_default();
        let count = pg_sys::list_length((*(*entry).eref).colnames) as i16;
        let outputs = (1..=count).map(|place| {
            let value = match used.get(&place) {
                Some(column) => {
                    let column = pg_sys::copyObjectImpl((*column).cast()).cast::<Var>();
                    ((*column).varno, (*column).varlevelsup) = (1, 0);
                    column.cast::<pg_sys::Expr>()
                }
                None => pg_sys::makeNullConst(pg_sys::INT4OID, -1, pg_sys::InvalidOid).cast(),
            };
            pg_sys::makeTargetEntry(value, place, c"column".as_ptr().cast_mut(), false)
        });
        let query = literal::new_query();
        (*query).hasRowSecurity = (*statement).hasRowSecurity;
        (*query).targetList = list(outputs);
        let source = pg_sys::copyObjectImpl(entry.cast()).cast::<RangeTblEntry>();
        (*query).rtable = list([source]);
        compat::copy_permissions(statement, source, query);
        (*query).jointree = pg_sys::makeFromExpr(list([literal::reference_to(1)]), condition);
        rows(query, parameters)
    }
}

/// The conditions that are about this entry alone and are `wanted`, for it as the first of a query.
///
/// # Safety
/// `statement` must be analysed.
pub unsafe fn conditions(statement: *mut Query, number: i32, wanted: impl Fn(*mut Node) -> bool) -> *mut Node {
    // SAFETY: the caller's promise.
    unsafe {
        let mut all = Vec::new();
        collect((*statement).jointree.cast(), &mut Vec::new(), &mut all);
        let own = all.into_iter().filter(|condition| {
            let mut used = Used { entry: number, depth: 0, columns: BTreeMap::new(), others: false, subqueries: false };
            find_columns(*condition, (&raw mut used).cast());
            !used.columns.is_empty()
                && !used.others
                && !used.subqueries
                && !pg_sys::contain_volatile_functions(*condition)
                && wanted(*condition)
        });
        let own = own.map(|condition| {
            let condition = pg_sys::copyObjectImpl(condition.cast()).cast::<Node>();
            pg_sys::ChangeVarNodes(condition, number, 1, 0);
            condition
        });
        let own: Vec<_> = own.collect();
        match own[..] {
            [] => std::ptr::null_mut(),
            [condition] => condition,
            _ => pg_sys::makeBoolExpr(pg_sys::BoolExprType::AND_EXPR, list(own), -1).cast(),
        }
    }
}
