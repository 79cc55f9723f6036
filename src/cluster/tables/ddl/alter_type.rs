//! ALTER COLUMN ... TYPE ... USING: where the expression can be evaluated.

use crate::cluster::definition::Distribution;
use crate::cluster::shippable::{self, Shippability};
use crate::cluster::tables::conversion::distribute::{self, Layout};
use crate::cluster::tables::conversion::undistribute;
use crate::cluster::tables::ddl_propagation::AllNodes;
use crate::cluster::tables::key;
use crate::pg::catalog::relations::sql_name;
use crate::pg::compat::{self, pointers};
use crate::pg::error::{OrRaise, done};
use crate::pg::memory::stack;
use crate::pg::node::parse_tree::string;
use crate::pg::node::{NodeRef, Ref, items};
use crate::pg::pg_sys::{self, AlterTableCmd, AlterTableStmt, AlterTableType, NodeTag, Oid};
use crate::pg::{LockMode, OpenRel, server};

/// Participants adopt the coordinator's timestamps.
const TIMESTAMPS: [u32; 3] = [pg_sys::F_NOW, pg_sys::F_TRANSACTION_TIMESTAMP, pg_sys::F_STATEMENT_TIMESTAMP];

/// The most restricted class of a statement's USING expressions.
pub fn shippability(statement: Ref<AlterTableStmt>, table: Oid) -> Shippability {
    let mut class = Shippability::Portable;
    for expression in mutable_expressions(statement, table) {
        expression.walk(|node| {
            let follows_session = node.tag() == NodeTag::T_SQLValueFunction
                || node.cast::<pg_sys::FuncExpr>().is_some_and(|call| TIMESTAMPS.contains(&call.funcid.to_u32()));
            if !follows_session {
                class = class.max(shippable::of_node(node));
            }
        });
    }
    class
}

fn mutable_expressions(statement: Ref<AlterTableStmt>, table: Oid) -> Vec<NodeRef> {
    // SAFETY: the definition in such a command is a ColumnDef. A copy of its raw expression is analyzed, for the locked table.
    unsafe {
        let commands = pointers::<AlterTableCmd>(statement.cmds).into_iter();
        let commands = commands.filter(|command| (**command).subtype == AlterTableType::AT_AlterColumnType);
        let expressions = commands.map(|command| (*(*command).def.cast::<pg_sys::ColumnDef>()).raw_default);
        let analyze = |expression: *mut pg_sys::Node| {
            let open = OpenRel::owned(table, LockMode::AccessExclusive);
            let state = compat::copy::parse_state(
                open.rel(),
                &[],
                LockMode::AccessShare,
                std::ptr::null(),
                std::ptr::null_mut(),
            );
            let kind = pg_sys::ParseExprKind::EXPR_KIND_ALTER_COL_TRANSFORM;
            let analyzed = pg_sys::transformExpr(state, pg_sys::copyObjectImpl(expression.cast()).cast(), kind);
            NodeRef::new(analyzed).filter(|_| pg_sys::contain_mutable_functions(analyzed))
        };
        expressions.filter(|expression| !only_casts(*expression)).filter_map(analyze).collect()
    }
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
        let (column, changes) = (key::name(table), [AlterTableType::AT_AlterColumnType, AlterTableType::AT_DropColumn]);
        if items!(statement.cmds, AlterTableCmd)
            .any(|command| changes.contains(&command.subtype) && string!(command.name) == column)
        {
            return None;
        }
        server::forbid_if_read_only(c"ALTER TABLE");
        pgrx::notice!(
            "rewriting table {} on this node, because other nodes cannot evaluate the USING expression",
            sql_name(table)
        );
        done(server::with_system_names(|| undistribute::undistribute(table, AllNodes::connect().or_raise().as_ref())));
        Some(Self { table, column, shards, group })
    }

    pub fn distribute(&self) {
        let (nodes, column, group) = (AllNodes::connect().or_raise(), self.column.as_deref(), self.group.clone());
        let layout = Layout { column, shards: self.shards, group, is_unsharded: false, nodes: nodes.as_ref() };
        done(server::with_system_names(|| {
            distribute::with_hook(self.table, || distribute::convert(self.table, &layout))
        }));
    }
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
