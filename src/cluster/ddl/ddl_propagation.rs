//! DDL propagation: runs a statement on all nodes, in the session's transaction.

use super::utility::{adapt, added_columns};
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::cluster::participant;
use crate::cluster::transaction::ddl_lock;
use crate::cluster::transport::{self, Link};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::session_settings;
use crate::pg::session_state::Scoped;
use crate::pg::types::jsonb::JsonbArgument;
use crate::pg::{server, spi};
use pgrx::prelude::*;
use pgrx::spi::quote_literal;
use std::cell::Cell;
use std::ffi::{CStr, CString};
use std::rc::Rc;

thread_local! {
    /// This session is executing a propagated statement, which it must not propagate again.
    static HERE: Cell<bool> = const { Cell::new(false) };
    /// The propagated statement was written by a user.
    static FOR_USER: Cell<bool> = const { Cell::new(false) };
}

/// Whether a statement about tables is for this node alone.
pub fn is_here() -> bool {
    HERE.get()
}

/// Whether the session is executing a user's statement that a coordinator has propagated.
pub fn is_for_user() -> bool {
    FOR_USER.get()
}

/// Executes statements that are for this node alone.
pub fn here<R>(body: impl FnOnce() -> R) -> R {
    let _here = Scoped::set(&HERE, true);
    body()
}

/// Connections to all nodes for DDL. The DDL lock admits one such transaction at a time.
pub struct AllNodes {
    pub map: Rc<ClusterMap>,
    links: Vec<Rc<Link>>,
}

/// Settings that affect the meaning of a statement, and are not otherwise propagated.
const STATEMENT_SETTINGS: &[&CStr] = &[
    c"datestyle",
    c"intervalstyle",
    c"standard_conforming_strings",
    c"array_nulls",
    #[cfg(not(feature = "pg15"))]
    c"createrole_self_grant",
];

impl AllNodes {
    /// Takes the DDL lock until the transaction ends; `None` on a single server. Call it before any table is locked.
    pub fn begin() -> Result<Option<Self>, OrochiError> {
        ddl_lock::acquire()?;
        Self::connect()
    }

    /// For a transaction that already holds the DDL lock.
    pub fn connect() -> Result<Option<Self>, OrochiError> {
        let Some(map) = map::current()? else { return Ok(None) };
        let links: Result<_, _> = map.others().map(|node| transport::to(node.id)).collect();
        Ok(Some(Self { links: links?, map }))
    }

    /// The other nodes.
    pub fn others(&self) -> impl Iterator<Item = &Rc<Link>> {
        self.links.iter()
    }

    /// Executes statements on all other nodes, with this `search_path`.
    pub fn run(&self, statements: &str, search_path: &str) -> Result<(), OrochiError> {
        self.others().try_for_each(|link| run_on(link, statements, search_path))
    }

    /// Executes a user's statement on all other nodes, which omit the objects that they do not share.
    pub fn execute(&self, statement: &str, search_path: &str) -> Result<(), OrochiError> {
        self.execute_with(statement, search_path, &added_columns::Values::new(), None)
    }

    /// The same for one that adds columns with these values, or that reads the current value of a setting.
    pub fn execute_with(
        &self,
        statement: &str,
        search_path: &str,
        added: &added_columns::Values,
        setting: Option<&CStr>,
    ) -> Result<(), OrochiError> {
        let [statement, search_path] = texts(statement, search_path);
        let parameters = [statement, search_path, CString::new(serde_json::json!(added).to_string()).ok()];
        let set_all = |value: &dyn Fn(&CStr) -> String| {
            let set = |name: &CStr| {
                format!("pg_catalog.set_config({}, {}, true)", quote_literal(name.to_string_lossy()), value(name))
            };
            // `run_statement` sets the search path itself.
            Vec::from_iter(
                STATEMENT_SETTINGS.iter().copied().chain(setting.filter(|name| *name != c"search_path")).map(set),
            )
            .join(", ")
        };
        let (as_here, as_before) =
            (set_all(&|name| quote_literal(session_settings::get(name))), set_all(&|_| "NULL".into()));
        let run = format!("SELECT {as_here}, orochi_internal.run_statement($1, $2, $3), {as_before}");
        self.others().try_for_each(|link| link.execute(&run, &parameters).map(drop))
    }
}

/// Executes statements on one node.
pub fn run_on(link: &Link, statements: &str, search_path: &str) -> Result<(), OrochiError> {
    link.execute("SELECT orochi_internal.run_here($1, $2)", &texts(statements, search_path)).map(drop)
}

fn texts(statements: &str, search_path: &str) -> [Option<CString>; 2] {
    [statements, search_path].map(|text| CString::new(text).ok())
}

/// The rows of a query on another node.
pub fn ask_rows(link: &Link, query: &str, parameters: &[Option<CString>]) -> Result<Vec<Vec<String>>, OrochiError> {
    link.send(query, parameters)?;
    let mut found = Vec::new();
    while let Some(answer) = link.next()? {
        let text = |row, column| answer.value(row, column).unwrap_or_default().to_string_lossy().into_owned();
        found.extend(
            (0..answer.rows()).map(|row| (0..answer.columns()).map(|column| text(row, column)).collect::<Vec<_>>()),
        );
    }
    Ok(found)
}

/// The first column of a query on another node.
pub fn ask(link: &Link, query: &str, parameters: &[Option<CString>]) -> Result<Vec<String>, OrochiError> {
    Ok(ask_rows(link, query, parameters)?.into_iter().filter_map(|row| row.into_iter().next()).collect())
}

/// Executes propagated statements with the user's privileges.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.run_here(statements text, search_path text) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn run_here(statements: &str, search_path: &str) {
    server::forbid_in_recovery(c"orochi_internal.run_here()");
    participant::require_coordinator("function run_here").or_raise();
    locally(search_path, || spi::run(statements));
}

fn locally(search_path: &str, body: impl FnOnce()) {
    let path = CString::new(search_path).unwrap_or_default();
    server::with_setting(c"search_path", Some(&path), || here(body));
}

/// Executes a user's propagated statement with that user's privileges. Function bodies may refer to objects that this node lacks.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.run_statement(statement text, search_path text, added_values jsonb) RETURNS void
    LANGUAGE c VOLATILE STRICT PARALLEL UNSAFE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn run_statement(statement: &str, search_path: &str, added_values: JsonbArgument) {
    server::forbid_in_recovery(c"orochi_internal.run_statement()");
    participant::require_coordinator("function run_statement").or_raise();
    let invalid = |_| OrochiError::InvalidOption {
        what: "invalid values of added columns".into(),
        hint: "Pass a JSON object with string values.".into(),
    };
    added_columns::set_received(
        serde_json::from_value(added_values.parse("added_values").or_raise()).map_err(invalid).or_raise(),
    );
    server::with_setting(c"check_function_bodies", Some(c"off"), || {
        let run = || adapt::sparing_own_tables(statement, || spi::run(statement));
        let _for_user = Scoped::set(&FOR_USER, true);
        locally(search_path, run);
    });
}
