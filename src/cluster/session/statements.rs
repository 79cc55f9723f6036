//! Utility statements that change a session's locks, sequence values, channels or notifications.

use super::advisory::held;
use super::notifications::{listeners, outbox};
use crate::cluster::{map, sequence_values};
use crate::pg::error::{OrRaise, error_fields};
use crate::pg::pg_sys::{self, Node, NodeTag};
use pgrx::pg_guard;
use std::ffi::{CStr, c_char};

/// Whether [`after`] has to see a statement. Raises nothing.
#[inline]
pub fn may_concern(tag: NodeTag) -> bool {
    match tag {
        NodeTag::T_ListenStmt => true,
        NodeTag::T_NotifyStmt => !map::is_absent(),
        NodeTag::T_DiscardStmt if sequence_values::is_used() => true,
        NodeTag::T_UnlistenStmt | NodeTag::T_DiscardStmt => listeners::has_listened() || held::is_used(),
        _ => false,
    }
}

/// Call once PostgreSQL has executed the statement.
///
/// # Safety
/// `statement` must be valid.
#[pg_guard]
pub unsafe extern "C-unwind" fn after(statement: *const Node) {
    // SAFETY: each cast follows the tag, and the strings of a parse tree are null or terminated.
    error_fields::keep(|| unsafe {
        let text = |text: *mut c_char| (!text.is_null()).then(|| CStr::from_ptr(text).to_string_lossy().into_owned());
        match (*statement).type_ {
            NodeTag::T_ListenStmt => {
                let channel = text((*statement.cast::<pg_sys::ListenStmt>()).conditionname);
                listeners::listen(channel.unwrap_or_default()).or_raise();
            }
            NodeTag::T_UnlistenStmt => {
                listeners::unlisten(text((*statement.cast::<pg_sys::UnlistenStmt>()).conditionname))
            }
            NodeTag::T_NotifyStmt => {
                let notify = &*statement.cast::<pg_sys::NotifyStmt>();
                outbox::record(
                    &text(notify.conditionname).unwrap_or_default(),
                    &text(notify.payload).unwrap_or_default(),
                );
            }
            NodeTag::T_DiscardStmt
                if (*statement.cast::<pg_sys::DiscardStmt>()).target == pg_sys::DiscardMode::DISCARD_ALL =>
            {
                listeners::unlisten(None);
                held::forget_session_locks();
                sequence_values::discard();
            }
            NodeTag::T_DiscardStmt
                if (*statement.cast::<pg_sys::DiscardStmt>()).target == pg_sys::DiscardMode::DISCARD_SEQUENCES =>
            {
                sequence_values::discard()
            }
            _ => {}
        }
    });
}
