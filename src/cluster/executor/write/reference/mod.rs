//! Writes to reference tables.
//!
//! PostgreSQL executes the statement on the coordinator's copy. [`capture`] records each changed row, and the other nodes replay it, so
//! the copies cannot diverge and triggers fire once. Statements that depend on existing rows take the table's write [`lock`] first.
//!
//! An INSERT that needs nothing but its rows is sent to every copy instead. The first node goes first, so its unique indexes decide
//! between concurrent inserts without a table lock.

pub(super) mod capture;
pub(super) mod row_finder;
pub(super) mod row_format;

use super::target::Target;
use crate::cluster::sys::{deparsed, privileges};
use crate::cluster::transport;
use crate::pg::error::OrochiError;
use std::ffi::CString;

/// The first key of the advisory lock. The second is a hash of the table's name, which is the same on all nodes.
const LOCK_CLASS: i32 = 0x4F52_4F43;

/// Locks every copy, in node order. The previous holder has then committed on all of them.
pub fn lock(target: &Target) -> Result<(), OrochiError> {
    let name = [CString::new(target.table.sql_name()).ok()];
    let sql =
        format!("SELECT pg_catalog.pg_advisory_xact_lock({LOCK_CLASS}, pg_catalog.hashtext($1::pg_catalog.text))");
    for node in target.nodes() {
        if node == target.map.me {
            let lock = deparsed::Deparsed { text: &sql, check_as: privileges::CheckAs::default() };
            deparsed::execute_deparsed(lock, true, &name, None)?;
        } else {
            transport::to(node)?.execute(&sql, &name)?;
        }
    }
    Ok(())
}
