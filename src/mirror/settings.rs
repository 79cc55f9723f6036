//! Settings of mirrors, with the reasons for their defaults.

use crate::pg::server::guc::{boolean, int, mebibytes, text};
use pgrx::guc::{GucContext, GucFlags, GucSetting};

/// About 200,000 narrow rows, which fill a stripe.
static BATCH_MEMORY_MB: GucSetting<i32> = GucSetting::<i32>::new(64);
/// An interruption loses seconds of work, and slices are still large enough for full stripes.
static COPY_SLICE_MB: GucSetting<i32> = GucSetting::<i32>::new(256);
static PROTECT: GucSetting<bool> = GucSetting::<bool>::new(true);

/// Called once, from `_PG_init`.
pub fn init() {
    int(
        text(
            c"orochi.mirror_batch_memory_mb",
            c"Memory in which a mirror collects changes before it writes them.",
            c"A larger source transaction is written in several steps, and still commits atomically.",
        ),
        &BATCH_MEMORY_MB,
        1..=512,
        GucContext::Suset,
        GucFlags::UNIT_MB,
    );
    int(
        text(
            c"orochi.mirror_copy_slice_mb",
            c"Size of the source data that a mirror's initial copy commits at a time.",
            c"Applies to tables whose key begins with an integer. An interrupted copy resumes after the last slice.",
        ),
        &COPY_SLICE_MB,
        1..=1 << 20,
        GucContext::Suset,
        GucFlags::UNIT_MB,
    );
    boolean(
        text(
            c"orochi.protect_mirrors",
            c"Refuses local changes to mirrored tables, and reads before their initial copy is complete.",
            c"A local change makes the table differ from its source until it is resynchronized.",
        ),
        &PROTECT,
        GucContext::Userset,
    );
}

pub fn batch_memory() -> usize {
    mebibytes(&BATCH_MEMORY_MB)
}

pub fn copy_slice() -> u64 {
    mebibytes(&COPY_SLICE_MB) as u64
}

pub fn protects() -> bool {
    PROTECT.get()
}
