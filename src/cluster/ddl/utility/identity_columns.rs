//! ADD COLUMN with an identity, which PostgreSQL refuses for a table with partitions before version 17.
//!
//! The column is added with a `nextval` default, which fills the shards, and then becomes an identity column.

use crate::pg::catalog::{RelKind, columns, lookup, names, relations::sql_name};
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::{Subcommand, Utility};
use crate::pg::node::{NodeList, NodeRef, Ref, child, construct, make, nodes, parse_tree, set};
use crate::pg::partition::ddl;
use crate::pg::pg_sys::{self, AlterTableStmt, ColumnDef, Constraint, Oid};
use crate::pg::{LockMode, OpenRel, server};
use pgrx::spi::{quote_identifier, quote_literal};
use std::ffi::c_char;

const IS_EMULATED: bool = pg_sys::PG_VERSION_NUM < 170_000;

struct Identity {
    column: String,
    sequence: Oid,
    /// ALWAYS or BY DEFAULT.
    kind: c_char,
}

/// Calls `execute` for an ALTER TABLE, which is edited in place.
pub fn around_addition(statement: Ref<AlterTableStmt>, table: Oid, execute: impl FnOnce()) {
    if !IS_EMULATED || RelKind::of(table) != RelKind::PARTITIONED_TABLE {
        return execute();
    }
    let added = Vec::from_iter(statement.commands().filter_map(|command| match command.kind() {
        Subcommand::AddColumn(column) => replace_identity(table, column, command.missing_ok),
        _ => None,
    }));
    execute();
    added.iter().for_each(|identity| identity.complete(table));
}

fn replace_identity(table: Oid, column: Ref<ColumnDef>, may_exist: bool) -> Option<Identity> {
    let mut constraints = Vec::from_iter(column.constraints());
    let identity = constraints.remove(constraints.iter().position(|constraint| constraint.is_identity())?);
    server::forbid_if_read_only(c"ALTER TABLE");
    drop(OpenRel::owned(table, LockMode::AccessExclusive));
    if may_exist && lookup::column(table, column.name()).is_some() {
        return None;
    }
    let sequence = create_sequence(table, column, identity);
    let template =
        format!("ALTER TABLE t ADD c int NOT NULL DEFAULT pg_catalog.nextval({})", quote_literal(sql_name(sequence)));
    let template = parse_tree::single_statement(&template)?.as_alter_table()?;
    let Subcommand::AddColumn(replacement) = template.commands().next()?.kind() else { return None };
    set!(column, constraints = NodeList::of(replacement.constraints().chain(constraints)));
    Some(Identity { column: column.name().to_string_lossy().into_owned(), sequence, kind: identity.generated_when })
}

/// The table must be locked.
fn create_sequence(table: Oid, column: Ref<ColumnDef>, identity: Ref<Constraint>) -> Oid {
    let open = OpenRel::table(table, LockMode::NoLock);
    let table = open.rel();
    let (names, mut options): (Vec<_>, Vec<_>) =
        nodes!(identity.options).options().partition(|option| option.name() == c"sequence_name");
    options.push(parse_tree::new_option(c"as", child!(column.typeName)));
    let name = names.first().copied().and_then(|name| child!(name.arg)).map(NodeRef::as_list).unwrap_or_else(|| {
        let name = names::choose_relation(table.schema(), &table.c_name(), Some(column.name()), c"seq");
        NodeList::of([construct::string(&name)])
    });
    let sequence = parse_tree::relation_name(name);
    if let Some(unqualified) = sequence.filter(|name| name.schemaname.is_null()) {
        let schema = names::schema(table.schema());
        set!(unqualified, schemaname = schema.as_deref());
    }
    let create =
        make!(CreateSeqStmt, sequence = sequence, options = options, ownerId = table.owner(), for_identity = true);
    ddl::execute_parsed(create.node(), c"");
    super::named::relation(sequence)
}

impl Identity {
    fn complete(&self, table: Oid) {
        let (name, column) = (sql_name(table), quote_identifier(&self.column));
        ddl::execute(&format!("ALTER TABLE {name} ALTER {column} DROP DEFAULT"));
        let owned_by = parse_tree::single_statement(&format!(
            "ALTER SEQUENCE {} OWNED BY {name}.{column}",
            sql_name(self.sequence)
        ));
        let Some(Utility::AlterSequence(owned_by)) = owned_by.map(NodeRef::utility) else {
            OrochiError::Internal("expected one statement".into()).raise()
        };
        let number = OpenRel::table(table, LockMode::NoLock).rel().column_number(&self.column);
        set!(owned_by, for_identity = true);
        ddl::execute_parsed(owned_by.node(), c"");
        columns::set_identity(table, number, self.kind);
        server::next_command();
    }
}
