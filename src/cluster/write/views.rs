//! Writing through views. Nodes get a statement for the table, so what a view adds to it has to stand in the text.

use super::key::conjuncts;
use crate::pg::compat::{list, pointers};
use pgrx::pg_sys::{self, Expr, List, Node, NodeTag, Oid, Query, RangeTblEntry, TargetEntry, WithCheckOption};
use std::ptr::null_mut;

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

/// The function above.
pub fn checker() -> Oid {
    // SAFETY: within a transaction; as many types as it is told.
    unsafe {
        let name = list([c"orochi_internal", c"check_view"].map(|name| pg_sys::makeString(name.as_ptr().cast_mut())));
        pg_sys::LookupFuncName(name, 3, [pg_sys::BOOLOID, pg_sys::NAMEOID, pg_sys::BOOLOID].as_ptr(), false)
    }
}

/// What views demand of rows. Nodes know by themselves what policies demand.
///
/// # Safety
/// `query` must be analysed.
pub unsafe fn options(query: *const Query) -> *mut List {
    // SAFETY: the caller's promise.
    unsafe {
        let all = pointers::<WithCheckOption>((*query).withCheckOptions).into_iter();
        // A view without WHERE shows every row, and its option has no condition.
        let all = all.filter(|option| !(**option).qual.is_null());
        list(all.filter(|option| [pg_sys::WCOKind::WCO_VIEW_CHECK, CONFLICT].contains(&(**option).kind)))
    }
}

/// The statement, or a copy whose RETURNING and ON CONFLICT check these options. It may then return a column that nobody wants.
///
/// # Safety
/// `statement` must be an analysed INSERT or UPDATE if it has such options.
pub unsafe fn with_checks(statement: *mut Query) -> *mut Query {
    // SAFETY: the caller's promise; what is changed is a copy.
    unsafe {
        if options(statement).is_null() {
            return statement;
        }
        let statement = pg_sys::copyObjectImpl(statement.cast()).cast::<Query>();
        for option in pointers::<WithCheckOption>(options(statement)).into_iter().rev() {
            if let Some(conflict) = (*statement).onConflict.as_mut().filter(|_| (*option).kind == CONFLICT) {
                let rest = pg_sys::make_ands_explicit(list(conjuncts(conflict.onConflictWhere)));
                conflict.onConflictWhere = only_if(check(option), rest).cast();
                continue;
            }
            if (*statement).returningList.is_null() {
                let nothing = pg_sys::makeBoolConst(true, false).cast();
                (*statement).returningList =
                    list([pg_sys::makeTargetEntry(nothing, 1, c"shown".as_ptr().cast_mut(), false)]);
            }
            let first = pointers::<TargetEntry>((*statement).returningList)[0];
            (*first).expr = only_if(check(option), (*first).expr);
        }
        (*statement).withCheckOptions = null_mut();
        statement
    }
}

/// The call that is true if a row meets an option, and fails otherwise.
///
/// # Safety
/// `option` must be valid.
unsafe fn check(option: *mut WithCheckOption) -> *mut Expr {
    // SAFETY: the caller's promise; a name is zeroed, then filled.
    unsafe {
        let name = pg_sys::palloc0(size_of::<pg_sys::NameData>()).cast::<pg_sys::NameData>();
        pg_sys::namestrcpy(name, (*option).relname);
        let (length, collation) = (size_of::<pg_sys::NameData>() as i32, pg_sys::C_COLLATION_OID);
        let name = pg_sys::makeConst(pg_sys::NAMEOID, -1, collation, length, name.into(), false, false);
        let arguments = list([(*option).qual, name.cast(), pg_sys::makeBoolConst((*option).kind == CONFLICT, false)]);
        let form = pg_sys::CoercionForm::COERCE_EXPLICIT_CALL;
        pg_sys::makeFuncExpr(checker(), pg_sys::BOOLOID, arguments, pg_sys::InvalidOid, collation, form).cast()
    }
}

/// Puts the conditions of views with `security_barrier` among those of the statement, before all that could tell of a row.
///
/// # Safety
/// `query` must be an analysed UPDATE or DELETE of a table without policies, whose entry is `table`.
pub unsafe fn add_barriers(query: *mut Query, table: *mut RangeTblEntry) {
    // SAFETY: the caller's promise.
    unsafe {
        let mut conditions = conjuncts((*(*query).jointree).quals);
        // That of the innermost view comes first in the list, and has to be checked first.
        for barrier in pointers::<Node>((*table).securityQuals).into_iter().rev() {
            let (telling, silent): (Vec<_>, Vec<_>) =
                conditions.into_iter().partition(|condition| pg_sys::contain_leaked_vars(*condition));
            let guarded = match telling.is_empty() {
                true => barrier,
                false => only_if(barrier.cast(), pg_sys::make_ands_explicit(list(telling))).cast(),
            };
            conditions = silent.into_iter().chain([guarded]).collect();
        }
        (*(*query).jointree).quals = pg_sys::make_ands_explicit(list(conditions)).cast();
        (*table).securityQuals = null_mut();
    }
}

/// `CASE WHEN condition THEN value END`
///
/// # Safety
/// Both must be expressions, the first a boolean one.
unsafe fn only_if(condition: *mut Expr, value: *mut Expr) -> *mut Expr {
    // SAFETY: the caller's promise; nodes are zeroed and get their type.
    unsafe {
        let when = pg_sys::palloc0(size_of::<pg_sys::CaseWhen>()).cast::<pg_sys::CaseWhen>();
        ((*when).xpr.type_, (*when).expr, (*when).result) = (NodeTag::T_CaseWhen, condition, value);
        let case = pg_sys::palloc0(size_of::<pg_sys::CaseExpr>()).cast::<pg_sys::CaseExpr>();
        let (kind, collation) = (pg_sys::exprType(value.cast()), pg_sys::exprCollation(value.cast()));
        ((*case).xpr.type_, (*case).casetype, (*case).casecollid) = (NodeTag::T_CaseExpr, kind, collation);
        (*case).args = list([when]);
        (*case).defresult = pg_sys::makeNullConst(kind, pg_sys::exprTypmod(value.cast()), collation).cast();
        case.cast()
    }
}
