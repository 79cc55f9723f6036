//! Versions of the protocol between servers.
//!
//! Each library supports a [`Range`]. The *cluster version* in the Raft state is the one that all members use. Nothing
//! that a later version introduces may be written or sent until the cluster version has been raised.

use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version(pub u16);

impl Version {
    /// Orochi 0.3.0, which sends no version.
    pub const V1: Self = Self(1);
    /// Orochi 0.4.0.
    pub const V2: Self = Self(2);
    /// Orochi 0.5.0.
    pub const V3: Self = Self(3);
    /// Orochi 0.6.0.
    pub const V4: Self = Self(4);
    /// Orochi 0.7.0.
    pub const V5: Self = Self(5);
    pub const CURRENT: Self = Self::V5;

    /// The highest version whose SQL objects an installed extension has.
    pub fn of_extension(version: &str) -> Self {
        match version {
            "0.1.0" | "0.2.0-dev" | "0.3.0" => Self::V1,
            "0.4.0" => Self::V2,
            "0.5.0" => Self::V3,
            "0.6.0" => Self::V4,
            _ => Self::V5,
        }
    }

    /// Version 1 is never serialized.
    pub fn is_first(&self) -> bool {
        *self == Self::V1
    }
}

impl Default for Version {
    fn default() -> Self {
        Self::V1
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Inclusive. The default is that of a server that sends none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub min: Version,
    pub max: Version,
}

impl Range {
    pub const SUPPORTED: Self = Self { min: Version::V1, max: Version::CURRENT };

    /// What this library accepts in a cluster. Another member may already have applied a higher version.
    pub fn accepted_at(cluster_version: Version) -> Self {
        Self { min: cluster_version, ..Self::SUPPORTED }
    }

    pub fn contains(self, version: Version) -> bool {
        (self.min..=self.max).contains(&version)
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.min.max(other.min) <= self.max.min(other.max)
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { min, max } = self;
        if min == max { write!(f, "protocol version {min}") } else { write!(f, "protocol versions {min} to {max}") }
    }
}
