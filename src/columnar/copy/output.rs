//! Writes the stripes received from COPY workers, one at a time, and allocates their row numbers.

use super::message;
use crate::columnar::store::Store;
use crate::columnar::store::key::ROWS_PER_BLOCK;
use crate::columnar::stripe;
use crate::columnar::stripe::blob::BlobWriter;
use crate::columnar::write::reservation::{self, Interval};
use crate::pg::access::heap;
use crate::pg::access::tid::Tid;
use crate::pg::error::OrochiError;
use crate::pg::transaction::ids::Cid;
use orochi_encoding::{StripeMeta, StripeSummary};

/// The type of a worker's message.
pub enum Event {
    Bytes,
    Stripe,
    Done,
    Failed(u64),
}

/// Writes the workers' stripes.
pub struct Output<'r> {
    store: Store<'r>,
    cid: Cid,
    /// The bytes of the stripe that is being written.
    blob: Option<BlobWriter>,
    /// Complete stripes.
    stripes: Vec<StripeMeta>,
    /// Their total row count.
    pub rows: u64,
    /// The reservations to delete at the end.
    reservations: Vec<Tid>,
    /// The command is going to fail, so nothing is written any more.
    pub discards: bool,
}

impl<'r> Output<'r> {
    pub fn new(store: Store<'r>, cid: Cid) -> Self {
        Self { store, cid, blob: None, stripes: Vec::new(), rows: 0, reservations: Vec::new(), discards: false }
    }

    /// Reserves the numbers of some virtual blocks; returns the first and the last.
    pub fn reserve(&mut self, blocks: u32) -> (u64, u64) {
        if self.discards {
            return (0, u64::from(blocks) * ROWS_PER_BLOCK - 1);
        }
        let Interval { first, last, reservation } = reservation::reserve(&self.store, blocks, self.cid);
        self.reservations.push(reservation);
        (first, last)
    }

    /// Handles a worker's message.
    pub fn take(&mut self, message: &[u8]) -> Result<Event, OrochiError> {
        let unknown = || OrochiError::Internal("invalid message from parallel COPY worker".into());
        match message.split_first() {
            Some((&message::BYTES, _)) if self.discards => Ok(Event::Bytes),
            Some((&message::STRIPE, _)) if self.discards => Ok(Event::Stripe),
            Some((&message::FAILED, line)) => {
                line.try_into().map(|line| Event::Failed(u64::from_le_bytes(line))).map_err(|_| unknown())
            }
            Some((&message::BYTES, bytes)) => {
                let (store, cid) = (&self.store, self.cid);
                self.blob.get_or_insert_with(|| BlobWriter::begin(store, cid)).append(store, bytes);
                Ok(Event::Bytes)
            }
            Some((&message::STRIPE, summary)) => {
                let summary: StripeSummary = message::decode(summary).ok_or_else(unknown)?;
                let blob = self.blob.take().ok_or_else(unknown)?.finish(&self.store);
                self.stripes.push(stripe::complete(&self.store, blob, &summary, self.cid));
                self.rows += u64::from(summary.row_count);
                Ok(Event::Stripe)
            }
            Some((&message::DONE, _)) => Ok(Event::Done),
            _ => Err(unknown()),
        }
    }

    /// Deletes the reservations and returns the stripes. Not in parallel mode, in which nothing can be deleted.
    pub fn release(self) -> Vec<StripeMeta> {
        for reservation in self.reservations {
            // This command inserted them, so only a later one can delete them.
            heap::delete(self.store.relation(), reservation, self.cid.next(), None, true, false);
        }
        self.stripes
    }
}
