//! Creates and alters the local copies of user-defined types and collations. They have the source's schema and name.

use super::{Definition, Name};
use crate::mirror::errors;
use crate::mirror::local::{self, join, quote};
use crate::pg::pg_sys::Oid;
use crate::pg::spi;
use crate::pg::transaction::subtransaction;
use pgrx::spi::quote_literal;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Type {
    pub oid: u32,
    pub name: Name,
    shape: Shape,
    /// The OID and `xmin` of each enum label, which also show a rename that was reverted.
    #[serde(default)]
    label_versions: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Collation {
    name: Name,
    /// Those of CREATE COLLATION.
    options: String,
}

/// The number, name and type of a composite type's attribute.
type Attribute = (i16, String, String);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Shape {
    /// Labels with their OIDs.
    Enum(Vec<(u32, String)>),
    /// The base type. Constraints are added at cutover, since existing rows need not meet them.
    Domain(String),
    /// The options of CREATE TYPE.
    Range(String),
    Composite(Vec<Attribute>),
    /// A type that the user must create, with its extension if it has one.
    External(String),
}

/// Provides the types of `new`. Enum labels cannot be used before they are committed, so this is idempotent, and can commit by itself.
///
/// Stored values are changed only if they are all in `targets`, which will be copied again.
pub fn follow(old: &Definition, new: &Definition, targets: &[Oid]) {
    for Collation { name, options } in &new.collations {
        if local::holds("to_regcollation($1) IS NULL", &[name.sql().into()]) {
            name.create_schema();
            spi::run(&format!("CREATE COLLATION {} ({options})", name.sql()));
        }
    }
    for after in &new.types {
        let before = old.types.iter().find(|before| before.oid == after.oid);
        if !after.exists() {
            after.create();
        } else if before != Some(after) {
            match (before.filter(|_| after.is_used_only_by(targets)).map(|before| &before.shape), &after.shape) {
                (Some(Shape::Enum(old)), Shape::Enum(new)) => after.alter_enum(old, new),
                (_, Shape::Enum(new)) => after.alter_enum(&[], new),
                (Some(Shape::Composite(old)), Shape::Composite(new)) => after.alter_composite(old, new),
                _ => {}
            }
            after.check();
        }
    }
}

/// Whether any user may install an extension. A mirror installs no others.
pub fn is_trusted_extension(name: &str) -> bool {
    let is_trusted = "SELECT bool_and(trusted) FROM pg_available_extension_versions JOIN pg_available_extensions USING (name) WHERE name = $1 AND version = default_version";
    local::holds(is_trusted, &[name.into()])
}

/// Installs the trusted extensions that have a new table's types. If that fails, [`follow`] names the statement.
pub fn provide_extensions(definition: &Definition) {
    for missing in &definition.types {
        if let Shape::External(extension) = &missing.shape
            && !missing.exists()
            && is_trusted_extension(extension)
        {
            _ = subtransaction::attempt(|| {
                missing.name.create_schema();
                spi::run(&format!("CREATE EXTENSION {} SCHEMA {}", quote(extension), quote(&missing.name.schema)));
            });
        }
    }
}

impl Type {
    /// Whether `after` is a later version of this type, in which stored values read differently or need another local type.
    pub fn changes_values(&self, after: &Self) -> bool {
        let is_extended = match (&self.shape, &after.shape) {
            (Shape::Enum(old), Shape::Enum(new)) => old.iter().all(|label| new.contains(label)),
            (old, new) => old == new,
        };
        let keeps_labels = self.label_versions.iter().all(|version| after.label_versions.contains(version));
        self.oid == after.oid && !(is_extended && keeps_labels && self.name == after.name)
    }

    /// Fails if the local enum sorts its labels differently.
    pub fn require_order(&self) {
        let Shape::Enum(labels) = &self.shape else { return };
        let labels = Vec::from_iter(labels.iter().map(|it| it.1.as_str()));
        let is_ordered = "ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = $1::regtype AND enumlabel = ANY ($2) ORDER BY enumsortorder) = $2";
        if !local::holds(is_ordered, &[self.name.sql().into(), labels.into()]) {
            let hint = "Drop the local objects that use the type, other than mirrored tables.";
            errors::not_ready(
                format!("could not replace type {}", self.name),
                "Its labels have another order than the source's.",
                hint,
            )
            .raise();
        }
    }

    fn exists(&self) -> bool {
        local::holds("to_regtype($1) IS NOT NULL", &[self.name.sql().into()])
    }

    fn is_used_only_by(&self, tables: &[Oid]) -> bool {
        let query = "WITH RECURSIVE users (catalog, oid) AS (
                SELECT 'pg_type'::regclass::oid, $1::regtype::oid
                UNION SELECT next.* FROM users u JOIN pg_depend d ON (d.refclassid, d.refobjid) = (u.catalog, u.oid) AND u.catalog = 'pg_type'::regclass,
                    LATERAL (SELECT d.classid, d.objid UNION ALL SELECT u.catalog, reltype FROM pg_class c WHERE (c.tableoid, c.oid) = (d.classid, d.objid)) next)
            SELECT NOT EXISTS (SELECT FROM users u JOIN pg_class c ON (c.tableoid, c.oid) = (u.catalog, u.oid)
                WHERE relkind IN ('r', 'p') AND NOT relispartition AND c.oid <> ALL ($2))";
        local::holds(query, &[self.name.sql().into(), tables.to_vec().into()])
    }

    fn create(&self) {
        let (kind, definition) = match &self.shape {
            Shape::Enum(labels) => {
                ("TYPE", format!("ENUM ({})", join(labels.iter().map(|it| quote_literal(&it.1)), ", ")))
            }
            Shape::Domain(base) => ("DOMAIN", base.clone()),
            Shape::Range(options) => ("TYPE", format!("RANGE ({options})")),
            Shape::Composite(all) => (
                "TYPE",
                format!("({})", join(all.iter().map(|(_, name, kind)| format!("{} {kind}", quote(name))), ", ")),
            ),
            Shape::External(extension) => {
                let detail = match extension.as_str() {
                    "" => "A mirror cannot create base types or the row types of other tables.".into(),
                    _ => {
                        format!("Run here: CREATE EXTENSION {} SCHEMA {};", quote(extension), quote(&self.name.schema))
                    }
                };
                errors::not_ready(format!("type {} does not exist", self.name), detail, "Create the type.").raise()
            }
        };
        self.name.create_schema();
        spi::run(&format!("CREATE {kind} {} AS {definition}", self.name.sql()));
    }

    /// An unrelated type of the same name could accept the values, and round or misplace them.
    fn check(&self) {
        let matches = match &self.shape {
            Shape::Composite(all) => {
                self.local_attributes().into_iter().eq(all.iter().map(|it| (it.1.clone(), it.2.clone())))
            }
            Shape::Domain(base) => local::holds(
                "SELECT format_type(typbasetype, typtypmod) = split_part($2, ' COLLATE ', 1) FROM pg_type WHERE oid = $1::regtype",
                &[self.name.sql().into(), base.as_str().into()],
            ),
            _ => true,
        };
        if !matches {
            let what = format!("type {} differs from the source's", self.name);
            errors::not_ready(what, "Values could change when they are copied.", "Alter or rename the local type.")
                .raise();
        }
    }

    fn alter(&self, action: String) {
        spi::run(&format!("ALTER TYPE {} {action}", self.name.sql()));
    }

    fn alter_enum(&self, old: &[(u32, String)], new: &[(u32, String)]) {
        let has = |label: &str| {
            let query = "EXISTS (SELECT FROM pg_enum WHERE enumtypid = $1::regtype AND enumlabel = $2)";
            local::holds(query, &[self.name.sql().into(), label.into()])
        };
        let mut position = String::new();
        for (oid, label) in new.iter().rev() {
            let is_obsolete = |former: &str| has(former) && !new.iter().any(|(_, label)| label == former);
            match old.iter().find(|(known, former)| known == oid && is_obsolete(former)) {
                _ if has(label) => {}
                Some((_, former)) => {
                    self.alter(format!("RENAME VALUE {} TO {}", quote_literal(former), quote_literal(label)))
                }
                None => self.alter(format!("ADD VALUE {} {position}", quote_literal(label))),
            }
            position = format!("BEFORE {}", quote_literal(label));
        }
    }

    fn local_attributes(&self) -> Vec<(String, String)> {
        let query = "SELECT json_build_array(attname, format_type(atttypid, atttypmod)) FROM pg_attribute
            WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped ORDER BY attnum";
        local::query(query, &[self.name.sql().into()])
    }

    fn alter_composite(&self, old: &[Attribute], new: &[Attribute]) {
        let has = |name: &str| self.local_attributes().iter().any(|(known, _)| known == name);
        for (number, name, _) in old.iter().filter(|(_, name, _)| has(name)) {
            match new.iter().find(|(kept, ..)| kept == number) {
                None => self.alter(format!("DROP ATTRIBUTE {}", quote(name))),
                Some((_, to, _)) if !has(to) => {
                    self.alter(format!("RENAME ATTRIBUTE {} TO {}", quote(name), quote(to)))
                }
                Some(_) => {}
            }
        }
        for (_, name, kind) in new.iter().filter(|(_, name, _)| !has(name)) {
            self.alter(format!("ADD ATTRIBUTE {} {kind}", quote(name)));
        }
    }
}
