//! Pause points, with which tests force the interleavings that the protocol must survive. Release builds have none.

use crate::pg::index::settings::foreign_setting;
use crate::pg::{LockMode, check_for_interrupts, storage::locks::Lock};

/// The `objsubid` of `pg_advisory_lock(int, int)`.
const TWO_KEYS: u16 = 2;
/// The first key of the advisory locks.
const KEY: u32 = 7_000_000;

/// The values are the second key.
#[derive(Clone, Copy)]
pub enum Point {
    /// A scan has read the visibility map, but not the directory.
    BetweenMapAndDirectory = 1,
    /// A refresh has read the visibility map, but has copied nothing.
    BeforeCopy = 2,
    /// A refresh has written its stripe, but not published it.
    BeforePublish = 3,
}

/// If the session has set `orochi_test.pause`, waits while another one holds the point's advisory lock.
pub fn at(point: Point) {
    if cfg!(debug_assertions) && foreign_setting(c"orochi_test.pause").is_some_and(|value| value == "on") {
        check_for_interrupts();
        let lock = Lock::advisory(TWO_KEYS).with_keys(KEY, point as u32);
        lock.acquire(LockMode::Share);
        lock.release(LockMode::Share);
    }
}
