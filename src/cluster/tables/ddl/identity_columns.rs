//! ADD COLUMN with an identity, which PostgreSQL refuses for a table with partitions before version 17.
//!
//! The column is added with a `nextval` default, which fills the shards, and then becomes an identity column.

use crate::pg::catalog::{self, relations::sql_name};
use crate::pg::compat::{list, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{Ref, items, parse_tree};
use crate::pg::partition::ddl;
use crate::pg::pg_sys::{self, AlterTableStmt, ColumnDef, ConstrType, Constraint, DefElem, NodeTag, Oid};
use crate::pg::{LockMode, OpenRel, server};
use pgrx::spi::{quote_identifier, quote_literal};
use std::ffi::{CStr, c_char};

const IS_EMULATED: bool = pg_sys::PG_VERSION_NUM < 170_000;

struct Identity {
    column: String,
    sequence: Oid,
    /// ALWAYS or BY DEFAULT.
    kind: c_char,
}

/// Calls `execute` for an ALTER TABLE.
///
/// # Safety
/// `statement` must be a private copy, which is changed in place.
pub unsafe fn around_addition(statement: Ref<AlterTableStmt>, table: Oid, execute: impl FnOnce()) {
    if !IS_EMULATED || catalog::relation_kind(table) != pg_sys::RELKIND_PARTITIONED_TABLE {
        return execute();
    }
    let additions =
        items!(statement.cmds, AlterTableCmd).filter(|command| command.subtype == pg_sys::AlterTableType::AT_AddColumn);
    let added = Vec::from_iter(
        additions
            // SAFETY: the definition in such a command is a ColumnDef.
            .filter_map(|command| unsafe { replace_identity(table, &mut *command.def.cast(), command.missing_ok) }),
    );
    execute();
    added.iter().for_each(|identity| identity.complete(table));
}

/// # Safety
/// `column` must come from the parser.
unsafe fn replace_identity(table: Oid, column: &mut ColumnDef, may_exist: bool) -> Option<Identity> {
    // SAFETY: a column has a name and a list of constraints. The parsed statement has one command, which adds a column.
    unsafe {
        let mut constraints = pointers::<Constraint>(column.constraints);
        let identity =
            &*constraints.remove(constraints.iter().position(|it| (**it).contype == ConstrType::CONSTR_IDENTITY)?);
        server::forbid_if_read_only(c"ALTER TABLE");
        drop(OpenRel::owned(table, LockMode::AccessExclusive));
        if may_exist && pg_sys::get_attnum(table, column.colname) != 0 {
            return None;
        }
        let sequence = create_sequence(table, column, identity);
        let template = format!(
            "ALTER TABLE t ADD c int NOT NULL DEFAULT pg_catalog.nextval({})",
            quote_literal(sql_name(sequence))
        );
        let template = parse_tree::single_statement(&template)?.cast::<AlterTableStmt>()?;
        let replacement = (*items!(template.cmds, AlterTableCmd).next()?.def.cast::<ColumnDef>()).constraints;
        column.constraints = pg_sys::list_concat(replacement, list(constraints));
        Some(Identity {
            column: CStr::from_ptr(column.colname).to_string_lossy().into_owned(),
            sequence,
            kind: identity.generated_when,
        })
    }
}

/// # Safety
/// `column` and its `identity` must come from the parser, and the table be locked.
unsafe fn create_sequence(table: Oid, column: &ColumnDef, identity: &Constraint) -> Oid {
    let open = OpenRel::table(table, LockMode::NoLock);
    let table = open.rel();
    // SAFETY: the options are DefElems, of which SEQUENCE NAME has a qualified name.
    unsafe {
        let (names, mut options): (Vec<_>, Vec<_>) = pointers::<DefElem>(identity.options)
            .into_iter()
            .partition(|option| CStr::from_ptr((**option).defname) == c"sequence_name");
        options.push(pg_sys::makeDefElem(pg_sys::pstrdup(c"as".as_ptr()), column.typeName.cast(), -1));
        let sequence = match names.first() {
            Some(name) => pg_sys::makeRangeVarFromNameList((**name).arg.cast()),
            None => {
                let name = pg_sys::ChooseRelationName(
                    table.c_name().as_ptr(),
                    column.colname,
                    c"seq".as_ptr(),
                    table.schema(),
                    false,
                );
                pg_sys::makeRangeVar(std::ptr::null_mut(), name, -1)
            }
        };
        if (*sequence).schemaname.is_null() {
            (*sequence).schemaname = pg_sys::get_namespace_name(table.schema());
        }
        let create = pg_sys::CreateSeqStmt {
            type_: NodeTag::T_CreateSeqStmt,
            sequence,
            options: list(options),
            ownerId: table.owner(),
            for_identity: true,
            if_not_exists: false,
        };
        ddl::execute_parsed(Ref::alloc(create).node(), c"");
        super::named::relation(sequence)
    }
}

impl Identity {
    fn complete(&self, table: Oid) {
        let (name, column) = (sql_name(table), quote_identifier(&self.column));
        ddl::execute(&format!("ALTER TABLE {name} ALTER {column} DROP DEFAULT"));
        let owned_by = parse_tree::single_statement(&format!(
            "ALTER SEQUENCE {} OWNED BY {name}.{column}",
            sql_name(self.sequence)
        ));
        let owned_by = owned_by.ok_or_else(|| OrochiError::Internal("expected one statement".into())).or_raise();
        let number = OpenRel::table(table, LockMode::NoLock).rel().column_number(&self.column);
        // SAFETY: the statement was just parsed. The column exists, and its table is locked exclusively.
        unsafe {
            (*owned_by.raw::<pg_sys::AlterSeqStmt>()).for_identity = true;
            ddl::execute_parsed(owned_by, c"");
            let catalog = OpenRel::table(pg_sys::AttributeRelationId, LockMode::RowExclusive);
            let row = pg_sys::SearchSysCacheCopyAttNum(table, number);
            (*pg_sys::GETSTRUCT(row).cast::<pg_sys::FormData_pg_attribute>()).attidentity = self.kind;
            pg_sys::CatalogTupleUpdate(catalog.rel().raw(), &raw mut (*row).t_self, row);
            pg_sys::CommandCounterIncrement();
        }
    }
}
