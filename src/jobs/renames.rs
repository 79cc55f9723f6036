//! Updates references to job procedures and `integer_now` functions when a function or its schema is renamed. They are
//! stored by name so that they survive pg_dump.

use super::as_catalog_owner;
use crate::partitioning::parts::{FollowUp, Stage};
use crate::pg::catalog::label;
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use crate::pg::node::parse_tree::Utility;
use crate::pg::pg_sys::{ObjectType, Oid};
use crate::pg::server::database;
use crate::pg::{LockMode, OpenRel, server, spi};
use crate::workers;

pub fn follow(statement: NodeRef, work: &mut FollowUp) {
    use ObjectType::*;
    let kind = match statement.utility() {
        Utility::Rename(rename) => rename.renameType,
        Utility::AlterObjectSchema(alter) => alter.objectType,
        _ => return,
    };
    if matches!(kind, OBJECT_FUNCTION | OBJECT_PROCEDURE | OBJECT_ROUTINE | OBJECT_SCHEMA | OBJECT_EXTENSION) {
        let named = named_functions();
        work.after(Stage::ThisNode, move || update_names(&named));
    }
}

/// The functions that are referenced, each with its stored name.
fn named_functions() -> Vec<(Oid, String)> {
    // Nothing can reference the functions of an extension that is being created, which may be Orochi itself.
    if server::in_extension_script() || !database::has_extension(workers::EXTENSION) {
        return Vec::new();
    }
    let query = "SELECT DISTINCT p.oid, k.name FROM (
            SELECT substring(label FROM 'integer_now_func=([^,]*)'), '' FROM pg_seclabel WHERE provider = 'orochi_hypertable' AND label LIKE '%integer_now_func=%'
            UNION ALL SELECT proc, '23 3802' FROM orochi_internal.job WHERE proc NOT LIKE 'orochi.%') k (name, arguments)
        JOIN pg_proc p ON p.proargtypes::text = k.arguments JOIN pg_namespace n ON n.oid = p.pronamespace WHERE k.name = format('%I.%I', n.nspname, p.proname)";
    as_catalog_owner(|| spi::rows(query, &[], |row| Some((row.value(1), row.value(2)))))
}

fn update_names(named: &[(Oid, String)]) {
    let query = "SELECT format('%I.%I', n.nspname, p.proname) FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE p.oid = $1";
    as_catalog_owner(|| {
        for (function, old) in named {
            match spi::execute_one::<String>(query, &[(*function).into()]) {
                Some(new) if new != *old => rename(old, &new),
                _ => {}
            }
        }
    });
}

fn rename(old: &str, new: &str) {
    let statement = "UPDATE orochi_internal.job SET proc = $2 WHERE proc = $1";
    spi::run_with(statement, &[old.into(), new.into()]);
    let query = "SELECT objoid FROM pg_seclabel WHERE provider = 'orochi_hypertable' AND substring(label FROM 'integer_now_func=([^,]*)') = $1";
    for table in spi::column(query, &[old.into()]) {
        if new.contains([',', '=']) {
            let what = format!("cannot rename the integer_now function of a hypertable to {new}");
            OrochiError::Unsupported { what, hint: Some("Choose a name without commas or equals signs.") }.raise();
        }
        // Nobody else may be writing the label.
        let open = OpenRel::table(table, LockMode::ShareUpdateExclusive);
        if let Some(text) = label::get(table, 0, label::HYPERTABLE) {
            let text = text.replace(&format!("integer_now_func={old}"), &format!("integer_now_func={new}"));
            label::set(table, 0, label::HYPERTABLE, Some(&text));
        }
        open.rel().invalidate();
    }
}
