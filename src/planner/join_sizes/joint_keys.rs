//! Join selectivity for correlated columns.
//!
//! PostgreSQL multiplies the per-column selectivities, but a table cannot have more distinct combinations than rows:
//! 1,000 brands, 100 classes and 10 categories do not form a million combinations among 18,000 items. If the product
//! selects less than one row of the larger table, the columns are presented to the planner as a foreign key, which
//! gives exactly that selectivity.

use crate::pg::catalog::statistic::different_values;
use crate::pg::compat::{list, pointers};
use crate::pg::pg_sys::*;

/// Columns that two relations are joined by.
struct Pair {
    /// The larger relation, and the other one.
    referenced: *mut RelOptInfo,
    referencing: *mut RelOptInfo,
    classes: Vec<*mut EquivalenceClass>,
}

/// Describes the columns by which pairs of relations are joined.
///
/// # Safety
/// The relations must be about to be joined in the query that `root` plans.
pub unsafe fn describe(root: *mut PlannerInfo, relations: &[*mut RelOptInfo]) {
    // SAFETY: the caller's promise.
    unsafe {
        let classes = pointers::<EquivalenceClass>((*root).eq_classes);
        let is_plain = |class: &*mut EquivalenceClass| !(**class).ec_has_const && !(**class).ec_has_volatile;
        let joining: Vec<_> = classes.into_iter().filter(is_plain).collect();
        if joining.len() < 2 {
            return;
        }
        // Of the groups that stand for a subquery more rows are expected than there are, so that each row finds one.
        let as_they_are = |rel: &*mut RelOptInfo| {
            (**rel).reloptkind == RelOptKind::RELOPT_BASEREL && (**rel).rows <= (**rel).tuples.max(1.0)
        };
        let relations: Vec<_> =
            relations.iter().copied().filter(as_they_are).filter(|rel| !is_only_looked_for(root, *rel)).collect();
        for (at, first) in relations.iter().enumerate() {
            for second in relations.iter().skip(at + 1) {
                let of_both = |class: &&*mut EquivalenceClass| {
                    bms_overlap((***class).ec_relids, (**first).relids)
                        && bms_overlap((***class).ec_relids, (**second).relids)
                };
                let classes: Vec<_> = joining.iter().filter(of_both).copied().collect();
                let (referenced, referencing) =
                    if (**first).tuples >= (**second).tuples { (*first, *second) } else { (*second, *first) };
                let pair = Pair { referenced, referencing, classes };
                if (2..=INDEX_MAX_KEYS as usize).contains(&pair.classes.len()) && pair.is_underestimated(root) {
                    (*root).fkey_list = list_concat((*root).fkey_list, list([pair.as_key()]));
                }
            }
        }
    }
}

/// Whether a relation is on the inner side of a semi or anti join, of which core would expect that all rows have a match.
///
/// # Safety
/// As for [`describe`].
unsafe fn is_only_looked_for(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        pointers::<SpecialJoinInfo>((*root).join_info_list).into_iter().any(|join| {
            matches!((*join).jointype, JoinType::JOIN_SEMI | JoinType::JOIN_ANTI)
                && bms_overlap((*join).syn_righthand, (*rel).relids)
        })
    }
}

impl Pair {
    /// Whether core takes the columns to have more combinations of values than the larger relation has rows.
    ///
    /// # Safety
    /// As for [`describe`].
    unsafe fn is_underestimated(&self, root: *mut PlannerInfo) -> bool {
        // SAFETY: the caller's promise.
        unsafe {
            let of = |class, rel| values_of(root, class, rel);
            let values = |class: &*mut EquivalenceClass| of(*class, self.referenced).max(of(*class, self.referencing));
            self.classes.iter().map(values).product::<f64>() > (*self.referenced).tuples.max(1.0)
        }
    }

    /// The columns as core knows a foreign key whose columns it has matched with conditions.
    ///
    /// # Safety
    /// As for [`describe`]; there must be no more columns than an index has.
    unsafe fn as_key(&self) -> *mut ForeignKeyOptInfo {
        // SAFETY: the caller's promise; the node is zeroed, then its fields are set.
        unsafe {
            let key = palloc0(size_of::<ForeignKeyOptInfo>()).cast::<ForeignKeyOptInfo>();
            (*key).type_ = NodeTag::T_ForeignKeyOptInfo;
            ((*key).con_relid, (*key).ref_relid) = ((*self.referencing).relid, (*self.referenced).relid);
            ((*key).nkeys, (*key).nmatched_ec) = (self.classes.len() as i32, self.classes.len() as i32);
            for (place, class) in (*key).eclass.iter_mut().zip(&self.classes) {
                *place = *class;
            }
            key
        }
    }
}

/// How many different values a relation's member of a class of equal expressions has.
///
/// # Safety
/// As for [`describe`].
unsafe fn values_of(root: *mut PlannerInfo, class: *mut EquivalenceClass, rel: *mut RelOptInfo) -> f64 {
    // SAFETY: the caller's promise.
    unsafe {
        let members = pointers::<EquivalenceMember>((*class).ec_members);
        let Some(member) = members.into_iter().find(|member| bms_equal((**member).em_relids, (*rel).relids)) else {
            return 1.0;
        };
        different_values(root, (*member).em_expr.cast()).0
    }
}
