//! Whether rows that are joined lie on the same node.

use super::spread::Spread;
use super::whole_groups::stored_as;
use crate::cluster::write::colocated::{column, is_key};
use crate::pg::OpenRel;
use crate::pg::compat::{self, pointers};
use crate::pg::partition::HashKey;
use pgrx::pg_sys::*;

/// Whether clauses make keys of both relations equal. `everywhere` says that what is known to be equal in the whole query is so here.
///
/// # Safety
/// `root` must be planning the relations, and the clauses be those of their join.
pub unsafe fn lie_together(
    root: *mut PlannerInfo,
    first: &Spread,
    second: &Spread,
    clauses: &[*mut RestrictInfo],
    everywhere: bool,
) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let group = first.group();
        if group != second.group() {
            return false;
        }
        let [one, other] = [first, second].map(|side| pointers::<Var>(side.keys));
        let is_among = |keys: &[*mut Var], found: *mut Var| {
            keys.iter().any(|key| (**key).varno == (*found).varno && (**key).varattno == (*found).varattno)
        };
        let compares = |clause: &*mut RestrictInfo| {
            let clause = (**clause).clause.cast::<Node>();
            if (*clause).type_ != NodeTag::T_OpExpr {
                return false;
            }
            let operator = &*clause.cast::<OpExpr>();
            let &[left, right] = pointers::<Node>(operator.args).as_slice() else { return false };
            let (Some(left), Some(right)) = (column(left), column(right)) else { return false };
            let are_keys =
                (is_among(&one, left) && is_among(&other, right)) || (is_among(&one, right) && is_among(&other, left));
            are_keys
                && is_deterministic(operator.inputcollid)
                && [left, right].into_iter().all(|key| {
                    let (table, column) = stored_as(root, key);
                    is_key(table, column, operator.opno, &group)
                })
        };
        clauses.iter().any(compares)
            || (everywhere && one.iter().any(|one| other.iter().any(|other| are_known_equal(root, *one, *other))))
    }
}

/// Whether texts that a collation holds for equal have the same bytes.
pub fn is_deterministic(collation: Oid) -> bool {
    // SAFETY: a look into the catalog.
    collation == InvalidOid || unsafe { get_collation_isdeterministic(collation) }
}

/// Whether the query demands that two keys are equal, perhaps by a third column or a constant.
///
/// # Safety
/// As for [`lie_together`].
unsafe fn are_known_equal(root: *mut PlannerInfo, one: *mut Var, other: *mut Var) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        pointers::<EquivalenceClass>((*root).eq_classes).into_iter().any(|class| {
            if (*class).ec_has_volatile || !(*class).ec_merged.is_null() || !is_deterministic((*class).ec_collation) {
                return false;
            }
            let has = |key: *mut Var| {
                pointers::<EquivalenceMember>((*class).ec_members).into_iter().any(|member| {
                    !(*member).em_is_child
                        && column((*member).em_expr.cast()).is_some_and(|found| equal(found.cast(), key.cast()))
                })
            };
            has(one) && has(other) && hashes_alike(root, class, [one, other])
        })
    }
}

/// Whether keys that a class makes equal have the same hash: its operators have to be those by which hashes are told.
///
/// # Safety
/// As for [`lie_together`].
unsafe fn hashes_alike(root: *mut PlannerInfo, class: *mut EquivalenceClass, keys: [*mut Var; 2]) -> bool {
    // SAFETY: the caller's promise; a table that is planned is locked.
    unsafe {
        let known = keys.map(|key| {
            let table = OpenRel::table(stored_as(root, key).0, NoLock);
            HashKey::of(table.rel()).map(|key| (key.family(), key.value_type()))
        });
        let [Some((family, one)), Some((other_family, other))] = known else { return false };
        let operator = get_opfamily_member(family, one, other, HTEqualStrategyNumber as i16);
        family == other_family
            && operator != InvalidOid
            && compat::oid_list((*class).ec_opfamilies).into_iter().any(|family| op_in_opfamily(operator, family))
    }
}
