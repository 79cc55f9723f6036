//! Hides the copies of a foreign key that reference single shards from the catalog queries of tools that do not know about partitions.
//!
//! A migration tool would take each for a constraint to drop or recreate. [`clients`] recognizes their queries. [`dump`] handles pg_dump.

use crate::clients;
use crate::cluster::ddl::dump;
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::catalog::{Catalog, constraints, relations};
use crate::pg::error::OrRaise;
use crate::pg::memory::stack;
use crate::pg::node::{Ref, field, nodes, parse_tree, set};
use crate::pg::pg_sys::{self, Oid, Query, RTEKind, RangeTblEntry};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::state;
use crate::pg::{server, spi};
use const_format::formatcp;
use pgrx::PgLogLevel;
use std::ffi::{CStr, CString, c_char};

const DISTRIBUTED_TABLES: &str = formatcp!("SELECT objoid FROM {CLUSTER_TABLES} l WHERE layout = 'sharded'");

/// Whether a query reads `pg_constraint`, `pg_class` or `pg_namespace`, has a subquery in FROM, or may belong to a dump. Raises nothing.
///
/// # Safety
/// `query` must be a rewritten query.
pub unsafe fn may_concern(query: *const Query) -> bool {
    // SAFETY: the range table of a rewritten query is null or holds `length` entries.
    unsafe {
        let Some(entries) = (*query).rtable.as_ref().filter(|_| (*query).commandType == pg_sys::CmdType::CMD_SELECT)
        else {
            return false;
        };
        dump::has_begun()
            || (0..entries.length as usize).any(|index| {
                let entry = &*(*entries.elements.add(index)).ptr_value.cast::<RangeTblEntry>();
                entry.rtekind == RTEKind::RTE_SUBQUERY
                    || [constraints::CATALOG.into(), Catalog::Relation.oid(), pg_sys::NamespaceRelationId]
                        .contains(&entry.relid)
            })
    }
}

/// Adds the filters to a query and to the subqueries and views in its FROM clause.
///
/// # Safety
/// `query` must be a rewritten query that the planner may change, and `text` its source text.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn hide_shards(query: *mut Query, text: *const c_char) {
    // SAFETY: the planner hook's query is rewritten, and is the planner's own copy. Its text is null or terminated.
    unsafe {
        let is_from_client = !text.is_null() && server::is_client_statement(CStr::from_ptr(text));
        if !dump::catalog::rewrite(Ref::of(query)).or_raise() {
            add_filters(Ref::of(query), is_from_client);
        }
    }
}

fn add_filters(query: Ref<Query>, is_from_client: bool) {
    stack::check_depth();
    for (index, entry) in (1..).zip(query.entries()) {
        if let Some(subquery) = field!(entry.subquery) {
            add_filters(subquery, is_from_client);
        } else if clients::lists_constraints(query, entry) {
            server::with_system_names(|| {
                let condition = is_no_copy()?;
                let text = CString::new(format!("SELECT FROM pg_constraint WHERE {condition}")).ok()?;
                let filter = parse_tree::analyze(&text)?.where_clause()?;
                filter.renumber(1, index);
                set!(entry, securityQuals = nodes!(entry.securityQuals).append(filter));
                set!(query, hasSubLinks = true);
                is_from_client.then(|| report_omission(&condition))
            });
        }
    }
}

fn report_omission(condition: &str) {
    if spi::one::<Oid>(&format!("SELECT oid FROM pg_constraint WHERE NOT ({condition}) LIMIT 1"), &[]).is_some() {
        let message = "this query of pg_constraint omits per-shard foreign keys".into();
        clients::report_omission(
            PgLogLevel::NOTICE,
            message,
            "Set orochi.recognize_constraint_lists = off to see them.",
        );
    }
}

/// The condition that a constraint is no copy for a shard; `None` without sharded tables.
fn is_no_copy() -> Option<String> {
    const REFERENCED: &str = "CASE WHEN conparentid <> 0 THEN confrelid END";
    let can_query =
        Snap::active().is_some() && !state::in_parallel_mode() && relations::may_select(Catalog::SecurityLabel.oid());
    can_query.then(|| spi::one::<Oid>(DISTRIBUTED_TABLES, &[]))??;
    Some(format!(
        "(nullif(pg_partition_root({REFERENCED})::oid, {REFERENCED}) = ANY (ARRAY({DISTRIBUTED_TABLES}))) IS NOT TRUE"
    ))
}
