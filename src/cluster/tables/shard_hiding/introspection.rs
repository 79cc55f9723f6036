//! Hides shards, chunks and the parts of continuous aggregates from the catalog queries of tools that do not know about partitions.
//!
//! A migration tool would take each of them for a table to drop, and each per-shard foreign key for a constraint to drop or recreate.
//! Two kinds of query get a filter: those that read `pg_constraint.contype` but not `conparentid`, and those that return nothing but
//! table names from `pg_class` and `pg_namespace`. psql reads the columns about partitions, and sees everything. [`dump`] handles pg_dump.

use crate::cluster::tables::dump;
use crate::pg::catalog::{constraints, relations};
use crate::pg::compat::pointers;
use crate::pg::error::OrRaise;
use crate::pg::error::done;
use crate::pg::executor::select;
use crate::pg::memory::stack;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, NodeTag, Oid, Query, RTEKind, RangeTblEntry};
use crate::pg::server;
use std::ffi::{CStr, CString};
use std::ptr::{null, null_mut};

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
    // SAFETY: a range table is a list of entries.
    unsafe {
        let Some(entries) = (*query).rtable.as_ref().filter(|_| (*query).commandType == pg_sys::CmdType::CMD_SELECT)
        else {
            return false;
        };
        dump::has_begun()
            || (0..entries.length as usize).any(|index| {
                let entry = &*(*entries.elements.add(index)).ptr_value.cast::<RangeTblEntry>();
                entry.rtekind == RTEKind::RTE_SUBQUERY
                    || [constraints::CATALOG.into(), pg_sys::RelationRelationId].contains(&entry.relid)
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
            add_filters(query);
        }
    }
}

/// # Safety
/// As for [`hide_shards`].
unsafe fn add_filters(query: *mut Query) {
    stack::check_depth();
    // SAFETY: the kind of an entry says which fields are set. The filter is a new tree, with the entry's range table index.
    unsafe {
        for (index, entry) in (1..).zip(pointers::<RangeTblEntry>((*query).rtable)) {
            let entry = &mut *entry;
            let reads = |column| reads(query, entry, column);
            let (catalog, column, tables) = match entry.rtekind {
                RTEKind::RTE_SUBQUERY if !entry.subquery.is_null() => {
                    add_filters(entry.subquery);
                    continue;
                }
                RTEKind::RTE_RELATION
                    if entry.relid.to_u32() == constraints::CATALOG && reads(c"contype") && !reads(c"conparentid") =>
                {
                    ("pg_constraint", "CASE WHEN conparentid <> 0 THEN confrelid END", DISTRIBUTED_TABLES.into())
                }
                RTEKind::RTE_RELATION
                    if entry.relid == pg_sys::RelationRelationId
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
                pg_sys::ChangeVarNodes(filter, 1, index, 0);
                entry.securityQuals = pg_sys::lappend(entry.securityQuals, filter.cast());
                (*query).hasSubLinks = true;
            }
        }
    }
}

/// Whether a query reads a column of one of its relations.
///
/// # Safety
/// `entry` must be a relation in the range table of `query`.
#[cfg_attr(feature = "pg15", expect(unused_variables, reason = "the entry has the columns"))]
unsafe fn reads(query: *const Query, entry: &RangeTblEntry, column: &CStr) -> bool {
    // SAFETY: the set of selected columns is null or valid, and `perminfoindex` is checked against its list.
    unsafe {
        #[cfg(feature = "pg15")]
        let selected = entry.selectedCols;
        #[cfg(not(feature = "pg15"))]
        let selected = pointers::<pg_sys::RTEPermissionInfo>((*query).rteperminfos)
            .get((entry.perminfoindex as usize).wrapping_sub(1))
            .map_or(null_mut(), |permissions| (**permissions).selectedCols);
        let number = i32::from(pg_sys::get_attnum(entry.relid, column.as_ptr()));
        pg_sys::bms_is_member(number - pg_sys::FirstLowInvalidHeapAttributeNumber, selected)
    }
}

/// Whether a query joins the `pg_class` at this range table index with `pg_namespace` alone, and returns only `relname`.
///
/// # Safety
/// `query` must be valid.
unsafe fn lists_names(query: *const Query, index: i32) -> bool {
    // SAFETY: the lists hold target entries and range table entries, and the tag proves the cast.
    unsafe {
        let &[target] = &pointers::<pg_sys::TargetEntry>((*query).targetList)[..] else { return false };
        let column = (*target).expr.cast::<pg_sys::Var>();
        let others = (1..)
            .zip(pointers::<RangeTblEntry>((*query).rtable))
            .filter(|(other, entry)| *other != index && (**entry).rtekind != RTEKind::RTE_JOIN);
        (*(*target).expr).type_ == NodeTag::T_Var
            && ((*column).varno, (*column).varattno) == (index, pg_sys::Anum_pg_class_relname as i16)
            && others.map(|(_, entry)| (*entry).relid).eq([pg_sys::NamespaceRelationId])
    }
}

/// The condition that `relation`, an expression on a catalog, is no part of `tables` or of an aggregate; `None` without such tables.
fn is_no_part(catalog: &str, relation: &str, tables: &str) -> Option<*mut pg_sys::Node> {
    // SAFETY: a privilege check for a catalog, which always exists, and a look at the state of the transaction.
    let can_query = unsafe {
        pg_sys::ActiveSnapshotSet()
            && !pg_sys::IsInParallelMode()
            && pg_sys::pg_class_aclcheck(pg_sys::SecLabelRelationId, server::current_user(), pg_sys::ACL_SELECT as _)
                == pg_sys::AclResult::ACLCHECK_OK
    };
    can_query.then(|| done(select::one::<Oid>(tables, &[])))??;
    let root = format!("nullif(pg_partition_root({relation})::oid, {relation})");
    let mut text = format!("SELECT FROM {catalog} WHERE ({root} = ANY (ARRAY({tables}))) IS NOT TRUE");
    // Hardened servers revoke access to function sources.
    if catalog == "pg_class" && relations::may_select(pg_sys::ProcedureRelationId) {
        text += &format!(" AND oid <> ALL (ARRAY({AGGREGATE_PARTS}))");
    }
    let text = CString::new(text).ok()?;
    // SAFETY: the text is one SELECT with a WHERE clause and no parameters.
    unsafe {
        let raw = *pointers(pg_sys::pg_parse_query(text.as_ptr())).first()?;
        Some((*(*pg_sys::parse_analyze_fixedparams(raw, text.as_ptr(), null(), 0, null_mut())).jointree).quals)
    }
}
