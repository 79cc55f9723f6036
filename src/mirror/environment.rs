//! The settings under which the source's expressions run here: constraints, generated columns, indexes and materialized views.
//!
//! The worker's own settings make values print alike on both sides. Code from the source instead gets those that a session of its
//! owner has there, as far as the statement around it allows.

use super::local::quote;
use super::source::Source;
use crate::pg::server::session_settings;
use crate::pg::transaction::subtransaction;
use pgrx::PgSqlErrorCode::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::CString;

/// What a statement does besides running the source's code. Each kind also has the settings of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// Prints values and reads them again.
    Lookup,
    /// Has names and literals that were printed for the worker's settings.
    Ddl,
    /// Reads values that were printed for the worker's settings.
    Copy,
    /// Has neither.
    Refresh,
}

/// The built-in settings that can change the result of an expression, each with the first kind of work that it cannot disturb.
const SETTINGS: [(&str, Work); 18] = [
    ("timezone", Work::Lookup),
    ("timezone_abbreviations", Work::Lookup),
    ("intervalstyle", Work::Lookup),
    ("bytea_output", Work::Lookup),
    ("xmlbinary", Work::Lookup),
    ("lc_numeric", Work::Lookup),
    ("lc_time", Work::Lookup),
    ("default_text_search_config", Work::Lookup),
    ("datestyle", Work::Ddl),
    ("extra_float_digits", Work::Ddl),
    ("search_path", Work::Copy),
    ("row_security", Work::Refresh),
    ("lc_monetary", Work::Refresh),
    ("xmloption", Work::Refresh),
    ("array_nulls", Work::Refresh),
    ("standard_conforming_strings", Work::Refresh),
    ("transform_null_equals", Work::Refresh),
    ("quote_all_identifiers", Work::Refresh),
];

/// The role, name and value of the settings `$1` and of custom ones. Later rows override earlier ones.
const QUERY: &str = "SELECT json_build_array(role, name, value) FROM (
        SELECT 0, NULL::name, lower(name), reset_val FROM pg_settings
        UNION ALL SELECT 1 + (setdatabase <> 0)::int + 2 * (setrole <> 0)::int, pg_get_userbyid(nullif(setrole, 0)), lower(split_part(item, '=', 1)), substr(item, strpos(item, '=') + 1)
        FROM pg_db_role_setting, unnest(setconfig) item WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))) s (rank, role, name, value)
    WHERE name = ANY (string_to_array($1, ' ')) OR rank > 0 AND name ~ '[.]' AND name NOT IN (SELECT lower(name) FROM pg_settings WHERE context <> 'user')
    ORDER BY rank";

/// The settings of the source's server, database and roles.
pub struct Environments(Vec<(Option<String>, String, String)>);

impl Environments {
    pub fn read(source: &Source) -> Self {
        Self(source.query(QUERY, &[&SETTINGS.map(|(name, _)| name).join(" ")]))
    }

    /// The settings of a role's sessions.
    pub fn of(&self, role: Option<&str>) -> Environment {
        let applicable = self.0.iter().filter(|(subject, ..)| subject.is_none() || subject.as_deref() == role);
        let mut settings = BTreeMap::from_iter(applicable.map(|(_, name, value)| (name.clone(), value.clone())));
        // Before the cutover, the code may run as another role.
        if let Some((path, role)) = settings.get_mut("search_path").zip(role) {
            *path = path.replace("\"$user\"", &quote(role));
        }
        Environment(settings)
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Environment(BTreeMap<String, String>);

impl Environment {
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Needs a transaction. Values that are invalid here, such as a missing locale, are left out.
    pub fn apply<R>(&self, work: Work, body: impl FnOnce() -> R) -> R {
        session_settings::scoped(false, || {
            for (name, value) in &self.0 {
                match SETTINGS.iter().find(|(known, _)| known == name) {
                    Some((_, first)) if *first <= work => set_built_in(name, value),
                    None if name.contains('.') && !name.starts_with("orochi.") => set_custom(name, value),
                    _ => {}
                }
            }
            body()
        })
    }

    /// The source's `search_path` could make a name in the DDL mean another object, so it is added only if a function fails without it.
    pub fn run_ddl(&self, body: impl Fn()) {
        let unresolved = [ERRCODE_UNDEFINED_FUNCTION, ERRCODE_UNDEFINED_TABLE, ERRCODE_UNDEFINED_OBJECT];
        self.apply(Work::Ddl, || {
            let Some(path) = self.get("search_path") else { return body() };
            if subtransaction::catch_any(&unresolved, &body).is_err() {
                set_built_in("search_path", &format!("{}, {path}", session_settings::get(c"search_path")));
                body();
            }
        });
    }
}

fn set_built_in(name: &str, value: &str) {
    let (Ok(name), Ok(value)) = (CString::new(name), CString::new(value)) else { return };
    if !session_settings::equals(&name, &value) {
        session_settings::set_if_valid(&name, &value, true);
    }
}

/// It may belong to an extension here, so it is set only with the current user's privileges.
fn set_custom(name: &str, value: &str) {
    let (Ok(name), Ok(value)) = (CString::new(name), CString::new(value)) else { return };
    let set = || session_settings::set_scoped(&name, Some(&value), false);
    if subtransaction::attempt(|| session_settings::scoped(false, set)).is_ok() {
        set();
    }
}
