//! Sends the rows of a query to the client as DataRow messages, without a slot for each.

use crate::copy::client;
use crate::fmgr::function::Callable;
use crate::node::{Ref, field};
use crate::pg_sys::{self, CommandDest, Datum, Oid, QueryDesc};
use crate::types::text_functions::TextOutput;
use crate::types::varlena;

const DATA_ROW: u8 = b'D';
const NULL_LENGTH: i32 = -1;
/// PostgreSQL's own receiver sends larger rows, and enforces its limit on them.
const MAX_ROW_BYTES: usize = 1 << 20;

/// How the client wants the values of a column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Text,
    Binary,
}

/// Whether a query's rows may go to the client. Raises nothing.
#[inline]
pub fn may_be_for_client(query: Ref<QueryDesc>) -> bool {
    field!(query.dest).is_some_and(|to| matches!(to.mydest, CommandDest::DestRemote | CommandDest::DestRemoteExecute))
}

// PRIVATE: [executor] Sends DataRow messages in place of PostgreSQL's receiver, in the formats of the active portal.
// Check: `printtup`, `PortalSetResultFormat`.
/// The format of each result column. `None` unless the query is that of the client's portal, and no extension has replaced its receiver.
pub fn formats(query: Ref<QueryDesc>) -> Option<Vec<Format>> {
    // SAFETY: the pointer is null or the running portal, which cannot be dropped meanwhile.
    let portal = unsafe { pg_sys::ActivePortal.as_ref() }?;
    if portal.queryDesc != query.raw() || portal.formats.is_null() || portal.tupDesc.is_null() {
        return None;
    }
    // SAFETY: this allocates a receiver in the current memory context, which is only compared.
    let standard = unsafe { (*pg_sys::CreateDestReceiver(CommandDest::DestRemote)).receiveSlot }?;
    if !std::ptr::fn_addr_eq(field!(query.dest)?.receiveSlot?, standard) {
        return None;
    }
    // SAFETY: the portal has one format code for each attribute of its descriptor.
    let codes = unsafe { std::slice::from_raw_parts(portal.formats, (*portal.tupDesc).natts as usize) };
    codes.iter().map(|code| [Format::Text, Format::Binary].get(*code as usize).copied()).collect()
}

/// Whether PostgreSQL would convert or validate strings for the client.
pub fn converts_strings() -> bool {
    // SAFETY: both functions only read a setting.
    let (client, database) = unsafe { (pg_sys::pg_get_client_encoding(), pg_sys::GetDatabaseEncoding()) };
    client != database && client != pg_sys::pg_enc::PG_SQL_ASCII as i32
}

pub fn has_iso_dates() -> bool {
    // SAFETY: only the main thread changes settings.
    unsafe { pg_sys::DateStyle == pg_sys::USE_ISO_DATES as i32 }
}

/// A type's output or send function. It is valid as long as the memory context of the lookup.
pub enum OutputFunction {
    Text(TextOutput),
    Binary(Callable),
}

impl OutputFunction {
    pub fn lookup(type_oid: Oid, format: Format) -> Self {
        if format == Format::Text {
            return Self::Text(TextOutput::of(type_oid));
        }
        let mut function = Oid::INVALID;
        // SAFETY: both results are written to locals. A type without a send function raises an error.
        unsafe { pg_sys::getTypeBinaryOutputInfo(type_oid, &raw mut function, &mut false) };
        Self::Binary(Callable::lookup(function))
    }

    /// # Safety
    /// `value` must have the type. The result must not outlive the current memory context.
    pub unsafe fn call<'a>(&mut self, value: Datum) -> &'a [u8] {
        // SAFETY: the function belongs to the value's type, and a send function returns a `bytea`.
        unsafe {
            match self {
                Self::Text(output) => output.print(value).to_bytes(),
                Self::Binary(send) => varlena::bytes(pg_sys::SendFunctionCall(send.raw(), value).into()),
            }
        }
    }
}

/// The message of one row, while it is being built.
#[derive(Default)]
pub struct DataRow(Vec<u8>);

impl DataRow {
    /// Discards the previous row.
    #[inline]
    pub fn begin(&mut self, columns: usize) {
        self.0.clear();
        self.0.extend_from_slice(&(columns as u16).to_be_bytes());
    }

    #[inline]
    pub fn push_null(&mut self) {
        self.0.extend_from_slice(&NULL_LENGTH.to_be_bytes());
    }

    /// Appends a value in the client's format and encoding. `None` if the row would become too large.
    #[inline]
    pub fn push(&mut self, value: &[u8]) -> Option<()> {
        if self.0.len() + value.len() > MAX_ROW_BYTES {
            return None;
        }
        self.0.extend_from_slice(&(value.len() as u32).to_be_bytes());
        self.0.extend_from_slice(value);
        Some(())
    }

    /// Every column must have a value.
    #[inline]
    pub fn send(&self) {
        client::put(DATA_ROW, &self.0);
    }
}
