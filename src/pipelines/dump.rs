//! Pipelines in dumps. `dump.sql` has the table that pg_dump reads and writes; these functions know who asks.

use super::remote::{self, PIPELINES};
use super::{as_superuser, catalog, dump_state};
use crate::audit::{self, Effect};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::session::hosted::{self, rows};
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{server, spi};
use const_format::formatcp;
use pgrx::prelude::*;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Omits the pipelines of local tables, which are not dumped either.
const REMOTE: &str = "SELECT dumped FROM orochi_internal.pipelines_to_dump() dumped, CAST(dumped AS jsonb) parsed
    WHERE (coalesce(parsed -> 'letter', parsed) -> 'pipeline_id')::bigint = ANY ($1)";
const WITH_SHARED_TARGET: &str = formatcp!(
    "SELECT ARRAY(SELECT pipeline_id FROM orochi_internal.pipeline JOIN {CLUSTER_TABLES} d ON objoid = target)"
);

/// Makes the IDs and names of several nodes unique within one dump.
#[derive(Default)]
struct Merger {
    ids: BTreeSet<i64>,
    names: BTreeSet<String>,
    /// The pipeline whose dead letters follow.
    current: i64,
    letters: i64,
}

impl Merger {
    fn add(&mut self, node: NodeId, dumped: &str) -> String {
        let invalid = |error| OrochiError::Internal(format!("could not dump a pipeline of node {node}: {error}"));
        let mut row: Value = serde_json::from_str(dumped).map_err(invalid).or_raise();
        if let Some(letter) = row.get_mut("letter") {
            self.letters += 1;
            letter["pipeline_id"] = self.current.into();
            letter["letter_id"] = self.letters.into();
            return row.to_string();
        }
        if row.get("table").is_some() {
            row["pipeline_id"] = self.current.into();
            return row.to_string();
        }
        let (id, name) = (row["pipeline_id"].as_i64().unwrap_or_default(), row["name"].as_str().unwrap_or_default());
        let (mut new_id, mut new_name) = (id, name.to_owned());
        while !self.ids.insert(new_id) {
            new_id += 1;
        }
        while !self.names.insert(new_name.clone()) {
            new_name += &format!("_node{node}");
        }
        if new_id != id || new_name != name {
            warning!("pipeline {id} ({name}) of node {node} is dumped as {new_id} ({new_name}) to make it unique");
        }
        self.current = new_id;
        row["pipeline_id"] = new_id.into();
        row["name"] = new_name.into();
        for checkpoint in row["checkpoints"].as_array_mut().into_iter().flatten() {
            checkpoint["pipeline_id"] = new_id.into();
        }
        row.to_string()
    }
}

/// The pipelines of roles whose privileges the current user has, and their dead letters, as JSON.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.pipelines_to_dump() RETURNS SETOF text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn pipelines_to_dump() -> SetOfIterator<'static, String> {
    let reader = server::current_user();
    let query = "SELECT orochi_internal.pipelines_of($1)";
    let found = as_superuser(|| spi::column(query, &[reader.into()]));
    let with_state = |row: String| {
        let pages = dump_state::pages(&row);
        std::iter::once(row).chain(pages)
    };
    let (own, nodes) = (found.into_iter().flat_map(with_state), rows::dumped_nodes());
    if nodes.is_empty() {
        return SetOfIterator::new(own);
    }
    let remote = nodes.into_iter().flat_map(|node| {
        let ids: String = as_superuser(|| rows::read(node, WITH_SHARED_TARGET, &[]).or_raise().collect());
        rows::read(node, REMOTE, &[&ids]).or_raise().map(move |row| (node, row))
    });
    let (mut merger, own) = (Merger::default(), std::iter::repeat(hosted::this_node()).zip(own));
    SetOfIterator::new(own.chain(remote).map(move |(node, row)| merger.add(node, &row)))
}

/// Restores a pipeline or a dead letter from the output of [`pipelines_to_dump`].
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.restore_pipeline(dumped text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn restore_pipeline(dumped: &str) {
    server::forbid_if_read_only(c"orochi_internal.restore_pipeline()");
    let reader = server::current_user();
    let statement = "SELECT orochi_internal.restore_pipeline_for($1::jsonb, $2)";
    let restore = || as_superuser(|| spi::run_with(statement, &[dumped.into(), reader.into()]));
    let parsed: Value = serde_json::from_str(dumped).unwrap_or_default();
    if parsed.get("letter").is_some() {
        return restore();
    }
    if let Some(table) = parsed["table"].as_str() {
        return dump_state::restore(table, dumped, reader);
    }
    super::target_ddl::drop_orphan(parsed["name"].as_str().unwrap_or_default(), parsed["pipeline_id"].as_i64());
    audit::transactional("restore_pipeline", |operation| {
        let id = parsed["pipeline_id"].as_i64();
        operation
            .object(parsed["name"].as_str().unwrap_or_default())
            .details(json!({"pipeline_id": id}))
            .hides_message = true;
        let may_create = "SELECT WHERE has_function_privilege($1, 'orochi.create_pipeline'::regproc, 'EXECUTE')";
        if catalog::execute(may_create, &[reader.into()]) == 0 {
            OrochiError::Forbidden { what: "permission denied for function create_pipeline".into() }.raise();
        }
        remote::reserve_name(parsed["name"].as_str().unwrap_or_default(), true);
        if let Some((id, node)) = id.zip(id.and_then(remote::host)) {
            PIPELINES.duplicate(id, node).raise();
        }
        let query = "SELECT count(*) FROM orochi_internal.pipeline WHERE pipeline_id = $1";
        let count = || as_superuser(|| spi::execute_one::<i64>(query, &[id.into()]));
        let before = count();
        restore();
        // A pipeline whose target is missing is skipped.
        if count() == before {
            operation.effect = Effect::None;
        }
    });
}

extension_sql_file!("dump.sql", name = "pipeline_dump", requires = ["pipelines", pipelines_to_dump, restore_pipeline]);
