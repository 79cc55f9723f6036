//! The pointers by which a finished plan refers to its nodes, for passes that insert nodes.

use super::Ref;
use crate::pg_sys::{Append, CustomScan, List, MergeAppend, NodeTag, Plan, PlannedStmt, SubqueryScan};

/// Replaces each node of a plan that is not in use yet by one with the same columns, children first. The replacement's own children
/// are not visited.
pub fn replace_nodes(statement: Ref<PlannedStmt>, replace: &mut dyn FnMut(Ref<Plan>) -> Ref<Plan>) {
    // SAFETY: both fields of a handle's statement hold plans.
    unsafe {
        visit(&raw mut (*statement.raw()).planTree, replace);
        visit_list(statement.subplans, replace);
    }
}

/// # Safety
/// `plans` must be a list of plans or null pointers.
unsafe fn visit_list(plans: *mut List, replace: &mut dyn FnMut(Ref<Plan>) -> Ref<Plan>) {
    // SAFETY: null is the empty list, and the indexes are within its length.
    unsafe {
        for index in 0..plans.as_ref().map_or(0, |plans| plans.length as usize) {
            visit((&raw mut (*(*plans).elements.add(index)).ptr_value).cast(), replace);
        }
    }
}

/// # Safety
/// `link` must point to a plan or a null pointer.
unsafe fn visit(link: *mut *mut Plan, replace: &mut dyn FnMut(Ref<Plan>) -> Ref<Plan>) {
    crate::memory::stack::check_depth();
    // SAFETY: the tag gives the node's type.
    unsafe {
        let plan = *link;
        match plan.as_ref().map(|plan| plan.type_) {
            None => return,
            Some(NodeTag::T_Append) => visit_list((*plan.cast::<Append>()).appendplans, replace),
            Some(NodeTag::T_MergeAppend) => visit_list((*plan.cast::<MergeAppend>()).mergeplans, replace),
            Some(NodeTag::T_CustomScan) => visit_list((*plan.cast::<CustomScan>()).custom_plans, replace),
            Some(NodeTag::T_SubqueryScan) => visit(&raw mut (*plan.cast::<SubqueryScan>()).subplan, replace),
            Some(_) => {}
        }
        visit(&raw mut (*plan).lefttree, replace);
        visit(&raw mut (*plan).righttree, replace);
        *link = replace(Ref::of(plan)).raw();
    }
}
