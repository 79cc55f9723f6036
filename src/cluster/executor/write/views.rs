//! Writes through views. Fragments name the base table, so they have to spell out what the view adds.

use super::tree;
use crate::pg::catalog::{BuiltinType, RelKind};
use crate::pg::fmgr::function;
use crate::pg::node::build::orochi_function_name;
use crate::pg::node::{
    Command, Nil, NodeList, NodeRef, Ref, c_string, case_when, child, children, construct, field, items, make, set,
};
use crate::pg::pg_sys::{self, Oid, Query, RangeTblEntry, WithCheckOption};
use crate::pg::{OidExt, compat, server};
use std::ffi::CStr;

pgrx::extension_sql!(
    r#"
-- Nodes call it for each row that is written through a view WITH CHECK OPTION, or that ON CONFLICT meets behind a view.
CREATE FUNCTION orochi_internal.check_view(is_shown boolean, view_name name, is_conflict boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF is_shown THEN
        RETURN true;
    ELSIF is_conflict THEN
        RAISE object_not_in_prerequisite_state USING MESSAGE = pg_catalog.format('conflicting row is not visible through view "%s"', view_name);
    END IF;
    RAISE with_check_option_violation USING MESSAGE = pg_catalog.format('new row violates check option for view "%s"', view_name);
END $$;
"#,
    name = "check_view",
    requires = ["internal_schema"]
);

/// WCO_VIEW_CONFLICT_CHECK, which later minor releases have: ON CONFLICT DO UPDATE must not meet a row that the view hides.
const CONFLICT: pg_sys::WCOKind::Type = pg_sys::WCOKind::WCO_RLS_MERGE_DELETE_CHECK + 1;

/// Whether the target was reached through a view, whose entry stays in the range table.
pub fn is_through_view(statement: Ref<Query>) -> bool {
    tree::entries(statement).any(|(_, entry)| entry.is_relation() && RelKind::new(entry.relkind) == RelKind::VIEW)
}

/// The view owner whose privileges and policies apply to an entry.
pub fn owner(query: Ref<Query>, entry: Ref<RangeTblEntry>) -> Option<Oid> {
    // SAFETY: reads two handles, and checks the entry's index into the query's permissions.
    unsafe { compat::check_as_user(query.raw(), entry.raw()) }.valid()
}

/// The same, unless that is the current user.
pub fn other_owner(query: Ref<Query>, entry: Ref<RangeTblEntry>) -> Option<Oid> {
    owner(query, entry).filter(|owner| *owner != server::current_user())
}

/// Whether a check comes from a view and not from a policy. That of a view without WHERE has no condition.
pub fn is_view_check(option: &Ref<WithCheckOption>) -> bool {
    !option.qual.is_null() && [pg_sys::WCOKind::WCO_VIEW_CHECK, CONFLICT].contains(&option.kind)
}

/// Moves the checks of views into RETURNING and ON CONFLICT. The statement may then return a column that nobody reads.
pub fn inline_checks(statement: Ref<Query>) {
    for option in items!(statement.withCheckOptions, WithCheckOption).rev() {
        if let Some(conflict) = field!(statement.onConflict).filter(|_| option.kind == CONFLICT) {
            let rest = child!(conflict.onConflictWhere).unwrap_or_else(|| construct::boolean(true));
            set!(conflict, onConflictWhere = Some(only_if(check(option), rest)));
            continue;
        }
        let mut returned: Vec<_> = items!(statement.returningList, TargetEntry).collect();
        if returned.is_empty() {
            returned = tree::target_list([construct::boolean(true)]);
        }
        returned[0] = tree::with_value(returned[0], only_if(check(option), returned[0].value()));
        set!(statement, returningList = returned);
    }
    set!(statement, withCheckOptions = Nil);
}

/// Undoes [`inline_checks`] for the new rows of a fragment, so that PostgreSQL reports a violation with its usual DETAIL.
pub fn restore_checks(fragment: Ref<Query>) {
    fn restore(node: NodeRef, fragment: Ref<Query>) -> NodeRef {
        match as_check_option(node, fragment.resultRelation) {
            Some(option) => {
                set!(fragment, withCheckOptions = [children!(fragment.withCheckOptions), vec![option]].concat());
                construct::boolean(true)
            }
            None if node.as_sublink().is_some() => node,
            None => node.map_children(&mut |child| restore(child, fragment)),
        }
    }
    if fragment.command() != Command::Delete
        && let Some(first) = items!(fragment.returningList, TargetEntry).next()
    {
        set!(first, expr = restore(first.value(), fragment));
    }
}

/// The inverse of [`check`]. Users can write such a call too, so its form is verified.
fn as_check_option(node: NodeRef, target: i32) -> Option<NodeRef> {
    let call = node.as_func().filter(|call| orochi_function_name(call.funcid).as_deref() == Some("check_view"))?;
    let [condition, name, is_conflict] = children!(call.args)[..] else { return None };
    let name = name.datum().filter(|_| BuiltinType::Name.is(name.result_type()))?;
    if is_conflict.constant_value() != Some(false)
        || tree::columns(condition).iter().any(|column| column.varno != target)
    {
        return None;
    }
    let condition = tree::map_columns(condition, &mut |column| column.node().as_column(target, column.varattno));
    // SAFETY: the constant's type was checked to be `name`, whose values are terminated.
    let name = unsafe { CStr::from_ptr(name.cast_mut_ptr()) };
    Some(make!(WithCheckOption, kind = pg_sys::WCOKind::WCO_VIEW_CHECK, relname = name, qual = condition).node())
}

/// A call that returns true if a row passes a check, and raises an error otherwise.
fn check(option: Ref<WithCheckOption>) -> NodeRef {
    let (boolean, name, collation) = (BuiltinType::Bool.oid(), BuiltinType::Name.oid(), pg_sys::C_COLLATION_OID);
    let condition = child!(option.qual).unwrap_or_else(|| construct::boolean(true));
    let qualified = NodeList::of([c"orochi_internal", c"check_view"].map(construct::string));
    // SAFETY: the list holds String nodes, and the array has the three announced types.
    let check_view = unsafe { pg_sys::LookupFuncName(qualified.raw(), 3, [boolean, name, boolean].as_ptr(), false) };
    let view = function::input(name, c_string!(option.relname).unwrap_or_default());
    // SAFETY: the input function of `name` has allocated the value in the node's memory context.
    let view = unsafe { construct::datum_constant(name, -1, collation, Some(view)) };
    let arguments = [condition, view, construct::boolean(option.kind == CONFLICT)];
    make!(
        FuncExpr,
        funcid = check_view,
        funcresulttype = boolean,
        inputcollid = collation,
        args = arguments,
        location = -1
    )
    .node()
}

/// Moves the conditions of `security_barrier` views into the WHERE clause of an UPDATE or DELETE, ahead of all that could leak a row.
pub fn inline_barriers(statement: Ref<Query>) {
    let target = tree::target(statement);
    let mut policies = children!(target.securityQuals);
    // The rewriter puts policies first, followed by the views from the innermost one.
    let barriers = policies.split_off(statement.target_policy_quals().len().min(policies.len()));
    let mut conditions = tree::quals(statement);
    for barrier in barriers.into_iter().rev() {
        let (leaky, safe): (Vec<_>, _) = conditions.into_iter().partition(|condition| condition.leaks_columns());
        conditions = safe;
        conditions.push(construct::all_of(leaky).map_or(barrier, |leaky| only_if(barrier, leaky)));
    }
    set!(tree::join_tree(statement), quals = construct::all_of(conditions));
    set!(target, securityQuals = policies);
}

/// `CASE WHEN condition THEN value END`
pub fn only_if(condition: NodeRef, value: NodeRef) -> NodeRef {
    case_when(condition, Some(value), tree::base_null(value))
}
