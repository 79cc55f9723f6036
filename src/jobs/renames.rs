//! Updates references to job procedures and `integer_now` functions when a function or its schema is renamed. They are
//! stored by name so that they survive pg_dump.

use super::as_keeper;
use crate::pg::OpenRel;
use crate::pg::catalog::label;
use crate::pg::error::OrochiError;
use crate::pg::error::done;
use crate::pg::pg_sys::{self, Node, NodeTag, ObjectType, Oid};
use crate::pg::server::database;
use crate::workers;
use pgrx::PgMemoryContexts;
use pgrx::prelude::*;

/// Functions that are named somewhere: OID, and the name that is written there.
pub struct Named(Vec<(Oid, String)>);

/// Whether a statement may change names of functions. Raises nothing.
///
/// # Safety
/// `statement` must be a valid utility statement.
pub unsafe fn may_concern(statement: *const Node) -> bool {
    use ObjectType::*;
    // SAFETY: the caller's promise; the tag says which type the node has.
    let kind = unsafe {
        match (*statement).type_ {
            NodeTag::T_RenameStmt => (*statement.cast::<pg_sys::RenameStmt>()).renameType,
            NodeTag::T_AlterObjectSchemaStmt => (*statement.cast::<pg_sys::AlterObjectSchemaStmt>()).objectType,
            _ => return false,
        }
    };
    matches!(kind, OBJECT_FUNCTION | OBJECT_PROCEDURE | OBJECT_ROUTINE | OBJECT_SCHEMA | OBJECT_EXTENSION)
}

/// The functions that are named, before a statement that [`may_concern`] them; null if there are none.
#[pg_guard]
pub extern "C-unwind" fn before() -> *mut Named {
    // SAFETY: a variable of this process.
    let is_made = unsafe { pg_sys::creating_extension };
    // An extension that is being made, which may be this one, has functions that nobody can have named yet.
    if is_made || !database::has_extension(workers::EXTENSION) {
        return std::ptr::null_mut();
    }
    let query = "SELECT DISTINCT p.oid, k.name FROM (
            SELECT substring(label FROM 'integer_now_func=([^,]*)'), '' FROM pg_seclabel WHERE provider = 'orochi_hypertable' AND label LIKE '%integer_now_func=%'
            UNION ALL SELECT proc, '23 3802' FROM orochi_internal.job WHERE proc NOT LIKE 'orochi.%') k (name, arguments)
        JOIN pg_proc p ON p.proargtypes::text = k.arguments JOIN pg_namespace n ON n.oid = p.pronamespace WHERE k.name = format('%I.%I', n.nspname, p.proname)";
    let named: Result<Vec<_>, spi::Error> = as_keeper(|| {
        Spi::connect(|client| {
            let found = client.select(query, None, &[])?;
            found.map(|row| Ok((row.get(1)?.unwrap_or(pg_sys::InvalidOid), row.get(2)?.unwrap_or_default()))).collect()
        })
    });
    let named = done(named);
    match named.is_empty() {
        true => std::ptr::null_mut(),
        false => PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(Named(named)),
    }
}

/// Writes down the names that functions have after the statement.
///
/// # Safety
/// `named` must come from [`before`], for the same statement.
#[pg_guard]
pub unsafe extern "C-unwind" fn after(named: *const Named) {
    // SAFETY: the caller's promise; what the statement has changed is to be seen.
    let named = unsafe {
        pg_sys::CommandCounterIncrement();
        &(*named).0
    };
    let query = "SELECT format('%I.%I', n.nspname, p.proname) FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE p.oid = $1";
    as_keeper(|| {
        for (function, old) in named {
            match done(Spi::get_one_with_args::<String>(query, &[(*function).into()])) {
                Some(new) if new != *old => rename(old, &new),
                _ => {}
            }
        }
    });
}

fn rename(old: &str, new: &str) {
    let statement = "UPDATE orochi_internal.job SET proc = $2 WHERE proc = $1";
    done(Spi::run_with_args(statement, &[old.into(), new.into()]));
    let query = "SELECT objoid FROM pg_seclabel WHERE provider = 'orochi_hypertable' AND substring(label FROM 'integer_now_func=([^,]*)') = $1";
    let tables: Result<Vec<Oid>, spi::Error> = Spi::connect(|client| {
        client.select(query, None, &[old.into()])?.filter_map(|row| row.get(1).transpose()).collect()
    });
    for table in done(tables) {
        if new.contains([',', '=']) {
            let what = format!("cannot rename the integer_now function of a hypertable to {new}");
            OrochiError::Unsupported { what, hint: Some("Choose a name without commas or equals signs.") }.raise();
        }
        // Nobody else may be writing the label.
        let open = OpenRel::table(table, pg_sys::ShareUpdateExclusiveLock);
        if let Some(text) = label::get(table, 0, label::HYPERTABLE) {
            let text = text.replace(&format!("integer_now_func={old}"), &format!("integer_now_func={new}"));
            label::set(table, 0, label::HYPERTABLE, Some(&text));
        }
        open.rel().invalidate();
    }
}
