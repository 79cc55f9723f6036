//! Backend-local cache of recently used stripes, which saves descriptor searches in row lookups. Entries are hints: the
//! descriptor must still be visible to the snapshot.

use super::cache::Located;
use super::{OpenStripe, StripeDescriptor};
use crate::pg::access::relation::FileId;
use crate::pg::access::tid::Tid;
use orochi_encoding::DeleteBitmap;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::rc::{Rc, Weak};

/// Maximum number of cached stripes.
const LIMIT: usize = 128;

/// A stripe, with weak references into the session's cache.
#[derive(Clone)]
pub struct Recent {
    pub described: StripeDescriptor,
    footer: Weak<Located>,
    deleted: Option<Weak<DeleteBitmap>>,
}

/// The payload is boxed, so that a search touches few CPU cache lines.
type Entry = (FileId, RangeInclusive<u64>, Box<Recent>);

thread_local! {
    static RECENT: RefCell<VecDeque<Entry>> = const { RefCell::new(VecDeque::new()) };
}

impl Recent {
    /// Opens it without a cache lookup; `None` if it has been evicted.
    pub fn open(&self, file: FileId) -> Option<Rc<OpenStripe>> {
        let StripeDescriptor { meta, xmin, .. } = self.described;
        let (footer, deleted) = (self.footer.upgrade()?, self.deleted.as_ref().map(Weak::upgrade));
        let deleted = deleted.map_or(Some(None), |deleted| deleted.map(Some))?;
        Some(Rc::new(OpenStripe {
            meta,
            xmin,
            file,
            footer,
            deleted,
            directories: RefCell::default(),
            usage: Default::default(),
        }))
    }
}

/// The next untried stripe whose range contains the row, newest first.
pub fn candidate(file: FileId, row: u64, tried: usize) -> Option<Recent> {
    RECENT.with_borrow(|recent| {
        let with_row = |entry: &&Entry| entry.1.contains(&row) && entry.0 == file;
        recent.iter().rev().filter(with_row).nth(tried).map(|entry| Recent::clone(&entry.2))
    })
}

/// Adds a stripe, and evicts the oldest.
pub fn record(described: StripeDescriptor, stripe: &OpenStripe) {
    let (footer, deleted) = (Rc::downgrade(&stripe.footer), stripe.deleted.as_ref().map(Rc::downgrade));
    let rows = described.meta.first_row..=described.meta.last_row;
    RECENT.with_borrow_mut(|recent| {
        if recent.len() >= LIMIT {
            recent.pop_front();
        }
        recent.push_back((stripe.file, rows, Box::new(Recent { described, footer, deleted })));
    });
}

/// Removes a stripe that is no longer visible or cached.
pub fn forget(file: FileId, tid: Tid) {
    RECENT.with_borrow_mut(|recent| recent.retain(|(of, _, it)| *of != file || it.described.tid != tid));
}
