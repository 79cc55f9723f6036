//! Failed reads of cold stripes, for `orochi.health()`.

use crate::monitor::read_failures::ReadFailures;
use crate::objects::blob::{BlobId, Block};
use crate::objects::fault::Fault;
use crate::pg::pg_sys::Oid;

pub static FAILURES: ReadFailures<(BlobId, Access)> = ReadFailures::new(c"orochi cold read failures");

/// What has failed in a blob.
#[derive(Clone, Copy)]
pub enum Access {
    /// A listing lacked the object that ends at this offset, or showed another size.
    List(u64),
    /// The object that ends at this offset could not be downloaded.
    Object(u64),
    Block(Block),
}

/// Ignores outages, which say nothing about the table.
pub fn record(table: Oid, blob: BlobId, access: Access, fault: &Fault) {
    if !fault.is_transient() {
        FAILURES.record(table, (blob, access), &fault.detail());
    }
}
