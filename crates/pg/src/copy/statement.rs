//! The COPY statement: its options and privilege checks.

use super::auditing::announced;
use super::row_source::RowSource;
use crate::{LockMode, OpenRel, Rel, compat, pg_sys};
use std::ffi::{CStr, c_char};

/// Options that change nothing but how lines are read.
const READING: [&CStr; 7] = [c"format", c"delimiter", c"null", c"header", c"quote", c"escape", c"encoding"];

/// Further options of which the same is true, if rows are read and not lines.
const READING_ROWS: [&CStr; 3] = [c"force_not_null", c"force_null", c"default"];

/// Options about rows that cannot be read, from PostgreSQL 17 on.
const SKIPPING: [&CStr; 3] = [c"on_error", c"reject_limit", c"log_verbosity"];

/// A COPY statement with what it came with.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Statement {
    raw: *mut pg_sys::CopyStmt,
    text: *const c_char,
    environment: *mut pg_sys::QueryEnvironment,
    /// Replaces the file or client as the input, unless it is null.
    pub(super) feed: *const &'static dyn RowSource,
    /// Replaces the client as the source of the text.
    pub source: pg_sys::copy_data_source_cb,
}

impl Statement {
    /// # Safety
    /// All must be what ProcessUtility was called with, and outlive the value.
    pub unsafe fn new(
        raw: *mut pg_sys::CopyStmt,
        text: *const c_char,
        environment: *mut pg_sys::QueryEnvironment,
    ) -> Self {
        Self { raw, text, environment, feed: std::ptr::null(), source: None }
    }

    /// # Safety
    /// It must be a COPY FROM without options, and `feed` must outlive the result and its input.
    pub unsafe fn with_feed(self, feed: &&dyn RowSource) -> Self {
        Self { feed: std::ptr::from_ref(feed).cast(), ..self }
    }

    /// The same statement with other options, and without a file or program.
    pub(super) fn with_options(&self, options: Vec<*mut pg_sys::DefElem>) -> Self {
        // SAFETY: the copy shares its other nodes with the original, which outlives it.
        let raw = unsafe {
            crate::node::Ref::alloc(pg_sys::CopyStmt {
                options: compat::list(options),
                filename: std::ptr::null_mut(),
                is_program: false,
                ..*self.get()
            })
        };
        Self { raw: raw.raw(), ..*self }
    }

    pub fn get(&self) -> &pg_sys::CopyStmt {
        // SAFETY: `raw` is the parse tree that `new` requires to outlive this value, or a copy in the statement's memory context.
        unsafe { &*self.raw }
    }

    /// Whether it fills a table from a file or from the client, with all rows of the input. Asks the statement alone.
    pub fn fills_table(&self) -> bool {
        let raw = self.get();
        raw.is_from && !raw.relation.is_null() && !raw.is_program && raw.whereClause.is_null()
    }

    /// False for a feed of rows, which applies WHERE itself.
    pub fn has_text_input(&self) -> bool {
        self.feed.is_null()
    }

    /// Whether it fills a table in any way.
    pub fn reads_into_table(&self) -> bool {
        self.get().is_from && !self.get().relation.is_null()
    }

    /// Whether lines are texts, and the options do nothing but say how they are read.
    pub fn reads_lines(&self) -> bool {
        // SAFETY: the list holds options; a name is terminated.
        unsafe {
            compat::pointers::<pg_sys::DefElem>(self.get().options).into_iter().all(|option| {
                let name = CStr::from_ptr((*option).defname);
                READING.contains(&name) && (name != c"format" || is_line_format(option))
            })
        }
    }

    /// Whether the options do nothing but say how rows are read, each of which is to be stored.
    pub fn reads_rows(&self) -> bool {
        self.has_only(&[&READING, &READING_ROWS])
    }

    /// The same, but rows may be left out that cannot be read.
    pub fn reads_or_skips_rows(&self) -> bool {
        self.has_only(&[&READING, &READING_ROWS, &SKIPPING])
    }

    /// Whether the input can ask for the defaults of listed columns, with the DEFAULT option.
    pub fn has_default_marker(&self) -> bool {
        self.without("default").is_some()
    }

    pub fn text(&self) -> &CStr {
        // SAFETY: a text that is not null is terminated, and outlives the value.
        if self.text.is_null() { c"" } else { unsafe { CStr::from_ptr(self.text) } }
    }

    fn has_only(&self, names: &[&[&CStr]]) -> bool {
        // SAFETY: the list holds options; a name is terminated.
        unsafe {
            let mut options = compat::pointers::<pg_sys::DefElem>(self.get().options).into_iter();
            options.all(|option| names.iter().any(|names| names.contains(&CStr::from_ptr((*option).defname))))
        }
    }

    /// The same statement without an option of ours, and what that says; `None` if it is not there.
    pub fn without(&self, name: &str) -> Option<(Self, String)> {
        // SAFETY: the list holds options, whose names are terminated; the copy shares all but the list.
        unsafe {
            let is_it =
                |option: &*mut pg_sys::DefElem| CStr::from_ptr((**option).defname).to_bytes() == name.as_bytes();
            let options = compat::pointers::<pg_sys::DefElem>(self.get().options);
            let value = CStr::from_ptr(pg_sys::defGetString(*options.iter().find(|option| is_it(option))?));
            let copy = pg_sys::palloc0(size_of::<pg_sys::CopyStmt>()).cast::<pg_sys::CopyStmt>();
            *copy = *self.get();
            (*copy).options = compat::list(options.into_iter().filter(|option| !is_it(option)));
            Some((Self { raw: copy, ..*self }, value.to_string_lossy().into_owned()))
        }
    }

    /// The table, open and locked as COPY locks it; `None` if there is none of the name.
    pub fn open(&self) -> Option<OpenRel> {
        self.open_with(LockMode::RowExclusive)
    }

    /// The table that is written out, open and locked for that; `None` if there is none of the name.
    pub fn open_to_read(&self) -> Option<OpenRel> {
        self.open_with(LockMode::AccessShare)
    }

    fn open_with(&self, lock: LockMode) -> Option<OpenRel> {
        // SAFETY: the statement has a table's name.
        let oid = unsafe {
            pg_sys::RangeVarGetRelidExtended(
                self.get().relation,
                lock.raw(),
                pg_sys::RVROption::RVR_MISSING_OK,
                None,
                std::ptr::null_mut(),
            )
        };
        if oid == pg_sys::InvalidOid {
            return None;
        }
        OpenRel::locked(oid)
    }

    /// Numbers of the columns that are listed, all without a list.
    pub fn columns(&self, table: Rel) -> Vec<pg_sys::AttrNumber> {
        // SAFETY: the table is open; the list holds names.
        unsafe {
            let list = pg_sys::CopyGetAttnums(table.desc(), table.raw(), self.get().attlist);
            compat::int_list(list).into_iter().filter_map(|number| number.try_into().ok()).collect()
        }
    }

    /// Whether the current user may read the file or run the program, if there is one.
    pub fn may_read(&self) -> bool {
        let role = if self.get().is_program {
            pg_sys::ROLE_PG_EXECUTE_SERVER_PROGRAM
        } else {
            pg_sys::ROLE_PG_READ_SERVER_FILES
        };
        // SAFETY: a statement runs within a transaction, so role memberships can be looked up.
        self.get().filename.is_null() || unsafe { pg_sys::has_privs_of_role(pg_sys::GetUserId(), role.into()) }
    }

    /// A parse state that names the table and the columns.
    pub fn parse_state(&self, table: Rel, columns: &[pg_sys::AttrNumber]) -> ParseState {
        let lock = LockMode::RowExclusive;
        // SAFETY: the text outlives the statement; `open` took the lock.
        ParseState(unsafe { compat::copy::parse_state(table, columns, lock, self.text, self.environment) })
    }

    /// The same statement without FREEZE, and whether that option is on.
    pub fn without_freeze(&self) -> (Self, bool) {
        // SAFETY: the options are a list of `DefElem` with names. The copy shares the statement's other fields.
        unsafe {
            let options = compat::pointers::<pg_sys::DefElem>(self.get().options).into_iter();
            let (freeze, rest): (Vec<_>, Vec<_>) =
                options.partition(|option| CStr::from_ptr((**option).defname) == c"freeze");
            let [freeze] = freeze[..] else { return (*self, false) };
            let raw = crate::node::Ref::alloc(pg_sys::CopyStmt { options: compat::list(rest), ..*self.get() }).raw();
            (Self { raw, ..*self }, pg_sys::defGetBoolean(freeze))
        }
    }

    /// Has PostgreSQL execute it, and returns the number of rows.
    pub fn execute(&self) -> u64 {
        let mut rows = 0;
        // SAFETY: these are the arguments that ProcessUtility would pass on.
        unsafe {
            let state = pg_sys::make_parsestate(std::ptr::null_mut());
            ((*state).p_sourcetext, (*state).p_queryEnv) = (self.text, self.environment);
            announced(self.text, || pg_sys::DoCopy(state, self.raw, -1, 0, &mut rows));
        }
        rows
    }

    /// The current command, from now on one that writes.
    pub fn command(&self) -> pg_sys::CommandId {
        // SAFETY: within a transaction, not in a parallel worker.
        unsafe { pg_sys::GetCurrentCommandId(true) }
    }

    pub fn raw(&self) -> *mut pg_sys::CopyStmt {
        self.raw
    }
}

/// What the parser would know of the table and the columns.
pub struct ParseState(*mut pg_sys::ParseState);

impl ParseState {
    /// Whether the current user may insert into the columns.
    pub fn is_permitted(&self) -> bool {
        // SAFETY: `Statement::parse_state` has allocated the state in the statement's memory context.
        unsafe { announced((*self.0).p_sourcetext, || compat::copy::is_permitted(self.0)) }
    }

    /// The WHERE clause for `ExecInitQual`, or null. Analyzing it adds to the required privileges.
    pub fn condition(&self, statement: &Statement) -> *mut pg_sys::List {
        let raw = statement.get().whereClause;
        if raw.is_null() {
            return std::ptr::null_mut();
        }
        // SAFETY: the state has the table in its namespace, as in DoCopy. Analysis changes only a copy of the non-null clause.
        unsafe {
            let kind = pg_sys::ParseExprKind::EXPR_KIND_COPY_WHERE;
            let found = pg_sys::transformExpr(self.0, pg_sys::copyObjectImpl(raw.cast()).cast(), kind);
            let found = pg_sys::coerce_to_boolean(self.0, found, c"WHERE".as_ptr());
            pg_sys::assign_expr_collations(self.0, found);
            let found = pg_sys::eval_const_expressions(std::ptr::null_mut(), found);
            pg_sys::make_ands_implicit(pg_sys::canonicalize_qual(found.cast(), false))
        }
    }

    pub fn raw(&self) -> *mut pg_sys::ParseState {
        self.0
    }
}

/// # Safety
/// `option` must be a valid option called `format`.
unsafe fn is_line_format(option: *mut pg_sys::DefElem) -> bool {
    // SAFETY: `option` is a valid `DefElem`, for which defGetString returns a terminated string or raises an error.
    unsafe { [c"text", c"csv"].contains(&CStr::from_ptr(pg_sys::defGetString(option))) }
}
