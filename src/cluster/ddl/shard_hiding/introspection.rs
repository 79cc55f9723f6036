//! Hides shards, chunks and the parts of continuous aggregates from the catalog queries of tools that do not know about partitions.
//!
//! A migration tool would take each of them for a table to drop, and each per-shard foreign key for a constraint to drop or recreate.
//! [`clients`] recognizes their queries. [`dump`] handles pg_dump.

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

const HYPERTABLES: &str = "SELECT objoid FROM pg_seclabel WHERE provider = 'orochi_hypertable'";

/// The relations of the same owner that a view of `continuous_rows` names.
const AGGREGATE_PARTS: &str = "SELECT part.oid FROM pg_proc p
    JOIN pg_depend f ON (f.refclassid, f.refobjid) = ('pg_proc'::regclass, p.oid)
    JOIN pg_rewrite r ON (f.classid, f.objid) = ('pg_rewrite'::regclass, r.oid) JOIN pg_class v ON v.oid = r.ev_class
    JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = (f.classid, f.objid, 'pg_class'::regclass)
    JOIN pg_class part ON part.oid = d.refobjid AND part.oid <> v.oid AND part.relowner = v.relowner
    WHERE p.proname = 'continuous_rows' AND p.pronamespace = to_regnamespace('orochi_internal')";

/// Whether a query reads one of the two catalogs or `pg_namespace`, has a subquery in FROM, or may belong to a dump. Raises nothing.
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
        let text = (!text.is_null()).then(|| CStr::from_ptr(text)).filter(|text| server::is_client_statement(text));
        if !dump::catalog::rewrite(Ref::of(query)).or_raise() {
            add_filters(Ref::of(query), text);
        }
    }
}

fn add_filters(query: Ref<Query>, client_text: Option<&CStr>) {
    stack::check_depth();
    let lists_tables = || client_text.is_some_and(|text| clients::lists_tables(&text.to_string_lossy()));
    for (index, entry) in (1..).zip(query.entries()) {
        let (catalog, omitted, setting) = if let Some(subquery) = field!(entry.subquery) {
            add_filters(subquery, client_text);
            continue;
        } else if clients::lists_constraints(query, entry) {
            ("pg_constraint", "per-shard foreign keys", "orochi.recognize_constraint_lists")
        } else if Catalog::Relation.is(entry.relid) && lists_tables() {
            ("pg_class", "shards, chunks and parts of continuous aggregates", "orochi.recognize_table_lists")
        } else {
            continue;
        };
        server::with_system_names(|| {
            let condition = is_no_part(catalog)?;
            let text = CString::new(format!("SELECT FROM {catalog} WHERE {condition}")).ok()?;
            let filter = parse_tree::analyze(&text)?.where_clause()?;
            filter.renumber(1, index);
            set!(entry, securityQuals = nodes!(entry.securityQuals).append(filter));
            set!(query, hasSubLinks = true);
            let first_part = format!("SELECT oid FROM {catalog} WHERE NOT ({condition}) LIMIT 1");
            client_text.and_then(|_| spi::one::<Oid>(&first_part, &[]))?;
            let hint = format!("Set {setting} = off to see them.");
            clients::report_omission(PgLogLevel::NOTICE, format!("this query of {catalog} omits {omitted}"), &hint);
            Some(())
        });
    }
}

/// The condition that a row of a catalog concerns no part of a table or of an aggregate; `None` without such tables.
fn is_no_part(catalog: &str) -> Option<String> {
    let (relation, tables) = match catalog {
        "pg_class" => {
            ("CASE WHEN relispartition THEN oid END", format!("{DISTRIBUTED_TABLES} UNION ALL {HYPERTABLES}"))
        }
        _ => ("CASE WHEN conparentid <> 0 THEN confrelid END", DISTRIBUTED_TABLES.into()),
    };
    let can_query =
        Snap::active().is_some() && !state::in_parallel_mode() && relations::may_select(Catalog::SecurityLabel.oid());
    can_query.then(|| spi::one::<Oid>(&tables, &[]))??;
    let mut text =
        format!("(nullif(pg_partition_root({relation})::oid, {relation}) = ANY (ARRAY({tables}))) IS NOT TRUE");
    // Hardened servers revoke access to function sources.
    if catalog == "pg_class" && relations::may_select(Catalog::Function.oid()) {
        text += &format!(" AND oid <> ALL (ARRAY({AGGREGATE_PARTS}))");
    }
    Some(text)
}
