//! ADD COLUMN with a default such as `now()`: existing rows get the same value on all nodes.
//!
//! The coordinator evaluates the default. The other nodes add the column with that constant, and set the real default
//! in the same statement.

use crate::cluster::definition::Distribution;
use crate::cluster::parameters;
use crate::partitioning::moving;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::executor::values::attributes;
use crate::pg::pg_sys::{self, AlterTableCmd, AlterTableType, Node, Oid};
use crate::pg::{OpenRel, Rel};
use pgrx::spi::quote_literal;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::{CStr, CString};

/// By the names of the columns, as text.
pub type Values = BTreeMap<String, Option<String>>;

thread_local! {
    /// Those of the statement that another node has sent.
    static GIVEN: RefCell<Values> = RefCell::default();
}

/// The values of those columns that were just added to a table which other nodes would not compute in the same way.
pub fn values(table: Oid, added: &[String]) -> Result<Values, OrochiError> {
    let open = OpenRel::table(table, pg_sys::AccessShareLock);
    let found = added
        .iter()
        .filter_map(|column| Some(value(open.rel(), column).transpose()?.map(|value| (column.clone(), value))));
    found.collect()
}

/// `None` if each node may compute it.
fn value(table: Rel, column: &str) -> Result<Option<Option<String>>, OrochiError> {
    let number = table.column_number(column);
    // SAFETY: the table is open and has the column; a default names no column, and is evaluated as ALTER TABLE has just done it.
    unsafe {
        let default = pg_sys::build_column_default(table.raw(), number.into());
        if default.is_null() || !pg_sys::contain_mutable_functions(default) {
            return Ok(None);
        }
        let is_volatile = pg_sys::contain_volatile_functions(default);
        // Each row gets a value of its own, from the one node that has it.
        if is_volatile
            && (Distribution::of(table.oid()) != Some(Distribution::Reference) || !moving::has_rows(table.oid()))
        {
            return Ok(None);
        }
        // The default of a domain is not in the statement.
        if is_volatile || !attributes(table.desc())[usize::from(number.unsigned_abs()) - 1].atthasdef {
            return Err(OrochiError::Unsupported {
                what: format!(
                    "cannot add column \"{column}\" to table {}, because its default could differ between nodes",
                    table.name()
                ),
                hint: Some(
                    "Add the column with DEFAULT NULL, set the default with ALTER COLUMN, and UPDATE the existing rows.",
                ),
            });
        }
        let state = pg_sys::CreateExecutorState();
        let prepared = (pg_sys::ExecPrepareExpr(default.cast(), state), pg_sys::exprType(default));
        let text = parameters::written(&[prepared], pg_sys::MakePerTupleExprContext(state)).pop().flatten();
        pg_sys::FreeExecutorState(state);
        Ok(Some(text.map(|text| text.to_string_lossy().into_owned())))
    }
}

/// Says which values the next statement of another node has.
pub fn give(values: Values) {
    GIVEN.set(values);
}

/// Has a statement of another node fill columns with the values that were given.
///
/// # Safety
/// The statement must be as the parser has made it, and nobody else may read it.
pub unsafe fn adapt(statement: &mut pg_sys::AlterTableStmt) {
    let mut given = GIVEN.take();
    // SAFETY: the caller's promise; lists hold what the grammar puts there, and the new command is zeroed and gets its type.
    unsafe {
        let table = super::named::relation(statement.relation);
        let added = pointers::<AlterTableCmd>(statement.cmds)
            .into_iter()
            .filter(|command| (**command).subtype == AlterTableType::AT_AddColumn);
        for command in added {
            let column = &*(*command).def.cast::<pg_sys::ColumnDef>();
            let is_skipped = (*command).missing_ok && pg_sys::get_attnum(table, column.colname) != 0;
            let mut constraints = pointers::<pg_sys::Constraint>(column.constraints).into_iter();
            if let Some(value) =
                given.remove(&*CStr::from_ptr(column.colname).to_string_lossy()).filter(|_| !is_skipped)
                && let Some(default) =
                    constraints.find(|constraint| (**constraint).contype == pg_sys::ConstrType::CONSTR_DEFAULT)
            {
                let set = pg_sys::palloc0(size_of::<AlterTableCmd>()).cast::<AlterTableCmd>();
                (*set).type_ = pg_sys::NodeTag::T_AlterTableCmd;
                ((*set).subtype, (*set).name) = (AlterTableType::AT_ColumnDefault, column.colname);
                (*set).def = std::mem::replace(&mut (*default).raw_expr, literal(value));
                statement.cmds = pg_sys::lappend(statement.cmds, set.cast());
            }
        }
    }
}

/// A literal without a type, as the parser makes it.
fn literal(value: Option<String>) -> *mut Node {
    let text =
        CString::new(format!("SELECT {}", value.map_or_else(|| "NULL".into(), quote_literal))).unwrap_or_default();
    // SAFETY: the text is one SELECT with one column.
    unsafe {
        let select =
            (*pointers::<pg_sys::RawStmt>(pg_sys::pg_parse_query(text.as_ptr()))[0]).stmt.cast::<pg_sys::SelectStmt>();
        (*pointers::<pg_sys::ResTarget>((*select).targetList)[0]).val
    }
}
