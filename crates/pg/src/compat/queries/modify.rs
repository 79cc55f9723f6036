//! The parts of data-modifying queries that differ between majors.

use crate::ffi::externs::guarded;
use crate::node::{NodeRef, Ref, child};
use crate::pg_sys::{self, CmdType, MergeAction, Query};
use std::ptr::null_mut;

guarded! {
    /// Replaces the join tree of a MERGE with the join of target and source, which becomes the last entry (optimizer/prep.h).
    fn transform_MERGE_to_join(query: *mut Query);
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MergeMatch {
    Matched,
    NotMatchedByTarget,
    /// From 17 on.
    NotMatchedBySource,
}

pub fn merge_match(action: Ref<MergeAction>) -> MergeMatch {
    #[cfg(any(feature = "pg15", feature = "pg16"))]
    return if action.matched { MergeMatch::Matched } else { MergeMatch::NotMatchedByTarget };
    #[cfg(not(any(feature = "pg15", feature = "pg16")))]
    match action.matchKind {
        pg_sys::MergeMatchKind::MERGE_WHEN_MATCHED => MergeMatch::Matched,
        pg_sys::MergeMatchKind::MERGE_WHEN_NOT_MATCHED_BY_SOURCE => MergeMatch::NotMatchedBySource,
        _ => MergeMatch::NotMatchedByTarget,
    }
}

/// Turns WHEN NOT MATCHED BY SOURCE into WHEN MATCHED.
pub fn match_by_source(_action: Ref<MergeAction>) {
    #[cfg(not(any(feature = "pg15", feature = "pg16")))]
    if merge_match(_action) == MergeMatch::NotMatchedBySource {
        // SAFETY: stores a scalar in a handle's node.
        unsafe { (*_action.raw()).matchKind = pg_sys::MergeMatchKind::MERGE_WHEN_MATCHED };
    }
}

/// The ON clause of a MERGE. After [`transform_MERGE_to_join`]: what tells a matched target row from one without a source row.
pub fn merge_join_condition(query: Ref<Query>) -> Option<NodeRef> {
    #[cfg(any(feature = "pg15", feature = "pg16"))]
    let condition = crate::node::field!(query.jointree).and_then(|from| child!(from.quals));
    #[cfg(not(any(feature = "pg15", feature = "pg16")))]
    let condition = child!(query.mergeJoinCondition);
    condition.filter(|_| query.commandType == CmdType::CMD_MERGE)
}

/// Makes the WHERE clause of a new MERGE its ON clause. Up to 16 they are the same.
pub fn move_quals_to_merge_join(_query: Ref<Query>) {
    #[cfg(not(any(feature = "pg15", feature = "pg16")))]
    // SAFETY: moves a child within a handle's query, which has a join tree.
    unsafe {
        let query = &mut *_query.raw();
        query.mergeJoinCondition = std::mem::take(&mut (*query.jointree).quals);
        query.mergeTargetRelation = query.resultRelation;
    }
}

/// Clears the fields that only MERGE has.
pub fn forget_merge(query: Ref<Query>) {
    // SAFETY: stores empty values in a handle's node.
    let query = unsafe { &mut *query.raw() };
    query.mergeActionList = null_mut();
    #[cfg(not(any(feature = "pg15", feature = "pg16")))]
    {
        (query.mergeJoinCondition, query.mergeTargetRelation) = (null_mut(), 0);
    }
}

/// Whether only ModifyTable can evaluate a node: `merge_action()`, and OLD or NEW of a view's expression.
pub fn is_returning_input(node: NodeRef) -> bool {
    const TAGS: &[pg_sys::NodeTag] = &[
        #[cfg(any(feature = "pg17", feature = "pg18"))]
        pg_sys::NodeTag::T_MergeSupportFunc,
        #[cfg(feature = "pg18")]
        pg_sys::NodeTag::T_ReturningExpr,
    ];
    TAGS.contains(&node.tag())
}

/// Spells out that OLD or NEW of a view's expression is null if there is no such row. The deparser would print the bare expression.
pub fn expand_returning(query: Ref<Query>) -> NodeRef {
    #[cfg(feature = "pg18")]
    if !query.returningList.is_null() {
        return guard_old_and_new(query.node(), query.resultRelation);
    }
    query.node()
}

#[cfg(feature = "pg18")]
fn guard_old_and_new(node: NodeRef, target: i32) -> NodeRef {
    use pg_sys::VarReturningType::{VAR_RETURNING_NEW, VAR_RETURNING_OLD};
    let node = node.map_children(&mut |child| guard_old_and_new(child, target));
    if node.tag() != pg_sys::NodeTag::T_ReturningExpr {
        return node;
    }
    // SAFETY: the tag has been checked.
    let returned = unsafe { Ref::of(node.raw::<pg_sys::ReturningExpr>()) };
    let Some(value) = child!(returned.retexpr) else { return node };
    let (number, level) = (pg_sys::TableOidAttributeNumber as i16, returned.retlevelsup.cast_unsigned());
    // SAFETY: both nodes are new, and the test has its own tag.
    let exists = unsafe {
        let column = pg_sys::makeVar(target, number, pg_sys::OIDOID, -1, pg_sys::InvalidOid, level);
        (*column).varreturningtype = if returned.retold { VAR_RETURNING_OLD } else { VAR_RETURNING_NEW };
        NodeRef::alloc(pg_sys::NullTest {
            xpr: pg_sys::Expr { type_: pg_sys::NodeTag::T_NullTest },
            arg: column.cast(),
            nulltesttype: pg_sys::NullTestType::IS_NOT_NULL,
            argisrow: false,
            location: -1,
        })
    };
    crate::node::case_when(exists, Some(value), value.as_null())
}

/// Whether a SET list of the statement named a column before the rewriter ran.
pub fn is_assigned(query: Ref<Query>, column: i16) -> bool {
    names_column(query, column)[1]
}

/// The same for SET lists and the column lists of INSERT.
pub fn is_supplied(query: Ref<Query>, column: i16) -> bool {
    names_column(query, column).contains(&true)
}

/// Whether a column is among the inserted and among the updated ones.
fn names_column(query: Ref<Query>, column: i16) -> [bool; 2] {
    let Some(entry) = query.entry(query.resultRelation) else { return [false; 2] };
    // SAFETY: a result relation has permission information, which is only read.
    unsafe {
        #[cfg(not(feature = "pg15"))]
        let entry = &*pg_sys::getRTEPermissionInfo(query.rteperminfos, entry.raw());
        let member = i32::from(column) - pg_sys::FirstLowInvalidHeapAttributeNumber;
        [entry.insertedCols, entry.updatedCols].map(|columns| pg_sys::bms_is_member(member, columns))
    }
}

/// Makes `to` check the privileges and take the lock that an entry of `from` needs, through an entry that nothing refers to.
pub fn keep_privilege_check(_from: Ref<Query>, entry: Ref<pg_sys::RangeTblEntry>, to: Ref<Query>) {
    let (rtekind, subquery) = (pg_sys::RTEKind::RTE_RELATION, null_mut());
    // From 16 on, an expanded view is a subquery with permission information.
    #[cfg(feature = "pg15")]
    let is_checked = entry.rtekind == rtekind;
    #[cfg(not(feature = "pg15"))]
    let is_checked = entry.perminfoindex != 0;
    if !is_checked {
        return;
    }
    // SAFETY: appends copies to the lists of a handle's query, and renumbers the permission information accordingly.
    unsafe {
        let bare = pg_sys::RangeTblEntry {
            rtekind,
            subquery,
            inh: false,
            lateral: false,
            securityQuals: null_mut(),
            tablesample: null_mut(),
            ..*entry
        };
        let (copy, to) = (Ref::alloc(bare).copy().raw(), &mut *to.raw());
        to.rtable = pg_sys::lappend(to.rtable, copy.cast());
        #[cfg(not(feature = "pg15"))]
        {
            let permissions = pg_sys::getRTEPermissionInfo(_from.rteperminfos, entry.raw());
            to.rteperminfos = pg_sys::lappend(to.rteperminfos, pg_sys::copyObjectImpl(permissions.cast()));
            (*copy).perminfoindex = (*to.rteperminfos).length.cast_unsigned();
        }
    }
}
