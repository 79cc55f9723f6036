//! Properties that a recreated table needs in addition to [`super::table_ddl`], whose output has to equal that of older nodes.

use crate::pg::pg_sys::Oid;
use crate::pg::{server, spi};

/// The statements that restore them, once all of these tables have their indexes, triggers and policies.
pub fn statements(tables: &[Oid]) -> String {
    let read = || spi::one::<String>(include_str!("attachments.sql"), &[tables.to_vec().into()]);
    server::with_portable_settings(|| server::with_setting(c"jit", Some(c"off"), read)).unwrap_or_default()
}
