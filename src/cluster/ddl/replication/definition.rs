//! The part of a publication that all nodes share, and the DDL that makes a copy equal to it.

use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::pg::error::OrochiError;
use pgrx::spi::{quote_identifier, quote_literal};
use serde::Deserialize;
use std::collections::BTreeMap;

/// Returns a [`Definition`] for each publication.
pub const QUERY: &str = include_str!("definition.sql");

/// The same without locking tables. All row filters look alike, which suits comparisons: their text depends on the session.
pub fn outline_query() -> String {
    QUERY.replace("pg_get_expr(prqual, prrelid)", "left(prqual, 0)")
}

#[derive(Deserialize)]
pub struct Definition {
    pub name: String,
    pub is_for_all_tables: bool,
    /// Quoted; `None` for the bootstrap superuser.
    pub owner: Option<String>,
    comment: Option<String>,
    options: String,
    has_local_tables: bool,
    /// The schemas and the tables of the cluster, as ALTER PUBLICATION lists them, with column list and row filter.
    members: BTreeMap<String, (String, String)>,
}

impl Definition {
    pub fn find(map: &ClusterMap, node: NodeId, name: &str) -> Result<Option<Self>, OrochiError> {
        Ok(super::ask(map, node, &format!("{QUERY} WHERE pubname = {}", quote_literal(name)))?.pop())
    }

    /// Whether it can include tables of other nodes.
    pub fn spans_nodes(&self) -> bool {
        self.is_for_all_tables || !self.members.is_empty()
    }

    /// A publication that lists local tables and nothing else belongs to its node.
    pub fn is_local(&self) -> bool {
        self.has_local_tables && !self.spans_nodes()
    }

    /// Whether both publish the same.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        self.is_for_all_tables == other.is_for_all_tables
            && self.options == other.options
            && self.members == other.members
    }

    /// The statements that create or update a copy. The copy keeps its local tables.
    pub fn statements(&self, copy: Option<&Self>) -> String {
        let (name, options) = (quote_identifier(&self.name), &self.options);
        let mut script = match copy {
            None if self.is_for_all_tables => format!("CREATE PUBLICATION {name} FOR ALL TABLES WITH ({options});"),
            None => format!("CREATE PUBLICATION {name} WITH ({options});"),
            Some(copy) if copy.name != self.name => {
                format!("ALTER PUBLICATION {} RENAME TO {name};", quote_identifier(&copy.name))
            }
            Some(_) => String::new(),
        };
        let mut alter = |change: String| script += &format!("ALTER PUBLICATION {name} {change};");
        for (member, clauses) in copy.iter().flat_map(|copy| &copy.members) {
            if self.members.get(member) != Some(clauses) {
                alter(format!("DROP {member}"));
            }
        }
        if copy.is_some_and(|copy| copy.options != *options) {
            alter(format!("SET ({options})"));
        }
        // Only a superuser can become the owner of a publication that already has a schema.
        if copy.and_then(|copy| copy.owner.as_ref()) != self.owner.as_ref() {
            alter(format!("OWNER TO {}", self.owner.as_deref().unwrap_or("CURRENT_USER")));
        }
        for (member, clauses) in &self.members {
            if copy.and_then(|copy| copy.members.get(member)) != Some(clauses) {
                alter(format!("ADD {member} {} {}", clauses.0, clauses.1));
            }
        }
        if copy.and_then(|copy| copy.comment.as_ref()) != self.comment.as_ref() {
            script += &format!(
                "COMMENT ON PUBLICATION {name} IS {};",
                quote_literal(self.comment.as_deref().unwrap_or_default())
            );
        }
        script
    }
}
