//! Moves the catalog rows of a job or pipeline between any two nodes, in the current transaction.

use super::directory::Directory;
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::transport::node_query;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{self, identity};
use std::rc::Rc;

/// The limits of a batch, in rows and approximate bytes. A larger row is sent alone.
const BATCH_ROWS: usize = 1000;
const BATCH_BYTES: usize = 16 << 20;

/// A table in `orochi_internal` whose rows belong to the object.
pub struct Child {
    pub table: &'static str,
    pub key: &'static str,
    /// Whether the key is an identity column, and gets new values.
    pub is_identity: bool,
}

pub struct Transfer {
    directory: &'static Directory,
    map: Rc<ClusterMap>,
    id: i64,
    pub source: NodeId,
    pub destination: NodeId,
    pub new_id: i64,
}

impl Transfer {
    /// Checks that the object exists, and that the current user may move it.
    pub fn begin(directory: &'static Directory, id: i64, node: i32) -> Self {
        server::begin_writing();
        let (map, destination) = map::with_node(node).or_raise();
        let source = directory.remote_host(id).map_or(map.me, |host| host.node);
        let transfer = Self { directory, map, id, source, destination, new_id: id };
        transfer.require_owner();
        Self { new_id: directory.unique(id, destination), ..transfer }
    }

    fn require_owner(&self) {
        let (noun, id) = (self.directory.noun, self.id);
        let user = identity::role_name(server::current_user()).unwrap_or_default();
        let query = format!(
            "SELECT pg_has_role($2::name, owner, 'USAGE')::text FROM orochi.{noun}s WHERE {noun}_id = $1::bigint"
        );
        match self.run(self.source, &query, &[&id.to_string(), &user]).as_deref() {
            Some("true") => {}
            Some(_) => OrochiError::Forbidden { what: format!("must be owner of {noun} {id}") }.raise(),
            None => OrochiError::NoSuchObject {
                what: format!("{noun} {id} does not exist"),
                hint: "See orochi.jobs and orochi.pipelines for the IDs.",
            }
            .raise(),
        }
    }

    fn run(&self, node: NodeId, statement: &str, values: &[&str]) -> Option<String> {
        let run = || node_query::run(&self.map, node, statement, values).or_raise().pop();
        server::as_superuser(|| super::locally(|| server::with_portable_text(run)))
    }

    /// Runs a statement as a superuser. `$1` is the ID, as text.
    pub fn on_source(&self, statement: &str) -> Option<String> {
        self.run(self.source, statement, &[&self.id.to_string()])
    }

    /// The same with the new ID, and `value` as `$2`.
    pub fn on_destination(&self, statement: &str, value: &str) -> Option<String> {
        self.run(self.destination, statement, &[&self.new_id.to_string(), value])
    }

    /// `lock` is a statement that stops the object's worker. `create` copies its own row to the destination.
    pub fn execute(&self, lock: &str, children: &[Child], create: impl FnOnce()) {
        let (noun, new_id) = (self.directory.noun, self.new_id);
        if (self.source, self.id) == (self.destination, new_id) {
            return;
        }
        self.on_source(lock);
        // The owner may have changed during the wait.
        self.require_owner();
        let condition = format!("WHERE {noun}_id = $1::bigint");
        if self.source == self.destination {
            // One statement, after which the foreign keys hold again.
            let update = |table| format!("UPDATE orochi_internal.{table} SET {noun}_id = {new_id} {condition}");
            let parts =
                Vec::from_iter(children.iter().map(|child| format!("{} AS ({})", child.table, update(child.table))));
            self.on_source(&format!("WITH {} {}", parts.join(", "), update(noun)));
        } else {
            create();
            children.iter().for_each(|child| self.move_rows(child, &condition));
            self.on_source(&format!("DELETE FROM orochi_internal.{noun} {condition}"));
        }
    }

    fn move_rows(&self, Child { table, key, is_identity }: &Child, condition: &str) {
        let (table, noun) = (format!("orochi_internal.{table}"), self.directory.noun);
        let take = |start: &str| {
            format!(
            "WITH next AS (SELECT {key}, sum(size) OVER (ORDER BY {key}) - size AS offset
                    FROM (SELECT {key}, octet_length(t::text) AS size FROM {table} t {condition} {start} ORDER BY {key} LIMIT {BATCH_ROWS}) t),
                taken AS (DELETE FROM {table} {condition} AND {key} IN (SELECT {key} FROM next WHERE next.offset < {BATCH_BYTES}) RETURNING *)
            SELECT jsonb_agg(taken ORDER BY {key})::text FROM taken"
        )
        };
        let new_key = if *is_identity { format!(", '{key}', nextval('{table}_{key}_seq')") } else { String::new() };
        let store = format!(
            "INSERT INTO {table} OVERRIDING SYSTEM VALUE SELECT r.* FROM jsonb_array_elements($2::jsonb) e,
                jsonb_populate_record(NULL::{table}, e || jsonb_build_object('{noun}_id', $1::bigint{new_key})) r"
        );
        // Each batch starts at the previous one, or it would pass all deleted rows again.
        let resume =
            take(&format!("AND {key} > (SELECT {key} FROM jsonb_populate_record(NULL::{table}, $2::jsonb -> -1))"));
        let mut batch = self.on_source(&take(""));
        while let Some(rows) = batch {
            self.on_destination(&store, &rows);
            batch = self.run(self.source, &resume, &[&self.id.to_string(), &rows]);
        }
    }
}
