//! Refuses to rename or copy the distributed database. It is identified by name, so under another name one node's
//! shards would be mistaken for whole tables.

use crate::cluster::metadata::map;
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::Utility;
use crate::pg::node::{NodeRef, c_string, nodes};
use std::ffi::CStr;

/// Refuses to rename or copy it.
pub fn check(statement: NodeRef) -> Result<(), OrochiError> {
    let (verb, name) = match statement.utility() {
        Utility::Rename(rename) if rename.is_for_database() => {
            ("rename", c_string!(rename.subname).map(CStr::to_owned))
        }
        Utility::CreateDatabase(create) => {
            let mut templates = nodes!(create.options).options().filter(|option| option.name() == c"template");
            ("copy", templates.find_map(|template| template.text().map(CStr::to_owned)))
        }
        _ => return Ok(()),
    };
    let Some(name) = name.as_deref().map(CStr::to_string_lossy) else { return Ok(()) };
    match map::of_server() {
        Ok(Some(map)) if map.database == name => Err(OrochiError::Unsupported {
            what: format!("cannot {verb} distributed database \"{name}\""),
            hint: Some("Create a new database, and copy the tables with COPY."),
        }),
        _ => Ok(()),
    }
}
