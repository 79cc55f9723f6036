//! ADD COLUMN with a default such as `now()`: existing rows get the same value on all nodes.
//!
//! The coordinator evaluates the default. The other nodes add the column with that constant, and set the real default
//! in the same statement. If each row of a reference table gets a value of its own, they alter an empty copy and receive the
//! coordinator's rows.

use crate::cluster::definition::Distribution;
use crate::cluster::map;
use crate::cluster::parameters;
use crate::cluster::shippable::Shippability;
use crate::cluster::tables::ddl_propagation::AllNodes;
use crate::cluster::tables::unsharded::request::Request;
use crate::cluster::tables::{SYSTEM, relocation};
use crate::partitioning::moving;
use crate::pg::catalog::relations;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeRef, Ref, items};
use crate::pg::pg_sys::{self, AlterTableCmd, AlterTableType, Node, Oid};
use crate::pg::server::{self, owner_code};
use crate::pg::{LockMode, OpenRel, Rel};
use pgrx::spi::quote_literal;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::{CStr, CString};

/// By the names of the columns, as text.
pub type Values = BTreeMap<String, Option<String>>;

thread_local! {
    /// Those of the statement that another node has sent.
    static RECEIVED: RefCell<Values> = RefCell::default();
}

/// What an ALTER TABLE computes for the existing rows of a sharded or reference table.
pub struct Backfill {
    table: Oid,
    before: pg_sys::FormData_pg_class,
    /// The copies of a reference table would differ after a rewrite, whatever the final defaults are.
    may_diverge: bool,
}

impl Backfill {
    /// Before the statement. `using` is the class of its USING expressions.
    pub fn begin(statement: Ref<pg_sys::AlterTableStmt>, table: Oid, using: Shippability) -> Option<Self> {
        use AlterTableType::{AT_AddColumn, AT_AlterColumnType, AT_ColumnDefault};
        let has = |subtype| items!(statement.cmds, AlterTableCmd).any(|command| command.subtype == subtype);
        let replaces_default = has(AT_AddColumn) && has(AT_ColumnDefault) && !has(AT_AlterColumnType);
        let may_diverge = using >= Shippability::Random || replaces_default;
        if !may_diverge && !has(AT_AddColumn) {
            return None;
        }
        server::forbid_if_read_only(c"ALTER TABLE");
        drop(OpenRel::owned(table, LockMode::AccessExclusive));
        Some(Self { table, before: relations::class(table)?, may_diverge })
    }

    /// After the statement has run here. `execute` runs it on the other nodes.
    pub fn propagate(&self, nodes: &AllNodes, execute: impl FnOnce(&Values)) -> Result<(), OrochiError> {
        let open = OpenRel::table(self.table, LockMode::NoLock);
        let (name, mut values, mut cleanup, mut may_diverge) =
            (open.rel().sql_name(), Values::new(), String::new(), self.may_diverge);
        for column in
            relocation::stored_columns(open.rel()).iter().filter(|column| column.attnum > self.before.relnatts)
        {
            let Some(default) = mutable_default(open.rel(), column.attnum) else { continue };
            if default.is_volatile() {
                may_diverge = true;
                continue;
            }
            values.insert(open.rel().column_name(column.attnum), evaluate(default));
            // The constant stands in for the default of a domain.
            if !column.atthasdef {
                cleanup += &format!("ALTER TABLE {name} ALTER {} DROP DEFAULT;", open.rel().sql_column(column.attnum));
            }
        }
        drop(open);
        let resends = may_diverge
            && Distribution::of(self.table) == Some(Distribution::Reference)
            && relations::class(self.table).is_some_and(|class| class.relfilenode != self.before.relfilenode)
            && moving::has_rows(self.table);
        if (resends || !cleanup.is_empty()) && map::cluster_version() < map::Version::V2 {
            let what = format!("cannot compute the new values of table {name} during an upgrade");
            return Err(OrochiError::Unsupported { what, hint: Some("Call orochi.finalize_upgrade() first.") });
        }
        if resends {
            Request::ClearCopy.run_on_others(self.table, Some(nodes));
        }
        execute(&values);
        if resends {
            let send = || relocation::send_table(self.table, &name, &Vec::from_iter(nodes.others().cloned()));
            server::with_system_names(|| owner_code::confine_table(self.table, send))?;
        }
        if cleanup.is_empty() { Ok(()) } else { nodes.run(&cleanup, SYSTEM) }
    }
}

fn mutable_default(table: Rel, column: i16) -> Option<NodeRef> {
    // SAFETY: the table is open and has the column. The result is an expression or null.
    unsafe {
        NodeRef::new(pg_sys::build_column_default(table.raw(), column.into()))
            .filter(|default| pg_sys::contain_mutable_functions(default.raw()))
    }
}

fn evaluate(default: NodeRef) -> Option<String> {
    // SAFETY: a default refers to no column, and its text is copied before the executor state is freed.
    unsafe {
        let state = pg_sys::CreateExecutorState();
        let prepared = (pg_sys::ExecPrepareExpr(default.raw(), state), default.result_type());
        let text = parameters::written(&[prepared], pg_sys::MakePerTupleExprContext(state)).pop().flatten();
        pg_sys::FreeExecutorState(state);
        text.map(|text| text.to_string_lossy().into_owned())
    }
}

/// Says which values the next statement of another node has.
pub fn give(values: Values) {
    RECEIVED.set(values);
}

/// Has a statement of another node fill columns with the values that were given.
///
/// # Safety
/// The statement must be as the parser has made it, and nobody else may read it.
pub unsafe fn adapt(statement: &mut pg_sys::AlterTableStmt) {
    let mut given = RECEIVED.take();
    // SAFETY: the caller's promise; lists hold what the grammar puts there, and the new command is zeroed and gets its type.
    unsafe {
        let table = super::named::relation(statement.relation);
        let added = pointers::<AlterTableCmd>(statement.cmds)
            .into_iter()
            .filter(|command| (**command).subtype == AlterTableType::AT_AddColumn);
        for command in added {
            let column = &mut *(*command).def.cast::<pg_sys::ColumnDef>();
            let is_skipped = (*command).missing_ok && pg_sys::get_attnum(table, column.colname) != 0;
            let mut constraints = pointers::<pg_sys::Constraint>(column.constraints).into_iter();
            if let Some(value) =
                given.remove(&*CStr::from_ptr(column.colname).to_string_lossy()).filter(|_| !is_skipped)
            {
                let Some(default) =
                    constraints.find(|constraint| (**constraint).contype == pg_sys::ConstrType::CONSTR_DEFAULT)
                else {
                    column.raw_default = literal(value);
                    continue;
                };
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
