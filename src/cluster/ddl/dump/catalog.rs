//! Rewrites pg_dump's catalog queries, so that the dump says nothing about nodes or shard placement.
//!
//! A recognized query becomes the subquery `q` of one that replaces some columns and
//! filters rows. The outer query has no join, so it preserves the order on which pg_dump relies.

use super::part_schemas;
use super::{Layout, guards, layout, patterns};
use crate::clients::pg_dump::{self, DumpQuery};
use crate::cluster::ddl::ddl_propagation::{AllNodes, ask};
use crate::cluster::sequences;
use crate::cluster::sequences::ddl::Sequence;
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::error::OrochiError;
use crate::pg::node::{Ref, c_string, parse_tree};
use crate::pg::pg_sys::{Oid, Query};
use crate::pg::server::backend;
use crate::pg::{server, spi};
use const_format::formatcp;
use pgrx::spi::{quote_identifier, quote_literal};
use serde_json::{Map, Value, json};
use std::ffi::{CStr, CString};

/// The tables whose partitions are shards.
pub(super) const SHARDED: &str = formatcp!(
    "SELECT l.objoid FROM {CLUSTER_TABLES} l JOIN pg_partitioned_table p ON p.partrelid = l.objoid AND p.partstrat = 'h' WHERE l.layout <> 'unsharded'"
);

/// The label that distributes table `q.objoid` when it is restored.
const TABLE_LABEL: &str = include_str!("table_label.sql");

#[derive(Default)]
struct Rewrite {
    /// Expressions that replace result columns.
    columns: Vec<(&'static str, String)>,
    /// WHERE and ORDER BY.
    clauses: String,
}

/// Replaces the query if it is one of pg_dump's; true if it did.
///
/// # Safety
/// `query` must be a rewritten query that the planner may change.
pub unsafe fn rewrite(query: Ref<Query>) -> Result<bool, OrochiError> {
    if layout() == Some(Layout::Logical) {
        // SAFETY: the planner may change the query.
        unsafe { crate::cluster::session::large_objects::catalog_queries::include_other_nodes(query) };
    }
    // A client's own query is planned before its portal runs.
    if backend::active_portal().is_some() {
        return Ok(false);
    }
    backend::with_client_statement(|text| rewrite_client_query(query, text)).unwrap_or(Ok(false))
}

fn rewrite_client_query(query: Ref<Query>, text: &CStr) -> Result<bool, OrochiError> {
    let names =
        Vec::from_iter(query.outputs().filter_map(|column| c_string!(column.resname)).map(CStr::to_string_lossy));
    let names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
    let (bytes, text) = (text.to_bytes(), text.to_string_lossy());
    let Some(kind) = pg_dump::classify(&names, &text) else { return Ok(false) };
    if kind == DumpQuery::Tables {
        super::begin(guards::choose_layout()?);
    }
    let is_logical = layout() == Some(Layout::Logical);
    if kind == DumpQuery::Tables && is_logical {
        part_schemas::matched_names().iter().try_for_each(|names| guards::check_schemas(names))?;
    }
    let for_part_schemas = match kind {
        DumpQuery::SchemaPattern => part_schemas::pattern_query(&text),
        DumpQuery::Schemas => part_schemas::schemas_query(&text)?,
        DumpQuery::Tables => part_schemas::schema_of_table(),
        _ => None,
    };
    if kind != DumpQuery::Pattern && !is_logical && for_part_schemas.is_none() {
        return Ok(false);
    }
    // The rewritten queries would take longer to compile than to run.
    server::set_for_transaction(c"jit", c"off");
    let rewrite = match kind {
        DumpQuery::Pattern => {
            // SAFETY: both queries return one OID column. pg_dump runs this one with the user's search_path.
            server::with_system_names(|| unsafe { replace(query, patterns::with_parts(bytes)) });
            return Ok(true);
        }
        DumpQuery::SchemaPattern | DumpQuery::Schemas => {
            let Some(replacement) = for_part_schemas else { return Ok(false) };
            // SAFETY: each replacement has the columns by which its original was recognized.
            unsafe { replace(query, replacement.into()) };
            return Ok(true);
        }
        DumpQuery::Tables => {
            let mut rewrite = if is_logical { tables()? } else { Rewrite::default() };
            rewrite.columns.extend(for_part_schemas.map(|schema| ("relnamespace", schema)));
            rewrite
        }
        DumpQuery::Indexes => indexes(),
        DumpQuery::Labels => labels()?,
        DumpQuery::Sequences => {
            sequence_columns(&sequences::ddl::shared(), "q.seqrelid", names.contains(&"last_value"))?
        }
        // Before version 18 there is one query for each sequence, whose only literal is the OID.
        DumpQuery::OneSequence => {
            one_sequence(text.split('\'').nth(1).and_then(|oid| oid.parse::<u32>().ok()).map(Oid::from), false)?
        }
        DumpQuery::SequencePosition => one_sequence(query.entry(1).map(|entry| entry.relid), true)?,
        DumpQuery::BinaryUpgrade => {
            let what = "cannot dump a running cluster with --binary-upgrade".into();
            return Err(guards::unsupported(what, "That option describes the files of one server.", "Use pg_upgrade."));
        }
    };
    // SAFETY: the outer query keeps the columns of the original.
    unsafe { replace(query, rewrite.around(&text, &names).into()) };
    Ok(true)
}

/// # Safety
/// The planner must be free to change `query`, and `text` must be a SELECT with the same columns.
unsafe fn replace(query: Ref<Query>, text: Vec<u8>) {
    let text = CString::new(text).unwrap_or_default();
    if let Some(replacement) = parse_tree::analyze_and_rewrite(&text) {
        // SAFETY: both queries come from handles and have the same columns, and no borrow of `query` is live.
        unsafe { *query.raw() = *replacement };
    }
}

impl Rewrite {
    fn around(&self, original: &str, names: &[&str]) -> String {
        let aliases = names.iter().enumerate().map(|(index, name)| match names[..index].contains(name) {
            true => format!("column_{index}"),
            false => quote_identifier(name),
        });
        let aliases: Vec<_> = aliases.collect();
        let columns = names.iter().zip(&aliases).map(|(name, alias)| {
            let replaced = self.columns.iter().find(|(column, _)| column == name);
            replaced.map_or_else(|| format!("q.{alias}"), |(_, expression)| format!("{expression} AS {alias}"))
        });
        let (columns, original) = (columns.collect::<Vec<_>>().join(", "), original.trim_end().trim_end_matches(';'));
        format!("SELECT {columns} FROM ({original}) q ({}) {}", aliases.join(", "), self.clauses)
    }
}

/// An expression for the access method and storage parameters of a table's shards, as jsonb. This node may have no shard.
fn storage_of(table: &str) -> Result<String, OrochiError> {
    const KEY: &str = "jsonb_build_array(n.nspname, t.relname)::text";
    const TABLES: &str = "pg_class t JOIN pg_namespace n ON n.oid = t.relnamespace";
    let query = format!(
        "SELECT coalesce(jsonb_object_agg({KEY}, jsonb_build_object('amname', a.amname, 'reloptions', s.reloptions::text, 'toast_reloptions', o.reloptions::text)), '{{}}')::text
        FROM {TABLES} JOIN pg_inherits i ON i.inhparent = t.oid JOIN pg_class s ON s.oid = i.inhrelid AND s.relkind = 'r'
            JOIN pg_am a ON a.oid = s.relam LEFT JOIN pg_class o ON o.oid = s.reltoastrelid WHERE t.oid IN ({SHARDED})"
    );
    let mut found = Vec::from_iter(server::with_system_names(|| spi::one::<String>(&query, &[])));
    for link in AllNodes::connect()?.iter().flat_map(AllNodes::others) {
        found.extend(ask(link, &query, &[])?);
    }
    let all = found.iter().map(|object| quote_literal(object) + "::jsonb").collect::<Vec<_>>().join(" || ");
    Ok(format!("(SELECT ({all}) -> {KEY} FROM {TABLES} WHERE t.oid = {table})"))
}

fn tables() -> Result<Rewrite, OrochiError> {
    let storage = storage_of("q.oid")?;
    let replace =
        |column, value: &str| (column, format!("CASE WHEN q.oid IN ({SHARDED}) THEN {value} ELSE q.{column} END"));
    let options = |column| replace(column, &format!("({storage} ->> '{column}')::text[]"));
    Ok(Rewrite {
        columns: vec![
            replace("relkind", "'r'"),
            replace("amname", &format!("coalesce({storage} ->> 'amname', 'heap')::name")),
            options("reloptions"),
            options("toast_reloptions"),
        ],
        // Hides shards with their chunks, and the work tables of operations in progress.
        clauses: format!(
            "WHERE q.oid NOT IN (WITH RECURSIVE hidden (oid) AS (
                SELECT inhrelid FROM pg_inherits WHERE inhparent IN ({SHARDED})
                UNION SELECT c.oid FROM pg_class c WHERE c.relnamespace = to_regnamespace('orochi_internal') AND NOT EXISTS (
                    SELECT FROM pg_depend d WHERE d.classid = c.tableoid AND d.objid = c.oid AND d.deptype = 'e')
                UNION SELECT inhrelid FROM pg_inherits JOIN hidden ON inhparent = hidden.oid) TABLE hidden)"
        ),
    })
}

fn indexes() -> Rewrite {
    let recursive = "replace(q.indexdef, quote_ident(q.indexname) || ' ON ONLY ', quote_ident(q.indexname) || ' ON ')";
    Rewrite {
        columns: vec![(
            "indexdef",
            format!("CASE WHEN q.indrelid IN ({SHARDED}) THEN {recursive} ELSE q.indexdef END"),
        )],
        clauses: format!(
            "WHERE q.oid NOT IN (SELECT indexrelid FROM pg_index WHERE NOT indisvalid AND indrelid IN ({SHARDED}))"
        ),
    }
}

/// Of Orochi's other labels, only columnar options are valid before the table is distributed, which therefore comes last.
fn labels() -> Result<Rewrite, OrochiError> {
    let label = format!(
        r#"CASE q.provider WHEN 'orochi_cluster' THEN ({TABLE_LABEL}) WHEN 'orochi_sequence' THEN '{{"kind": "sequence"}}' ELSE q.label END"#
    );
    let provider = "CASE q.provider WHEN 'orochi_sequence' THEN 'orochi_cluster' ELSE q.provider END".into();
    let clauses = format!(
        "WHERE CASE WHEN q.provider = 'orochi_cluster' THEN q.objsubid = 0 WHEN q.objoid NOT IN ({SHARDED}) THEN true
            WHEN q.provider = 'orochi' THEN {} ->> 'amname' = 'columnar' ELSE q.provider <> 'orochi_hypertable' END
        ORDER BY q.classoid, q.objoid, q.provider = 'orochi_cluster', q.objsubid",
        storage_of("q.objoid")?
    );
    Ok(Rewrite { columns: vec![("label", label), ("provider", provider)], clauses })
}

fn one_sequence(sequence: Option<Oid>, with_position: bool) -> Result<Rewrite, OrochiError> {
    match sequence.filter(|sequence| sequences::ddl::is_shared(*sequence)) {
        Some(sequence) => sequence_columns(&[sequence], &sequence.to_u32().to_string(), with_position),
        None => Ok(Rewrite::default()),
    }
}

/// Shows shared sequences as they were declared, at the furthest position of any node. `key` is an expression for the OID.
fn sequence_columns(shared: &[Oid], key: &str, with_position: bool) -> Result<Rewrite, OrochiError> {
    let nodes = AllNodes::connect()?;
    let describe = |oid: &Oid| {
        let sequence = Sequence::read_shared(*oid);
        let (increment, start) = sequence.declared();
        let others = nodes.iter().flat_map(AllNodes::others).map(|link| &**link);
        let (last, is_called) = (with_position && may_read(*oid)).then(|| sequence.position(others)).unzip();
        (
            oid.to_u32().to_string(),
            json!({"seqstart": start, "seqincrement": increment, "last_value": last, "is_called": is_called}),
        )
    };
    let all = quote_literal(Value::Object(shared.iter().map(describe).collect::<Map<_, _>>()).to_string());
    let columns = [("seqstart", "int8"), ("seqincrement", "int8"), ("last_value", "int8"), ("is_called", "bool")];
    let columns = columns.map(|(column, data_type)| {
        let value = format!("({all}::jsonb -> {key}::text ->> '{column}')::{data_type}");
        (column, format!("CASE WHEN {all}::jsonb ? {key}::text THEN {value} ELSE q.{column} END"))
    });
    Ok(Rewrite { columns: columns.into(), ..Rewrite::default() })
}

/// Without the privileges the position is null, and pg_dump fails if it needs it.
fn may_read(sequence: Oid) -> bool {
    let query = "SELECT '' FROM pg_class WHERE oid = $1 AND has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')";
    server::with_system_names(|| spi::one::<String>(query, &[sequence.into()])).is_some()
}
