//! Writes through views. Fragments name the base table, so they have to spell out what the view adds.

use super::tree::{self, Nil, set};
use crate::pg::node::build::orochi_function_name;
use crate::pg::node::plan_tree;
use crate::pg::node::{NodeRef, Ref, case_when, child, children, field, items, list_of};
use crate::pg::pg_sys::{self, Oid, Query, RangeTblEntry, WithCheckOption};
use crate::pg::{OidExt, compat, server};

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
    tree::entries(statement)
        .any(|(_, entry)| entry.rtekind == pg_sys::RTEKind::RTE_RELATION && entry.relkind as u8 == pg_sys::RELKIND_VIEW)
}

/// The view owner whose privileges and policies apply to an entry.
pub fn owner(query: Ref<Query>, entry: Ref<RangeTblEntry>) -> Option<Oid> {
    // SAFETY: reads two handles, and checks the entry's index into the query's permissions.
    unsafe { compat::rights_of(query.raw(), entry.raw()) }.valid()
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
            let rest = child!(conflict.onConflictWhere).unwrap_or_else(|| tree::boolean(true));
            set!(conflict, onConflictWhere = Some(only_if(check(option), rest)));
            continue;
        }
        let mut returned: Vec<_> = items!(statement.returningList, TargetEntry).collect();
        if returned.is_empty() {
            returned = tree::target_list([tree::boolean(true)]);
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
                tree::boolean(true)
            }
            None if node.tag() == pg_sys::NodeTag::T_SubLink => node,
            None => node.map_children(&mut |child| restore(child, fragment)),
        }
    }
    if fragment.commandType != pg_sys::CmdType::CMD_DELETE
        && let Some(first) = items!(fragment.returningList, TargetEntry).next()
    {
        set!(first, expr = restore(first.value(), fragment));
    }
}

/// The inverse of [`check`]. Users can write such a call too, so its form is verified.
fn as_check_option(node: NodeRef, target: i32) -> Option<NodeRef> {
    let call = node
        .cast::<pg_sys::FuncExpr>()
        .filter(|call| orochi_function_name(call.funcid).as_deref() == Some("check_view"))?;
    let [condition, name, is_conflict] = children!(call.args)[..] else { return None };
    let name = tree::datum(name).filter(|_| name.result_type() == pg_sys::NAMEOID)?;
    if is_conflict.constant_value() != Some(false)
        || tree::columns(condition).iter().any(|column| column.varno != target)
    {
        return None;
    }
    let condition = tree::map_columns(condition, &mut |column| column.node().as_column(target, column.varattno));
    // SAFETY: the tag is set, the condition comes from a handle, and a value of type name is terminated.
    Some(unsafe {
        NodeRef::alloc(WithCheckOption {
            type_: pg_sys::NodeTag::T_WithCheckOption,
            kind: pg_sys::WCOKind::WCO_VIEW_CHECK,
            relname: pg_sys::pstrdup(name.cast_mut_ptr()),
            qual: condition.raw(),
            ..Default::default()
        })
    })
}

/// A call that returns true if a row passes a check, and raises an error otherwise.
fn check(option: Ref<WithCheckOption>) -> NodeRef {
    let (length, collation) = (size_of::<pg_sys::NameData>() as i32, pg_sys::C_COLLATION_OID);
    let types = [pg_sys::BOOLOID, pg_sys::NAMEOID, pg_sys::BOOLOID];
    let condition = child!(option.qual).unwrap_or_else(|| tree::boolean(true));
    // SAFETY: the option has a terminated name, and the arguments have the types by which the function is looked up.
    unsafe {
        let function = compat::list(["orochi_internal", "check_view"].map(plan_tree::string));
        let function = pg_sys::LookupFuncName(function, 3, types.as_ptr(), false);
        let name = Ref::alloc(pg_sys::NameData::default()).raw();
        pg_sys::namestrcpy(name, option.relname);
        let name = Ref::of(pg_sys::makeConst(pg_sys::NAMEOID, -1, collation, length, name.into(), false, false));
        let arguments = list_of([condition, name.node(), tree::boolean(option.kind == CONFLICT)]);
        let form = pg_sys::CoercionForm::COERCE_EXPLICIT_CALL;
        Ref::of(pg_sys::makeFuncExpr(function, pg_sys::BOOLOID, arguments, pg_sys::InvalidOid, collation, form)).node()
    }
}

/// Moves the conditions of `security_barrier` views into the WHERE clause of an UPDATE or DELETE, ahead of all that could leak a row.
pub fn inline_barriers(statement: Ref<Query>) {
    let target = tree::target(statement);
    let mut policies = children!(target.securityQuals);
    // The rewriter puts policies first, followed by the views from the innermost one.
    let barriers = policies.split_off(count_policy_quals(statement).min(policies.len()));
    let mut conditions = tree::quals(statement);
    for barrier in barriers.into_iter().rev() {
        // SAFETY: only reads the tree and the catalog.
        let (leaky, safe) =
            conditions.into_iter().partition(|condition| unsafe { pg_sys::contain_leaked_vars(condition.raw()) });
        conditions = safe;
        conditions.push(tree::all_of(leaky).map_or(barrier, |leaky| only_if(barrier, leaky)));
    }
    set!(tree::join_tree(statement), quals = tree::all_of(conditions));
    set!(target, securityQuals = policies);
}

fn count_policy_quals(statement: Ref<Query>) -> usize {
    let (mut quals, mut checks, target) = (std::ptr::null_mut(), std::ptr::null_mut(), tree::target(statement).raw());
    // SAFETY: the entry is the statement's locked target. The function changes neither, and returns new lists.
    unsafe {
        pg_sys::get_row_security_policies(
            statement.raw(),
            target,
            statement.resultRelation,
            &mut quals,
            &mut checks,
            &mut false,
            &mut false,
        );
        NodeRef::members(quals).len()
    }
}

/// `CASE WHEN condition THEN value END`
pub fn only_if(condition: NodeRef, value: NodeRef) -> NodeRef {
    case_when(condition, Some(value), tree::base_null(value))
}
