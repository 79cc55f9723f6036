//! Sets of channels, as one bit per hash bucket. A collision only forwards a notification that nobody hears.

use serde::{Deserialize, Serialize};

/// The remaining bits of the word hold a counter.
pub const BUCKETS: usize = 48;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Channels(pub u64);

impl Channels {
    pub const ALL: Self = Self((1 << BUCKETS) - 1);

    /// FNV-1a, which is part of the protocol between nodes.
    pub fn bucket(channel: &str) -> usize {
        let hash =
            channel.bytes().fold(0x811C_9DC5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        hash as usize % BUCKETS
    }

    pub fn of(buckets: impl IntoIterator<Item = usize>) -> Self {
        Self(buckets.into_iter().fold(0, |bits, bucket| bits | 1 << bucket))
    }

    pub fn contains(self, bucket: usize) -> bool {
        self.0 & 1 << bucket != 0
    }
}
