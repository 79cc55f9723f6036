//! ALTER COLUMN ... TYPE ... USING: where the expression can be evaluated.

use crate::cluster::ddl::conversion::distribute::{self, Layout};
use crate::cluster::ddl::conversion::undistribute;
use crate::cluster::ddl::ddl_propagation::AllNodes;
use crate::cluster::ddl::key;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::planner::shippable::{self, Shippability};
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::OrRaise;
use crate::pg::memory::stack;
use crate::pg::node::parse_tree::{Subcommand, string};
use crate::pg::node::{NodeRef, Ref, child, parse_tree};
use crate::pg::pg_sys::{self, AlterTableStmt, NodeTag, Oid};
use crate::pg::{LockMode, OpenRel, server};

/// Participants adopt the coordinator's timestamps.
const TIMESTAMPS: [u32; 3] = [pg_sys::F_NOW, pg_sys::F_TRANSACTION_TIMESTAMP, pg_sys::F_STATEMENT_TIMESTAMP];

/// The most restricted class of a statement's USING expressions.
pub fn shippability(statement: Ref<AlterTableStmt>, table: Oid) -> Shippability {
    let mut class = Shippability::Portable;
    for expression in mutable_expressions(statement, table) {
        expression.walk(|node| {
            let follows_session = node.tag() == NodeTag::T_SQLValueFunction
                || node.as_func().is_some_and(|call| TIMESTAMPS.contains(&call.funcid.to_u32()));
            if !follows_session {
                class = class.max(shippable::of_node(node));
            }
        });
    }
    class
}

fn mutable_expressions(statement: Ref<AlterTableStmt>, table: Oid) -> Vec<NodeRef> {
    let expressions = statement.commands().filter_map(|command| match command.kind() {
        Subcommand::AlterColumnType(column) => child!(column.raw_default),
        _ => None,
    });
    let analyze = |expression| {
        let open = OpenRel::owned(table, LockMode::AccessExclusive);
        parse_tree::analyze_using_clause(open.rel(), expression).filter(|analyzed| analyzed.is_mutable())
    };
    expressions.filter(|expression| !only_casts(*expression)).filter_map(analyze).collect()
}

/// A sharded table that is local during one statement, whose expressions only the coordinator can evaluate.
pub struct Gathered {
    table: Oid,
    column: Option<String>,
    shards: u32,
    group: String,
}

impl Gathered {
    /// `None` for a reference table, and for a statement that will fail because it changes the distribution column.
    pub fn begin(statement: Ref<AlterTableStmt>, table: Oid) -> Option<Self> {
        let Distribution::Hash { shards, group } = Distribution::of(table)? else { return None };
        let column = key::name(table);
        let is_change = |kind| matches!(kind, Subcommand::AlterColumnType(_) | Subcommand::DropColumn);
        if statement.commands().any(|command| is_change(command.kind()) && string!(command.name) == column) {
            return None;
        }
        server::forbid_if_read_only(c"ALTER TABLE");
        pgrx::notice!(
            "rewriting table {} on this node, because other nodes cannot evaluate the USING expression",
            sql_name(table)
        );
        server::with_system_names(|| undistribute::undistribute(table, AllNodes::connect().or_raise().as_ref()));
        Some(Self { table, column, shards, group })
    }

    pub fn distribute(&self) {
        let (nodes, column, group) = (AllNodes::connect().or_raise(), self.column.as_deref(), self.group.clone());
        let layout = Layout { column, shards: self.shards, group, is_unsharded: false, nodes: nodes.as_ref() };
        server::with_system_names(|| distribute::with_hook(self.table, || distribute::convert(self.table, &layout)));
    }
}

/// Whether a raw expression only casts a column, as the statement does without USING. Migration tools generate such clauses.
fn only_casts(expression: NodeRef) -> bool {
    stack::check_depth();
    match expression.cast::<pg_sys::TypeCast>() {
        Some(cast) => child!(cast.arg).is_none_or(only_casts),
        None => expression.tag() == NodeTag::T_ColumnRef,
    }
}
