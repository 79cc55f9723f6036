//! An error report with all of PostgreSQL's fields, for rethrowing a remote error.

use pgrx::PgLogLevel;
use std::ffi::{CString, c_char, c_int};
use std::ptr::null_mut;

use crate::pg_sys;

/// The fields of an error or notice.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Report {
    /// Five characters.
    pub sqlstate: String,
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
    pub context: Option<String>,
    pub schema: Option<String>,
    pub table: Option<String>,
    pub column: Option<String>,
    pub data_type: Option<String>,
    pub constraint: Option<String>,
    /// Not part of the encoding that versions before 0.6.0 expect, so messages carry it separately.
    #[serde(skip)]
    pub internal_query: InternalQuery,
}

/// The failed statement of a function.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct InternalQuery {
    pub text: Option<String>,
    /// In characters from 1; 0 if unknown.
    pub position: c_int,
}

/// The inverse of [`Report::code`].
pub fn sqlstate_text(code: c_int) -> String {
    (0..5).map(|place| char::from(b'0' + (code >> (6 * place) & 0x3F) as u8)).collect()
}

impl Report {
    /// The SQLSTATE in PostgreSQL's encoding: five characters of six bits each.
    pub fn code(&self) -> c_int {
        self.sqlstate.bytes().rev().fold(0, |code, byte| code << 6 | (c_int::from(byte) - c_int::from(b'0')) & 0x3F)
    }

    /// Appends lines to the context.
    pub fn add_context(&mut self, lines: &str) {
        self.context = Some(match self.context.take() {
            Some(inner) => format!("{inner}\n{lines}"),
            None => lines.to_owned(),
        });
    }

    /// Raises it as an ERROR.
    pub fn raise(&self) -> ! {
        self.emit(PgLogLevel::ERROR);
        unreachable!("an ERROR report returned")
    }

    /// Reports it at a severity level.
    pub fn emit(&self, level: PgLogLevel) {
        let text = |field: &str| CString::new(field.replace('\0', "")).unwrap_or_default();
        let message = text(&self.message);
        let others = [
            &self.detail,
            &self.hint,
            &self.context,
            &self.schema,
            &self.table,
            &self.column,
            &self.data_type,
            &self.constraint,
            &self.internal_query.text,
        ]
        .map(|field| field.as_deref().map(text));
        let [detail, hint, context, schema, table, column, data_type, constraint, internal_query] =
            others.each_ref().map(|field| field.as_ref().map_or(null_mut(), |text| text.as_ptr().cast_mut()));
        let mut data = pg_sys::ErrorData {
            elevel: level as c_int,
            sqlerrcode: self.code(),
            message: message.as_ptr().cast_mut(),
            detail,
            hint,
            context,
            schema_name: schema,
            table_name: table,
            column_name: column,
            datatype_name: data_type,
            constraint_name: constraint,
            internalquery: internal_query,
            internalpos: self.internal_query.position,
            filename: c"orochi".as_ptr().cast::<c_char>(),
            funcname: c"remote".as_ptr().cast::<c_char>(),
            ..Default::default()
        };
        // SAFETY: every string in `data` is null or terminated, and outlives the call, which copies it.
        unsafe { pg_sys::ThrowErrorData(&mut data) };
    }
}

#[cfg(test)]
mod unit {
    use super::Report;
    use pgrx::PgSqlErrorCode;

    #[test]
    fn codes_are_those_of_postgresql() {
        for (text, code) in [
            ("23505", PgSqlErrorCode::ERRCODE_UNIQUE_VIOLATION),
            ("0A000", PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED),
            ("XX000", PgSqlErrorCode::ERRCODE_INTERNAL_ERROR),
        ] {
            assert_eq!(Report { sqlstate: text.into(), ..Report::default() }.code(), code as i32);
        }
    }
}
