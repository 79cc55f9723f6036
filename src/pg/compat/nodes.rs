//! Fields of query nodes that only some majors have.

use crate::pg::node::Ref;
use pgrx::pg_sys::{List, Query, RangeTblEntry};

/// The grouping expressions of an RTE_GROUP, which exists from 18 on.
pub fn group_expressions(_entry: Ref<RangeTblEntry>) -> Option<Ref<List>> {
    #[cfg(feature = "pg18")]
    return crate::pg::node::field!(_entry.groupexprs);
    #[cfg(not(feature = "pg18"))]
    None
}

/// Gives a new query the privilege checks of the one whose tables it takes over. In 15 they are part of the range table.
pub fn move_permissions(_from: &mut Query, _to: &mut Query) {
    #[cfg(not(feature = "pg15"))]
    {
        _to.rteperminfos = std::mem::take(&mut _from.rteperminfos);
    }
}

/// Whether a column stands above an outer join that may have made it null. Columns do not say so in 15.
pub fn is_nullable_by_join(_column: crate::pg::node::NodeRef) -> bool {
    #[cfg(feature = "pg15")]
    return false;
    #[cfg(not(feature = "pg15"))]
    _column.cast::<pgrx::pg_sys::Var>().is_some_and(|column| !column.varnullingrels.is_null())
}
