//! What a node that joins has to have besides tables: what those use, and who may use them.

use super::SYSTEM;
use super::ddl_propagation::run_on;
use super::views;
use crate::cluster::connection;
use crate::cluster::map::NodeId;
use crate::pg::error::OrRaise;
use crate::pg::{operator_schemas, server, subtransaction};
use crate::settings;
use pgrx::prelude::*;
use pgrx::{pg_sys, spi};

const DEFINITIONS: &str = include_str!("definitions.sql");

/// The step of views, which need tables.
const VIEWS: i32 = 4;

/// So many names are told.
const NAMES: usize = 10;

struct Definition {
    step: i32,
    name: String,
    text: String,
}

/// What a node does not have yet.
pub struct Definitions(Vec<Definition>);

impl Definitions {
    /// Schemas, types, functions, roles and so on of this node, and views of what all nodes have.
    pub fn here() -> Result<Self, spi::Error> {
        if !settings::ddl_propagation() {
            return Ok(Self(Vec::new()));
        }
        let found: Vec<(i64, Definition)> = server::with_portable_settings(|| {
            Spi::connect(|client| {
                let rows = client.select(DEFINITIONS, None, &[])?;
                let read = |row: spi::SpiHeapTupleData| {
                    let text = |column| Ok::<_, spi::Error>(row.get::<String>(column)?.unwrap_or_default());
                    let definition = Definition { step: row.get(1)?.unwrap_or(0), name: text(3)?, text: text(4)? };
                    Ok((row.get(2)?.unwrap_or(0), definition))
                };
                rows.map(read).collect::<Result<_, spi::Error>>()
            })
        })?;
        let is_shared = |number: i64| u32::try_from(number).is_ok_and(|oid| views::is_shared(pg_sys::Oid::from(oid)));
        let wanted = found.into_iter().filter(|(number, found)| found.step != VIEWS || is_shared(*number));
        let with_operators = |(number, found): (i64, Definition)| match u32::try_from(number) {
            Ok(oid) => Definition { text: operator_schemas::wrap(oid.into(), found.text), ..found },
            Err(_) => found,
        };
        Ok(Self(wanted.map(with_operators).collect()))
    }

    /// Makes on a node what can be made there, in whatever order they need each other.
    pub fn make_on(&mut self, node: NodeId, before_tables: bool) {
        loop {
            let before = self.0.len();
            self.0.retain(|wanted| before_tables && wanted.step == VIEWS || !wanted.make_on(node));
            if [0, before].contains(&self.0.len()) {
                return;
            }
        }
    }

    /// Says what the node does without.
    pub fn report(self, node: NodeId) {
        let names: Vec<_> = self.0.iter().take(NAMES).map(|wanted| wanted.name.as_str()).collect();
        if !names.is_empty() {
            let more = if self.0.len() > NAMES { ", and others" } else { "" };
            pgrx::notice!(
                "node {node} does without what needs tables or software that it does not have: {}{more}",
                names.join(", ")
            );
        }
    }
}

impl Definition {
    /// Whether the node has it now. It may have had it before.
    fn make_on(&self, node: NodeId) -> bool {
        use PgSqlErrorCode::*;
        let text = format!("SET LOCAL check_function_bodies = off; {}", self.text);
        let tried = subtransaction::attempt(|| {
            connection::to(node).and_then(|link| run_on(&link, &text, SYSTEM)).or_raise();
        });
        let known =
            [ERRCODE_DUPLICATE_OBJECT, ERRCODE_DUPLICATE_SCHEMA, ERRCODE_DUPLICATE_FUNCTION, ERRCODE_DUPLICATE_TABLE];
        tried.map_or_else(|failure| known.contains(&failure.sqlstate), |()| true)
    }
}
