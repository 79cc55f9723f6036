//! Bindings to libpq, for connections to other servers.
//!
//! Loading `libpqwalreceiver` on first use brings in the server's own libpq. So Orochi does not link against libpq, and
//! a standalone server does not load it.

use super::host_cache;
use super::row_buffer::{BufferedRows, TextResult};
use crate::pg::error::OrochiError;
use crate::pg::error::report::{InternalQuery, Report};
use crate::pg::pg_sys;
use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::mem::ManuallyDrop;
use std::ptr::{null, null_mut};
use std::sync::OnceLock;

/// `PGconn`, `PGresult` and `PGcancel`, which only the library knows.
type Opaque = *mut c_void;

/// Declares the functions that are used, and finds them.
macro_rules! functions {
    ($($name:ident: fn($($argument:ty),*) $(-> $result:ty)?;)+) => {
        #[allow(non_snake_case)]
        struct Functions { $($name: unsafe extern "C" fn($($argument),*) $(-> $result)?),+ }

        impl Functions {
            fn find() -> Option<Self> {
                Some(Self { $($name: {
                    let name = concat!(stringify!($name), "\0");
                    // SAFETY: the name is terminated; the library that has it stays loaded as long as the process lives.
                    let found = unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr().cast()) };
                    if found.is_null() { return None; }
                    // SAFETY: libpq's documented signature, which it has kept since PostgreSQL 9.
                    unsafe { std::mem::transmute::<*mut c_void, unsafe extern "C" fn($($argument),*) $(-> $result)?>(found) }
                }),+ })
            }
        }
    };
}

functions! {
    PQconnectStartParams: fn(*const *const c_char, *const *const c_char, c_int) -> Opaque;
    PQconnectPoll: fn(Opaque) -> c_int;
    PQstatus: fn(Opaque) -> c_int;
    PQtransactionStatus: fn(Opaque) -> c_int;
    PQsocket: fn(Opaque) -> c_int;
    PQbackendPID: fn(Opaque) -> c_int;
    PQerrorMessage: fn(Opaque) -> *const c_char;
    PQparameterStatus: fn(Opaque, *const c_char) -> *const c_char;
    PQsetNoticeReceiver: fn(Opaque, unsafe extern "C" fn(Opaque, Opaque), Opaque) -> Opaque;
    PQsetErrorVerbosity: fn(Opaque, c_int) -> c_int;
    PQfinish: fn(Opaque);
    PQsetnonblocking: fn(Opaque, c_int) -> c_int;
    PQflush: fn(Opaque) -> c_int;
    PQsendQuery: fn(Opaque, *const c_char) -> c_int;
    PQsendQueryParams: fn(Opaque, *const c_char, c_int, *const pg_sys::Oid, *const *const c_char, *const c_int, *const c_int, c_int) -> c_int;
    PQsendPrepare: fn(Opaque, *const c_char, *const c_char, c_int, *const pg_sys::Oid) -> c_int;
    PQsendQueryPrepared: fn(Opaque, *const c_char, c_int, *const *const c_char, *const c_int, *const c_int, c_int) -> c_int;
    PQenterPipelineMode: fn(Opaque) -> c_int;
    PQsendFlushRequest: fn(Opaque) -> c_int;
    PQpipelineSync: fn(Opaque) -> c_int;
    PQexitPipelineMode: fn(Opaque) -> c_int;
    PQpipelineStatus: fn(Opaque) -> c_int;
    PQsetSingleRowMode: fn(Opaque) -> c_int;
    PQconsumeInput: fn(Opaque) -> c_int;
    PQisBusy: fn(Opaque) -> c_int;
    PQgetResult: fn(Opaque) -> Opaque;
    PQputCopyData: fn(Opaque, *const c_char, c_int) -> c_int;
    PQputCopyEnd: fn(Opaque, *const c_char) -> c_int;
    PQgetCopyData: fn(Opaque, *mut *mut c_char, c_int) -> c_int;
    PQfreemem: fn(Opaque);
    PQconninfoParse: fn(*const c_char, *mut *mut c_char) -> *mut ConnectionOption;
    PQconninfoFree: fn(*mut ConnectionOption);
    PQconnectionUsedPassword: fn(Opaque) -> c_int;
    PQgetCancel: fn(Opaque) -> Opaque;
    PQcancel: fn(Opaque, *mut c_char, c_int) -> c_int;
    PQfreeCancel: fn(Opaque);
    PQresultStatus: fn(Opaque) -> c_int;
    PQresultErrorField: fn(Opaque, c_int) -> *const c_char;
    PQntuples: fn(Opaque) -> c_int;
    PQnfields: fn(Opaque) -> c_int;
    PQgetisnull: fn(Opaque, c_int, c_int) -> c_int;
    PQgetvalue: fn(Opaque, c_int, c_int) -> *const c_char;
    PQcmdTuples: fn(Opaque) -> *const c_char;
    PQclear: fn(Opaque);
    PQsslStruct: fn(Opaque, *const c_char) -> Opaque;
    PQgssEncInUse: fn(Opaque) -> c_int;
}

static FUNCTIONS: OnceLock<Functions> = OnceLock::new();

/// The library; loaded when it is first asked for, which threads must not be the first to do.
fn library() -> Result<&'static Functions, OrochiError> {
    if let Some(functions) = FUNCTIONS.get() {
        return Ok(functions);
    }
    // SAFETY: the name is terminated. Only the main thread gets here, because it calls `load` before it starts others.
    unsafe { pg_sys::load_file(c"libpqwalreceiver".as_ptr(), false) };
    let found =
        Functions::find().ok_or_else(|| OrochiError::Internal("could not find a required function in libpq".into()))?;
    Ok(FUNCTIONS.get_or_init(|| found))
}

/// Loads the library, so that threads of this process can use it.
pub fn load() -> Result<(), OrochiError> {
    library().map(|_| ())
}

/// Terminated values for the library, null for NULL, and their number.
fn pointers<'a>(values: impl IntoIterator<Item = &'a Option<CString>>) -> (c_int, Vec<*const c_char>) {
    let pointers =
        Vec::from_iter(values.into_iter().map(|value| value.as_ref().map_or(null(), |value| value.as_ptr())));
    (c_int::try_from(pointers.len()).unwrap_or(c_int::MAX), pointers)
}

fn text(pointer: *const c_char) -> String {
    // SAFETY: callers pass null or a terminated string of libpq, which is copied before the next call can free it.
    let text = (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer) }.to_string_lossy().trim().to_owned());
    text.unwrap_or_default()
}

/// `PQconninfoOption`.
#[repr(C)]
struct ConnectionOption {
    keyword: *const c_char,
    defaults: [*const c_char; 2],
    value: *const c_char,
    display: [*const c_char; 2],
    display_size: c_int,
}

/// The non-empty options of a connection string or URI; `None` if it is invalid.
pub fn parse_options(connection: &str) -> Result<Option<Vec<(String, String)>>, OrochiError> {
    let (library, connection) = (library()?, CString::new(connection).unwrap_or_default());
    // SAFETY: libpq returns null, or an array that ends with a null keyword. Its strings are copied before it is freed.
    unsafe {
        let array = (library.PQconninfoParse)(connection.as_ptr(), null_mut());
        if array.is_null() {
            return Ok(None);
        }
        let all = (0..).map(|index| &*array.add(index)).take_while(|option| !option.keyword.is_null());
        let given = all.filter(|option| !option.value.is_null() && *option.value != 0);
        let options = given.map(|it| (text(it.keyword), CStr::from_ptr(it.value).to_string_lossy().into())).collect();
        (library.PQconninfoFree)(array);
        Ok(Some(options))
    }
}

/// The outcome of [`Connection::copy_data`].
pub enum CopyData {
    Read,
    /// No whole message has been received yet.
    Pending,
    /// The statement's result follows.
    Ended,
    Failed,
}

/// What a connection waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    Read,
    Write,
    Done,
    Failed,
}

/// Whether a connection has a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransactionState {
    Idle,
    Active,
    Open,
    Aborted,
    Unknown,
}

/// Receives a notice while libpq reads from the server. It must not raise errors or use the connection.
pub type NoticeHandler = fn(&QueryResult);

unsafe extern "C" fn receive_notice(handler: Opaque, raw: Opaque) {
    let Some(library) = FUNCTIONS.get() else { return };
    // libpq frees the result.
    let notice = ManuallyDrop::new(QueryResult(Source::Library(Raw { raw, library })));
    // SAFETY: `on_notice` registered a static handler as the argument.
    unsafe { (*handler.cast::<NoticeHandler>())(&notice) };
}

/// A `PGcancel`, or null.
pub struct CancelRequest(Opaque, &'static Functions);

// SAFETY: libpq makes the request independent of its connection, for use in other threads.
unsafe impl Send for CancelRequest {}

impl CancelRequest {
    /// Blocks until the postmaster has processed the request.
    pub fn send(self) -> bool {
        let mut message = [0; 256];
        // SAFETY: the buffer is passed with its length, and libpq rejects a null request.
        unsafe { (self.1.PQcancel)(self.0, message.as_mut_ptr(), message.len() as c_int) == 1 }
    }
}

impl Drop for CancelRequest {
    fn drop(&mut self) {
        // SAFETY: owned by this value, and null is accepted.
        unsafe { (self.1.PQfreeCancel)(self.0) }
    }
}

/// A connection, which closes when dropped. No method waits for the server.
pub struct Connection {
    /// Owned and live, or null once closed. libpq treats null as a bad connection.
    raw: Cell<Opaque>,
    library: &'static Functions,
}

// SAFETY: libpq allows a connection in any thread, one at a time, and the type is not `Sync`.
unsafe impl Send for Connection {}

impl Connection {
    /// Begins to connect with these parameters, given as libpq names them. Blocks to resolve a host name that is not in the [`host_cache`].
    pub fn start(parameters: &[(&CStr, &CStr)]) -> Result<Self, OrochiError> {
        let library = library()?;
        let value = |wanted: &CStr| parameters.iter().rfind(|(name, _)| *name == wanted).map(|(_, value)| *value);
        let host = value(c"host").filter(|_| value(c"hostaddr").or(value(c"service")).is_none());
        let cached = host.and_then(|host| host_cache::parameters(host.to_str().ok()?));
        let cached = Vec::from_iter(cached.into_iter().flatten().map(|list| CString::new(list).unwrap_or_default()));
        // The last value of a parameter counts.
        let mut parameters = parameters.to_vec();
        parameters.extend([c"host", c"hostaddr"].into_iter().zip(cached.iter().map(CString::as_c_str)));
        let end = std::iter::once(null());
        let names: Vec<_> = parameters.iter().map(|(name, _)| name.as_ptr()).chain(end.clone()).collect();
        let values: Vec<_> = parameters.iter().map(|(_, value)| value.as_ptr()).chain(end).collect();
        // SAFETY: both lists are as long, and end with null.
        let raw = unsafe { (library.PQconnectStartParams)(names.as_ptr(), values.as_ptr(), 0) };
        if raw.is_null() {
            return Err(OrochiError::OutOfMemory { detail: "Failed to allocate a libpq connection.".into() });
        }
        Ok(Self { raw: Cell::new(raw), library })
    }

    /// One on which every operation fails.
    pub fn closed() -> Result<Self, OrochiError> {
        Ok(Self { raw: Cell::new(null_mut()), library: library()? })
    }

    /// Includes the SQLSTATE in messages, the only place where a failed login reports it.
    pub fn report_sqlstates(&self) {
        const PQERRORS_VERBOSE: c_int = 2;
        // SAFETY: the function accepts an open or a null connection.
        unsafe { (self.library.PQsetErrorVerbosity)(self.raw.get(), PQERRORS_VERBOSE) };
    }

    /// Advances the connection attempt.
    pub fn poll_connect(&self) -> Progress {
        // SAFETY: `raw` is a live connection, or null, for which polling fails.
        match unsafe { (self.library.PQconnectPoll)(self.raw.get()) } {
            1 => Progress::Read,
            2 => Progress::Write,
            3 => {
                // SAFETY: polling has just succeeded, so `raw` is a live connection.
                unsafe { (self.library.PQsetnonblocking)(self.raw.get(), 1) };
                Progress::Done
            }
            _ => Progress::Failed,
        }
    }

    /// Whether the connection is established and intact.
    pub fn is_usable(&self) -> bool {
        // SAFETY: `raw` is a live connection, or null, which has the status CONNECTION_BAD.
        unsafe { (self.library.PQstatus)(self.raw.get()) == 0 }
    }

    pub fn transaction(&self) -> TransactionState {
        // SAFETY: `raw` is a live connection, or null, which has the status PQTRANS_UNKNOWN.
        match unsafe { (self.library.PQtransactionStatus)(self.raw.get()) } {
            0 => TransactionState::Idle,
            1 => TransactionState::Active,
            2 => TransactionState::Open,
            3 => TransactionState::Aborted,
            _ => TransactionState::Unknown,
        }
    }

    /// The socket to wait for; -1 if there is none.
    pub fn socket(&self) -> c_int {
        // SAFETY: `raw` is a live connection, or null, which yields -1.
        unsafe { (self.library.PQsocket)(self.raw.get()) }
    }

    /// The process at the other end.
    pub fn process(&self) -> c_int {
        // SAFETY: `raw` is a live connection, or null, which yields 0.
        unsafe { (self.library.PQbackendPID)(self.raw.get()) }
    }

    /// A parameter that the server has reported; empty if it has not.
    pub fn parameter(&self, name: &CStr) -> String {
        // SAFETY: the connection is open or null, and the name is terminated.
        text(unsafe { (self.library.PQparameterStatus)(self.raw.get(), name.as_ptr()) })
    }

    /// Updates a copy of a parameter's value, and returns whether it has changed.
    pub fn refresh_parameter(&self, name: &CStr, copy: &mut Vec<u8>) -> bool {
        // SAFETY: the connection is open or null. The value is null or terminated, and is used before any more input is read.
        let value = unsafe {
            let value = (self.library.PQparameterStatus)(self.raw.get(), name.as_ptr());
            if value.is_null() { &[] } else { CStr::from_ptr(value).to_bytes() }
        };
        (copy != value).then(|| value.clone_into(copy)).is_some()
    }

    pub fn on_notice(&self, handler: &'static NoticeHandler) {
        let argument = std::ptr::from_ref(handler).cast_mut().cast();
        // SAFETY: the connection is open or null, and the handler outlives it.
        unsafe { (self.library.PQsetNoticeReceiver)(self.raw.get(), receive_notice, argument) };
    }

    /// The last error message.
    pub fn message(&self) -> String {
        // SAFETY: `raw` is a live connection, or null, which yields a static message.
        text(unsafe { (self.library.PQerrorMessage)(self.raw.get()) })
    }

    /// Sends a statement with parameters as text; false if that failed. Results come as text.
    pub fn send(&self, statement: &CStr, parameters: &[Option<CString>]) -> bool {
        let (count, values) = pointers(parameters);
        let (raw, text) = (self.raw.get(), statement.as_ptr());
        // SAFETY: `raw` is live or null, and `values` has `count` null or terminated strings. Types, lengths and formats are optional.
        unsafe { (self.library.PQsendQueryParams)(raw, text, count, null(), values.as_ptr(), null(), null(), 0) == 1 }
    }

    /// Sends a Parse message; false if that failed.
    pub fn prepare(&self, name: &CStr, statement: &CStr) -> bool {
        // SAFETY: `raw` is live or null, both strings are terminated, and no parameter types are announced.
        unsafe { (self.library.PQsendPrepare)(self.raw.get(), name.as_ptr(), statement.as_ptr(), 0, null()) == 1 }
    }

    /// Executes a statement that was prepared, with parameters as text; false if that failed. Results come as text.
    pub fn send_prepared<'a>(&self, name: &CStr, parameters: impl IntoIterator<Item = &'a Option<CString>>) -> bool {
        let (count, values) = pointers(parameters);
        let (raw, name) = (self.raw.get(), name.as_ptr());
        // SAFETY: `raw` is live or null, and `values` has `count` null or terminated strings. Lengths and formats are optional.
        unsafe { (self.library.PQsendQueryPrepared)(raw, name, count, values.as_ptr(), null(), null(), 0) == 1 }
    }

    /// From now on several statements can be sent before the first one has been answered, until [`Self::sync`].
    pub fn begin_pipeline(&self) -> bool {
        // SAFETY: `raw` is live or null. libpq rejects a null or busy connection.
        unsafe { (self.library.PQenterPipelineMode)(self.raw.get()) == 1 }
    }

    /// Ends a pipeline with a Sync message. Its result has the status `Synced`.
    pub fn sync(&self) -> bool {
        // SAFETY: `raw` is live or null. libpq rejects a connection that is null or not in pipeline mode.
        unsafe { (self.library.PQpipelineSync)(self.raw.get()) == 1 }
    }

    /// Makes the server send the results so far before it continues with the pipeline.
    pub fn request_flush(&self) -> bool {
        // SAFETY: `raw` is live or null, and libpq rejects a null connection.
        unsafe { (self.library.PQsendFlushRequest)(self.raw.get()) == 1 }
    }

    /// Leaves pipeline mode, after all results have been read.
    pub fn end_pipeline(&self) -> bool {
        // SAFETY: `raw` is live or null. libpq rejects a connection that is null or has pending results.
        unsafe { (self.library.PQexitPipelineMode)(self.raw.get()) == 1 }
    }

    /// Whether the connection is in pipeline mode.
    pub fn is_in_pipeline(&self) -> bool {
        // SAFETY: `raw` is a live connection, or null, which yields PQ_PIPELINE_OFF.
        unsafe { (self.library.PQpipelineStatus)(self.raw.get()) != 0 }
    }

    /// Sends one or more statements without parameters; false if that failed. Each has a result of its own.
    pub fn send_script(&self, statements: &CStr) -> bool {
        // SAFETY: `raw` is live or null, and libpq copies the terminated text.
        unsafe { (self.library.PQsendQuery)(self.raw.get(), statements.as_ptr()) == 1 }
    }

    /// Selects single-row mode for the current statement.
    pub fn set_single_row_mode(&self) -> bool {
        // SAFETY: `raw` is live or null. libpq rejects the call unless a query has just been sent.
        unsafe { (self.library.PQsetSingleRowMode)(self.raw.get()) == 1 }
    }

    /// Flushes the output buffer: `Write` if the socket is full.
    pub fn flush(&self) -> Progress {
        // SAFETY: `raw` is a live connection, or null, which yields -1.
        match unsafe { (self.library.PQflush)(self.raw.get()) } {
            0 => Progress::Done,
            1 => Progress::Write,
            _ => Progress::Failed,
        }
    }

    /// Whether the input buffer has a complete result.
    pub fn has_result(&self) -> bool {
        // SAFETY: `raw` is live unless it is null, which is tested first.
        unsafe { !self.raw.get().is_null() && (self.library.PQisBusy)(self.raw.get()) == 0 }
    }

    /// Consumes available input: `Read` if no result is complete yet.
    pub fn receive(&self) -> Progress {
        // SAFETY: `raw` is a live connection, or null, for which the first call fails.
        unsafe {
            if (self.library.PQconsumeInput)(self.raw.get()) == 0 {
                return Progress::Failed;
            }
            if (self.library.PQisBusy)(self.raw.get()) == 1 { Progress::Read } else { Progress::Done }
        }
    }

    /// The next result, which has to be complete; `None` after the last.
    pub fn result(&self) -> Option<QueryResult> {
        // SAFETY: `raw` is a live connection, or null, which has no result. `Raw` becomes the result's only owner.
        let raw = unsafe { (self.library.PQgetResult)(self.raw.get()) };
        (!raw.is_null()).then_some(QueryResult(Source::Library(Raw { raw, library: self.library })))
    }

    /// Sends bytes of a COPY: `Write` if there is no room for them yet.
    pub fn copy(&self, data: &[u8]) -> Progress {
        let Ok(length) = c_int::try_from(data.len()) else { return Progress::Failed };
        // SAFETY: `raw` is live or null, and libpq copies the `length` bytes of `data`.
        match unsafe { (self.library.PQputCopyData)(self.raw.get(), data.as_ptr().cast(), length) } {
            1 => Progress::Done,
            0 => Progress::Write,
            _ => Progress::Failed,
        }
    }

    /// Passes the next message of a COPY from the server to `read`.
    #[inline]
    pub fn copy_data(&self, read: impl FnOnce(&[u8])) -> CopyData {
        let mut data = null_mut();
        // SAFETY: a positive result is the length of a buffer that the caller has to free.
        unsafe {
            match (self.library.PQgetCopyData)(self.raw.get(), &mut data, 1) {
                0 => CopyData::Pending,
                -1 => CopyData::Ended,
                ..-1 => CopyData::Failed,
                length => {
                    read(std::slice::from_raw_parts(data.cast(), length as usize));
                    (self.library.PQfreemem)(data.cast());
                    CopyData::Read
                }
            }
        }
    }

    /// Whether the server has asked for a password.
    pub fn used_password(&self) -> bool {
        // SAFETY: the connection is live or null.
        unsafe { (self.library.PQconnectionUsedPassword)(self.raw.get()) != 0 }
    }

    /// Ends a COPY, with an error if a reason is given.
    pub fn end_copy(&self, reason: Option<&CStr>) -> Progress {
        // SAFETY: `raw` is live or null, and the reason is null or terminated.
        match unsafe { (self.library.PQputCopyEnd)(self.raw.get(), reason.map_or(null(), CStr::as_ptr)) } {
            1 => Progress::Done,
            0 => Progress::Write,
            _ => Progress::Failed,
        }
    }

    /// A request to cancel the current statement.
    pub fn cancel_request(&self) -> CancelRequest {
        // SAFETY: the connection is open or null.
        CancelRequest(unsafe { (self.library.PQgetCancel)(self.raw.get()) }, self.library)
    }

    /// OpenSSL's `SSL`; null without TLS.
    pub(super) fn tls_session(&self) -> Opaque {
        // SAFETY: the connection is open or null, and the name is terminated.
        unsafe { (self.library.PQsslStruct)(self.raw.get(), c"OpenSSL".as_ptr()) }
    }

    pub(super) fn uses_gss_encryption(&self) -> bool {
        // SAFETY: the connection is open or null.
        unsafe { (self.library.PQgssEncInUse)(self.raw.get()) != 0 }
    }

    pub fn swap(&self, other: &Self) {
        self.raw.swap(&other.raw);
    }

    /// Closes the connection, whoever still refers to it.
    pub fn close(&self) {
        // SAFETY: `raw` is live or null, and is replaced with null, so it is freed once.
        unsafe { (self.library.PQfinish)(self.raw.replace(null_mut())) }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

/// What a result is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// A statement has ended that gives no rows, or has given all.
    Done,
    /// Rows.
    Rows,
    /// The server waits for the data of a COPY.
    CopyIn,
    /// The server sends the data of a COPY.
    CopyOut,
    /// The end of a pipeline.
    Synced,
    Failed,
}

/// A result or a part of it.
pub struct QueryResult(Source);

enum Source {
    Library(Raw),
    Kept(BufferedRows),
    Whole(Box<TextResult>),
}

/// A result that belongs to the library.
struct Raw {
    raw: Opaque,
    library: &'static Functions,
}

// SAFETY: a `PGresult` does not refer to its connection, and `Raw` is its only owner.
unsafe impl Send for Raw {}

impl From<BufferedRows> for QueryResult {
    fn from(rows: BufferedRows) -> Self {
        Self(Source::Kept(rows))
    }
}

impl From<TextResult> for QueryResult {
    fn from(result: TextResult) -> Self {
        Self(Source::Whole(Box::new(result)))
    }
}

impl QueryResult {
    pub fn status(&self) -> Status {
        let Source::Library(Raw { raw, library }) = &self.0 else {
            return if self.rows() == 0 { Status::Done } else { Status::Rows };
        };
        // SAFETY: `raw` is a result that lives as long as `self`.
        match unsafe { (library.PQresultStatus)(*raw) } {
            // PGRES_COMMAND_OK, and PGRES_TUPLES_OK: in single-row mode without rows, after the last
            1 => Status::Done,
            2 if self.rows() == 0 => Status::Done,
            2 | 9 => Status::Rows,
            // PGRES_COPY_OUT, and PGRES_COPY_BOTH for replication
            3 | 8 => Status::CopyOut,
            4 => Status::CopyIn,
            10 => Status::Synced,
            _ => Status::Failed,
        }
    }

    /// A field of an error: its code in libpq-fe.h, such as `b'M'`.
    pub fn error_field(&self, code: u8) -> Option<String> {
        let Source::Library(Raw { raw, library }) = &self.0 else { return None };
        // SAFETY: `raw` lives as long as `self`, and an unknown code yields null.
        let field = unsafe { (library.PQresultErrorField)(*raw, c_int::from(code)) };
        (!field.is_null()).then(|| text(field))
    }

    /// The fields of an error or notice.
    pub fn report(&self) -> Report {
        Report {
            sqlstate: self.error_field(b'C').unwrap_or_default(),
            message: self.error_field(b'M').unwrap_or_default(),
            detail: self.error_field(b'D'),
            hint: self.error_field(b'H'),
            context: self.error_field(b'W'),
            schema: self.error_field(b's'),
            table: self.error_field(b't'),
            column: self.error_field(b'c'),
            data_type: self.error_field(b'd'),
            constraint: self.error_field(b'n'),
            internal_query: InternalQuery {
                text: self.error_field(b'q'),
                position: self.error_field(b'p').and_then(|text| text.parse().ok()).unwrap_or(0),
            },
        }
    }

    pub fn rows(&self) -> usize {
        match &self.0 {
            // SAFETY: `from.raw` is a result that lives as long as `self`.
            Source::Library(from) => usize::try_from(unsafe { (from.library.PQntuples)(from.raw) }).unwrap_or(0),
            Source::Kept(rows) => rows.rows(),
            Source::Whole(result) => result.rows(),
        }
    }

    pub fn columns(&self) -> usize {
        match &self.0 {
            // SAFETY: `from.raw` is a result that lives as long as `self`.
            Source::Library(from) => usize::try_from(unsafe { (from.library.PQnfields)(from.raw) }).unwrap_or(0),
            Source::Kept(rows) => rows.columns(),
            Source::Whole(result) => result.columns,
        }
    }

    /// A value as text, `None` if it is null. Row and column must be there.
    pub fn value(&self, row: usize, column: usize) -> Option<&CStr> {
        debug_assert!(row < self.rows() && column < self.columns());
        let Raw { raw, library } = match &self.0 {
            Source::Library(from) => from,
            Source::Kept(rows) => return rows.value(row, column),
            Source::Whole(result) => return result.value(row, column),
        };
        let (row, column) = (row as c_int, column as c_int);
        // SAFETY: libpq reports a position out of range as null. Other values are terminated, and live as long as the result that `self` owns.
        unsafe {
            let is_null = (library.PQgetisnull)(*raw, row, column) == 1;
            (!is_null).then(|| CStr::from_ptr((library.PQgetvalue)(*raw, row, column)))
        }
    }

    /// How many rows a statement has written or read.
    pub fn affected(&self) -> u64 {
        let Raw { raw, library } = match &self.0 {
            Source::Library(from) => from,
            Source::Kept(_) => return 0,
            Source::Whole(result) => return result.affected,
        };
        // SAFETY: `raw` lives as long as `self`, and owns the returned string.
        text(unsafe { (library.PQcmdTuples)(*raw) }).parse().unwrap_or(0)
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // SAFETY: this value owns the result; `receive_notice` never drops the ones that it borrows.
        unsafe { (self.library.PQclear)(self.raw) }
    }
}
