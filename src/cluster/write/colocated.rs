//! Other distributed tables in a statement: their rows are where those of the written table are, if the keys of both have to be equal.

use super::key;
use crate::cluster::definition::Distribution;
use crate::pg::OpenRel;
use crate::pg::compat::pointers;
use crate::pg::partition::HashKey;
use crate::pg::stack;
use pgrx::pg_sys::{self, JoinExpr, JoinType, Node, NodeTag, Oid, OpExpr, Query, RangeTblEntry, Var};

/// The tables of one query level whose rows lie together: their numbers, and which they are.
pub type Together = Vec<(i32, Oid)>;

/// Finds those of a query, which add to `found`. `outer` are the levels around it, the innermost last.
///
/// # Safety
/// `query` must be analysed, and its tables locked.
pub unsafe fn together(query: *mut Query, outer: &[Together], mut found: Together, group: &str) -> Together {
    // SAFETY: the caller's promise.
    unsafe {
        let mut equal = Vec::new();
        collect((*query).jointree.cast(), &mut equal);
        let entries = pointers::<RangeTblEntry>((*query).rtable);
        loop {
            let is_known = |column: *mut Var, operator| {
                let level = match (*column).varlevelsup as usize {
                    0 => Some(&found),
                    up => outer.len().checked_sub(up).map(|level| &outer[level]),
                };
                let table = level.and_then(|level| level.iter().find(|(number, _)| *number == (*column).varno));
                table.is_some_and(|(_, table)| is_key(*table, (*column).varattno, operator, group))
            };
            let new = |column: *mut Var, operator| {
                let number = usize::try_from((*column).varno).ok()?.checked_sub(1)?;
                let table = (**entries.get(number)?).relid;
                let is_new = (*column).varlevelsup == 0 && !found.iter().any(|(known, _)| *known == (*column).varno);
                (is_new && is_key(table, (*column).varattno, operator, group)).then_some(((*column).varno, table))
            };
            let next = equal.iter().find_map(|(operator, one, other)| {
                let either = [(*one, *other), (*other, *one)];
                either.into_iter().find_map(
                    |(known, other)| {
                        if is_known(known, *operator) { new(other, *operator) } else { None }
                    },
                )
            });
            match next {
                Some(table) => found.push(table),
                None => return found,
            }
        }
    }
}

/// Whether a column is the key of a table whose shards lie where those of the group do, and the operator says which keys are the same.
pub fn is_key(table: Oid, column: pg_sys::AttrNumber, operator: Oid, group: &str) -> bool {
    let in_group = |found| matches!(found, Some(Distribution::Hash { group: other, .. }) if other == group);
    table != pg_sys::InvalidOid
        && in_group(Distribution::of(table))
        && HashKey::of(OpenRel::table(table, pg_sys::NoLock).rel())
            .is_some_and(|key| key.column() == column && key::is_equality(&key, operator))
}

/// Collects comparisons of two columns that hold for all rows of a query.
///
/// # Safety
/// `node` must be null, a condition, or what joins are made of.
pub unsafe fn collect(node: *mut Node, equal: &mut Vec<(Oid, *mut Var, *mut Var)>) {
    stack::check_depth();
    // SAFETY: the caller's promise; the tag says which type a node has.
    unsafe {
        if node.is_null() {
            return;
        }
        match (*node).type_ {
            NodeTag::T_FromExpr => {
                let from = node.cast::<pg_sys::FromExpr>();
                pointers::<Node>((*from).fromlist).into_iter().for_each(|part| collect(part, equal));
                collect((*from).quals, equal);
            }
            // What an outer join compares does not hold for the rows that it adds.
            NodeTag::T_JoinExpr if (*node.cast::<JoinExpr>()).jointype == JoinType::JOIN_INNER => {
                let join = node.cast::<JoinExpr>();
                [(*join).larg, (*join).rarg, (*join).quals].into_iter().for_each(|part| collect(part, equal));
            }
            NodeTag::T_BoolExpr if (*node.cast::<pg_sys::BoolExpr>()).boolop == pg_sys::BoolExprType::AND_EXPR => {
                let parts = pointers::<Node>((*node.cast::<pg_sys::BoolExpr>()).args);
                parts.into_iter().for_each(|part| collect(part, equal));
            }
            NodeTag::T_OpExpr => {
                let expression = node.cast::<OpExpr>();
                if let [one, other] = pointers::<Node>((*expression).args)[..]
                    && let (Some(one), Some(other)) = (column(one), column(other))
                {
                    equal.push(((*expression).opno, one, other));
                }
            }
            _ => {}
        }
    }
}

/// The column that an expression is.
///
/// # Safety
/// `node` must be an expression.
pub unsafe fn column(mut node: *mut Node) -> Option<*mut Var> {
    // SAFETY: the caller's promise.
    unsafe {
        while (*node).type_ == NodeTag::T_RelabelType {
            node = (*node.cast::<pg_sys::RelabelType>()).arg.cast();
        }
        ((*node).type_ == NodeTag::T_Var).then_some(node.cast())
    }
}
