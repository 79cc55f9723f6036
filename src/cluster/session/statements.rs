//! Utility statements that change a session's locks, sequence values, channels or notifications.

use super::advisory::held;
use super::notifications::{listeners, outbox};
use crate::cluster::metadata::map;
use crate::cluster::sequences;
use crate::pg::error::OrRaise;
use crate::pg::node::parse_tree::{Utility, string};
use crate::pg::node::{NodeRef, Ref};
use crate::pg::pg_sys::{self, Node, NodeTag};
use crate::pg::server::placeholders;
use pgrx::pg_guard;

/// Whether [`after`] has to see a statement. Raises nothing.
#[inline]
pub fn may_concern(tag: NodeTag) -> bool {
    match tag {
        NodeTag::T_ListenStmt => true,
        NodeTag::T_NotifyStmt => !map::is_absent(),
        NodeTag::T_DiscardStmt if sequences::values::is_used() => true,
        NodeTag::T_UnlistenStmt | NodeTag::T_DiscardStmt => listeners::has_listened() || held::is_used(),
        _ => false,
    }
}

/// Call before SET and RESET.
#[pg_guard]
pub extern "C-unwind" fn before_set(statement: NodeRef) {
    placeholders::before_reset();
    if let Some(name) = statement.as_set().and_then(|set| string!(set.name)) {
        placeholders::expect(&name);
    }
}

/// Call once PostgreSQL has executed the statement.
///
/// # Safety
/// `statement` must be valid.
#[pg_guard]
pub unsafe extern "C-unwind" fn after(statement: *const Node) {
    // SAFETY: the utility hook's parse tree outlives this call, and is only read.
    let statement = unsafe { Ref::of(statement.cast_mut()) }.node();
    match statement.utility() {
        Utility::Listen(listen) => listeners::listen(string!(listen.conditionname).unwrap_or_default()).or_raise(),
        Utility::Unlisten(unlisten) => listeners::unlisten(string!(unlisten.conditionname)),
        Utility::Notify(notify) => outbox::record(
            &string!(notify.conditionname).unwrap_or_default(),
            &string!(notify.payload).unwrap_or_default(),
        ),
        Utility::Discard(discard) if discard.target == pg_sys::DiscardMode::DISCARD_ALL => {
            listeners::unlisten(None);
            held::forget_session_locks();
            sequences::values::discard();
        }
        Utility::Discard(discard) if discard.target == pg_sys::DiscardMode::DISCARD_SEQUENCES => {
            sequences::values::discard()
        }
        _ => {}
    }
}
