//! Which nodes have rows that an UPDATE or DELETE can concern: one alone, if the key is compared with a constant.

use super::target::Target;
use crate::cluster::map::NodeId;
use crate::pg::compat::pointers;
use crate::pg::externs::datum_image_eq;
use crate::pg::partition::HashKey;
use crate::pg::stack;
use pgrx::pg_sys::{self, Const, Datum, Node, NodeTag, Oid, OpExpr, Query, RelabelType, Var};

/// The nodes to ask.
///
/// # Safety
/// `query` must be an analysed UPDATE or DELETE of the target, with its constants filled in.
pub unsafe fn nodes(query: *mut Query, target: &Target) -> Vec<NodeId> {
    // SAFETY: the caller's promise.
    match target.key().and_then(|key| unsafe { known(query, key) }).and_then(|value| target.node_of(Some(value))) {
        Some(node) => vec![node],
        None => target.nodes(),
    }
}

/// The value that the key has in all rows which the statement concerns.
unsafe fn known(query: *mut Query, key: &HashKey) -> Option<Datum> {
    // SAFETY: as for `nodes`.
    unsafe {
        let conditions = conjuncts((*(*query).jointree).quals);
        conditions.into_iter().find_map(|condition| value(condition, (*query).resultRelation, key))
    }
}

/// Whether an UPDATE leaves the key as it is: it does not set it, or to what it is, as programs do that write all columns.
///
/// # Safety
/// As for [`nodes`].
pub unsafe fn stays(query: *mut Query, key: &HashKey) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        pointers::<pg_sys::TargetEntry>((*query).targetList).into_iter().all(|entry| {
            let new = (*entry).expr.cast::<Node>();
            (*entry).resno != key.column()
                || is_key(new, (*query).resultRelation, key)
                || constant_of(new).is_some_and(|constant| {
                    let new = (!(*constant).constisnull)
                        .then(|| converted((*constant).constvalue, (*constant).consttype, key.value_type()));
                    let (length, by_value) = ((*constant).constlen, (*constant).constbyval);
                    // A row whose key is the same may write it in another way, as 1.0 and 1: those stay where they are, too.
                    match (new.flatten(), known(query, key)) {
                        (Some(new), Some(old)) => datum_image_eq(new, old, by_value, length),
                        _ => false,
                    }
                })
        })
    }
}

/// The conditions that all have to hold.
///
/// # Safety
/// `node` must be null or a condition.
pub unsafe fn conjuncts(node: *mut Node) -> Vec<*mut Node> {
    stack::check_depth();
    // SAFETY: the caller's promise; the tag says which type a node has.
    unsafe {
        if node.is_null() {
            return Vec::new();
        }
        let expression = node.cast::<pg_sys::BoolExpr>();
        if (*node).type_ == NodeTag::T_BoolExpr && (*expression).boolop == pg_sys::BoolExprType::AND_EXPR {
            return pointers::<Node>((*expression).args).into_iter().flat_map(|part| conjuncts(part)).collect();
        }
        vec![node]
    }
}

/// The value that a condition has the key be equal to.
///
/// # Safety
/// As for [`conjuncts`].
unsafe fn value(condition: *mut Node, table: i32, key: &HashKey) -> Option<Datum> {
    // SAFETY: the caller's promise.
    unsafe {
        if (*condition).type_ != NodeTag::T_OpExpr || !is_equality(key, (*condition.cast::<OpExpr>()).opno) {
            return None;
        }
        let sides = pointers::<Node>((*condition.cast::<OpExpr>()).args);
        let [left, right] = sides[..] else { return None };
        let constant = if is_key(left, table, key) {
            right
        } else if is_key(right, table, key) {
            left
        } else {
            return None;
        };
        let constant = (constant_of(constant))?;
        if (*constant).constisnull {
            None
        } else {
            converted((*constant).constvalue, (*constant).consttype, key.value_type())
        }
    }
}

/// # Safety
/// As for [`conjuncts`].
pub unsafe fn constant_of(node: *mut Node) -> Option<*mut Const> {
    // SAFETY: the caller's promise.
    unsafe { ((*node).type_ == NodeTag::T_Const).then_some(node.cast()) }
}

/// # Safety
/// As for [`conjuncts`].
pub unsafe fn is_key(node: *mut Node, table: i32, key: &HashKey) -> bool {
    stack::check_depth();
    // SAFETY: the caller's promise.
    unsafe {
        match (*node).type_ {
            NodeTag::T_RelabelType => is_key((*node.cast::<RelabelType>()).arg.cast(), table, key),
            NodeTag::T_Var => {
                let column = node.cast::<Var>();
                (*column).varno == table && (*column).varattno == key.column() && (*column).varlevelsup == 0
            }
            _ => false,
        }
    }
}

/// Whether an operator is the one that says which values of the key are the same.
pub fn is_equality(key: &HashKey, operator: Oid) -> bool {
    // SAFETY: a look into the catalog.
    unsafe { pg_sys::get_op_opfamily_strategy(operator, key.family()) == pg_sys::HTEqualStrategyNumber as i32 }
}

/// A value as one of another type; `None` if it cannot be had so.
pub fn converted(value: Datum, from: Oid, to: Oid) -> Option<Datum> {
    use pg_sys::{INT2OID, INT4OID, INT8OID};
    // SAFETY: a look into the catalog.
    if from == to || unsafe { pg_sys::IsBinaryCoercible(from, to) } {
        return Some(value);
    }
    let number = match from {
        INT2OID => i64::from(value.value() as i16),
        INT4OID => i64::from(value.value() as i32),
        INT8OID => value.value() as i64,
        _ => return None,
    };
    match to {
        INT2OID => i16::try_from(number).ok().map(Datum::from),
        INT4OID => i32::try_from(number).ok().map(Datum::from),
        INT8OID => Some(Datum::from(number)),
        _ => None,
    }
}
