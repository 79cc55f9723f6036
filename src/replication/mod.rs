//! Logical replication across subsystems (docs/internals/replication.md): which changes reach output plugins, the checks of
//! publications, and [`health`].

mod health;
pub mod settings;
mod standby;
mod sys;

use crate::cluster::metadata::stream;
use crate::columnar::am;
use crate::partitioning::parts::{self, Attachment, FollowUp, Stage};
use crate::pg::catalog::{label, relations::sql_name};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::logical::publication::{self, Publication};
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{NodeTag, Oid};
use crate::pg::{Rel, server};
use pgrx::PgSqlErrorCode;
use sys::{decode, filter};

pgrx::extension_sql_file!("schema.sql", name = "replication", requires = ["jobs"]);

/// Once, in `_PG_init`.
pub fn init() {
    decode::install();
    filter::set_rule(is_withheld);
    parts::register(Attachment { follow, ..Attachment::DEFAULT });
    crate::monitor::health::register(health::check);
}

fn is_withheld(table: Rel, is_truncate: bool) -> bool {
    stream::check_decoding(table.oid()).or_raise();
    publication::is_internal(table.oid())
        || stream::is_published_elsewhere(table.oid()).or_raise()
        // Its other changes are not logged.
        || is_truncate && am::is_columnar(table) && !publication::has_consumer(table)
}

fn follow(statement: NodeRef, work: &mut FollowUp) {
    if matches!(statement.tag(), NodeTag::T_CreatePublicationStmt | NodeTag::T_AlterPublicationStmt)
        && !server::binary_upgrade()
    {
        for (_, name) in publication::changed_by(statement) {
            let listed = publication::listed_by(statement);
            work.after(Stage::ThisNode, move || {
                Publication::find(&name).iter().try_for_each(|found| check(found, &listed)).or_raise()
            });
        }
    }
}

/// Checks a publication after a statement that has listed some tables.
fn check(publication: &Publication, listed: &[Option<Oid>]) -> Result<(), OrochiError> {
    let name = &publication.name;
    if let Some(table) = internal_tables(publication).find(|table| listed.contains(&Some(*table))) {
        return Err(OrochiError::OperationFailed {
            what: format!("cannot add table {} to publication \"{name}\"", sql_name(table)),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "Internal tables of Orochi and of continuous aggregates are never published.".into(),
            hint: Some("List only your own tables. For a continuous aggregate, publish its hypertable."),
        });
    }
    if let Some(table) = table_with_exposed_parts(publication) {
        pgrx::warning!(
            "publication \"{name}\" publishes the changes of table {} under partition names unless publish_via_partition_root is set",
            sql_name(table)
        );
    }
    Ok(())
}

fn internal_tables(publication: &Publication) -> impl Iterator<Item = Oid> {
    publication.named_tables().into_iter().filter(|table| publication::is_internal(*table))
}

/// A table whose chunks or shards a publication sends under their own names.
fn table_with_exposed_parts(publication: &Publication) -> Option<Oid> {
    let mut tables = [label::HYPERTABLE, label::DISTRIBUTED]
        .into_iter()
        .filter(|_| !publication.is_via_root)
        .flat_map(label::relations);
    tables.find(|table| parts::has_parts(*table) && publication::including(*table).contains(publication))
}
