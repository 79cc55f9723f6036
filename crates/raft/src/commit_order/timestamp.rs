//! Commit timestamps and their text form.

use serde::{Deserialize, Serialize};
use std::fmt;

/// A reading of a hybrid logical clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Timestamp {
    /// Rises at each restart and promotion, so that ticks need not be stored.
    pub era: u64,
    pub tick: u64,
}

impl Timestamp {
    pub(super) fn next(self) -> Self {
        Self { tick: self.tick.saturating_add(1), ..self }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (era, tick) = text.split_once('.')?;
        Some(Self { era: era.parse().ok()?, tick: tick.parse().ok()? })
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "{}.{}", self.era, self.tick)
    }
}

/// The inclusive range in which a commit's timestamp lies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    pub earliest: Timestamp,
    pub latest: Timestamp,
}

impl Bounds {
    pub fn exact(timestamp: Timestamp) -> Self {
        Self { earliest: timestamp, latest: timestamp }
    }

    pub fn is_exact(self) -> bool {
        self.earliest == self.latest
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (earliest, latest) = text.split_once('-').unwrap_or((text, text));
        Some(Self { earliest: Timestamp::parse(earliest)?, latest: Timestamp::parse(latest)? })
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        if self.is_exact() {
            self.latest.fmt(formatter)
        } else {
            write!(formatter, "{}-{}", self.earliest, self.latest)
        }
    }
}
