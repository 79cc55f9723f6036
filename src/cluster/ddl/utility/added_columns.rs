//! ADD COLUMN with a default such as `now()`: existing rows get the same value on all nodes.
//!
//! The coordinator evaluates the default. The other nodes add the column with that constant, and set the real default
//! in the same statement. If each row of a reference table gets a value of its own, they alter an empty copy and receive the
//! coordinator's rows.

use crate::cluster::ddl::SYSTEM;
use crate::cluster::ddl::ddl_propagation::AllNodes;
use crate::cluster::ddl::unsharded::request::Request;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map;
use crate::cluster::moves::relocation;
use crate::cluster::planner::shippable::Shippability;
use crate::cluster::transport::parameters;
use crate::partitioning::moving;
use crate::pg::catalog::{lookup, relations};
use crate::pg::error::OrochiError;
use crate::pg::executor::Executor;
use crate::pg::node::dml;
use crate::pg::node::parse_tree::Subcommand;
use crate::pg::node::{NodeRef, Ref, child, field, make, nodes, parse_tree, set};
use crate::pg::pg_sys::{self, AlterTableType, Oid};
use crate::pg::server::{self, owner_code};
use crate::pg::{LockMode, OpenRel, Rel};
use pgrx::spi::quote_literal;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The value of each new column as text, by column name.
pub type Values = BTreeMap<String, Option<String>>;

thread_local! {
    /// The values that came with the propagated statement. The next such statement replaces them.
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
        let has = |subtype| statement.commands().any(|command| command.subtype == subtype);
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
    dml::column_default(table, column).filter(|default| default.is_mutable())
}

fn evaluate(default: NodeRef) -> Option<String> {
    // SAFETY: a default refers to no column, and its text is copied before the executor state is freed.
    unsafe {
        let state = Executor::of(pg_sys::CreateExecutorState());
        let prepared = (state.prepare(default).raw(), default.result_type());
        let text = parameters::encode_all(&[prepared], state.per_tuple_context().raw()).pop().flatten();
        pg_sys::FreeExecutorState(state.raw());
        text.map(|text| text.to_string_lossy().into_owned())
    }
}

/// Stores the values for the next propagated statement.
pub fn set_received(values: Values) {
    RECEIVED.set(values);
}

/// Edits a propagated statement, so that it fills its new columns with the coordinator's values.
pub fn adapt(statement: Ref<pg_sys::AlterTableStmt>) {
    let mut received = RECEIVED.take();
    let table = super::named::relation(field!(statement.relation));
    for command in Vec::from_iter(statement.commands()) {
        let Subcommand::AddColumn(column) = command.kind() else { continue };
        let is_skipped = command.missing_ok && lookup::column(table, column.name()).is_some();
        let Some(value) = received.remove(&*column.name().to_string_lossy()).filter(|_| !is_skipped) else { continue };
        let literal = parse_tree::expression(&value.map_or_else(|| "NULL".into(), quote_literal));
        let Some(default) = column.constraints().find(|constraint| constraint.is_default()) else {
            set!(column, raw_default = literal);
            continue;
        };
        let subtype = AlterTableType::AT_ColumnDefault;
        let set_default = make!(AlterTableCmd, subtype = subtype, name = column.name(), def = child!(default.raw_expr));
        set!(default, raw_expr = literal);
        set!(statement, cmds = nodes!(statement.cmds).append(set_default));
    }
}
