//! Creates targets, and alters them as their sources are altered.

use super::{Column, Definition, Name, partitions};
use crate::mirror::catalog::Mirror;
use crate::mirror::local::{self, join, quote};
use crate::pg::catalog::relations;
use crate::pg::pg_sys::Oid;
use crate::pg::spi;
use pgrx::spi::quote_literal;

/// Names the indexes that only the mirror needs.
pub const KEY_INDEX_PREFIX: &str = "orochi_key_";
pub(super) const COLUMNAR: &str = " USING columnar";

impl Column {
    fn sql_type(&self) -> String {
        self.collation.iter().fold(self.type_name.clone(), |kind, collation| format!("{kind} COLLATE {collation}"))
    }

    /// Without the default, which may need a sequence or a function, and is not used before the cutover.
    fn sql_definition(&self) -> String {
        let generated = self.generated.as_ref().zip(self.expression.as_ref());
        let generated = generated.map(|(kind, expression)| format!(" GENERATED ALWAYS AS ({expression}) {kind}"));
        format!("{} {}{}", self.sql(), self.sql_type(), generated.unwrap_or_default())
    }
}

impl Definition {
    fn sql_primary_key(&self) -> Option<String> {
        let timing = if self.is_deferrable { " DEFERRABLE" } else { "" };
        (!self.primary_key.is_empty()).then(|| format!("PRIMARY KEY ({}){timing}", self.sql_list(&self.primary_key)))
    }
}

/// A partitioned table becomes one table, unless its partitions are needed.
pub fn create(mirror: &Mirror, name: &Name, definition: &Definition) {
    let root = definition.tree.first().filter(|_| definition.needs_partitions);
    let column = |column: &Column| match root.and_then(|root| root.sql_not_null(&column.name)) {
        Some(constraint) => format!("{} {constraint}", column.sql_definition()),
        None if column.is_required => format!("{} NOT NULL", column.sql_definition()),
        None => column.sql_definition(),
    };
    let elements = join(definition.columns.iter().map(column).chain(definition.sql_primary_key()), ", ");
    name.create_schema();
    let storage = root.map_or(COLUMNAR.into(), |root| root.sql_storage(true));
    definition.environment.run_ddl(|| spi::run(&format!("CREATE TABLE {} ({elements}){storage}", name.sql())));
    let mut tables = vec![name.clone()];
    if root.is_some() {
        tables.extend(partitions::create_all(mirror, name, definition));
    }
    index_key(&name.sql(), definition);
    if definition.primary_key.is_empty() || definition.is_deferrable {
        // So that the target can be published in turn.
        tables.iter().for_each(|table| spi::run(&format!("ALTER TABLE {} REPLICA IDENTITY FULL", table.sql())));
    }
}

fn index_key(table: &str, definition: &Definition) {
    if !definition.key.is_empty() && definition.key != definition.primary_key {
        let name = format!("{KEY_INDEX_PREFIX}{:x}", crate::pg::server::random::number());
        spi::run(&format!("CREATE INDEX {name} ON {table} ({})", definition.sql_list(&definition.key)));
    }
}

/// How a target's columns differ from the source's, as sentences.
pub fn mismatches(target: Oid, definition: &Definition) -> Vec<String> {
    let query =
        "SELECT json_build_array(attname, format_type(atttypid, atttypmod), attgenerated <> '') FROM pg_attribute
        WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped ORDER BY attnum";
    let own: Vec<(String, String, bool)> = local::query(query, &[target.into()]);
    let mut found = Vec::new();
    for column @ Column { name, type_name, .. } in &definition.columns {
        found.push(match own.iter().find(|(own, ..)| own == name) {
            None => format!("Column \"{name}\" is missing."),
            Some((_, kind, _)) if kind != type_name => {
                format!("Column \"{name}\" has type {kind} instead of {type_name}.")
            }
            Some((.., is_generated)) if *is_generated == column.generated.is_some() => continue,
            Some(_) => format!("Column \"{name}\" is generated on one side only."),
        });
    }
    let extra = own
        .iter()
        .filter(|(name, _, is_generated)| !is_generated && definition.columns.iter().all(|it| it.name != *name));
    found.extend(extra.map(|(name, ..)| format!("Column \"{name}\" is not in the source, and is not generated.")));
    found
}

/// Renames a target, unless the user has given it another name than `from`.
pub fn rename(target: Oid, from: &Name, to: &Name) {
    if from.local_relation() != Some(target) {
        return;
    }
    let needs_detour = from.schema != to.schema && from.name != to.name;
    if needs_detour {
        alter(target, format!("RENAME TO orochi_renamed_{}", target.to_u32()));
    }
    if from.schema != to.schema {
        to.create_schema();
        alter(target, format!("SET SCHEMA {}", quote(&to.schema)));
    }
    if from.name != to.name {
        alter(target, format!("RENAME TO {}", quote(&to.name)));
    }
}

/// Turns columns that have the row type of another table into text, so that the copy of a dropped table does not block DDL on that one.
pub fn detach_row_types(target: Oid) {
    let query = "SELECT to_json(format('ALTER %I TYPE text', attname)) FROM pg_attribute JOIN pg_type t ON atttypid IN (t.oid, t.typarray)
        JOIN pg_class c ON c.oid = t.typrelid WHERE attrelid = $1 AND relkind <> 'c'";
    local::query(query, &[target.into()]).into_iter().for_each(|action| alter(target, action));
}

fn alter(target: Oid, action: String) {
    spi::run(&format!("ALTER TABLE {} {action}", relations::sql_name(target)));
}

/// The DDL between two definitions.
pub struct Migration<'a> {
    pub target: Oid,
    pub old: &'a Definition,
    pub new: &'a Definition,
}

impl Migration<'_> {
    /// What has become of an old column. If the source table was replaced, that is known only by name.
    fn successor(&self, before: &Column) -> Option<&Column> {
        let is_same_table = self.old.version.oid == self.new.version.oid;
        let is_same =
            |after: &&Column| if is_same_table { after.number == before.number } else { after.name == before.name };
        let after = self.new.columns.iter().find(is_same)?;
        // Before PostgreSQL 17, only a new column can have a new generation expression.
        (after.generated.is_none() || before.generated == after.generated && !has_new_expression(before, after))
            .then_some(after)
    }

    fn kept(&self) -> impl Iterator<Item = (&Column, &Column)> {
        self.old.columns.iter().filter_map(|before| Some((before, self.successor(before)?)))
    }

    fn keeps(&self, old: &[i16], new: &[i16]) -> bool {
        old.iter()
            .map(|number| Some(self.successor(self.old.column(*number)?)?.number))
            .eq(new.iter().copied().map(Some))
    }

    /// The old columns that are dropped or get another type.
    pub fn rebuilt_columns(&self) -> Vec<&str> {
        let is_rebuilt =
            |before: &&Column| self.successor(before).is_none_or(|after| before.sql_type() != after.sql_type());
        self.old.columns.iter().filter(is_rebuilt).map(|column| column.name.as_str()).collect()
    }

    pub fn has_new_primary_key(&self) -> bool {
        !self.keeps(&self.old.primary_key, &self.new.primary_key) || self.old.is_deferrable != self.new.is_deferrable
    }

    /// Changes the columns, and drops the constraints that the rows need not meet any more. Returns the argument for [`Self::finish`].
    pub fn begin(&self, is_empty: bool) -> bool {
        let alter = |action| alter(self.target, action);
        let needs_primary_key = self.drop_primary_key();
        let mut dropped = Vec::from_iter(self.old.columns.iter().filter(|before| self.successor(before).is_none()));
        dropped.sort_by_key(|column| column.generated.is_none());
        dropped.iter().for_each(|column| alter(format!("DROP COLUMN IF EXISTS {}", column.sql())));
        // In two steps, because columns can swap their names.
        let renamed = || self.kept().filter(|(before, after)| before.name != after.name);
        renamed().for_each(|(before, _)| alter(format!("RENAME {} TO orochi_renamed_{}", before.sql(), before.number)));
        renamed()
            .for_each(|(before, after)| alter(format!("RENAME orochi_renamed_{} TO {}", before.number, after.sql())));
        for (before, after) in self.kept() {
            let alter_column = |action: &str| alter(format!("ALTER {} {action}", after.sql()));
            if after.generated.is_none() && before.expression.is_some() && has_new_expression(before, after) {
                alter_column(if before.generated.is_some() { "DROP EXPRESSION" } else { "DROP DEFAULT" });
            }
            if before.sql_type() != after.sql_type() {
                let using = if is_empty && after.generated.is_none() { " USING NULL" } else { "" };
                self.new.environment.run_ddl(|| alter_column(&format!("TYPE {}{using}", after.sql_type())));
            }
            if before.is_required && !after.is_required {
                let is_identity = "SELECT attidentity <> '' FROM pg_attribute WHERE attrelid = $1 AND attname = $2";
                if local::holds(is_identity, &[self.target.into(), after.name.as_str().into()]) {
                    alter_column("DROP IDENTITY");
                }
                alter_column("DROP NOT NULL");
            }
        }
        let kept = Vec::from_iter(self.kept().map(|(_, after)| after.number));
        let mut added = Vec::from_iter(self.new.columns.iter().filter(|column| !kept.contains(&column.number)));
        // In a new table, a generated column can precede those that it reads.
        added.sort_by_key(|column| column.generated.is_some() && self.old.version.oid != self.new.version.oid);
        let add_column = |clause: String| self.new.environment.run_ddl(|| alter(format!("ADD COLUMN {clause}")));
        for column in added {
            if column.generated.is_some() {
                add_column(column.sql_definition());
            } else {
                let value = column.missing_value.as_ref().map_or("NULL".into(), quote_literal);
                add_column(format!("{} DEFAULT {value}", column.sql_definition()));
                alter(format!("ALTER {} DROP DEFAULT", column.sql()));
            }
        }
        needs_primary_key
    }

    /// True if the primary key follows the source's. One that the user has chosen stays.
    fn drop_primary_key(&self) -> bool {
        let Self { target, old, .. } = *self;
        if !self.has_new_primary_key() {
            return false;
        }
        let query = "SELECT json_build_array(conname, ARRAY(SELECT (SELECT attname FROM pg_attribute WHERE attrelid = $1 AND attnum = n) FROM unnest(conkey) n))
            FROM pg_constraint WHERE conrelid = $1 AND contype = 'p'";
        match local::query::<(String, Vec<String>)>(query, &[target.into()]).pop() {
            Some((name, columns))
                if join(columns.iter().map(|it| quote(it)), ", ") == old.sql_list(&old.primary_key) =>
            {
                alter(target, format!("DROP CONSTRAINT {}", quote(&name)));
                true
            }
            own => own.is_none() && old.primary_key.is_empty(),
        }
    }

    /// Adds the new constraints, once the rows have caught up.
    pub fn finish(&self, needs_primary_key: bool) {
        let Self { target, old, new } = *self;
        let required =
            Vec::from_iter(self.kept().filter(|(before, _)| before.is_required).map(|(_, after)| after.number));
        for column in new.columns.iter().filter(|column| column.is_required && !required.contains(&column.number)) {
            alter(target, format!("ALTER {} SET NOT NULL", column.sql()));
        }
        let table = relations::sql_name(target);
        match new.sql_primary_key().filter(|_| needs_primary_key) {
            // A unique key would have to include the partition key.
            Some(_) if local::holds("SELECT relkind = 'p' FROM pg_class WHERE oid = $1", &[target.into()]) => {
                spi::run(&format!("CREATE INDEX ON {table} ({})", new.sql_list(&new.primary_key)));
            }
            Some(key) => alter(target, format!("ADD {key}")),
            None => {}
        }
        if !self.keeps(&old.key, &new.key) {
            index_key(&table, new);
        }
    }
}

/// Renaming a column changes only the text.
fn has_new_expression(before: &Column, after: &Column) -> bool {
    before.generated != after.generated
        || before.expression != after.expression && before.expression_oid != after.expression_oid
}
