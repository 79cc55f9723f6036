//! The error for malformed records in spill files.

use crate::pg::error::OrochiError;

/// What was read is not what was written.
pub fn broken() -> OrochiError {
    OrochiError::Internal("invalid data in temporary file".into())
}
