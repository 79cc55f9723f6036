//! Requests with a JSON argument and result, on the session's main link to a node. Since cluster version 2.

use crate::cluster::participant;
use crate::cluster::transport::Reply;
use crate::pg::error::OrochiError;
use crate::pg::server::backend;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ffi::CString;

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
    let is_top_level = backend::with_client_statement(|text| text.to_bytes() == statement.as_bytes()) == Some(true);
    if !participant::is_internal() || !is_top_level {
        return Err(OrochiError::Forbidden { what: "this function is reserved for requests between nodes".into() });
    }
    serde_json::from_str(request).map_err(super::invalid_message)
}
