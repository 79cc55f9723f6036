//! UNION ALL of distributed tables that have no matching shard on the coordinator.
//!
//! PostgreSQL plans the branches as members of one relation, and marks it empty before they get paths if it finds no partition in any.

use super::table_scan;
use crate::pg::node::{Planner, PlannerRel, Ref, items, list_of};
use crate::pg::pg_sys;

pub fn restore_members(root: Planner, rel: PlannerRel) {
    crate::pg::memory::stack::check_depth();
    if !rel.is_dummy() {
        return;
    }
    let indexes: Vec<_> = items!(root.append_rel_list, AppendRelInfo)
        .filter(|member| member.parent_relid == rel.relid)
        .map(|member| member.child_relid)
        .collect();
    let mut members = root.base_rels();
    members.retain(|member| indexes.contains(&member.relid));
    for member in &members {
        match root.entry(*member) {
            entry if entry.rtekind == pg_sys::RTEKind::RTE_SUBQUERY && entry.inh => restore_members(root, *member),
            entry if entry.relkind as u8 == pg_sys::RELKIND_PARTITIONED_TABLE => table_scan::set_paths(root, *member),
            _ => {}
        }
    }
    members.retain(|member| !member.pathlist.is_null() && !member.is_dummy());
    if members.is_empty() {
        return;
    }
    members.iter().for_each(|member| member.adopt_paths());
    rel.set_rows(members.iter().map(|member| member.rows).sum());
    rel.set_paths([], []);
    rel.forbid_parallelism();
    // SAFETY: sets two estimates, and appends members that have their cheapest paths.
    unsafe {
        (*rel.raw()).tuples = members.iter().map(|member| member.tuples).sum();
        (*rel.target().raw()).width = members.iter().map(|member| member.target().width).max().unwrap_or(0);
        pg_sys::add_paths_to_append_rel(root.raw(), rel.raw(), list_of(members.into_iter().map(Ref::node)));
    }
}
