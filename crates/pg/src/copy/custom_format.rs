//! The parts of `DoCopy` that a format needs which PostgreSQL does not know: options, privileges and progress.

use super::Statement;
use crate::catalog::columns::Type;
use crate::commands::progress::set;
use crate::error::OrochiError;
use crate::executor::values::attributes;
use crate::types::encoding;
use crate::{OpenRel, Rel, catalog, compat, pg_sys, server};
use std::ffi::CStr;

#[derive(Clone, Copy)]
pub enum Endpoint<'a> {
    Client,
    Program(&'a CStr),
    File(&'a CStr),
}

impl Statement {
    pub fn endpoint(&self) -> Endpoint<'_> {
        let raw = self.get();
        // SAFETY: the parser has terminated the name.
        let name = (!raw.filename.is_null()).then(|| unsafe { CStr::from_ptr(raw.filename) });
        name.map_or(Endpoint::Client, if raw.is_program { Endpoint::Program } else { Endpoint::File })
    }

    fn option_nodes(&self) -> impl Iterator<Item = (String, *mut pg_sys::DefElem)> {
        // SAFETY: the options are named `DefElem` nodes.
        unsafe {
            let options = compat::pointers::<pg_sys::DefElem>(self.get().options).into_iter();
            options.map(|option| (CStr::from_ptr((*option).defname).to_string_lossy().into_owned(), option))
        }
    }

    /// Names and values. An option without a value is `true`.
    pub fn options(&self) -> Vec<(String, String)> {
        let with_value = |(name, option): (String, *mut pg_sys::DefElem)| {
            // SAFETY: `defGetString` renders every argument that the grammar of COPY allows.
            let value =
                unsafe { if (*option).arg.is_null() { c"true" } else { CStr::from_ptr(pg_sys::defGetString(option)) } };
            (name, value.to_string_lossy().into_owned())
        };
        self.option_nodes().map(with_value).collect()
    }

    /// The same statement from STDIN, in the text format and UTF-8, with only the `kept` options.
    pub fn as_text_input(&self, kept: &[&str]) -> Self {
        let kept = self.option_nodes().filter(|(name, _)| kept.contains(&name.as_str())).map(|(_, option)| option);
        self.with_options(kept.chain([option(c"encoding", c"UTF8")]).collect())
    }

    /// The same statement from STDIN, without the option `dropped`. `format` applies unless it names one.
    pub fn as_stream_input(&self, dropped: &str, format: Option<&'static CStr>) -> Self {
        let implied = format.filter(|_| self.option_nodes().all(|(name, _)| name != "format"));
        let kept = self.option_nodes().filter(|(name, _)| name != dropped).map(|(_, option)| option);
        self.with_options(kept.chain(implied.map(|format| option(c"format", format))).collect())
    }

    /// Requires the role that gives access to the file or program.
    pub fn check_endpoint(&self) -> Result<(), OrochiError> {
        let (role, name, action) = match (self.endpoint(), self.get().is_from) {
            (Endpoint::Client, _) => return Ok(()),
            (Endpoint::Program(_), _) => {
                (pg_sys::ROLE_PG_EXECUTE_SERVER_PROGRAM, "pg_execute_server_program", "to or from an external program")
            }
            (Endpoint::File(_), true) => {
                (pg_sys::ROLE_PG_READ_SERVER_FILES, "pg_read_server_files", "from a file or S3")
            }
            (Endpoint::File(_), false) => {
                (pg_sys::ROLE_PG_WRITE_SERVER_FILES, "pg_write_server_files", "to a file or S3")
            }
        };
        server::has_privileges_of(role.into()).ok_or_else(|| OrochiError::OperationFailed {
            what: format!("permission denied to COPY {action}"),
            sqlstate: pgrx::PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
            detail: format!("Only roles with privileges of the \"{name}\" role may COPY {action}."),
            hint: Some("Anyone can COPY to stdout or from stdin. psql's \\copy command also works for anyone."),
        })
    }

    /// The table of a COPY FROM, after PostgreSQL's checks.
    pub fn open_target(&self) -> OpenRel {
        let Some(open) = self.open() else { self.raise_refusal() };
        let table = open.rel();
        let parse = self.parse_state(table, &self.columns(table));
        // SAFETY: the condition is this statement's.
        if !unsafe { self.is_accepted(table, &parse, parse.condition(self)) } {
            self.raise_refusal();
        }
        if !table.is_temporary() {
            server::forbid_if_read_only(c"COPY FROM");
        }
        open
    }

    /// Has PostgreSQL report why it refuses the statement. It looks at the options last, and cannot get past them.
    pub fn raise_refusal(&self) -> ! {
        self.with_options(vec![option(c"format", c"parquet")]).execute();
        unreachable!("PostgreSQL accepted an unknown COPY format")
    }

    pub fn has_column_list(&self) -> bool {
        !self.get().attlist.is_null()
    }

    /// The names in UTF-8, and the types, of [`Self::columns`].
    pub fn typed_columns(&self, table: Rel) -> Vec<(String, Type)> {
        // SAFETY: the table is open.
        let attributes = unsafe { attributes(table.desc()) };
        let listed = self.columns(table).into_iter().map(|number| &attributes[number as usize - 1]);
        listed.map(|it| (encoding::utf8_name(it), Type { typmod: it.atttypmod, ..Type::of(it.atttypid) })).collect()
    }

    /// Whether [`Self::load`] supports this kind of relation.
    pub fn can_load(table: Rel) -> bool {
        table.is_partitioned() || catalog::relation_kind(table.oid()) == pg_sys::RELKIND_RELATION
    }
}

fn option(name: &'static CStr, value: &'static CStr) -> *mut pg_sys::DefElem {
    // SAFETY: COPY only reads the strings.
    unsafe { pg_sys::makeDefElem(name.as_ptr().cast_mut(), pg_sys::makeString(value.as_ptr().cast_mut()).cast(), -1) }
}

/// The statement is in `pg_stat_progress_copy` until this is dropped.
pub struct Progress(());

impl Progress {
    pub fn begin(statement: &Statement, table: Option<pg_sys::Oid>) -> Self {
        let kind = pg_sys::ProgressCommandType::PROGRESS_COMMAND_COPY;
        // SAFETY: writes this backend's status entry.
        unsafe { pg_sys::pgstat_progress_start_command(kind, table.unwrap_or(pg_sys::InvalidOid)) };
        let command =
            if statement.get().is_from { pg_sys::PROGRESS_COPY_COMMAND_FROM } else { pg_sys::PROGRESS_COPY_COMMAND_TO };
        let endpoint = match statement.endpoint() {
            Endpoint::Client => pg_sys::PROGRESS_COPY_TYPE_PIPE,
            Endpoint::Program(_) => pg_sys::PROGRESS_COPY_TYPE_PROGRAM,
            Endpoint::File(_) => pg_sys::PROGRESS_COPY_TYPE_FILE,
        };
        set(pg_sys::PROGRESS_COPY_COMMAND, command.into());
        set(pg_sys::PROGRESS_COPY_TYPE, endpoint.into());
        Self(())
    }

    pub fn rows(&self, rows: u64) {
        set(pg_sys::PROGRESS_COPY_TUPLES_PROCESSED, rows);
    }

    pub fn bytes(&self, bytes: u64) {
        set(pg_sys::PROGRESS_COPY_BYTES_PROCESSED, bytes);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        // SAFETY: clears this backend's status entry, and raises nothing.
        unsafe { pg_sys::pgstat_progress_end_command() };
    }
}
