//! Sends ALTER, COMMENT and GRANT for a large object to its node.

use super::{cluster, locate};
use crate::pg::catalog::large_object::Visibility;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeRef, child, children, object_names};
use crate::pg::pg_sys::{self, ObjectType};
use crate::pg::statement::own_text;
use crate::pg::{server, spi};

fn objects(statement: NodeRef) -> Vec<NodeRef> {
    match statement.utility() {
        Utility::Grant(grant) => children!(grant.objects),
        Utility::AlterOwner(alter) => Vec::from_iter(child!(alter.object)),
        Utility::Comment(comment) => Vec::from_iter(child!(comment.object)),
        _ => Vec::new(),
    }
}

/// Whether [`forward`] has to see a statement. Raises nothing.
pub fn may_concern(tag: pg_sys::NodeTag) -> bool {
    use pg_sys::NodeTag::{T_AlterOwnerStmt, T_CommentStmt, T_GrantStmt};
    matches!(tag, T_AlterOwnerStmt | T_CommentStmt | T_GrantStmt) && !crate::cluster::metadata::map::is_absent()
}

/// True if another node has executed the statement.
///
/// # Safety
/// The arguments must be the utility hook's.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn forward(planned: *const pg_sys::PlannedStmt, text: *const std::ffi::c_char) -> bool {
    // SAFETY: the grammar names a large object by a number, and the parser has located the statement within the terminated text.
    unsafe {
        let statement = NodeRef::new((*planned).utilityStmt);
        let statement = statement.filter(|it| object_names::kind(*it) == Some(ObjectType::OBJECT_LARGEOBJECT));
        let Some((statement, map)) = statement.zip(cluster()) else { return false };
        let node_of = |object: NodeRef| locate(&map, pg_sys::oidparse(object.raw()), Visibility::Latest).or_raise();
        let mut nodes: Vec<_> = objects(statement).into_iter().map(node_of).collect();
        nodes.dedup();
        let [node] = nodes[..] else {
            let what = "cannot change large objects of several nodes in one statement".into();
            OrochiError::Unsupported { what, hint: Some("Use one statement for each object.") }.raise()
        };
        if node != map.me {
            let own = own_text(&*planned, text);
            let arguments = [(&*own).into(), node.cast_signed().into()];
            server::with_system_names(|| spi::run_with("SELECT orochi.run_on_nodes($1, ARRAY[$2])", &arguments));
        }
        node != map.me
    }
}
