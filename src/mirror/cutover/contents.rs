//! The data that logical decoding does not cover: sequences, large objects, and the tables in which extensions keep their users' rows.

use super::Mode;
use crate::mirror::catalog::{Mirror, Table};
use crate::mirror::environment::Environments;
use crate::mirror::local::{self, script_entry};
use crate::mirror::source::Source;
use crate::mirror::{errors, session};
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::Oid;
use crate::pg::server;
use crate::pg::spi;
use crate::pg::transaction::subtransaction;
use pgrx::PgSqlErrorCode;

const CHUNK_BYTES: usize = 1 << 20;
/// Of large objects or rows in one query, and of large objects in a report.
const BATCH: usize = 200;

/// What pg_dump would dump: the extension, the relation's OID, schema and name, whether it is a sequence, its stored columns, and a WHERE clause.
const EXTENSION_TABLES: &str = "SELECT json_build_array(quote_ident(extname), c.oid::bigint, nspname, c.oid::regclass, relkind = 'S',
        (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''), condition)
    FROM pg_extension, unnest(extconfig, extcondition) t (oid, condition) JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = relnamespace WHERE extname <> 'orochi'";
/// The next large objects after `$1`, each with the statements for its owner, for its privileges and for its comment.
const LARGE_OBJECTS: &str = "SELECT json_build_array(oid::bigint, format('ALTER LARGE OBJECT %s OWNER TO %s', oid, lomowner::regrole),
        (SELECT string_agg(format('GRANT %s ON LARGE OBJECT %s TO %s%s', privilege_type, oid, coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'),
            CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END), '; ') FROM aclexplode(nullif(lomacl, '{}')) WHERE grantee <> lomowner),
        'COMMENT ON LARGE OBJECT ' || oid || ' IS ' || quote_literal(obj_description(oid, 'pg_largeobject')))
    FROM pg_largeobject_metadata WHERE oid > $1 ORDER BY oid LIMIT $2";
/// The roles that large objects name.
const LARGE_OBJECT_ROLES: &str = "SELECT to_json(role::regrole) FROM (SELECT lomowner FROM pg_largeobject_metadata
    UNION SELECT grantee FROM pg_largeobject_metadata, aclexplode(nullif(lomacl, '{}'))) r (role) WHERE role <> 0";

/// The quoted roles that the large objects need here.
pub fn roles(mirror: &Mirror, source: &Source) -> Vec<String> {
    let is_needed = mirror.covers(None) && !mirror.ignores("large objects");
    if is_needed { source.query(LARGE_OBJECT_ROLES, &[]) } else { Vec::new() }
}

/// No rollback undoes this, so only the cutover sets the value.
pub(super) fn copy_sequence(source: &Source, theirs: &str, ours: &str, mode: Mode) {
    let (value, is_called): (i64, bool) =
        source.value(&format!("SELECT json_build_array(last_value, is_called) FROM {theirs}"), &[]);
    if mode == Mode::Cutover {
        spi::execute("SELECT setval($1::regclass, $2, $3)", &[ours.into(), value.into(), is_called.into()]);
    }
}

/// Local data is never overwritten.
#[derive(PartialEq, Eq)]
enum Outcome {
    Equal,
    Missing,
    Differs,
}

pub struct Contents<'a> {
    mirror: &'a Mirror,
    /// Has an open transaction.
    source: &'a Source,
    mode: Mode,
    /// Entries of a repair script.
    pub differences: Vec<String>,
    pub notices: Vec<String>,
}

impl<'a> Contents<'a> {
    /// Compares both sides. Except for a preview, also copies what is missing.
    pub(super) fn compare(mirror: &'a Mirror, tables: &[Table], source: &'a Source, mode: Mode) -> Self {
        session::report_activity("comparing large objects and the tables of extensions");
        let mut contents = Self { mirror, source, mode, differences: Vec::new(), notices: Vec::new() };
        source.run("SAVEPOINT contents");
        contents.extension_tables(tables);
        contents.large_objects();
        contents
    }

    fn copies(&self) -> bool {
        self.mode != Mode::Preview
    }

    /// Returns whether the data is still missing.
    fn check(&mut self, key: &str, removal: &str, compare: impl FnOnce(&Self) -> Outcome) -> bool {
        let _scratch = ScratchContext::enter();
        match subtransaction::attempt(|| compare(self)) {
            Ok(Outcome::Differs) => {
                self.differences.push(script_entry(&format!("{key}: the local data differs"), removal))
            }
            Ok(outcome) => return outcome == Outcome::Missing && !self.copies(),
            Err(failure) if errors::is_transient_code(failure.code()) => {
                failure.raise_as(format!("could not compare {key}"))
            }
            Err(failure) => {
                self.source.run("ROLLBACK TO contents");
                self.differences.push(script_entry(&format!("{key}: {}", failure.message), ""));
            }
        }
        false
    }

    fn extension_tables(&mut self, tables: &[Table]) {
        type Row = (String, u32, String, String, bool, String, String);
        let ours: Vec<Row> = local::query(EXTENSION_TABLES, &[]);
        for (extension, oid, schema, name, is_sequence, columns, condition) in
            self.source.query::<Row>(EXTENSION_TABLES, &[])
        {
            let key = format!("rows of {name}");
            if tables.iter().any(|it| it.source_oid == oid) {
                continue;
            }
            let is_chosen = self.mirror.covers(Some(&schema)) && self.mirror.target_schema.is_none();
            let twin = ours.iter().find(|it| (&it.0, &it.3) == (&extension, &name));
            let Some((_, table, .., own_condition)) = twin.filter(|_| is_chosen && !self.mirror.ignores(&key)) else {
                self.notices.push(format!("not copied: {key}, of extension {extension}"));
                continue;
            };
            let compare = |it: &Self| match is_sequence {
                true if it.copies() => {
                    copy_sequence(it.source, &name, &name, it.mode);
                    Outcome::Equal
                }
                true => Outcome::Equal,
                false => it.rows((*table).into(), &name, &columns, [&condition, own_condition]),
            };
            if self.check(&key, &format!("DELETE FROM {name} {own_condition}"), compare) {
                self.notices.push(format!("the cutover copies the {key}"));
            }
        }
    }

    fn rows(&self, table: Oid, name: &str, columns: &str, [theirs, ours]: [&str; 2]) -> Outcome {
        let sum = |condition| {
            format!(
                "SELECT coalesce(sum(('x' || left(md5(convert_to(ROW({columns})::text, 'UTF8')), 15))::bit(60)::bigint)::text, '') FROM {name} {condition}"
            )
        };
        server::begin_writing();
        let found: String = local::value(&sum(ours), &[]).unwrap_or_default();
        if found == self.source.value::<String>(&sum(theirs), &[]) {
            return Outcome::Equal;
        } else if !found.is_empty() {
            return Outcome::Differs;
        } else if self.copies() {
            let casts = "SELECT string_agg(format('(r ->> %L)::%s', attname, format_type(atttypid, atttypmod)), ', ' ORDER BY n)
                FROM json_object_keys($2::json) WITH ORDINALITY k (name, n) JOIN pg_attribute ON attrelid = $1 AND attname = k.name";
            let outputs = "SELECT string_agg(format('%I::text', attname), ', ' ORDER BY attnum) FROM pg_attribute WHERE attrelid = $1::regclass AND attnum > 0 AND NOT attisdropped AND attgenerated = ''";
            let outputs: String = self.source.value(outputs, &[name]);
            let environment = Environments::read(self.source).of(None);
            self.source.run(&format!("DECLARE contents CURSOR FOR SELECT to_json(to_json(r.*)::text) FROM (SELECT {outputs} FROM {name} {theirs}) r"));
            while let rows @ [first, ..] =
                &self.source.query::<String>(&format!("FETCH {BATCH} FROM contents"), &[])[..]
            {
                let _scratch = ScratchContext::enter();
                let values: String = local::value(casts, &[table.into(), first.as_str().into()]).unwrap_or_default();
                let insert = format!(
                    "INSERT INTO {name} ({columns}) OVERRIDING SYSTEM VALUE SELECT {values} FROM unnest($1::json[]) r"
                );
                environment.run_ddl(|| _ = spi::execute(&insert, &[rows.to_vec().into()]));
            }
            self.source.run("CLOSE contents");
        }
        Outcome::Missing
    }

    fn large_objects(&mut self) {
        type Row = (u32, String, Option<String>, Option<String>);
        let (mut last, mut missing) = (0, 0);
        while let batch @ [_, ..] =
            &self.source.query::<Row>(LARGE_OBJECTS, &[&last.to_string(), &BATCH.to_string()])[..]
            && self.differences.len() < BATCH
        {
            if !self.mirror.covers(None) || self.mirror.ignores("large objects") {
                return self.notices.push("not copied: large objects".into());
            }
            for (oid, owner, privileges, comment) in batch {
                let key = format!("large object {oid}");
                let compare = |it: &Self| {
                    let outcome = it.large_object(*oid);
                    let attributes = [
                        ("comment on", comment.as_ref()),
                        ("privilege on", privileges.as_ref()),
                        ("owner of", Some(owner)),
                    ];
                    for (kind, statement) in
                        attributes.into_iter().filter(|_| it.copies() && outcome != Outcome::Differs)
                    {
                        statement
                            .filter(|_| !it.mirror.ignores(&format!("{kind} {key}")))
                            .into_iter()
                            .for_each(|sql| spi::run(sql));
                    }
                    outcome
                };
                missing += u64::from(self.check(&key, &format!("SELECT lo_unlink({oid})"), compare));
                last = *oid;
            }
        }
        self.notices.extend((missing > 0).then(|| format!("the cutover copies large objects (missing: {missing})")));
    }

    fn large_object(&self, oid: u32) -> Outcome {
        let exists = subtransaction::catch(PgSqlErrorCode::ERRCODE_UNDEFINED_OBJECT, || {
            spi::run(&format!("SELECT lo_get('{oid}', 0, 0)"))
        })
        .is_some();
        if !exists {
            if !self.copies() {
                return Outcome::Missing;
            }
            spi::run(&format!("SELECT lo_create('{oid}')"));
        }
        for offset in (0..u64::MAX).step_by(CHUNK_BYTES) {
            let _scratch = ScratchContext::enter();
            let read = format!("encode(lo_get('{oid}', {offset}, {CHUNK_BYTES}), 'hex')");
            let chunk: String = self.source.value(&read, &[]);
            if !exists {
                spi::execute(&format!("SELECT lo_put('{oid}', {offset}, decode($1, 'hex'))"), &[chunk.as_str().into()]);
            } else if local::value::<String>(&read, &[]).as_ref() != Some(&chunk) {
                return Outcome::Differs;
            }
            if chunk.len() < 2 * CHUNK_BYTES {
                break;
            }
        }
        Outcome::Equal
    }
}
