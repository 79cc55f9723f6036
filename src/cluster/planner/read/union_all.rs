//! UNION ALL of distributed tables that have no matching shard on the coordinator.
//!
//! PostgreSQL plans the branches as members of one relation, and marks it empty before they get paths if it finds no partition in any.

use super::table_scan;
use crate::pg::catalog::RelKind;
use crate::pg::node::{Planner, PlannerRel, items, set};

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
            entry if entry.is_subquery() && entry.inh => restore_members(root, *member),
            entry if entry.relation_kind() == RelKind::PARTITIONED_TABLE => table_scan::set_paths(root, *member),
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
    set!(rel, tuples = members.iter().map(|member| member.tuples).sum::<f64>());
    set!(rel.target(), width = members.iter().map(|member| member.target().width).max().unwrap_or(0));
    root.add_append_paths(rel, &members);
}
