//! Checks a source and adds tables to a mirror. It only reads the source: the worker publishes them after the commit.

use super::catalog::{Mirror, TableState};
use super::schema::{Name, inheritance};
use super::source::catalog::Selection;
use super::source::slot::History;
use super::source::{Endpoint, Source};
use super::{catalog, errors, local, locale, membership};
use crate::pg::error::OrochiError;
use crate::pg::transaction::subtransaction;

/// The first with `publish_via_partition_root` and `max_slot_wal_keep_size`.
const OLDEST_SOURCE: u32 = 13;

const SERVER_PROBLEMS: &str = "SELECT to_json(format(problem, current_user, current_database(), $2::text)) FROM (VALUES
    (pg_is_in_recovery(), 'The source is a standby. Connect to its primary.'),
    (current_setting('wal_level') <> 'logical', 'The source''s wal_level is too low. Run on the source, and restart it: ALTER SYSTEM SET wal_level = logical;'),
    (current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots) < 2, 'The source needs two free replication slots. Raise its max_replication_slots.'),
    (current_setting('max_slot_wal_keep_size') = '-1' AND NOT $1,
        'A stopped mirror could fill the source''s disk with WAL. Pass allow_unlimited_wal => true, or run on the source: ALTER SYSTEM SET max_slot_wal_keep_size = ''50GB''; SELECT pg_reload_conf();'),
    (current_setting('synchronous_standby_names') ~ '[*]', 'The source''s commits could wait for the mirror. Replace the * in its synchronous_standby_names with the names of its standbys.'),
    (NOT has_language_privilege('plpgsql', 'USAGE'), 'Role %1$I cannot use PL/pgSQL. Run on the source: GRANT USAGE ON LANGUAGE plpgsql TO %1$I;'),
    ($2 = '' AND NOT has_database_privilege(current_database(), 'CREATE'),
        'Role %1$I cannot create a publication. Pass an existing one, or run on the source: GRANT CREATE ON DATABASE %2$I TO %1$I;'),
    ($2 <> '' AND NOT EXISTS (SELECT FROM pg_publication WHERE pubname = $2), 'The source has no publication %3$I.')) p (applies, problem) WHERE applies";

/// A list of source tables: `name`, `schema.name`, `schema.*` or `*`.
#[derive(Default)]
pub struct Patterns {
    pub names: Vec<Name>,
    pub schemas: Vec<String>,
}

impl Patterns {
    pub fn parse(patterns: &[Option<String>]) -> Self {
        let mut parsed = Self::default();
        for pattern in patterns {
            let Some(pattern) = pattern else { OrochiError::NullArgument { argument: "a table name".into() }.raise() };
            if pattern == "*" {
                parsed.schemas.push(pattern.clone());
                continue;
            }
            let schema = pattern.strip_suffix(".*");
            let parts: Option<Vec<String>> =
                local::value("parse_ident($1)::name[]", &[schema.unwrap_or(pattern).into()]);
            match (schema, &parts.unwrap_or_default()[..]) {
                (Some(_), [schema]) => parsed.schemas.push(schema.clone()),
                (None, [name]) => parsed.names.push(Name { schema: "public".into(), name: name.clone() }),
                (None, [schema, name]) => parsed.names.push(Name { schema: schema.clone(), name: name.clone() }),
                _ => OrochiError::InvalidOption {
                    what: format!("invalid table name \"{pattern}\""),
                    hint: "Use schema.table, schema.* or *.".into(),
                }
                .raise(),
            }
        }
        parsed
    }

    /// Keeps future tables of the schemas out of a mirror.
    pub fn exclude_schemas(&self, mirror: &Mirror) {
        self.move_schemas(mirror, "schemas", "excluded_schemas");
    }

    fn move_schemas(&self, mirror: &Mirror, from: &str, to: &str) {
        let assignments = format!(
            "{from} = ARRAY(SELECT s FROM unnest({from}) s WHERE NOT $1 && ARRAY[s, '*']), {to} = ARRAY(SELECT DISTINCT unnest({to} || $1))"
        );
        mirror.update(&assignments, &[self.schemas.clone().into()]);
    }

    pub fn matches(&self, table: &Name) -> bool {
        self.names.contains(table) || self.schemas.iter().any(|schema| schema == "*" || *schema == table.schema)
    }
}

pub struct Preflight<'a> {
    mirror: &'a Mirror,
    source: Source,
    /// Whether the source is this very database.
    is_local: bool,
    problems: Vec<String>,
}

impl<'a> Preflight<'a> {
    pub fn connect(mirror: &'a Mirror) -> Self {
        let endpoint = Endpoint::new(&mirror.connection, mirror.owner);
        let (source, mut problems) = (Source::connect(&endpoint), Vec::new());
        if source.major_version() < OLDEST_SOURCE {
            OrochiError::Unsupported {
                what: format!("a mirror's source needs PostgreSQL {OLDEST_SOURCE} or later"),
                hint: None,
            }
            .raise();
        }
        // Hosted services grant replication in their own ways, so only an attempt tells.
        if let Err(failure) = subtransaction::attempt(|| History::read(&Source::connect_for_replication(&endpoint))) {
            let role: String = source.value("quote_ident(current_user)", &[]);
            let cause = failure.detail.unwrap_or(failure.message).replace('\n', " ");
            problems.push(format!("The source refuses replication ({cause}). Check max_wal_senders, and run on the source: ALTER ROLE {role} REPLICATION;"));
        }
        let identity = "concat(extract(epoch FROM pg_postmaster_start_time()), current_database())";
        let is_local = catalog::query::<String>(&format!("SELECT to_json({identity})"), &[])
            == [source.value::<String>(identity, &[])];
        Self { mirror, source, is_local, problems }
    }

    pub fn check_server(&mut self, allows_unlimited_wal: bool) {
        let publication = self.mirror.publication.as_deref().unwrap_or_default();
        self.problems.extend(self.source.query(SERVER_PROBLEMS, &[&allows_unlimited_wal.to_string(), publication]));
        if let Some(detail) = locale::compare(&self.source).locale {
            let what = format!("the source of mirror \"{}\" has another default collation", self.mirror.name);
            let hint = "To keep the source's behavior, create the mirror in a database with its locale. Otherwise a cutover needs orochi.ignore_mirror_definitions().";
            errors::not_ready(what, detail, hint).warn();
        }
    }

    /// Creates the targets, and raises all problems that were found.
    pub fn add_tables(mut self, included: &Patterns, excluded: &Patterns) {
        let (mirror, names) = (self.mirror, included.names.iter().collect());
        let definitions =
            Selection { names, schemas: &included.schemas, ..Selection::none(mirror) }.definitions(&self.source);
        let found = || definitions.iter().map(|definition| &definition.version.name);
        for name in included.names.iter().chain(&excluded.names).filter(|name| !found().any(|found| found == *name)) {
            self.problems.push(format!(
                "{name} is not among the source's selected tables. Views and single partitions cannot be mirrored."
            ));
        }
        for schema in
            included.schemas.iter().filter(|schema| !found().any(|found| *schema == "*" || found.schema == **schema))
        {
            self.problems.push(format!("The source has no tables in schema {schema}."));
        }
        let overlaps =
            |schema: &String| included.schemas.contains(&"*".into()) || found().any(|name| name.schema == *schema);
        if self.is_local && mirror.target_schema.as_ref().is_none_or(overlaps) {
            self.problems.push(
                "The source is this database. Name the tables, and pass a target_schema that has none of them.".into(),
            );
        }
        let known = mirror.tables();
        for definition in &definitions {
            let (name, oid) = (&definition.version.name, definition.version.oid);
            let mut table = match known.iter().find(|table| table.source == *name || table.source_oid == oid) {
                Some(table) if table.target.is_some() => continue,
                Some(table) => table.clone(),
                None => mirror.add_table(name, oid, TableState::Excluded),
            };
            if !excluded.matches(name) {
                (table.source, table.source_oid) = (name.clone(), oid);
                self.problems.extend(membership::adopt(mirror, &mut table, definition));
            } else {
                table.definition = definition.clone();
            }
            table.save();
        }
        let tables = mirror.tables();
        let added = definitions.iter().filter(|definition| !excluded.matches(&definition.version.name));
        self.problems.extend(added.filter_map(|definition| inheritance::problem(definition, &tables)));
        if !self.problems.is_empty() {
            let hint = "Nothing was changed. Repair these problems or leave the tables out, and repeat the call.";
            errors::not_ready(
                format!("preflight checks of mirror \"{}\" failed", mirror.name),
                self.problems.join("\n"),
                hint,
            )
            .raise();
        }
        included.move_schemas(mirror, "excluded_schemas", "schemas");
        excluded.exclude_schemas(mirror);
    }
}
