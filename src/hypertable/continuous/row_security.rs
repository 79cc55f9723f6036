//! Keeps an aggregate from roles that are subject to the policies of its sources. Its rows are the same for all roles.
//!
//! Queries of its two views are checked when they are planned. The storage gets row-level security without a policy.

use super::aggregate::Aggregate;
use super::table_ddl;
use crate::pg::catalog::RelKind;
use crate::pg::catalog::relations::{self, sql_name};
use crate::pg::error::OrochiError;
use crate::pg::node::{Ref, dml};
use crate::pg::pg_sys::{Oid, Query};
use crate::pg::session_state::CatalogCache;
use crate::pg::{OidExt, compat, server, spi};
use pgrx::PgSqlErrorCode;
use std::rc::Rc;

/// An aggregate with sources that have row-level security.
struct Secured {
    view: Oid,
    owner: Oid,
    sources: Vec<Oid>,
}

fn secured_sources(aggregate: &Aggregate) -> Vec<Oid> {
    let is_secured = |table: &Oid| relations::class(*table).is_some_and(|class| class.relrowsecurity);
    aggregate.shape().tables().filter(is_secured).collect()
}

fn secured(view: Oid) -> Option<Rc<Secured>> {
    thread_local!(static CACHE: CatalogCache<Option<Rc<Secured>>> = const { CatalogCache::for_relations() });
    CatalogCache::get(&CACHE, view, || {
        let aggregate = Aggregate::of_part(view)?;
        let sources = secured_sources(&aggregate);
        (!sources.is_empty()).then(|| Rc::new(Secured { view: aggregate.view, owner: aggregate.owner, sources }))
    })
}

/// Checks the views that one query level names, each for the role whose privileges apply. Returns whether that was the current one.
pub fn check_readers(query: Ref<Query>) -> Result<bool, OrochiError> {
    let mut depends_on_role = false;
    let views = query.entries().filter(|entry| entry.relation_kind() == RelKind::VIEW);
    for entry in views.filter(|entry| crate::pg::catalog::is_user_defined(entry.relid)) {
        let Some(checked_as) = compat::selected_columns::checked_role(query, entry) else { continue };
        let Some(aggregate) = secured(entry.relid) else { continue };
        depends_on_role |= checked_as.is_invalid();
        let reader = checked_as.valid().unwrap_or_else(server::current_user);
        let source = aggregate.sources.iter().find(|source| dml::has_row_security_for(**source, reader));
        if let Some(source) = source.filter(|_| reader != aggregate.owner) {
            return Err(OrochiError::OperationFailed {
                what: format!("permission denied for continuous aggregate {}", sql_name(aggregate.view)),
                sqlstate: PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
                detail: format!("The policies of table {} cannot apply to materialized rows.", sql_name(*source)),
                hint: Some("As the owner, create a view that filters the aggregate, and grant access to that."),
            });
        }
    }
    Ok(depends_on_role)
}

/// After row-level security has been enabled or disabled on a table. The change also discards the plans that read its aggregates.
pub fn follow(table: Oid) {
    for aggregate in Aggregate::all().iter().filter(|aggregate| aggregate.shape().tables().any(|it| it == table)) {
        let action = if secured_sources(aggregate).is_empty() { "DISABLE" } else { "ENABLE" };
        let statement = format!("ALTER TABLE {} {action} ROW LEVEL SECURITY", sql_name(aggregate.storage));
        aggregate.as_owner(|| table_ddl::unobserved(|| spi::run(&statement)));
    }
}
