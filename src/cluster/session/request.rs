//! Requests with a JSON argument and result, on the session's main link to a node. Since cluster version 2.

use crate::cluster::connection::{Reply, participant};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ffi::{CStr, CString};

pub fn encode(request: &impl Serialize) -> [Option<CString>; 1] {
    [serde_json::to_vec(request).ok().and_then(|json| CString::new(json).ok())]
}

pub fn receive<T: DeserializeOwned>(reply: &Reply) -> Result<T, OrochiError> {
    let mut json = Vec::new();
    while let Some(answer) = reply.next()? {
        if answer.rows() > 0 {
            json.extend(answer.value(0, 0).unwrap_or_default().to_bytes());
        }
    }
    serde_json::from_slice(&json).map_err(super::invalid_message)
}

/// Decodes a request whose privileges the coordinator has checked. Its `statement` must be the top-level one, because other internal statements run user code.
pub fn accept<T: DeserializeOwned>(statement: &str, request: &str) -> Result<T, OrochiError> {
    // SAFETY: only the main thread sets the pointer, to null or to the client's terminated statement.
    let current = unsafe { pg_sys::debug_query_string.as_ref().map(|_| CStr::from_ptr(pg_sys::debug_query_string)) };
    if !participant::is_internal() || current.is_none_or(|text| text.to_bytes() != statement.as_bytes()) {
        return Err(OrochiError::Forbidden { what: "this function is reserved for requests between nodes".into() });
    }
    serde_json::from_str(request).map_err(super::invalid_message)
}
