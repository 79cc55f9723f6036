//! Executes the labels in a dump of a cluster. Each follows the CREATE statement of its table or sequence, and distributes it.

use crate::clients;
use crate::cluster::ddl::call_propagation;
use crate::cluster::ddl::ddl_propagation::{AllNodes, here, is_here};
use crate::cluster::ddl::utility::maintenance::name_of;
use crate::cluster::metadata::definition::{Distribution, PROVIDER};
use crate::cluster::metadata::map;
use crate::cluster::sequences;
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::catalog::unsharded::{self, Rows};
use crate::pg::catalog::{Catalog, label, lookup};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{Ref, c_string, child, parse_tree};
use crate::pg::pg_sys::{self, ObjectType, Oid};
use crate::pg::server;
use crate::pg::{LockMode, spi};
use const_format::formatcp;
use pgrx::spi::{quote_identifier, quote_literal};
use serde::Deserialize;
use std::ffi::CStr;

/// Records a restored table's distribution in the dumped cluster. The label is on the row type, where pg_dump does not look.
const ORIGIN: &CStr = c"orochi_restored";

/// A table that had distribution `$1` in the dump, or else has it here.
const COLOCATED: &str = formatcp!("SELECT c.oid::regclass::text FROM pg_class c
    JOIN {CLUSTER_TABLES} l ON l.objoid = c.oid
    LEFT JOIN pg_seclabel o ON o.objoid = c.reltype AND o.provider = 'orochi_restored'
    WHERE $1 IN (CASE l.layout WHEN 'unsharded' THEN 'shards=1, group=' || l.group_name ELSE l.label END, o.label) AND has_schema_privilege(c.relnamespace, 'USAGE') ORDER BY o.label IS DISTINCT FROM $1, c.oid DESC");

#[derive(Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
enum Dumped {
    Sequence,
    Reference,
    Distributed { column: Option<String>, shard_count: u16, group: String, hypertable: Option<Vec<HypertableLabel>> },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HypertableLabel {
    provider: Provider,
    column: Option<String>,
    label: String,
}

#[derive(Clone, Copy, Deserialize)]
enum Provider {
    #[serde(rename = "orochi")]
    Columnar,
    #[serde(rename = "orochi_hypertable")]
    Hypertable,
}

impl Provider {
    fn name(self) -> &'static CStr {
        match self {
            Self::Columnar => crate::columnar::write::options::PROVIDER,
            Self::Hypertable => label::HYPERTABLE,
        }
    }
}

/// Whether a table comes from a dump of a cluster, which has no statements for its shards.
pub fn is_restored(table: Oid) -> bool {
    label::of_object(Catalog::Type.address(lookup::row_type(table)), ORIGIN).is_some()
}

/// Executes the statement if its label comes from a dump; true if it did.
pub fn execute(statement: Ref<pg_sys::SecLabelStmt>) -> bool {
    let is_relation = [ObjectType::OBJECT_TABLE, ObjectType::OBJECT_MATVIEW, ObjectType::OBJECT_SEQUENCE]
        .contains(&statement.objtype);
    let Some(provider) = c_string!(statement.provider).filter(|_| is_relation) else { return false };
    let Some(text) = c_string!(statement.label).map(CStr::to_bytes) else { return false };
    let text = match provider == sequences::ddl::PROVIDER && text.starts_with(b"node=") {
        // A single server's dump has the label itself.
        true if clients::is_restore() && !is_here() && matches!(map::current(), Ok(Some(_))) => {
            br#"{"kind": "sequence"}"#
        }
        _ if provider == PROVIDER && (text.starts_with(b"{") || of_single_server(text).is_some()) => text,
        _ => return false,
    };
    let name = child!(statement.object).and_then(|name| parse_tree::relation_name(name.as_list()));
    let Some(relation) = name.map(|name| name.resolve()) else { return false };
    server::forbid_if_read_only(c"SECURITY LABEL");
    server::require_owner_of(relation);
    let invalid = |error| OrochiError::InvalidOption {
        what: format!("invalid distribution of {}: {error}", name_of(relation).unwrap_or_default()),
        hint: "Restore with the version of Orochi that wrote the dump, or a later one.".into(),
    };
    let dumped = of_single_server(text).unwrap_or_else(|| serde_json::from_slice(text).map_err(invalid).or_raise());
    server::with_system_names(|| restore(relation, dumped));
    true
}

/// A single server dumps the label of an unsharded table as it is, but on a cluster the table has to reach the other nodes.
fn of_single_server(label: &[u8]) -> Option<Dumped> {
    let (_, group) = Rows::parse(str::from_utf8(label).ok()?).filter(|(rows, _)| *rows == Rows::Here)?;
    let is_for_cluster = !crate::cluster::ddl::is_here()
        && !server::binary_upgrade()
        && matches!(crate::cluster::metadata::map::current(), Ok(Some(_)));
    is_for_cluster.then(|| Dumped::Distributed { column: None, shard_count: 1, group: group.into(), hypertable: None })
}

fn restore(relation: Oid, dumped: Dumped) {
    let nodes = AllNodes::begin().or_raise();
    match dumped {
        Dumped::Sequence => {
            nodes.iter().for_each(|nodes| sequences::ddl::share(nodes, relation));
        }
        Dumped::Reference => spi::run_with("SELECT orochi.create_reference_table($1)", &[relation.into()]),
        // A child table is distributed when it is created.
        Dumped::Distributed { column: None, hypertable: None, .. } if unsharded::is(relation) => (),
        Dumped::Distributed { column, shard_count, group, hypertable } => {
            distribute(relation, column, shard_count, group);
            if let Some(labels) = hypertable {
                partition_by_time(relation, &labels);
            }
        }
    }
}

fn distribute(table: Oid, column: Option<String>, shard_count: u16, group: String) {
    // Only a group that `colocate_with => 'none'` created has a qualified name.
    let new_group = if group.contains('.') { "none" } else { "default" };
    let origin = Distribution::Hash { shards: shard_count.into(), group }.to_string();
    let colocate_with = spi::one::<String>(COLOCATED, &[origin.as_str().into()]).unwrap_or_else(|| new_group.into());
    let shard_count = column.is_some().then_some(i32::from(shard_count));
    let arguments = [table.into(), column.into(), shard_count.into(), colocate_with.into()];
    spi::run_with("SELECT orochi.create_distributed_table($1::regclass, $2, $3, $4)", &arguments);
    label::set_on_object(Catalog::Type.address(lookup::row_type(table)), ORIGIN, Some(&origin));
}

fn partition_by_time(table: Oid, labels: &[HypertableLabel]) {
    const PARTITION: &str = "SELECT orochi_internal.partition_shards($1, false)";
    let name = name_of(table).unwrap_or_default();
    let time = labels
        .iter()
        .find_map(|label| label.column.as_deref().filter(|_| matches!(label.provider, Provider::Hypertable)));
    let time = time.map_or(1, |name| crate::pg::OpenRel::table(table, LockMode::AccessShare).rel().column_number(name));
    crate::cluster::ddl::unsharded::reshape::add_shard(table, time, &crate::cluster::ddl::TARGET);
    for HypertableLabel { provider, column, label } in labels {
        let object = column
            .as_ref()
            .map_or(format!("TABLE {name}"), |column| format!("COLUMN {name}.{}", quote_identifier(column)));
        let (provider, label) = (provider.name().to_string_lossy(), quote_literal(label));
        here(|| spi::run(&format!("SECURITY LABEL FOR {provider} ON {object} IS {label}")));
    }
    for provider in [Provider::Hypertable, Provider::Columnar] {
        call_propagation::share_labels(table, provider.name());
    }
    spi::run_with(PARTITION, &[table.into()]);
    call_propagation::ask(table, PARTITION, &[]);
}
