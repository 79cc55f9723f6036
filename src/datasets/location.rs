//! Where a COPY or a load reads or writes, and whether the user may.

use super::errors;
use crate::objects::settings;
use crate::pg::copy::{Endpoint, Statement};
use crate::pg::error::OrochiError;
use orochi_formats::options::Format;
use pgrx::PgSqlErrorCode::{ERRCODE_INSUFFICIENT_PRIVILEGE, ERRCODE_INVALID_NAME};
use std::ffi::CString;

/// Tiered storage keeps its objects here, also under the prefixes of other servers.
const RESERVED: [&str; 3] = ["/orochi/chunks/", "/orochi/holders/", "/orochi/health/"];

pub enum Location {
    Client,
    Program(CString),
    File(String),
    S3 { bucket: String, key: String },
}

impl Location {
    pub fn of(statement: &Statement, format: Option<Format>) -> Result<Self, OrochiError> {
        statement.check_endpoint()?;
        let name = match statement.endpoint() {
            Endpoint::Client => return Ok(Self::Client),
            Endpoint::Program(command) => return Ok(Self::Program(command.into())),
            Endpoint::File(name) => name,
        };
        let what = format!("cannot use path \"{}\" for COPY", name.to_string_lossy());
        match name.to_str() {
            Ok(path) => Self::parse(path, format, !statement.reads_into_table(), &what),
            Err(_) => Err(errors::new(ERRCODE_INVALID_NAME, what, "it is not valid UTF-8", None)),
        }
    }

    /// A path or URL. The caller checks privileges.
    pub fn for_reading(path: &str) -> Result<Self, OrochiError> {
        Self::parse(path, None, false, &format!("cannot use path \"{path}\""))
    }

    /// `what` is the message for a path that is refused.
    fn parse(path: &str, format: Option<Format>, writes: bool, what: &str) -> Result<Self, OrochiError> {
        let refuse = |sqlstate, why| errors::new(sqlstate, what.into(), why, None);
        let invalid = |why| refuse(ERRCODE_INVALID_NAME, why);
        let (bucket, key) = match path.split_once("://") {
            _ if path.starts_with('/') => return Ok(Self::File(path.into())),
            Some(("s3" | "s3a", rest)) => rest.split_once('/').unwrap_or((rest, "")),
            Some(_) => return Err(invalid("only s3:// URLs are supported")),
            None if writes => return Err(invalid("a relative path is not allowed for COPY TO")),
            None => {
                let path = std::path::absolute(path).map_err(|error| errors::read(format, path, error))?;
                return Ok(Self::File(path.to_string_lossy().into_owned()));
            }
        };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        if !bucket.starts_with(|first: char| first.is_ascii_alphanumeric()) || !bucket.bytes().all(is_plain) {
            return Err(invalid("the bucket name is invalid"));
        }
        if writes && key.split('/').any(|name| matches!(name, "" | "." | "..")) {
            return Err(invalid("the key must name an object, without empty, \".\" or \"..\" components"));
        }
        let is_own =
            settings::place().is_some_and(|own| own.bucket == bucket && key.starts_with(&(own.prefix + "orochi/")));
        if writes && (is_own || RESERVED.iter().any(|reserved| format!("/{key}/").contains(reserved))) {
            return Err(refuse(ERRCODE_INSUFFICIENT_PRIVILEGE, "the key is reserved for tiered storage"));
        }
        Ok(Self::S3 { bucket: bucket.into(), key: key.into() })
    }

    /// Empty for a stream.
    pub fn name(&self) -> String {
        match self {
            Self::Client | Self::Program(_) => String::new(),
            Self::File(path) => path.clone(),
            Self::S3 { bucket, key } => format!("s3://{bucket}/{key}"),
        }
    }
}
