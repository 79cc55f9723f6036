//! Copies what only writers need: sequences, defaults and the constraints of domains.

use crate::mirror::catalog::Table;
use crate::mirror::local::{self, join, quote};
use crate::mirror::schema::Name;
use crate::mirror::session::Session;
use crate::mirror::source::Source;
use crate::mirror::source::catalog::Selection;
use crate::mirror::target::Target;
use crate::pg::catalog::relations;
use crate::pg::transaction::subtransaction;
use pgrx::PgSqlErrorCode::{ERRCODE_LOCK_NOT_AVAILABLE, ERRCODE_T_R_DEADLOCK_DETECTED};
use pgrx::spi::quote_literal;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;

/// The statements that complete domain `$1`. They are the same on both sides if the domains are.
const DOMAIN: &str = "SELECT to_json(format('ALTER DOMAIN %s %s', t.oid::regtype, action)) FROM pg_type t, LATERAL (
        SELECT 'SET NOT NULL' WHERE typnotnull UNION ALL SELECT 'SET DEFAULT ' || pg_get_expr(typdefaultbin, 0) WHERE typdefaultbin IS NOT NULL
        UNION ALL SELECT format('ADD CONSTRAINT %I CHECK (%s) NOT VALID', conname, pg_get_expr(conbin, 0)) FROM pg_constraint WHERE contypid = t.oid AND contype = 'c') a (action)
    WHERE t.oid = to_regtype($1) AND typtype = 'd'";
/// What table `$1` has that a mirror does not copy.
const ATTACHMENTS: &str = "WITH t AS (SELECT to_regclass($1) AS oid)
    SELECT to_json(format('constraint %I', conname)) FROM pg_constraint, t WHERE conrelid = t.oid AND contype IN ('c', 'f') AND conparentid = 0
    UNION ALL SELECT to_json(format('index %I', relname)) FROM pg_index JOIN pg_class c ON c.oid = indexrelid, t WHERE indrelid = t.oid AND NOT indisprimary
    UNION ALL SELECT to_json(format('trigger %I', tgname)) FROM pg_trigger, t WHERE tgrelid = t.oid AND NOT tgisinternal
    UNION ALL SELECT to_json(format('policy %I', polname)) FROM pg_policy, t WHERE polrelid = t.oid";

/// A row of `sequences.sql`.
#[derive(Deserialize)]
struct Sequence {
    name: Name,
    /// How expressions refer to it.
    literal: String,
    type_name: String,
    options: String,
    /// The table and column that own it.
    table: Option<u32>,
    column: Option<String>,
    /// `ALWAYS` or `BY DEFAULT`.
    identity: Option<String>,
}

/// Returns what the user has to complete.
pub fn copy(session: &Session, source: &Source) -> Vec<String> {
    let selection = Selection {
        oids: session.mirrored().map(|table| table.source_oid).collect(),
        ..Selection::all(&session.mirror, &[])
    };
    let sequences: Vec<Sequence> = source.query(include_str!("sequences.sql"), &[&json!(selection).to_string()]);
    let copies = Vec::from_iter(sequences.iter().map(|sequence| (sequence, sequence.provide(session))));
    let localize = |expression: &String| {
        copies.iter().fold(expression.clone(), |text, (it, copy)| {
            text.replace(&it.literal, &format!("{}::regclass", quote_literal(copy)))
        })
    };
    let (mut statements, mut notices, mut types) = (Vec::new(), Vec::new(), BTreeMap::new());
    // Read again, because renaming a function or a sequence changes expressions but no fingerprint.
    for definition in selection.definitions(source) {
        let Some(table) = session.mirrored().find(|table| table.source_oid == definition.version.oid) else { continue };
        let name = target_name(table);
        for (column, expression) in definition.stored().filter_map(|column| Some((column, column.expression.as_ref()?)))
        {
            let has_own = "SELECT atthasdef OR attidentity <> '' FROM pg_attribute WHERE attrelid = $1::regclass AND attname = $2";
            if !local::holds(has_own, &[name.as_str().into(), column.name.as_str().into()]) {
                statements.push(format!(
                    "ALTER TABLE {name} ALTER {} SET DEFAULT {}",
                    column.sql(),
                    localize(expression)
                ));
            }
        }
        types.extend(definition.types.iter().map(|kind| (kind.oid, kind.name.sql())));
        let lacking = missing(source, ATTACHMENTS, &table.source.sql(), &name);
        if !lacking.is_empty() {
            notices.push(format!("table {name} lacks the source's {}", join(lacking, ", ")));
        }
    }
    statements.extend(types.values().flat_map(|name| missing(source, DOMAIN, name, name)));
    for statement in statements {
        let Err(failure) = subtransaction::attempt(|| local::run(&statement)) else { continue };
        // The next attempt can succeed, so the statement must not be skipped.
        if [ERRCODE_LOCK_NOT_AVAILABLE, ERRCODE_T_R_DEADLOCK_DETECTED].contains(&failure.sqlstate) {
            failure.raise_as(format!("could not run {statement}"));
        }
        notices.push(format!("could not run {statement}: {}", failure.message));
    }
    // Last, because a default can make a sequence span the nodes.
    for (sequence, copy) in &copies {
        let state = format!("SELECT json_build_array(last_value, is_called) FROM {}", sequence.name.sql());
        let (value, is_called): (i64, bool) = source.value(&state, &[]);
        local::execute("SELECT setval($1::regclass, $2, $3)", &[copy.as_str().into(), value.into(), is_called.into()]);
    }
    notices
}

/// The rows that a query returns for the source's object, but not for the local one.
fn missing(source: &Source, query: &str, theirs: &str, ours: &str) -> Vec<String> {
    let present: Vec<String> = local::query(query, &[ours.into()]);
    source.query(query, &[theirs]).into_iter().filter(|row| !present.contains(row)).collect()
}

fn target_name(table: &Table) -> String {
    relations::sql_name(Target::require(table))
}

impl Sequence {
    /// Finds or creates the local sequence, and returns its name.
    fn provide(&self, session: &Session) -> String {
        let (name, Self { type_name, options, .. }) = (session.mirror.local_name(&self.name), self);
        let owner = session
            .mirrored()
            .find(|table| Some(table.source_oid) == self.table)
            .map(target_name)
            .zip(self.column.as_deref());
        if let Some((table, column)) = &owner {
            let owned =
                || local::value::<String>("pg_get_serial_sequence($1, $2)", &[table.as_str().into(), (*column).into()]);
            if let Some(identity) = self.identity.as_ref().filter(|_| owned().is_none()) {
                let column = quote(column);
                local::run(&format!("ALTER TABLE {table} ALTER {column} SET NOT NULL"));
                local::run(&format!(
                    "ALTER TABLE {table} ALTER {column} ADD GENERATED {identity} AS IDENTITY ({options})"
                ));
            }
            if let Some(owned) = owned() {
                return owned;
            }
        }
        if name.local_relation().is_none() {
            name.create_schema();
            local::run(&format!("CREATE SEQUENCE {} AS {type_name} {options}", name.sql()));
            if let Some((table, column)) = &owner {
                let role = local::value::<String>(
                    "SELECT relowner::regrole FROM pg_class WHERE oid = $1::regclass",
                    &[table.as_str().into()],
                );
                local::run(&format!("ALTER SEQUENCE {} OWNER TO {}", name.sql(), role.unwrap_or_default()));
                // The user may have moved the table to another schema, where it cannot own the sequence.
                let same_schema =
                    "SELECT count(DISTINCT relnamespace) = 1 FROM pg_class WHERE oid IN ($1::regclass, $2::regclass)";
                if local::holds(same_schema, &[table.as_str().into(), name.sql().into()]) {
                    local::run(&format!("ALTER SEQUENCE {} OWNED BY {table}.{}", name.sql(), quote(column)));
                }
            }
        }
        name.sql()
    }
}
