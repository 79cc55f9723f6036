//! The status page's rows of the busiest tenants, shards and statements. They hold user data, so no gauge may be built on them.

use super::http::settings;
use crate::cluster::load::{Gathered, shards, statements, tenants};
use crate::pg::catalog;
use crate::pg::error::{OrRaise, OrochiError};
use serde::Serialize;
use serde_json::{Value, json};

const MAX_ROWS: usize = 10;

/// A row with only this field is a sentence for the section's footer.
pub const NOTE: &str = "note";

fn note(text: &str) -> Value {
    json!({NOTE: text})
}

/// False until ALTER EXTENSION has updated the database to 0.6.0.
fn is_installed() -> bool {
    catalog::relation_exists(Some("orochi"), "stat_shards")
}

fn top_rows(gathered: &Gathered<impl Serialize>) -> Vec<Value> {
    let rows = gathered.rows.iter().take(MAX_ROWS).map(|row| json!(row));
    let notes = gathered.missing.iter().map(|missing| note(&format!("Without {}. {}", missing.server, missing.reason)));
    rows.chain(notes).collect()
}

pub fn busiest_tenants() -> Vec<Value> {
    if !is_installed() {
        return Vec::new();
    }
    let name = settings::tenant_role();
    let missing = || OrochiError::NoSuchObject {
        what: format!("role \"{}\" of orochi.http_tenant_role does not exist", name.to_string_lossy()),
        hint: "Create the role, or reset the setting.",
    };
    let mut gathered = tenants::gather(catalog::lookup::role(&name).ok_or_else(missing).or_raise());
    gathered.rows.truncate(MAX_ROWS);
    let mut rows = top_rows(&gathered);
    if gathered.rows.iter().any(|tenant| tenant.key.is_none()) {
        rows.push(note(&format!(
            "Keys are hidden unless role {} may read their column without row security. See orochi.http_tenant_role.",
            name.to_string_lossy()
        )));
    }
    rows
}

pub fn busiest_shards() -> Vec<Value> {
    if !is_installed() {
        return Vec::new();
    }
    let mut gathered = shards::gather();
    gathered.rows.retain(|shard| shard.exec_time.is_some_and(|time| time > 0.0));
    top_rows(&gathered)
}

pub fn slowest_statements() -> Vec<Value> {
    if !is_installed() {
        return Vec::new();
    }
    let Ok(mut gathered) = statements::gather() else {
        return vec![note("Preload and create the extension pg_stat_statements to list them.")];
    };
    // The time of a nested statement is part of its caller's.
    gathered.rows.retain(|statement| statement.toplevel != Some(false));
    top_rows(&gathered)
}
