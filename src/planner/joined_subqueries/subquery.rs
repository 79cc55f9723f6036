//! Recognizes subqueries that can be decorrelated.

use super::safety::{cannot_fail, cannot_fail_in_groups};
use crate::pg::catalog::collation::equal_by_bytes;
use crate::pg::catalog::equality::is_default_equality;
use crate::pg::compat::{list, pointers};
use crate::pg::pg_sys::{
    self, Aggref, Node, NodeTag, OpExpr, Query, RTEKind, RangeTblEntry, SubLink, SubLinkType, TargetEntry,
};
use pgrx::pg_guard;
use std::ffi::{CStr, c_void};

/// A condition `key = value`, of whose sides one is of the subquery and one of the query around it.
pub struct Correlation {
    pub clause: *mut OpExpr,
    pub key: *mut Node,
    pub value: *mut Node,
}

impl Correlation {
    /// The condition with other sides.
    ///
    /// # Safety
    /// They must be of the same types as the condition's own.
    pub unsafe fn between(&self, key: *mut Node, value: *mut Node) -> *mut Node {
        // SAFETY: the caller's promise.
        unsafe {
            let clause = pg_sys::copyObjectImpl(self.clause.cast()).cast::<OpExpr>();
            let first = pointers::<Node>((*self.clause).args).first() == Some(&self.key);
            (*clause).args = list(if first { [key, value] } else { [value, key] });
            clause.cast()
        }
    }
}

/// What [`Correlated::examine`] finds.
pub struct Correlated {
    pub link: *mut SubLink,
    pub query: *mut Query,
    pub correlations: Vec<Correlation>,
    /// Its other conditions.
    pub conditions: Vec<*mut Node>,
    /// Its only column.
    pub value: *mut Node,
    /// The aggregates in that.
    pub calls: Vec<*mut Aggref>,
}

impl Correlated {
    /// Takes a subquery apart, if it is one that gives the same when it is computed for every key.
    ///
    /// # Safety
    /// `link` must be part of a query that has been rewritten, but not yet planned.
    pub unsafe fn examine(link: *mut SubLink) -> Option<Self> {
        // SAFETY: the caller's promise; nodes have the types that their tags say.
        unsafe {
            let query = (*link).subselect.cast::<Query>();
            if (*link).subLinkType != SubLinkType::EXPR_SUBLINK || !is_plain(query) || !reads_tables(query) {
                return None;
            }
            let &[entry] = pointers::<TargetEntry>((*query).targetList).as_slice() else { return None };
            let value = (*entry).expr.cast::<Node>();
            let mut calls = Calls { found: Vec::new(), others: false };
            calls.visit(value);
            if calls.others || !calls.found.iter().all(|call| cannot_fail_in_groups(*call)) {
                return None;
            }
            let (mut correlations, mut conditions) = (Vec::new(), Vec::new());
            let quals = (*(*query).jointree).quals;
            for condition in pointers::<Node>(pg_sys::make_ands_implicit(quals.cast())) {
                match correlation(condition) {
                    Some(found) => correlations.push(found),
                    None => conditions.push(condition),
                }
            }
            let inside = |node: *mut Node| cannot_fail(node) && !pg_sys::contain_vars_of_level(node, 1);
            let apart = conditions.iter().all(|condition| inside(*condition))
                && pointers::<Node>((*(*query).jointree).fromlist).into_iter().all(inside)
                && calls.found.iter().all(|call| !pg_sys::contain_vars_of_level(call.cast(), 1));
            (apart && !correlations.is_empty()).then_some(Self {
                link,
                query,
                correlations,
                conditions,
                value,
                calls: calls.found,
            })
        }
    }
}

/// Whether a query is an aggregation of tables without anything around it.
///
/// # Safety
/// `query` must be a valid query.
unsafe fn is_plain(query: *mut Query) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let q = &*query;
        let lists =
            [q.groupClause, q.groupingSets, q.windowClause, q.distinctClause, q.sortClause, q.cteList, q.rowMarks];
        let clauses = [q.havingQual, q.limitOffset, q.limitCount, q.setOperations];
        q.hasAggs
            && !(q.hasWindowFuncs || q.hasTargetSRFs || q.hasSubLinks)
            && lists.iter().all(|list| list.is_null())
            && clauses.iter().all(|clause| clause.is_null())
            && !q.jointree.is_null()
    }
}

/// Whether a query reads tables and common table expressions only, and of the tables, if there are any, one that is read as a whole.
///
/// # Safety
/// `query` must be a valid query.
unsafe fn reads_tables(query: *mut Query) -> bool {
    // SAFETY: the caller's promise; locks are held on what a query reads.
    unsafe {
        let entries = pointers::<RangeTblEntry>((*query).rtable);
        let plain = entries.iter().all(|entry| match (**entry).rtekind {
            RTEKind::RTE_RELATION => (**entry).tablesample.is_null(),
            RTEKind::RTE_CTE => !(**entry).self_reference,
            RTEKind::RTE_JOIN => true,
            _ => false,
        });
        let mut tables = entries.iter().filter(|entry| (***entry).rtekind == RTEKind::RTE_RELATION).peekable();
        plain && (tables.peek().is_none() || tables.any(|entry| super::is_read_as_whole((**entry).relid)))
    }
}

/// Whether a query reads each common table expression that a subquery of it reads, so that this one asks for no rows that would not be computed
/// otherwise.
///
/// # Safety
/// Both must be valid queries.
pub unsafe fn shares_expressions(query: *mut Query, subquery: *mut Query) -> bool {
    // SAFETY: the caller's promise; names of common table expressions are strings.
    unsafe {
        let of = |query: *mut Query| {
            let entries = pointers::<RangeTblEntry>((*query).rtable).into_iter();
            entries.filter(|entry| (**entry).rtekind == RTEKind::RTE_CTE)
        };
        let name = |entry: *mut RangeTblEntry| CStr::from_ptr((*entry).ctename);
        of(subquery).all(|inner| {
            of(query).any(|outer| (*outer).ctelevelsup + 1 == (*inner).ctelevelsup && name(outer) == name(inner))
        })
    }
}

/// Whether a query reads a table as a whole at any depth.
///
/// # Safety
/// `query` must be a valid query.
pub unsafe fn reads_as_whole(query: *mut Query) -> bool {
    // SAFETY: the caller's promise.
    unsafe { find_read_as_whole(query.cast(), std::ptr::null_mut()) }
}

#[pg_guard]
unsafe extern "C-unwind" fn find_read_as_whole(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called with the nodes of a query, each of which has the type that its tag says.
    unsafe {
        if node.is_null() {
            return false;
        }
        match (*node).type_ {
            NodeTag::T_Query => {
                let flags = pg_sys::QTW_EXAMINE_RTES_BEFORE as i32;
                pg_sys::query_tree_walker(node.cast(), Some(find_read_as_whole), context, flags)
            }
            NodeTag::T_RangeTblEntry => {
                let entry = &*node.cast::<RangeTblEntry>();
                entry.rtekind == RTEKind::RTE_RELATION && super::is_read_as_whole(entry.relid)
            }
            _ => pg_sys::expression_tree_walker(node, Some(find_read_as_whole), context),
        }
    }
}

/// The equality of a column of the subquery and one of the query around it, if a condition is that, and the one by which is grouped.
///
/// # Safety
/// `condition` must be an expression of the subquery.
pub unsafe fn correlation(condition: *mut Node) -> Option<Correlation> {
    // SAFETY: the caller's promise; the node has the type that its tag says.
    unsafe {
        if (*condition).type_ != NodeTag::T_OpExpr {
            return None;
        }
        let clause = condition.cast::<OpExpr>();
        let &[left, right] = pointers::<Node>((*clause).args).as_slice() else { return None };
        let lies = |node: *mut Node, level: i32| {
            pg_sys::contain_vars_of_level(node, level) && !pg_sys::contain_vars_of_level(node, 1 - level)
        };
        let (key, value) = match (lies(left, 0) && lies(right, 1), lies(right, 0) && lies(left, 1)) {
            (true, _) => (left, right),
            (_, true) => (right, left),
            _ => return None,
        };
        let type_oid = pg_sys::exprType(key);
        let equality = is_default_equality((*clause).opno, type_oid)
            && equal_by_bytes((*clause).inputcollid, type_oid)
            && equal_by_bytes(pg_sys::exprCollation(key), type_oid);
        (equality && cannot_fail(key) && cannot_fail(value)).then_some(Correlation { clause, key, value })
    }
}

/// Finds the aggregates of a column, and whether it is made from anything else that depends on rows.
struct Calls {
    found: Vec<*mut Aggref>,
    others: bool,
}

impl Calls {
    /// # Safety
    /// `node` must be an expression.
    unsafe fn visit(&mut self, node: *mut Node) {
        // SAFETY: the caller's promise.
        unsafe { visit(node, (&raw mut *self).cast()) };
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn visit(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called by `Calls::visit` with itself, and by PostgreSQL's walker with the same.
    unsafe {
        let Some(calls) = context.cast::<Calls>().as_mut().filter(|_| !node.is_null()) else { return false };
        match (*node).type_ {
            NodeTag::T_Aggref => {
                if !calls.found.iter().any(|known| pg_sys::equal(known.cast(), node.cast())) {
                    calls.found.push(node.cast());
                }
                false
            }
            NodeTag::T_Var | NodeTag::T_SubLink | NodeTag::T_GroupingFunc => {
                calls.others = true;
                true
            }
            _ => pg_sys::expression_tree_walker(node, Some(visit), context),
        }
    }
}
