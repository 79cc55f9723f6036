//! ALTER COLUMN ... TYPE ... USING: each node evaluates the expression for its own rows, so it must be immutable.

use crate::pg::OpenRel;
use crate::pg::compat::{self, pointers};
use crate::pg::error::OrochiError;
use crate::pg::memory::stack;
use crate::pg::pg_sys::{self, NodeTag, Oid};

/// Refuses expressions that depend on more than the row.
///
/// # Safety
/// `statement` must be as the parser has made it, for this table.
pub unsafe fn check(statement: *const pg_sys::AlterTableStmt, table: Oid) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise; such a command has a column. A copy is analysed, with the table locked as the statement will lock it.
    unsafe {
        let commands = pointers::<pg_sys::AlterTableCmd>((*statement).cmds).into_iter();
        let commands = commands.filter(|command| (**command).subtype == pg_sys::AlterTableType::AT_AlterColumnType);
        let expressions = commands.map(|command| (*(*command).def.cast::<pg_sys::ColumnDef>()).raw_default);
        for expression in expressions.filter(|expression| !only_casts(*expression)) {
            let open = OpenRel::owned(table, pg_sys::AccessExclusiveLock);
            let state = compat::copy::parse_state(
                open.rel(),
                &[],
                pg_sys::AccessShareLock,
                std::ptr::null(),
                std::ptr::null_mut(),
            );
            let kind = pg_sys::ParseExprKind::EXPR_KIND_ALTER_COL_TRANSFORM;
            let analysed = pg_sys::transformExpr(state, pg_sys::copyObjectImpl(expression.cast()).cast(), kind);
            if pg_sys::contain_mutable_functions(analysed) {
                return Err(OrochiError::Unsupported {
                    what: format!(
                        "cannot alter a column of table {} with a USING expression that is not IMMUTABLE",
                        open.rel().name()
                    ),
                    hint: Some("Add a column, fill it with UPDATE, and drop the old one."),
                });
            }
        }
    }
    Ok(())
}

/// Whether an expression does no more to a column than ALTER COLUMN ... TYPE does by itself; tools for migrations write such ones.
///
/// # Safety
/// `expression` must be null, or as the parser has made it.
unsafe fn only_casts(expression: *mut pg_sys::Node) -> bool {
    stack::check_depth();
    // SAFETY: the caller's promise; the tag says which type the node has.
    unsafe {
        expression.as_ref().is_none_or(|node| match node.type_ {
            NodeTag::T_TypeCast => only_casts((*expression.cast::<pg_sys::TypeCast>()).arg),
            tag => tag == NodeTag::T_ColumnRef,
        })
    }
}
