//! Checkpoints, and the seek requests that SQL functions store in them for the worker to resolve.

use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// A pending request precedes the mark: `seek="Latest";` and the source's own state.
const SEEK_PREFIX: &str = "seek=";

/// Everything before `position` is in the target or in the dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checkpoint {
    pub position: i64,
    /// Identifies what was read, to detect a replaced origin.
    pub mark: Option<String>,
}

/// By origin name.
pub type Checkpoints = HashMap<String, Checkpoint>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seek {
    Position(i64),
    Earliest,
    Latest,
    /// Unix time in milliseconds. Kafka only.
    Timestamp(i64),
    /// The next message becomes a dead letter.
    Skip,
}

impl Checkpoint {
    pub(super) fn at(position: i64) -> Self {
        Self { position, mark: None }
    }

    /// `current` with a request, which replaces any earlier one.
    pub fn with_seek(current: Option<&Self>, seek: Seek) -> Self {
        let request = serde_json::to_string(&seek).unwrap_or_default();
        let state = current.and_then(Self::state).unwrap_or_default();
        Self {
            position: current.map_or(0, |known| known.position),
            mark: Some(format!("{SEEK_PREFIX}{request};{state}")),
        }
    }

    fn split_request(&self) -> Option<(&str, &str)> {
        self.mark.as_deref()?.strip_prefix(SEEK_PREFIX)?.split_once(';')
    }

    pub(super) fn request(&self) -> Option<Seek> {
        serde_json::from_str(self.split_request()?.0).ok()
    }

    /// The mark without a pending request.
    pub(super) fn state(&self) -> Option<&str> {
        self.split_request().map(|(_, state)| state).or(self.mark.as_deref()).filter(|state| !state.is_empty())
    }
}
