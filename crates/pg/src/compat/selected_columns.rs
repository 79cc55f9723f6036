//! The columns that a query reads and the role that it reads as, which PostgreSQL 16 moved out of the range table.

use crate::node::{Ref, relids};
use crate::pg_sys::{self, AttrNumber, Query, RangeTblEntry};

/// Whether a query needs the SELECT privilege on a column of one of its relations.
#[cfg_attr(feature = "pg15", expect(unused_variables, reason = "the entry has the columns"))]
pub fn is_selected(query: Ref<Query>, entry: Ref<RangeTblEntry>, column: AttrNumber) -> bool {
    #[cfg(feature = "pg15")]
    let permissions = Some(entry);
    #[cfg(not(feature = "pg15"))]
    let permissions =
        crate::node::nodes!(query.rteperminfos).get((entry.perminfoindex as usize).wrapping_sub(1)).map(|node| {
            // SAFETY: `rteperminfos` holds only such nodes.
            unsafe { Ref::<pg_sys::RTEPermissionInfo>::of(node.raw()) }
        });
    let member = i32::from(column) - pg_sys::FirstLowInvalidHeapAttributeNumber;
    permissions.is_some_and(|permissions| relids!(permissions.selectedCols).contains(member))
}

/// The role whose privileges on a relation are checked: invalid for the current user, and `None` if none are.
#[cfg_attr(feature = "pg15", expect(unused_variables, reason = "the entry has the role"))]
pub fn checked_role(query: Ref<Query>, entry: Ref<RangeTblEntry>) -> Option<pg_sys::Oid> {
    #[cfg(feature = "pg15")]
    let permissions = entry;
    #[cfg(not(feature = "pg15"))]
    let permissions = {
        let node = crate::node::nodes!(query.rteperminfos).get((entry.perminfoindex as usize).wrapping_sub(1))?;
        // SAFETY: `rteperminfos` holds only such nodes.
        unsafe { Ref::<pg_sys::RTEPermissionInfo>::of(node.raw()) }
    };
    (permissions.requiredPerms != 0).then_some(permissions.checkAsUser)
}
