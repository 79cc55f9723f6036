//! Offloads the vectors of stripes to the object store, and restores them.
//!
//! Rows, row numbers and tombstones are unchanged. Only the stripe's descriptor is replaced, as when tombstones are
//! folded, so readers and writers are not blocked.

use super::rewrite::{command, fresh_snapshot, remove};
use super::stripes;
use crate::columnar::store::{Store, metapage};
use crate::columnar::stripe::blob::{self, BlobWriter};
use crate::columnar::stripe::{self, OpenStripe, StripeDescriptor, cold};
use crate::columnar::write::write_buffer;
use crate::objects::blob::{PART, parts};
use crate::objects::client::Objects;
use crate::objects::fault::{Fault, FaultExt};
use crate::pg::error::OrochiError;
use crate::pg::{Rel, check_for_interrupts};
use orochi_encoding::{AlignedBuf, BlobRef, ByteSource, ColdRef, StripeMeta, checksum};

/// Bytes that are copied at a time.
const COPY_BYTES: u64 = 1 << 20;

/// The amount of data moved.
#[derive(Debug, Default, Clone, Copy)]
pub struct Transferred {
    pub stripes: u32,
    pub bytes: u64,
}

/// Uploads the vectors of a table's stripes as a new object group, and updates the frozen flag of stripes that are
/// already cold. The caller holds the mover's lock.
pub fn to_object_store(table: Rel, group: u64, frozen: bool) -> Result<Transferred, OrochiError> {
    write_buffer::flush_table(table);
    let (store, mut transferred) = (Store::open_for_write(table), Transferred::default());
    for (described, number) in stripes(&store, &fresh_snapshot(), None)?.iter().zip(0..) {
        check_for_interrupts();
        let meta = described.meta;
        if let Some(known) = meta.cold {
            if known.frozen != frozen {
                replace(&store, described, meta.blob, Some(ColdRef { frozen, ..known }))?;
                transferred.stripes += 1;
            }
            continue;
        }
        let open = stripe::open_described(&store, *described)?;
        let len = open.footer().directories_offset();
        if len > 0 {
            let target = ColdRef { group, number, len, frozen };
            upload_vectors(&store, &open, &target)?;
            let rest = copy(&store, &open, len, BlobWriter::begin(&store, command()))?;
            replace(&store, described, rest, Some(target))?;
            transferred.stripes += 1;
            transferred.bytes += len;
        }
    }
    Ok(transferred)
}

/// Downloads the vectors of a table's cold stripes.
pub fn from_object_store(table: Rel) -> Result<Transferred, OrochiError> {
    write_buffer::flush_table(table);
    let (store, mut transferred) = (Store::open_for_write(table), Transferred::default());
    for described in &stripes(&store, &fresh_snapshot(), None)? {
        let Some(source) = described.meta.cold else { continue };
        let open = stripe::open_described(&store, *described)?;
        let mut writer = BlobWriter::begin(&store, command());
        for (range, part) in parts(0..source.len).zip(0..) {
            let bytes =
                Objects::default().get(&cold::key(&source, part), None).map_err(|fault| fail(&store, &fault))?;
            if bytes.len() as u64 != range.end - range.start {
                let fault =
                    Fault::Other { why: format!("object \"{}\" has an unexpected size", cold::key(&source, part)) };
                return Err(fail(&store, &fault));
            }
            writer.append(&store, &bytes);
        }
        let whole = copy(&store, &open, source.len, writer)?;
        verify(&store, StripeMeta { blob: whole, cold: None, ..described.meta }, &source)?;
        replace(&store, described, whole, None)?;
        transferred.stripes += 1;
        transferred.bytes += source.len;
    }
    Ok(transferred)
}

/// Verifies the checksum of every vector in the local copy of a stripe, before that replaces the objects it was downloaded from.
fn verify(store: &Store, copy: StripeMeta, source: &ColdRef) -> Result<(), OrochiError> {
    let (open, mut bytes) = (stripe::open(store, copy)?, AlignedBuf::new());
    for column in 0..open.footer().stored_columns().len() {
        for entry in open.directory(store, column)?.entries() {
            check_for_interrupts();
            read(store, &open, entry.offset, entry.stored_len.into(), &mut bytes)?;
            if checksum(bytes.as_slice()) != entry.checksum {
                return Err(fail(store, &Fault::ChecksumMismatch { key: cold::key(source, entry.offset / PART) }));
            }
        }
    }
    Ok(())
}

fn fail(store: &Store, fault: &Fault) -> OrochiError {
    fault.at(format!("could not move table \"{}\" to another tier", store.table().name()))
}

/// Uploads a stripe's vectors, and verifies them by reading them back.
fn upload_vectors(store: &Store, open: &OpenStripe, target: &ColdRef) -> Result<(), OrochiError> {
    let mut bytes = AlignedBuf::new();
    for (range, part) in parts(0..target.len).zip(0..) {
        read(store, open, range.start, range.end - range.start, &mut bytes)?;
        let key = cold::key(target, part);
        let sent = Objects::default().put(&key, bytes.as_slice()).and_then(|()| Objects::default().get(&key, None));
        let sent = sent.map_err(|fault| fail(store, &fault))?;
        if sent != bytes.as_slice() {
            let fault = Fault::Other { why: format!("object \"{key}\" failed verification after upload") };
            return Err(fail(store, &fault));
        }
    }
    Ok(())
}

/// Appends a stripe's bytes from `offset` on, and finishes the blob.
fn copy(store: &Store, open: &OpenStripe, offset: u64, mut writer: BlobWriter) -> Result<BlobRef, OrochiError> {
    let (mut offset, end, mut bytes) = (offset, open.meta.len(), AlignedBuf::new());
    while offset < end {
        let len = COPY_BYTES.min(end - offset);
        read(store, open, offset, len, &mut bytes)?;
        writer.append(store, bytes.as_slice());
        offset += len;
    }
    Ok(writer.finish(store))
}

fn read(store: &Store, open: &OpenStripe, offset: u64, len: u64, into: &mut AlignedBuf) -> Result<(), OrochiError> {
    let place = || format!("stripe {}", open.meta.stripe_id);
    open.source(store).read(offset, len as usize, into).map_err(|error| error.at(&store.table().name(), &place()))
}

/// Replaces the descriptor of a relocated stripe.
fn replace(store: &Store, old: &StripeDescriptor, blob: BlobRef, cold: Option<ColdRef>) -> Result<(), OrochiError> {
    let cid = command();
    let meta = StripeMeta { stripe_id: metapage::reserve_stripe(store.table()), blob, cold, ..old.meta };
    stripe::insert_meta(store, &meta, cid);
    remove(store, old.tid, cid)?;
    if old.meta.blob != blob {
        blob::delete(store, old.meta.blob, cid);
    }
    Ok(())
}
