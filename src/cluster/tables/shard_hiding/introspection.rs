//! Hides shards, chunks and the parts of continuous aggregates from the catalog queries of tools that do not know about partitions.
//!
//! A migration tool would take each of them for a table to drop, and each per-shard foreign key for a constraint to drop or recreate.
//! Two kinds of query get a filter: those that read `pg_constraint.contype` but not `conparentid`, and those that return nothing but
//! table names from `pg_class` and `pg_namespace`. psql reads the columns about partitions, and sees everything. [`dump`] handles pg_dump.

use crate::cluster::tables::dump;
use crate::pg::catalog::{Catalog, constraints, lookup, relations};
use crate::pg::compat::selected_columns::is_selected;
use crate::pg::error::OrRaise;
use crate::pg::error::done;
use crate::pg::executor::select;
use crate::pg::memory::stack;
use crate::pg::node::{EntryKind, NodeRef, Ref, field, nodes, parse_tree, set};
use crate::pg::pg_sys::{self, Oid, Query, RTEKind, RangeTblEntry};
use crate::pg::server;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::transaction::state;
use std::ffi::CString;

const DISTRIBUTED_TABLES: &str = "SELECT objoid FROM pg_seclabel WHERE provider = 'orochi_cluster' AND label <> 'reference' AND label NOT LIKE 'shards=1, rows=%'";

const HYPERTABLES: &str = "SELECT objoid FROM pg_seclabel WHERE provider = 'orochi_hypertable'";

/// The relations of the same owner that a view of `continuous_rows` names.
const AGGREGATE_PARTS: &str = "SELECT part.oid FROM pg_proc p
    JOIN pg_depend f ON (f.refclassid, f.refobjid) = ('pg_proc'::regclass, p.oid)
    JOIN pg_rewrite r ON (f.classid, f.objid) = ('pg_rewrite'::regclass, r.oid) JOIN pg_class v ON v.oid = r.ev_class
    JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = (f.classid, f.objid, 'pg_class'::regclass)
    JOIN pg_class part ON part.oid = d.refobjid AND part.oid <> v.oid AND part.relowner = v.relowner
    WHERE p.proname = 'continuous_rows' AND p.pronamespace = to_regnamespace('orochi_internal')";

/// Whether a query reads one of the two catalogs, has a subquery in FROM, or may belong to a dump. Raises nothing.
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
                    || [constraints::CATALOG.into(), Catalog::Relation.oid()].contains(&entry.relid)
            })
    }
}

/// Adds the filters to a query and to the subqueries and views in its FROM clause.
///
/// # Safety
/// `query` must be a rewritten query that the planner may change.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn hide_shards(query: *mut Query) {
    // SAFETY: the planner hook's query is rewritten, and is the planner's own copy.
    unsafe {
        if !dump::catalog::rewrite(Ref::of(query)).or_raise() {
            add_filters(Ref::of(query));
        }
    }
}

fn add_filters(query: Ref<Query>) {
    stack::check_depth();
    for (index, entry) in (1..).zip(query.entries()) {
        let reads = |name| lookup::column(entry.relid, name).is_some_and(|column| is_selected(query, entry, column));
        let (catalog, column, tables) = match entry.kind() {
            EntryKind::Subquery => {
                field!(entry.subquery).into_iter().for_each(add_filters);
                continue;
            }
            EntryKind::Relation
                if entry.relid.to_u32() == constraints::CATALOG && reads(c"contype") && !reads(c"conparentid") =>
            {
                ("pg_constraint", "CASE WHEN conparentid <> 0 THEN confrelid END", DISTRIBUTED_TABLES.into())
            }
            EntryKind::Relation
                if Catalog::Relation.is(entry.relid)
                    && lists_names(query, index)
                    && reads(c"relkind")
                    && !reads(c"relispartition") =>
            {
                (
                    "pg_class",
                    "CASE WHEN relispartition THEN oid END",
                    format!("{DISTRIBUTED_TABLES} UNION ALL {HYPERTABLES}"),
                )
            }
            _ => continue,
        };
        if let Some(filter) = server::with_system_names(|| is_no_part(catalog, column, &tables)) {
            filter.renumber(1, index);
            set!(entry, securityQuals = nodes!(entry.securityQuals).append(filter));
            set!(query, hasSubLinks = true);
        }
    }
}

/// Whether a query joins the `pg_class` at this range table index with `pg_namespace` alone, and returns only `relname`.
fn lists_names(query: Ref<Query>, index: i32) -> bool {
    let targets = nodes!(query.targetList);
    let column = targets.values().next().filter(|_| targets.len() == 1).and_then(NodeRef::as_var);
    let others = (1..).zip(query.entries()).filter(|(other, entry)| *other != index && !entry.is_join());
    column.is_some_and(|column| (column.varno, column.varattno) == (index, pg_sys::Anum_pg_class_relname as i16))
        && others.map(|(_, entry)| entry.relid).eq([Catalog::Schema.oid()])
}

/// The condition that `relation`, an expression on a catalog, is no part of `tables` or of an aggregate; `None` without such tables.
fn is_no_part(catalog: &str, relation: &str, tables: &str) -> Option<NodeRef> {
    let can_query =
        Snap::active().is_some() && !state::in_parallel_mode() && relations::may_select(Catalog::SecurityLabel.oid());
    can_query.then(|| done(select::one::<Oid>(tables, &[])))??;
    let root = format!("nullif(pg_partition_root({relation})::oid, {relation})");
    let mut text = format!("SELECT FROM {catalog} WHERE ({root} = ANY (ARRAY({tables}))) IS NOT TRUE");
    // Hardened servers revoke access to function sources.
    if catalog == "pg_class" && relations::may_select(Catalog::Function.oid()) {
        text += &format!(" AND oid <> ALL (ARRAY({AGGREGATE_PARTS}))");
    }
    parse_tree::analyze(&CString::new(text).ok()?)?.where_clause()
}
