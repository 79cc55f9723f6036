//! Makes all but the mirrored rows equal the source's, and collects what stays different into one repair script.

use super::Mode;
use super::contents::{self, Contents};
use crate::mirror::catalog::{self, Mirror, Table, TableState};
use crate::mirror::definitions::Comparison;
use crate::mirror::environment::Environments;
use crate::mirror::local::{self, join, script_entry};
use crate::mirror::session::Session;
use crate::mirror::source::Source;
use crate::mirror::target::Target;
use crate::mirror::{errors, locale};
use crate::pg::catalog::relations;
use crate::pg::transaction::subtransaction;
use crate::pg::{server, spi};
use pgrx::spi::quote_literal;

/// In one message.
const MAX_LISTED_DIFFERENCES: usize = 2000;

/// What pg_dump shows of the source and no comparison covers, other than the mirror's publication `$1`.
const UNCOPIED: &str = "SELECT to_json(name) FROM (SELECT format('publication %I', pubname) FROM pg_publication WHERE pubname <> $1
    UNION SELECT format('subscription %I', subname) FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE datname = current_database()
    UNION SELECT format('user mapping for %I on server %I', usename, srvname) FROM pg_user_mappings
    UNION SELECT format('security labels of %I', provider) FROM pg_seclabel WHERE provider !~ '^orochi') o (name) ORDER BY name";
/// The local value of setting `$1` for a new session, which the worker's own settings hide.
const LOCAL_DEFAULT: &str = "SELECT to_json(coalesce(
        (SELECT substr(item, strpos(item, '=') + 1) FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) item
            WHERE setrole = 0 AND (setdatabase = 0 OR datname = current_database()) AND lower(split_part(item, '=', 1)) = $1 ORDER BY setdatabase DESC LIMIT 1),
        (SELECT setting FROM pg_file_settings WHERE lower(name) = $1 ORDER BY seqno DESC LIMIT 1), boot_val))
    FROM pg_settings WHERE lower(name) = $1";
/// Those that usually come from the server's configuration, and change the results of queries.
const COMPARED_SETTINGS: [&str; 4] = ["timezone", "datestyle", "intervalstyle", "default_text_search_config"];

#[derive(Default)]
pub struct Review {
    /// The entries of a repair script.
    differences: Vec<String>,
    notices: Vec<String>,
}

impl Review {
    /// The transaction must be rolled back if differences remain.
    pub(super) fn bring_over(session: &Session, source: &Source, mode: Mode) -> Self {
        let Session { mirror, tables, .. } = session;
        let dropped = dropped_tables(session, mode);
        let mut comparison = Comparison::complete(mirror, tables, source);
        let mut review = Self::default();
        review.check_roles([comparison.roles(), contents::roles(mirror, source)].concat(), mode);
        if mode != Mode::Preview {
            comparison.reconcile_without_contents();
        }
        let contents = Contents::compare(mirror, tables, source, mode);
        if mode != Mode::Preview {
            comparison.reconcile_contents();
        }
        review
            .differences
            .extend([comparison.differences(!dropped.is_empty()), contents.differences, dropped].concat());
        review.notices = [comparison.notices(), contents.notices].concat();
        review.check_database(mirror, source);
        // Last, because a default can make a sequence span the nodes.
        review.copy_sequences(&comparison, source, mode);
        review
    }

    /// Notices with the script of all that a cutover would have to change.
    pub fn preview(session: &Session, source: &Source) -> Vec<String> {
        let Self { differences, mut notices } = Self::bring_over(session, source, Mode::Preview);
        if !differences.is_empty() {
            notices.insert(0, format!("definitions differ until the cutover:\n{}", script(differences)));
        }
        notices
    }

    /// Fails with the script if there are differences.
    pub fn into_notices(self, mirror: &Mirror) -> Vec<String> {
        if !self.differences.is_empty() {
            let what = format!("cannot cut over mirror \"{}\" because definitions differ", mirror.name);
            let hint = "The mirror keeps running. Review and run these statements, or accept differences with orochi.ignore_mirror_definitions(), and repeat the call.";
            errors::not_ready(what, script(self.differences), hint).raise();
        }
        self.notices
    }

    /// A missing role refuses the cutover. It exists until the rollback, so that it does not hide the other differences.
    fn check_roles(&mut self, roles: Vec<String>, mode: Mode) {
        for role in local::missing_roles(roles) {
            let statement = format!("CREATE ROLE {role}");
            if mode != Mode::Preview {
                // Without the privilege, the script has all that needs the role.
                _ = subtransaction::attempt(|| {
                    server::begin_writing();
                    spi::run(&statement);
                });
            }
            self.differences.push(script_entry(&format!("role {role} is missing"), &statement));
        }
    }

    fn check_database(&mut self, mirror: &Mirror, source: &Source) {
        let locale::Differences { locale, encoding } = locale::compare(source);
        match locale {
            Some(detail) if mirror.ignores(locale::KEY) => {
                self.notices.push(format!("ignored: {}. {detail}", locale::KEY))
            }
            Some(detail) => {
                let advice =
                    "Create the mirror in a database with the source's locale, or accept the other default collation";
                let comment = format!("{} differs: {detail} {advice}", locale::KEY);
                self.differences.push(script_entry(&comment, &mirror.sql_ignore(locale::KEY)));
            }
            None => {}
        }
        self.notices.extend(encoding);
        if !mirror.covers(None) {
            return;
        }
        let uncopied: Vec<String> = source.query(UNCOPIED, &[mirror.publication()]);
        if !uncopied.is_empty() {
            self.notices.push(format!("not copied: {}", uncopied.join(", ")));
        }
        let environment = Environments::read(source).of(None);
        for name in COMPARED_SETTINGS {
            let ours: Option<String> = catalog::query(LOCAL_DEFAULT, &[name.into()]).pop();
            if let Some((theirs, ours)) = environment.get(name).zip(ours)
                && !theirs.eq_ignore_ascii_case(&ours)
            {
                self.notices.push(format!("{name} is \"{theirs}\" on the source, and \"{ours}\" here"));
            }
        }
    }

    fn copy_sequences(&mut self, comparison: &Comparison, source: &Source, mode: Mode) {
        let is_readable = "SELECT has_schema_privilege(n.oid, 'USAGE') AND has_sequence_privilege(c.oid, 'SELECT')
            FROM pg_namespace n JOIN pg_class c ON relnamespace = n.oid, parse_ident($1) name WHERE (nspname, relname) = (name[1]::name, name[2]::name)";
        let sequences = comparison.sequences();
        for (theirs, _) in sequences
            .iter()
            .filter(|(theirs, _)| !source.value::<bool>(&format!("({is_readable}) IS NOT FALSE"), &[theirs]))
        {
            let comment =
                format!("the mirror cannot read sequence {theirs}: grant SELECT on it to its role on the source");
            self.differences.push(script_entry(&comment, ""));
        }
        if self.differences.is_empty() && mode == Mode::Cutover {
            sequences.into_iter().for_each(|(theirs, ours)| contents::copy_sequence(source, theirs, ours, mode));
        }
    }

    /// Adds what would make a cutover fail before it compares definitions. The tables must have been verified.
    pub fn check_tables(&mut self, session: &Session, source: &Source) {
        let can_lock = "has_table_privilege($1::oid, concat('UPDATE, DELETE, TRUNCATE', CASE WHEN current_setting('server_version_num')::int >= 170000 THEN ', MAINTAIN' END)) IS NOT FALSE";
        for table in &session.tables {
            let (name, problem) = (&table.source, table.problem.as_deref().unwrap_or_default());
            if table.state == TableState::Skipped {
                let advice =
                    "Repair it and call orochi.add_mirror_tables(), or leave it out with orochi.remove_mirror_tables()";
                self.differences
                    .push(script_entry(&format!("source table {name} is not mirrored: {problem} {advice}"), ""));
            } else if table.is_mirrored() && !problem.is_empty() {
                self.differences.push(script_entry(problem, &call("resync_mirror", &session.mirror, table)));
            }
            if table.is_mirrored() && !source.value::<bool>(can_lock, &[&table.source_oid.to_string()]) {
                let comment =
                    format!("the mirror cannot lock source table {name}: grant UPDATE on it to its role on the source");
                self.differences.push(script_entry(&comment, ""));
            }
        }
    }
}

fn script(mut entries: Vec<String>) -> String {
    let omitted = entries.len().saturating_sub(MAX_LISTED_DIFFERENCES);
    entries.truncate(MAX_LISTED_DIFFERENCES);
    entries.insert(0, "SET orochi.protect_mirrors = off; SET check_function_bodies = off;".into());
    join(entries.into_iter().chain((omitted > 0).then(|| format!("-- and {omitted} more"))), "\n")
}

/// The statement that calls a function for one table.
fn call(function: &str, mirror: &Mirror, table: &Table) -> String {
    format!("SELECT orochi.{function}({}, ARRAY[{}])", quote_literal(&mirror.name), quote_literal(table.source.sql()))
}

/// Script entries for the copies of dropped tables. Only the user deletes rows, so this drops only empty ones.
fn dropped_tables(session: &Session, mode: Mode) -> Vec<String> {
    let mut entries = Vec::new();
    for table in session.tables.iter().filter(|table| table.state == TableState::Dropped) {
        let Some(name) = Target::find(table).map(relations::sql_name) else { continue };
        let is_empty =
            || Target::write(table, |target| local::holds(&format!("NOT EXISTS (SELECT FROM {})", target.sql), &[]));
        let try_drop = || subtransaction::attempt(|| spi::run(&format!("DROP TABLE {name}"))).is_ok();
        if mode == Mode::Preview || !is_empty() || !try_drop() {
            let statements =
                format!("{};\nDROP TABLE {name} CASCADE", call("remove_mirror_tables", &session.mirror, table));
            let comment = format!("table {name} was dropped on the source: omit the DROP to keep its rows");
            entries.push(script_entry(&comment, &statements));
        }
    }
    entries
}
