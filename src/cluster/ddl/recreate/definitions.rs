//! The objects other than tables that a joining node needs: dependencies of tables, and roles.

use crate::cluster::ddl::SYSTEM;
use crate::cluster::ddl::ddl_propagation::run_on;
use crate::cluster::ddl::utility::views;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::metadata::settings;
use crate::cluster::transport;
use crate::pg::catalog::operator_schemas;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::Oid;
use crate::pg::server::owner_code;
use crate::pg::transaction::subtransaction;
use crate::pg::{server, spi};
use pgrx::prelude::*;

macro_rules! objects {
    () => {
        concat!("WITH extensible AS (", include_str!("extensible_objects.sql"), "),", include_str!("objects.sql"))
    };
}

/// A WITH list that defines `objects`.
pub const OBJECTS: &str = objects!();
pub const DEFINITIONS: &str = concat!(objects!(), include_str!("definitions.sql"));

/// The step of views, which need tables.
const VIEWS: i32 = 4;

/// The maximum number of names in a report.
const NAMES: usize = 10;

struct Definition {
    step: i32,
    object: Option<Oid>,
    name: String,
    text: String,
    owner: Option<Oid>,
}

/// What a node does not have yet.
pub struct Definitions(Vec<Definition>);

impl Definitions {
    /// Schemas, types, functions, roles and so on of this node, and views of what all nodes have.
    pub fn here() -> Self {
        if !settings::ddl_propagation() {
            return Self(Vec::new());
        }
        let read = |row: &spi::Row| {
            let object = row.get::<i64>(2).and_then(|number| u32::try_from(number).ok()).map(Oid::from);
            Some(Definition { step: row.value(1), object, name: row.value(3), text: row.value(4), owner: row.get(5) })
        };
        Self(server::with_portable_settings(|| spi::rows(DEFINITIONS, &[], read)))
    }

    /// Creates on a node what can be created there, in whatever order they depend on each other; true if there was anything.
    pub fn create_on(&mut self, node: NodeId, before_tables: bool) -> bool {
        let initial = self.0.len();
        loop {
            let before = self.0.len();
            self.0.retain(|wanted| {
                before_tables && wanted.step == VIEWS || !wanted.is_shared() || !wanted.create_on(node)
            });
            if self.0.len() == before {
                return before < initial;
            }
        }
    }

    /// Reports the objects that could not be created on the node.
    pub fn report(mut self, node: NodeId) {
        self.0.retain(Definition::is_shared);
        let names: Vec<_> = self.0.iter().take(NAMES).map(|wanted| wanted.name.as_str()).collect();
        if !names.is_empty() {
            let more = if self.0.len() > NAMES { ", and others" } else { "" };
            pgrx::notice!(
                "skipping objects whose required tables or software are missing on node {node}: {}{more}",
                names.join(", ")
            );
        }
    }
}

impl Definition {
    fn is_shared(&self) -> bool {
        self.step != VIEWS || self.object.is_some_and(views::is_shared)
    }

    /// Whether the node has it now. It may have had it before.
    fn create_on(&self, node: NodeId) -> bool {
        use PgSqlErrorCode::*;
        let text =
            self.object.map_or_else(|| self.text.clone(), |object| operator_schemas::wrap(object, self.text.clone()));
        let text = format!("SET LOCAL check_function_bodies = off; {text}");
        let run = || transport::to(node).and_then(|link| run_on(&link, &text, SYSTEM)).or_raise();
        let tried = subtransaction::attempt(|| self.owner.map_or_else(run, |owner| owner_code::confine(owner, run)));
        let known = [
            ERRCODE_UNIQUE_VIOLATION,
            ERRCODE_DUPLICATE_OBJECT,
            ERRCODE_DUPLICATE_SCHEMA,
            ERRCODE_DUPLICATE_FUNCTION,
            ERRCODE_DUPLICATE_TABLE,
        ];
        tried.map_or_else(|failure| known.contains(&failure.sqlstate), |()| true)
    }
}
