//! The error for malformed records in spill files.

use crate::pg::error::OrochiError;

/// The error for corrupt spilled data.
pub fn broken() -> OrochiError {
    OrochiError::Internal("invalid data in temporary file".into())
}
