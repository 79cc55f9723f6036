//! Skips statements in a dump that CREATE EXTENSION has made redundant, so that a non-superuser can restore after a
//! superuser has installed the extension.

use super::database;
use crate::LockMode;
use crate::pg_sys::{self, Node, NodeTag, ObjectType};
use crate::storage::locks::Lock;
use std::ffi::{CStr, c_char};

/// The extension's description before 0.3.0, which older dumps contain.
const OLD_COMMENT: &CStr = c"Orochi: columnar tables that behave like tables";

/// Whether a statement creates the schema of an installed extension, or sets its current or former comment. The schema
/// must have the extension's name.
///
/// # Safety
/// `statement` must be a utility statement's parse tree, and `extension` a static, terminated string.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn is_done(statement: *const Node, extension: *const c_char) -> bool {
    // SAFETY: `extension` is terminated. The tag proves each cast, and the grammar names an extension by a String node.
    unsafe {
        let extension = CStr::from_ptr(extension);
        match (*statement).type_ {
            NodeTag::T_CreateSchemaStmt => {
                let create = &*statement.cast::<pg_sys::CreateSchemaStmt>();
                let is_plain = create.schemaElts.is_null() && create.authrole.is_null() && !create.if_not_exists;
                is_plain && equals(create.schemaname, extension) && database::has_extension(extension) && {
                    pgrx::notice!("schema \"{}\" already exists, skipping", extension.to_string_lossy());
                    true
                }
            }
            NodeTag::T_CommentStmt => {
                let comment = &*statement.cast::<pg_sys::CommentStmt>();
                let names = comment.objtype == ObjectType::OBJECT_EXTENSION
                    && equals((*comment.object.cast::<pg_sys::String>()).sval, extension);
                names && !comment.comment.is_null() && {
                    let found = pg_sys::get_extension_oid(extension.as_ptr(), true);
                    let current = pg_sys::GetComment(found, pg_sys::ExtensionRelationId, 0);
                    equals(current, CStr::from_ptr(comment.comment))
                        || (found != pg_sys::InvalidOid && equals(comment.comment, OLD_COMMENT))
                }
            }
            _ => false,
        }
    }
}

/// # Safety
/// `text` must be null or terminated.
unsafe fn equals(text: *const c_char, other: &CStr) -> bool {
    // SAFETY: `text` is not null here, so it is terminated.
    !text.is_null() && unsafe { CStr::from_ptr(text) } == other
}

/// Whether the session has the settings with which every restore begins. Raises nothing.
pub fn has_dump_settings() -> bool {
    // SAFETY: settings of this process; `search_path` is a terminated string.
    unsafe { !pg_sys::check_function_bodies && *pg_sys::namespace_search_path == 0 }
}

/// Keeps a role's jobs from starting until this session ends. `orochi_internal.restoring_session()` looks for the lock.
pub fn hold_back_jobs(owner: pg_sys::Oid) {
    const LOCK_CLASS: u16 = 90;
    Lock::advisory(LOCK_CLASS).with_key(owner).acquire_for_session(LockMode::Share);
}
