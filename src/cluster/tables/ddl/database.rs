//! Refuses to rename or copy the distributed database. It is identified by name, so under another name one node's
//! shards would be mistaken for whole tables.

use crate::cluster::map;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Node, NodeTag};
use std::ffi::CStr;

/// Refuses to rename or copy it.
///
/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn check(node: *mut Node) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise; the tag says which type the node has, and names are terminated.
    let (verb, name) = unsafe {
        match (*node).type_ {
            NodeTag::T_RenameStmt => {
                let rename = &*node.cast::<pg_sys::RenameStmt>();
                (
                    "rename",
                    (rename.renameType == pg_sys::ObjectType::OBJECT_DATABASE).then(|| CStr::from_ptr(rename.subname)),
                )
            }
            NodeTag::T_CreatedbStmt => {
                let options = pointers::<pg_sys::DefElem>((*node.cast::<pg_sys::CreatedbStmt>()).options).into_iter();
                let mut templates = options
                    .filter(|option| CStr::from_ptr((**option).defname) == c"template" && !(**option).arg.is_null());
                ("copy", templates.next().map(|template| CStr::from_ptr(pg_sys::defGetString(template))))
            }
            _ => return Ok(()),
        }
    };
    let Some(name) = name.map(CStr::to_string_lossy) else { return Ok(()) };
    match map::of_server() {
        Ok(Some(map)) if map.database == name => Err(OrochiError::Unsupported {
            what: format!("cannot {verb} distributed database \"{name}\""),
            hint: Some("Create a new database, and copy the tables with COPY."),
        }),
        _ => Ok(()),
    }
}
